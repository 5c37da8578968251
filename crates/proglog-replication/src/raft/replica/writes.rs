//! The writes of a replica that are not durable yet, numbered from 1.

use std::collections::VecDeque;

use lsfs_raft::Vote;

use crate::raft::entry::{Entry, LogId};

/// An append takes no further entry beyond this size, so that it fits into the log's buffer.
const APPEND_BYTES: usize = 256 << 10;

/// Appends overlap each other. Any other write runs alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Append(Vec<Entry>),
    Vote(Vote),
    /// Remove the entries after this one.
    Truncate(Option<LogId>),
    /// Remove the entries up to this one.
    Purge(LogId),
    /// Atomically replace the log by the received snapshot, which ends with this entry.
    InstallSnapshot(LogId),
}

#[derive(Default)]
pub(super) struct WriteQueue {
    waiting: VecDeque<Write>,
    /// The size of the last append.
    append_bytes: usize,
    /// For each write that is in flight or waiting: how much of the present log the disk has after it.
    log_ends: VecDeque<u64>,
    durable: u64,
    is_appending: bool,
}

impl WriteQueue {
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    pub(super) fn last(&self) -> u64 {
        self.durable + self.log_ends.len() as u64
    }

    pub(super) fn push(&mut self, write: Write, log_end: u64) {
        if let (Some(Write::Vote(unsaved)), Write::Vote(newer)) = (self.waiting.back_mut(), &write) {
            // The newer vote rules out all that the older one does.
            *unsaved = *newer;
            return;
        }
        self.waiting.push_back(write);
        self.log_ends.push_back(log_end);
    }

    pub(super) fn push_entry(&mut self, entry: Entry) {
        let end = entry.id.index + 1;
        self.append_bytes += entry.size();
        match (self.waiting.back_mut(), self.log_ends.back_mut()) {
            (Some(Write::Append(entries)), Some(log_end)) if self.append_bytes <= APPEND_BYTES => {
                *log_end = end;
                entries.push(entry);
            }
            _ => {
                self.append_bytes = entry.size();
                self.push(Write::Append(vec![entry]), end);
            }
        }
    }

    /// Notes that what the writes so far store from `end` on is not part of the log any more.
    pub(super) fn void_from(&mut self, end: u64) {
        self.log_ends.iter_mut().for_each(|log_end| *log_end = end.min(*log_end));
    }

    pub(super) fn take(&mut self) -> Option<(u64, Write)> {
        let is_append = matches!(self.waiting.front()?, Write::Append(_));
        let in_flight = self.log_ends.len() - self.waiting.len();
        if in_flight > 0 && !(is_append && self.is_appending) {
            return None;
        }
        self.is_appending = is_append;
        Some((self.durable + in_flight as u64 + 1, self.waiting.pop_front()?))
    }

    /// `None` if the write is durable already.
    pub(super) fn log_end_after(&self, write: u64) -> Option<u64> {
        assert!(write <= self.last() - self.waiting.len() as u64, "write {write} has not begun");
        Some(self.log_ends[write.checked_sub(self.durable + 1)? as usize])
    }

    pub(super) fn complete(&mut self, write: u64) {
        self.log_ends.drain(..(write - self.durable) as usize);
        self.durable = write;
    }
}
