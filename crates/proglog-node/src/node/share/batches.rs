//! The batches of a window, in memory. Workers take a few records at a time and retry others, and the log finds a batch quickly
//! only where its last read has ended.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use proglog_partition::partition::{Isolation, Partition, look_into};
use proglog_wire::batch::{Batch, BatchHeader, DECOMPRESSED_BYTES_MAX, each_verified};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ShareError;

/// What the share partitions of a node keep together.
pub(super) const CACHE_BYTES: usize = 64 << 20;
/// What is read at once, and how many such reads one share partition keeps.
const READ_BYTES: usize = 1 << 20;
const READS_MAX: usize = 4;
/// The rest of a read is dropped.
const SEGMENTS_MAX: usize = 20_000;

/// Offsets of one batch that all have a record, or offsets that have none for workers.
pub(super) struct Segment {
    pub(super) offsets: Range<i64>,
    pub(super) batch: Option<Bytes>,
}

/// One read: segments without a gap between them.
struct Read {
    segments: Vec<Segment>,
    isolation: Isolation,
    /// Without it, the read is dropped after its first use.
    memory: Option<OwnedSemaphorePermit>,
}

impl Read {
    fn offsets(&self) -> Range<i64> {
        self.segments[0].offsets.start..self.segments[self.segments.len() - 1].offsets.end
    }
}

pub(super) struct Batches {
    reads: Vec<Read>,
    memory: Arc<Semaphore>,
}

impl Batches {
    pub(super) fn new(memory: Arc<Semaphore>) -> Batches {
        Batches { reads: Vec::new(), memory }
    }

    fn position(&self, offset: i64, isolation: Isolation) -> Option<usize> {
        self.reads.iter().position(|read| read.isolation == isolation && read.offsets().contains(&offset))
    }

    pub(super) fn has(&self, offset: i64, isolation: Isolation) -> bool {
        self.position(offset, isolation).is_some()
    }

    /// The segment with this offset, and some that follow it. The log must have records from there on.
    pub(super) async fn segments_from(
        &mut self,
        partition: &Partition,
        offset: i64,
        isolation: Isolation,
    ) -> Result<&[Segment], ShareError> {
        let index = match self.position(offset, isolation) {
            Some(index) => index,
            None => {
                let read = self.read(partition, offset, isolation).await?;
                if self.reads.len() == READS_MAX {
                    self.reads.remove(0);
                }
                self.reads.push(read);
                self.reads.len() - 1
            }
        };
        let segments = &self.reads[index].segments;
        Ok(&segments[segments.partition_point(|segment| segment.offsets.end <= offset)..])
    }

    async fn read(
        &self,
        partition: &Partition,
        offset: i64,
        isolation: Isolation,
    ) -> Result<Read, ShareError> {
        let batches = partition.fetch_from_leader(offset, READ_BYTES, true, isolation).await?.batches;
        let has_gaps = each_verified(&batches).any(|(header, _)| has_gaps(&header));
        let split = {
            let batches = batches.clone();
            move || split(&batches, offset)
        };
        let segments = if has_gaps { look_into(split).await } else { split() };
        if segments.is_empty() {
            return Err(ShareError::NotLeader);
        }
        let bytes = batches.len() + size_of_val(&segments[..]);
        let memory =
            Arc::clone(&self.memory).try_acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX)).ok();
        Ok(Read { segments, isolation, memory })
    }

    /// Keeps only what has memory, and offsets from `start` on.
    pub(super) fn forget_before(&mut self, start: i64) {
        self.reads.retain(|read| read.memory.is_some() && read.offsets().end > start);
    }
}

/// Whether compaction has removed some of the records of a batch.
fn has_gaps(header: &BatchHeader) -> bool {
    (1..header.next_offset() - header.base_offset).contains(&(header.record_count as i64))
}

/// The segments from `offset` on. Offsets without a record get no lock, or they would end as dead letters when a worker dies.
fn split(batches: &Bytes, offset: i64) -> Vec<Segment> {
    let (mut segments, mut buffer) = (Vec::new(), Vec::new());
    for (header, bytes) in each_verified(batches) {
        let mut add = |offsets, has_records: bool| {
            extend(&mut segments, offset, offsets, has_records.then(|| batches.slice_ref(bytes)));
        };
        let gapped = has_gaps(&header).then(|| Batch::decode(bytes, usize::MAX).ok()).flatten();
        let mut rest = header.base_offset..header.next_offset();
        let mut has_records = !header.control && header.record_count > 0;
        if let Some(Ok(mut records)) =
            gapped.as_ref().map(|it| it.records(DECOMPRESSED_BYTES_MAX, &mut buffer))
        {
            // What cannot be read is left to the worker.
            has_records = !records.all(|record| {
                let at = record.map(|record| header.offset_of(&record));
                at.map(|at| {
                    add(at..at + 1, true);
                    rest.start = at + 1;
                })
                .is_ok()
            });
        }
        add(rest, has_records);
    }
    segments
}

/// Adds offsets, and the gap before them. The first segment begins at `first`.
fn extend(segments: &mut Vec<Segment>, first: i64, offsets: Range<i64>, batch: Option<Bytes>) {
    let next = segments.last().map_or(first, |last| last.offsets.end);
    let address = |batch: &Option<Bytes>| batch.as_ref().map(|batch| batch.as_ptr());
    if offsets.end <= next || segments.len() >= SEGMENTS_MAX {
        return;
    }
    if next < offsets.start {
        segments.push(Segment { offsets: next..offsets.start, batch: None });
    }
    match segments.last_mut() {
        Some(last) if address(&last.batch) == address(&batch) => last.offsets.end = offsets.end,
        _ => segments.push(Segment { offsets: offsets.start.max(next)..offsets.end, batch }),
    }
}
