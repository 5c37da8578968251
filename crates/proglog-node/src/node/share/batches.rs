//! The batches of a window, in memory. Workers take a few records at a time and retry others, and the log finds a batch quickly
//! only where its last read has ended.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use proglog_partition::partition::{Isolation, Partition};
use proglog_wire::batch::each_verified;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ShareError;

/// What the share partitions of a node keep together.
pub(super) const CACHE_BYTES: usize = 64 << 20;
/// What is read at once, and how many such reads one share partition keeps.
const READ_BYTES: usize = 1 << 20;
const READS_MAX: usize = 4;

/// A batch, or offsets that have no records for workers.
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
        let (mut segments, mut next) = (Vec::new(), offset);
        for (header, batch) in each_verified(&batches) {
            if next < header.base_offset {
                segments.push(Segment { offsets: next..header.base_offset, batch: None });
            }
            next = header.next_offset();
            let batch = (!header.control && header.record_count > 0).then(|| batches.slice_ref(batch));
            segments.push(Segment { offsets: header.base_offset..next, batch });
        }
        if next <= offset {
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
