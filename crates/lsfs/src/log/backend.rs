//! The interface between a log and its storage.

use std::fmt::Debug;
use std::ops::Range;

use crate::{Record, RecordRef, Result};

/// Where a log keeps its records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreKind {
    /// A record stream: checksummed blocks, written with direct I/O.
    #[default]
    Block,
    /// Plain frames in memory-mapped files, for trusted directories. They have no checksums and no type codes.
    Mmap,
}

/// When an append returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// At once. The next [`StorageBackend::flush`] makes the record durable.
    Buffered,
    /// Once the record is on the medium.
    Durable,
}

/// One segment of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSegment {
    /// First offset of the segment's range.
    pub base_offset: u64,
    /// Offset after the segment's range.
    pub next_offset: u64,
    /// Bytes of records, with what the store adds to them, as far as this is known without reading them.
    pub bytes: u64,
    /// Whether the segment is sealed: it gets no more records. Only the last one is not sealed.
    pub is_sealed: bool,
}

/// The storage of one log: numbered records in segments.
///
/// Offsets are given to records in order. Each segment covers a range of offsets, and the ranges follow each other
/// without gaps. A rewritten segment may lack some records of its range. All segments but the last are sealed. A store
/// may keep its bytes in local files or elsewhere.
///
/// An appended record is visible to every method at once. After a failed write or sync, nothing can be written until
/// the log is opened again; reading still works.
pub trait StorageBackend: Send + Sync + Debug {
    /// Which store this is.
    fn kind(&self) -> StoreKind;
    /// Appends a record; returns its offset.
    fn append(&self, type_code: u64, payload: &[u8], durability: Durability) -> Result<u64>;
    /// Makes everything appended before the call durable.
    fn flush(&self) -> Result<()>;
    /// The record with this offset.
    ///
    /// # Errors
    /// [`Error::OutOfRange`](crate::Error::OutOfRange) outside the log, [`Error::LeftOut`](crate::Error::LeftOut) in a
    /// gap that a rewrite left.
    fn read(&self, offset: u64) -> Result<Record>;
    /// Reads the records of a range in order, without gaps.
    fn records(&self, range: Range<u64>) -> Result<Box<dyn LogRecords>>;
    /// The lowest offset, and the one that the next record will get.
    fn range(&self) -> Result<Range<u64>>;
    /// The segments, oldest first; there is always one.
    fn segments(&self) -> Result<Vec<LogSegment>>;
    /// Seals the active segment and begins a new one, unless it is empty.
    fn rotate(&self) -> Result<()>;
    /// Drops the sealed segments in which all records are before `offset`, oldest first.
    fn drop_before(&self, offset: u64) -> Result<()>;
    /// Replaces the sealed segments that cover `run` with one that holds `records`. Their offsets must rise within the
    /// run. A crash leaves either all old segments or the new one.
    fn replace(&self, run: Range<u64>, records: &mut dyn Iterator<Item = Result<Record>>) -> Result<()>;
    /// Drops all records. The next one will get `offset`. Atomic, also if power fails.
    fn reset(&self, offset: u64) -> Result<()>;
    /// Makes everything durable and releases the log.
    fn close(&self) -> Result<()>;

    /// Appends several records; returns their offsets. Not atomic: a crash may leave the first of them.
    fn append_batch(&self, records: &[(u64, &[u8])], durability: Durability) -> Result<Range<u64>> {
        let mut range: Option<Range<u64>> = None;
        for (type_code, payload) in records {
            let offset = self.append(*type_code, payload, Durability::Buffered)?;
            range = Some(range.map_or(offset, |range| range.start)..offset + 1);
        }
        if durability == Durability::Durable {
            self.flush()?;
        }
        match range {
            Some(range) => Ok(range),
            None => self.range().map(|range| range.end..range.end),
        }
    }

    /// Bytes of all segments.
    fn total_bytes(&self) -> Result<u64> {
        Ok(self.segments()?.iter().map(|segment| segment.bytes).sum())
    }
}

/// Reads records forward.
pub trait LogRecords: Send + Debug {
    /// The next record; `None` at the end of the range or of the log. If the log has grown since, a later call returns
    /// more.
    ///
    /// # Errors
    /// As for [`StorageBackend::read`].
    fn next_record(&mut self) -> Result<Option<RecordRef<'_>>>;
}
