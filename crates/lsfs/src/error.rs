//! Errors, sorted by what the caller can do about them.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::codec::{FileHeaderFault, UNREADABLE_REASON};

/// The result of an engine call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error of the engine. Each kind asks for a different action.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An operation of the operating system failed.
    #[error("could not {action} {}: {source}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// On which file.
        path: PathBuf,
        /// The cause. The message includes it.
        source: Arc<io::Error>,
    },
    /// The disk is full. Acknowledged records stay readable.
    #[error("no space left for {}: {needed_bytes} more bytes needed; free some and try again", path.display())]
    NoSpace {
        /// The file that could not grow.
        path: PathBuf,
        /// Additional bytes that the write needed.
        needed_bytes: u64,
    },
    /// Another writer has the directory open, or another program has locked it.
    #[error(
        "{} is locked by {}; end that process first, or only read: that needs no lock",
        path.display(),
        pid.map_or("another process".to_string(), |pid| format!("process {pid}"))
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The holder's process id, if it could be read.
        pid: Option<u32>,
    },
    /// Another clerk builds the stream's indexes.
    #[error(
        "the indexes of {} are kept by {}; one clerk is enough",
        path.display(),
        pid.map_or("another process".to_string(), |pid| format!("process {pid}"))
    )]
    ClerkThere {
        /// The stream's directory.
        path: PathBuf,
        /// The clerk's process id, if it could be read.
        pid: Option<u32>,
    },
    /// There is no such directory at this path, or it holds something else.
    #[error("{} is not {expected}: {reason}", path.display())]
    NotFound {
        /// The path asked for.
        path: PathBuf,
        /// What was expected there.
        expected: &'static str,
        /// What was found instead.
        reason: String,
    },
    /// A file has another format, or a newer version of this one.
    #[error("{}: {fault}", path.display())]
    Format {
        /// The file.
        path: PathBuf,
        /// What is wrong with its header.
        fault: FileHeaderFault,
    },
    /// Bytes that were durable no longer verify. Nothing is dropped, and nothing can be written after them.
    #[error(transparent)]
    Corrupt(Box<Corruption>),
    /// The record is larger than the stream allows.
    #[error("record of {size_bytes} bytes is over the limit of {limit_bytes} bytes")]
    TooLarge {
        /// Payload bytes.
        size_bytes: u64,
        /// The stream's limit.
        limit_bytes: u64,
    },
    /// There is no record with this index.
    #[error("record {index} is not in the stream, which holds {} to {} (exclusive)", held.start, held.end)]
    OutOfRange {
        /// The index asked for.
        index: u64,
        /// The indexes the stream holds.
        held: Range<u64>,
    },
    /// These records were being written when the write failed. After reopening, each of them may be there or not.
    #[error("records {} to {} (exclusive) are indeterminate: {cause}", records.start, records.end)]
    Indeterminate {
        /// The records in flight.
        records: Range<u64>,
        /// What failed.
        cause: Box<Error>,
    },
    /// An earlier write or sync failed. Nothing can be written until the stream is reopened.
    #[error("{} was stopped by an earlier failure and must be reopened: {cause}", path.display())]
    Poisoned {
        /// The stream's directory.
        path: PathBuf,
        /// The first failure.
        cause: Box<Error>,
    },
    /// The stream was closed.
    #[error("{} is closed", path.display())]
    Closed {
        /// The stream's directory.
        path: PathBuf,
    },
    /// These entries of a segment set were being written when the write failed. After reopening, each of them may be
    /// there or not.
    #[error("entries at {} to {} (exclusive) of {} are indeterminate: {cause}", positions.start, positions.end, path.display())]
    IndeterminateEntries {
        /// The segment's file.
        path: PathBuf,
        /// The positions in flight.
        positions: Range<u64>,
        /// What failed.
        cause: Box<Error>,
    },
    /// There is no such entry in the segment.
    #[error("{} has no such entry at byte {position}: {reason}", path.display())]
    NoEntry {
        /// The segment's file.
        path: PathBuf,
        /// The position asked for.
        position: u64,
        /// What is there instead.
        reason: String,
    },
    /// The segment was purged, truncated or reclaimed while it was read. Start again from the first index.
    #[error("segment {} is gone: purged, truncated or reclaimed", path.display())]
    Gone {
        /// The segment's file.
        path: PathBuf,
    },
    /// The directory has changed since the repair was planned. Nothing was repaired.
    #[error("{} has changed since the repair was planned; plan it again", path.display())]
    PlanOutdated {
        /// The directory.
        path: PathBuf,
    },
    /// Every open, truncation and reset takes an epoch, and none is left. Nothing was changed, and reading still works.
    #[error("{} has used up its 2^32 epochs; copy what it holds into a new directory", path.display())]
    EpochsUsedUp {
        /// The directory.
        path: PathBuf,
    },
    /// The record was left out when its segment was rewritten.
    #[error("record {index} was left out when its segment was rewritten; the next one is {next}")]
    LeftOut {
        /// The index asked for.
        index: u64,
        /// The first record after the gap, or the end of the segment.
        next: u64,
    },
    /// An option has an impossible value.
    #[error("option {option}: {value} is not allowed, expected {expected}")]
    InvalidOption {
        /// The option's name.
        option: &'static str,
        /// The value given.
        value: String,
        /// Which values are allowed.
        expected: String,
    },
}

/// Damage: bytes that were durable and no longer verify.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "corruption in {} at byte {position}{}: {reason}; keep the file; restore a copy, or repair what is left",
    path.display(),
    records.as_ref().map_or(String::new(), |range| format!(" (records {} to {} exclusive)", range.start, range.end))
)]
pub struct Corruption {
    /// The damaged file.
    pub path: PathBuf,
    /// The first byte of the block or slice that does not verify.
    pub position: u64,
    /// The records that are lost or in doubt, where known.
    pub records: Option<Range<u64>>,
    /// What was found, and what was expected.
    pub reason: String,
}

impl Error {
    /// An I/O error, with the action that failed and its file.
    pub fn io(action: &'static str, path: &Path, source: io::Error) -> Error {
        Error::Io { action, path: path.to_path_buf(), source: Arc::new(source) }
    }

    /// As [`Error::io`]. If the disk is full, the error says how many bytes were needed.
    pub fn write(action: &'static str, path: &Path, needed_bytes: u64, source: io::Error) -> Error {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Error::NoSpace { path: path.to_path_buf(), needed_bytes }
            }
            _ => Error::io(action, path, source),
        }
    }

    /// An error that says that durable bytes of the file at `position` do not verify.
    pub fn corrupt(path: &Path, position: u64, records: Option<Range<u64>>, reason: impl ToString) -> Error {
        Error::Corrupt(Box::new(Corruption {
            path: path.to_path_buf(),
            position,
            records,
            reason: reason.to_string(),
        }))
    }

    /// Whether a file holds something that no version of the engine writes.
    pub fn is_foreign(&self) -> bool {
        matches!(self, Error::Format { fault, .. } if !matches!(fault, FileHeaderFault::Version { .. }))
    }

    /// Whether the error is [corruption](Error::is_corruption) because the disk could not read a sector. Unlike a wrong
    /// checksum, that may pass.
    pub fn is_unreadable(&self) -> bool {
        // `Corruption` is exhaustive, so only its reason can say this.
        matches!(self, Error::Corrupt(damage) if damage.reason.contains(UNREADABLE_REASON))
    }

    /// Whether the error reports damage to durable bytes.
    pub fn is_corruption(&self) -> bool {
        match self {
            Error::Corrupt(_) => true,
            Error::Indeterminate { cause, .. }
            | Error::IndeterminateEntries { cause, .. }
            | Error::Poisoned { cause, .. } => cause.is_corruption(),
            _ => false,
        }
    }
}
