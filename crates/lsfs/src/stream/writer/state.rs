//! The methods of the state that the lock of the write path protects.

use std::sync::Arc;

use crate::block::{BlockWriter, PendingRecord};
use crate::error::Error;
use crate::stream::options::StreamOptions;
use crate::stream::segment::{Extent, OpenSegment, Segment};
use crate::stream::writer::WriteState;
use crate::stream::writer::new_segment::identity;
use crate::write_path::group_commit::{GroupState, Turns};
use crate::write_path::space::BULK_WRITE_BYTES;
use lsfs_io::AlignedBuf;
use lsfs_io::mutant::{self, Mutant};

impl WriteState {
    pub(super) fn seal(&mut self, spare: Option<AlignedBuf>) -> crate::block::Batch {
        if mutant::is(Mutant::WatermarkTooHigh) {
            return self.blocks.seal(self.next_index, self.blocks.end_position(), spare);
        }
        self.blocks.seal(self.durable_index, self.durable_position, spare)
    }

    /// A buffer for the next batch, as large as the larger recent ones: growing it later would copy, and fresh memory
    /// costs page faults.
    pub(super) fn next_buffer(&mut self) -> Option<AlignedBuf> {
        let forgotten = self.expected_batch_bytes / 16;
        self.expected_batch_bytes = self.blocks.pending_bytes().max(self.expected_batch_bytes - forgotten);
        let wanted = self.blocks.buffer_bytes_for(self.expected_batch_bytes);
        let is_bulk = self.average_write_bytes >= BULK_WRITE_BYTES;
        Some(self.cache.take_spare(wanted).unwrap_or_else(|| self.cache.new_buffer(wanted, is_bulk)))
    }

    /// Whether a record of this size needs a new segment.
    pub(super) fn must_roll(&self, stored_bytes: usize) -> bool {
        self.end_with(stored_bytes) > self.capacity_bytes
            || self.next_index - self.active.base_index >= self.segment_records
    }

    /// The length that the active segment needs for one more record of this size.
    pub(super) fn end_with(&self, stored_bytes: usize) -> u64 {
        let block_bytes = self.active.block_bytes;
        let needed = PendingRecord::space_bytes_max(stored_bytes, block_bytes);
        self.blocks.end_position().next_multiple_of(block_bytes as u64) + needed
    }

    pub(super) fn active_extent(&self) -> Extent {
        let (next_index, end_position) = match self.failure {
            None => (self.next_index, self.blocks.end_position()),
            Some(_) => (self.durable_index, self.durable_position),
        };
        Extent { segment: Arc::clone(&self.active), next_index, end_position }
    }

    /// Takes all segments out of the state. Clears the cache, because the positions of records may change.
    pub(super) fn take_all_extents(&mut self) -> Vec<Extent> {
        let active = self.active_extent();
        self.cache.clear();
        self.sealed_bytes = 0;
        std::mem::take(&mut self.sealed).into_iter().chain([active]).collect()
    }

    /// Makes the empty `segment` the active one.
    pub(super) fn begin_segment(
        &mut self,
        options: &StreamOptions,
        segment: Arc<Segment>,
        open: Arc<OpenSegment>,
        capacity_bytes: u64,
    ) {
        (self.active, self.open) = (segment, open);
        self.journaled = Default::default();
        self.capacity_bytes = capacity_bytes;
        self.resume_at(options, options.block_bytes as u64);
    }

    /// Continues in the first block after `end_position`. Nothing may be waiting to be written.
    pub(super) fn resume_at(&mut self, options: &StreamOptions, end_position: u64) {
        let first_block = end_position.div_ceil(options.block_bytes as u64) as u32;
        let in_flight_bytes = self.open.header.in_flight_bytes as usize;
        let identity = identity(options, self.active.segment_id, self.epoch);
        let buffer = self.blocks.take_buffer();
        self.blocks = BlockWriter::new(identity, first_block, in_flight_bytes, Some(buffer));
        self.durable_index = self.next_index;
        self.durable_position = end_position;
    }

    /// Live bytes, unused bytes of the active segment, and average bytes of a write.
    pub(super) fn space_facts(&self) -> (u64, u64, u64) {
        let used = self.blocks.end_position();
        (self.sealed_bytes + used, self.capacity_bytes.saturating_sub(used), self.average_write_bytes)
    }

    /// Whether more than half of the active segment is used, so that a spare will soon be needed.
    pub(super) fn needs_spare_soon(&self) -> bool {
        let (live, unused, _) = self.space_facts();
        unused < self.capacity_bytes / 2 && live > 0 && !self.sealed.is_empty() && self.failure.is_none()
    }
}

impl GroupState for WriteState {
    fn turns(&self) -> &Turns {
        &self.turns
    }

    fn turns_mut(&mut self) -> &mut Turns {
        &mut self.turns
    }

    fn pending_bytes(&self) -> usize {
        self.blocks.pending_bytes()
    }

    fn has_undurable(&self) -> bool {
        !self.blocks.is_empty()
    }

    fn stopped_by(&self) -> Option<&Error> {
        self.failure.as_ref().map(|failure| &failure.cause)
    }

    fn is_closed(&self) -> bool {
        self.closed
    }
}
