//! The entries of a replicated log.

use std::io;

use bytes::{Bytes, BytesMut};
use lsfs_raft::{EntryId, EntryKind, EntryRef, NewEntry};

use super::configuration::Configuration;

/// No node has this id. A vote for it stands for one that may be forgotten.
pub(crate) const NOBODY: u64 = 0;

/// Gives commands their final bytes, one after the other in the order of the log.
pub trait Sequencer: Send + Sync {
    /// Called when the entry of a command is formed. Only then is it certain that this entry is the next one.
    fn place(&self, proposed: BytesMut) -> Bytes;
}

/// Identifies an entry on all replicas. Ids are ordered as elections order logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

/// The index after an entry, or 0 without one.
pub(crate) fn index_after(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

impl From<EntryId> for LogId {
    fn from(id: EntryId) -> LogId {
        log_id(id.term, id.index)
    }
}

impl From<LogId> for EntryId {
    /// A term has one leader at most, so the log stores none.
    fn from(id: LogId) -> EntryId {
        EntryId { index: id.index, term: id.term, leader: 0 }
    }
}

/// A configuration, with the entry that has made it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LoggedConfiguration {
    pub(crate) id: Option<LogId>,
    pub(crate) members: Configuration,
}

/// An entry with the bytes that are stored and sent. They are valid for its kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: LogId,
    pub(crate) kind: EntryKind,
    pub(crate) data: Bytes,
}

impl Entry {
    /// Validates an entry from the disk or the network.
    pub(crate) fn parse(id: LogId, kind: EntryKind, data: Bytes) -> io::Result<Entry> {
        if kind == EntryKind::Configuration {
            Configuration::decode(&data)?;
        }
        if kind == EntryKind::TermStart && !data.is_empty() {
            let reason = format!("the blank entry {} has {} bytes", id.index, data.len());
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(Entry { id, kind, data })
    }

    pub(crate) fn from_stored(stored: EntryRef<'_>) -> io::Result<Entry> {
        Entry::parse(stored.id().into(), stored.kind, Bytes::copy_from_slice(stored.command))
    }

    pub(crate) fn to_stored(&self) -> NewEntry<'_> {
        NewEntry { term: self.id.term, leader: 0, serial: 0, kind: self.kind, command: &self.data }
    }

    /// `None` for an entry of Raft's own.
    pub(crate) fn command(&self) -> Option<&Bytes> {
        (self.kind == EntryKind::Command).then_some(&self.data)
    }

    pub(crate) fn configuration(&self) -> Option<LoggedConfiguration> {
        (self.kind == EntryKind::Configuration).then(|| LoggedConfiguration {
            id: Some(self.id),
            members: Configuration::decode(&self.data).expect("an entry is validated when it is read"),
        })
    }

    /// The memory that it takes.
    pub(crate) fn size(&self) -> usize {
        size_of::<Entry>() + self.data.len()
    }
}
