//! A replica's storage. A snapshot is only an index, since the committed entries stand in for its state.

use std::collections::VecDeque;

use lsfs_raft::Vote;

use crate::raft::entry::{Entry, LogId, LoggedConfiguration, NOBODY, index_after};
use crate::raft::replica::{LogTail, Replica, Write};

pub(super) struct Disk {
    pub(super) vote: Vote,
    pub(super) snapshot: Option<LogId>,
    pub(super) in_flight: VecDeque<(u64, Write)>,
    /// The durable entries, including the purged ones before `start`.
    entries: Vec<Entry>,
    start: u64,
}

impl Disk {
    pub(super) fn new(entries: Vec<Entry>) -> Disk {
        let vote = Vote { term: 0, candidate: NOBODY, is_committed: false };
        Disk { vote, snapshot: None, in_flight: VecDeque::new(), entries, start: 0 }
    }

    pub(super) fn last_durable(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.id).max(self.snapshot)
    }

    pub(super) fn read(&self, index: u64) -> &Entry {
        assert!(index >= self.start, "entry {index} is purged");
        let unsynced = || {
            self.in_flight.iter().find_map(|(_, write)| match write {
                Write::Append(entries) => entries.iter().find(|entry| entry.id.index == index),
                _ => None,
            })
        };
        self.entries.get(index as usize).or_else(unsynced).expect("the entry is written")
    }

    /// Makes the oldest write durable, and returns its number.
    pub(super) fn sync(&mut self, committed: &[Entry]) -> Option<u64> {
        let (number, write) = self.in_flight.pop_front()?;
        match write {
            Write::Append(entries) => {
                assert_eq!(entries[0].id.index, self.entries.len() as u64);
                self.entries.extend(entries);
            }
            Write::Vote(vote) => self.vote = vote,
            Write::Truncate(last) => self.entries.truncate(index_after(last) as usize),
            Write::Purge(last) => self.start = self.start.max(last.index + 1),
            Write::InstallSnapshot(last) => self.install(last, committed),
        }
        Some(number)
    }

    /// Drops the writes in flight, and builds a replica that has applied at most `applied` entries, or its snapshot.
    pub(super) fn recover(&mut self, node: u64, applied: u64, committed: &[Entry]) -> Replica {
        self.in_flight.clear();
        if let Some(last) = self.snapshot.filter(|last| last.index >= self.entries.len() as u64) {
            self.install(last, committed);
        }
        let applied = applied.clamp(index_after(self.snapshot), self.entries.len() as u64);
        let (old, new) = self.entries.split_at(applied as usize);
        let mut terms =
            Vec::from_iter(old[self.start.saturating_sub(1) as usize..].iter().map(|entry| entry.id));
        terms.dedup_by_key(|id| id.term);
        let mut log = LogTail::new(self.start..applied, terms, last_configuration(old));
        new.iter().for_each(|entry| log.load(entry.clone()));
        Replica::new(node, self.vote, log)
    }

    fn install(&mut self, last: LogId, committed: &[Entry]) {
        self.entries = committed[..=last.index as usize].to_vec();
        (self.snapshot, self.start) = (Some(last), last.index + 1);
    }
}

pub(super) fn last_configuration(entries: &[Entry]) -> LoggedConfiguration {
    entries.iter().rev().find_map(Entry::configuration).unwrap_or_default()
}
