//! The progress of the log, which every new entry carries: commit index, applied index and time.

use std::sync::atomic::Ordering;

use crate::entry::{EncodedHeader, EntryHeader, NewEntry};
use crate::shared::Shared;

/// How far the log is committed and applied, and the time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    commit_next: u64,
    applied_next: u64,
    pub(crate) ms: u64,
}

impl Progress {
    pub(crate) fn now(shared: &Shared) -> Progress {
        Progress {
            commit_next: shared.commit_next.load(Ordering::Acquire),
            applied_next: shared.applied_next.load(Ordering::Acquire),
            ms: shared.env.runtime.wall_clock_ms(),
        }
    }

    /// The same progress at another time.
    pub(crate) fn at(self, ms: u64) -> Progress {
        Progress { ms, ..self }
    }

    /// The header of an entry.
    pub(crate) fn header(&self, index: u64, (term, leader): (u64, u64), serial: u64) -> EncodedHeader {
        let commit_next = self.commit_next.min(index);
        let applied_next = self.applied_next.min(commit_next);
        let header = EntryHeader {
            term,
            leader,
            serial,
            commit_lag: index - commit_next,
            applied_lag: commit_next - applied_next,
            stored_ms: self.ms,
        };
        header.encoded()
    }

    /// Appends the payload of an entry's record.
    pub(crate) fn put(&self, out: &mut Vec<u8>, index: u64, entry: &NewEntry<'_>) {
        out.extend_from_slice(&self.header(index, (entry.term, entry.leader), entry.serial));
        out.extend_from_slice(entry.command);
    }
}
