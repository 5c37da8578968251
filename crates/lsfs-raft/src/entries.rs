//! Reading many entries in order.

use std::ops::Range;
use std::sync::Arc;

use lsfs::{Cursor, Record};

use crate::entry::Entry;
use crate::entry_ref::EntryRef;
use crate::error::{Error, Result};
use crate::shared::Shared;

/// Reads entries forward; see [`RaftLog::entries`](crate::RaftLog::entries).
///
/// An entry that was replaced or restored comes at its own index. One that was
/// [left out](crate::RaftLog::replace_sealed) comes as a blank one.
#[derive(Debug)]
pub struct Entries {
    shared: Arc<Shared>,
    next: u64,
    end: u64,
    /// A cursor, and the index of its next record.
    cursor: Option<(Cursor, u64)>,
    /// Entries from the next one up to this index were left out.
    gap_end: u64,
    /// The record after that gap. The cursor has passed it.
    after_gap: Option<Record>,
    skips_gaps: bool,
}

impl Entries {
    /// The range is cut to the entries that are there now.
    pub(crate) fn new(shared: Arc<Shared>, range: Range<u64>) -> Entries {
        let bounds = shared.bounds();
        Entries {
            next: range.start.max(bounds.first),
            end: range.end.min(bounds.next),
            shared,
            cursor: None,
            gap_end: 0,
            after_gap: None,
            skips_gaps: false,
        }
    }

    /// Passes over the entries that were left out. A gap of millions then costs as much as one entry.
    #[must_use]
    pub fn skip_gaps(self) -> Entries {
        Entries { skips_gaps: true, ..self }
    }

    /// The next entry, or `None` at the end of the range.
    ///
    /// # Errors
    /// [`Error::Lost`] at a lost entry; [`Entries::skip_to`] continues after it.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        self.lend_next(|entry| entry.to_entry())
    }

    /// Calls `take` with the next entry and returns its result; `None` at the end of the range. Nothing is copied.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let log = lsfs_raft::RaftLog::open(dir.path().join("log"), lsfs_raft::LogOptions::default())?;
    /// log.append(&lsfs_raft::NewEntry::command(1, 7, b"x = 1"))?;
    /// log.append(&lsfs_raft::NewEntry::command(1, 7, b"x = 20"))?;
    /// let mut entries = log.entries(..)?;
    /// let mut bytes = 0;
    /// while let Some(len) = entries.lend_next(|entry| entry.command.len())? {
    ///     bytes += len;
    /// }
    /// assert_eq!(bytes, 11);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Entries::next_entry`].
    pub fn lend_next<T>(&mut self, take: impl FnOnce(EntryRef<'_>) -> T) -> Result<Option<T>> {
        if self.skips_gaps && self.next < self.gap_end {
            self.next = self.shared.end_of_blanks(self.next..self.gap_end);
        }
        if self.next >= self.end {
            return Ok(None);
        }
        let index = self.next;
        if self.shared.is_overridden(index) {
            let taken = self.shared.read_with(index, take)?;
            self.next += 1;
            return Ok(Some(taken));
        }
        self.shared.check_not_lost(index)?;
        if index < self.gap_end {
            let taken = take(self.shared.blank(index)?);
            self.next += 1;
            return Ok(Some(taken));
        }
        if let Some(record) = self.after_gap.take().filter(|record| record.index == index) {
            let taken = EntryRef::decode(index, record.type_code, &record.payload).map(take)?;
            self.next += 1;
            return Ok(Some(taken));
        }
        let mut cursor = match self.cursor.take() {
            Some((cursor, at)) if at == index => cursor,
            _ => self.shared.entries.iter(index..self.end),
        };
        let taken = match cursor.next_record() {
            Ok(Some(record)) if record.index == index => {
                EntryRef::decode(index, record.type_code, &record.payload).map(take)?
            }
            Ok(Some(record)) => {
                let record = record.into_owned();
                self.cursor = Some((cursor, record.index + 1));
                (self.gap_end, self.after_gap) = (record.index, Some(record));
                return self.lend_next(take);
            }
            Ok(None) => {
                self.gap_end = cursor.position().min(self.end);
                if self.gap_end > index {
                    return self.lend_next(take);
                }
                // Deleted, purged or damaged: a read of this entry alone tells which.
                self.shared.read_with(index, take)?
            }
            Err(error) if Shared::may_be_lost(&error) => self.shared.read_with(index, take)?,
            Err(error) => return Err(Error::Engine(error)),
        };
        self.next += 1;
        self.cursor = Some((cursor, self.next));
        Ok(Some(taken))
    }

    /// Index of the entry that comes next.
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Continues at a later entry, as after a lost one.
    pub fn skip_to(&mut self, index: u64) {
        self.next = self.next.max(index);
    }

    /// The range that is left.
    pub fn rest(&self) -> Range<u64> {
        self.next..self.end
    }

    /// Whether the next entry can be read without waiting for the disk.
    pub fn is_in_memory(&self) -> bool {
        self.next >= self.end || self.shared.entries.is_in_memory(self.next)
    }
}
