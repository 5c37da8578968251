//! The error of a group.

use std::io;
use std::path::PathBuf;

use super::recovery::repair::RepairError;

/// Why a group could not be opened or stopped.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The Raft log.
    #[error(transparent)]
    Log(#[from] lsfs_raft::Error),
    /// The checkpoint.
    #[error(transparent)]
    Checkpoint(#[from] lsfs::Error),
    /// Entries are lost, and other nodes do not have them now.
    #[error(transparent)]
    Repair(#[from] RepairError),
    /// What the log or a snapshot says.
    #[error("{}: {source}", dir.display())]
    State {
        /// The group's directory.
        dir: PathBuf,
        /// What is wrong.
        source: io::Error,
    },
    /// Raft has stopped.
    #[error("{}: {reason}", dir.display())]
    Raft {
        /// The group's directory.
        dir: PathBuf,
        /// Why it has.
        reason: String,
    },
}

impl GroupError {
    /// Whether the files are not those that were written.
    pub(super) fn is_damage(&self) -> bool {
        self.is_missing_part()
            || self.is_corruption()
            || matches!(self, GroupError::Log(lsfs_raft::Error::Engine(error)) if error.is_foreign())
    }

    /// Whether a whole part of the log is gone, which no repair brings back.
    pub(super) fn is_missing_part(&self) -> bool {
        match self {
            GroupError::Log(lsfs_raft::Error::StateMissing { .. }) => true,
            GroupError::State { source, .. } => matches!(
                source.get_ref().and_then(|inner| inner.downcast_ref()),
                Some(lsfs_raft::Error::Engine(lsfs::Error::NotFound { .. }))
            ),
            _ => false,
        }
    }

    /// Whether something on the disk does not verify.
    pub fn is_corruption(&self) -> bool {
        match self {
            GroupError::Log(error) => error.is_corruption(),
            GroupError::Checkpoint(error) => error.is_corruption(),
            GroupError::State { source, .. } => {
                // The reader of a snapshot wraps the engine's error.
                let of_engine = source.get_ref().and_then(|inner| inner.downcast_ref::<lsfs::Error>());
                source.kind() == io::ErrorKind::InvalidData
                    || of_engine.is_some_and(lsfs::Error::is_corruption)
            }
            GroupError::Repair(_) | GroupError::Raft { .. } => false,
        }
    }
}
