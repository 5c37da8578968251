//! Reading records backward.

use std::ops::Range;
use std::sync::Arc;

use crate::block::buffers::PooledBuf;
use crate::block::{Records, Step};
use crate::codec::{BLOCK_HEADER_BYTES, BlockHeader, RecordTailer, SliceView};
use crate::error::{Error, Result};
use crate::stream::cursor::{READ_ATTEMPTS, size_run};
use crate::stream::record::Record;
use crate::stream::search::{is_of_changes, locate_from, name_lost};
use crate::stream::segment::{Extent, Segment, payload_of};
use crate::stream::source::Source;

/// Bytes that are fetched at a time. Nothing is read ahead in this direction.
const REVERSE_RUN_BYTES: usize = 256 << 10;

/// Reads records backward.
///
/// Each step back uses lengths stored at the end: a block's tailer leads to its last slice, and the tailer before a
/// slice to the slice before it. A record of several slices has a tailer that leads to its beginning. So only the
/// record itself is read forward.
#[derive(Debug)]
pub struct ReverseCursor {
    source: Arc<dyn Source>,
    /// Index after the next record to return.
    next: u64,
    start: u64,
    /// The oldest index, as last asked at the beginning or at a change of segment.
    first_index: Option<u64>,
    /// The writer's epoch when a read was last repeated.
    epoch: Option<u32>,
    place: Option<ReversePlace>,
    run: PooledBuf,
    run_blocks: Range<u32>,
}

#[derive(Debug)]
struct ReversePlace {
    extent: Extent,
    block: u32,
    /// Offset after the next slice to read; `None` at the end of the block.
    end: Option<usize>,
}

impl ReverseCursor {
    pub(crate) fn new(source: Arc<dyn Source>, start: u64, end: u64) -> Self {
        ReverseCursor {
            source,
            next: end,
            start,
            first_index: None,
            epoch: None,
            place: None,
            run: PooledBuf::take(0),
            run_blocks: 0..0,
        }
    }

    /// The record before the one returned last; `None` at the start of the range or of the stream.
    ///
    /// # Errors
    /// As for [`Cursor::next_record`](super::Cursor::next_record).
    pub fn next_record(&mut self) -> Result<Option<Record>> {
        let first_index = match self.first_index {
            Some(first_index) => first_index,
            None => *self.first_index.insert(self.source.bounds()?.first_index),
        };
        if self.next <= self.start.max(first_index) {
            return Ok(None);
        }
        let mut attempts = 1;
        let record = loop {
            let index = self.next - 1;
            match self.read_previous(index) {
                // At the end of the stream, a block may be read while it is being written, and the stream may be
                // truncated meanwhile. So the record is read again before an error is reported.
                Err(error) if is_of_changes(&error) && attempts < READ_ATTEMPTS => {
                    self.place = None;
                    self.source.reload()?;
                    let bounds = self.source.bounds()?;
                    attempts = if self.epoch == Some(bounds.epoch) { attempts + 1 } else { 1 };
                    self.epoch = Some(bounds.epoch);
                    self.first_index = Some(bounds.first_index);
                    self.next = self.next.min(bounds.next_index);
                    if self.next <= self.start.max(bounds.first_index) {
                        return Ok(None);
                    }
                }
                other => break other.map_err(|error| name_lost(&*self.source, index, error))?,
            }
        };
        let Some(record) = record else {
            // Everything before was left out.
            self.next = self.start;
            return Ok(None);
        };
        self.next = record.index;
        Ok(Some(record))
    }

    /// The record `index`, or the last one before it if it was left out.
    fn read_previous(&mut self, index: u64) -> Result<Option<Record>> {
        if self.place.is_none() {
            let (extent, found) = locate_from(&*self.source, index)?;
            let (block, end) = match found {
                Some(found) if found.index == index => (found.end.0, Some(usize::from(found.end.1))),
                // The record was left out: go backward from the one after it, or from the end.
                Some(found) => (found.start.0, Some(usize::from(found.start.1))),
                None => (extent.last_block(), None),
            };
            self.place = Some(ReversePlace { extent, block, end });
            self.run_blocks = 0..0;
        }
        self.step(index)
    }

    fn step(&mut self, mut index: u64) -> Result<Option<Record>> {
        loop {
            if index < self.start {
                return Ok(None);
            }
            let place = self.place.as_mut().expect("the caller set the place");
            let segment = Arc::clone(&place.extent.segment);
            if index < segment.base_index {
                let bounds = self.source.bounds()?;
                if index < bounds.first_index {
                    return Err(Error::OutOfRange { index, held: bounds.first_index..bounds.next_index });
                }
                self.first_index = Some(bounds.first_index);
                let extent = self.source.extent_of(index)?;
                let block = extent.last_block();
                *place = ReversePlace { extent, block, end: None };
                self.run_blocks = 0..0;
                continue;
            }
            let block = place.block;
            if block == 0 && segment.open()?.reader.is_sparse {
                // The first records of the segment were left out.
                match segment.base_index.checked_sub(1) {
                    Some(before) if Some(before) >= self.first_index => index = before,
                    _ => return Ok(None),
                }
                continue;
            }
            if block == 0 {
                return Err(lost(&segment, block, index, "the record is missing"));
            }
            self.cover(block)?;
            let place = self.place.as_mut().expect("still set");
            let at = (block - self.run_blocks.start) as usize * segment.block_bytes;
            let image = &self.run[at..at + segment.block_bytes];
            let reader = segment.open()?.reader;
            let header: BlockHeader =
                reader.header(image, block).map_err(|fault| lost(&segment, block, index, fault))?;
            let start = match place.end {
                Some(end) if end <= BLOCK_HEADER_BYTES => {
                    (place.block, place.end) = (block - 1, None);
                    continue;
                }
                Some(end) => SliceView::start_of_previous(image, end)
                    .ok_or_else(|| lost(&segment, block, index, "no slice ends where one should"))?,
                None => usize::from(
                    reader
                        .last_slice_start(image, &header)
                        .map_err(|fault| lost(&segment, block, index, fault))?,
                ),
            };
            let slice = SliceView::decode(image, &header, start, reader.checksum)
                .map_err(|fault| lost(&segment, block, index, fault))?;
            if slice.index > index || !slice.is_last {
                place.end = Some(start);
                continue;
            }
            if slice.index < index && reader.is_sparse {
                index = slice.index;
                continue;
            }
            if slice.index < index {
                let reason = format!("found record {}, expected {index}", slice.index);
                return Err(lost(&segment, block, index, reason));
            }
            let first = match slice.number {
                0 => (block, start),
                _ => {
                    let tailer = RecordTailer::decode(slice.body)
                        .map_err(|fault| lost(&segment, block, index, fault))?;
                    (tailer.first_block, usize::from(tailer.first_offset))
                }
            };
            (place.block, place.end) = (first.0, Some(first.1));
            return self.read_at(index, first).map(Some);
        }
    }

    /// Reads the record that begins at a block and offset.
    fn read_at(&mut self, index: u64, first: (u32, usize)) -> Result<Record> {
        let extent = self.place.as_ref().expect("still set").extent.clone();
        let segment = &extent.segment;
        let reader = segment.open()?.reader;
        let mut records = Records::new(reader, first.0, first.1, Some(index), true);
        if !self.run_blocks.contains(&first.0) {
            self.cover(first.0)?;
        }
        loop {
            let run_bytes = self.run_blocks.len() * segment.block_bytes;
            match records.next(&self.run[..run_bytes], self.run_blocks.start, extent.last_block()) {
                Ok(Step::Record(found)) => {
                    let stored = match found.in_run.clone() {
                        Some(range) => &self.run[range],
                        None => records.assembled(),
                    };
                    let payload = payload_of(&found, stored, segment)?.into_owned();
                    return Ok(Record { index: found.index, type_code: found.type_code, payload });
                }
                Ok(Step::EndOfRun) => {
                    let block = records.block();
                    let before = self.run_blocks.clone();
                    self.fetch_from(block)?;
                    if self.run_blocks == before {
                        return Err(lost(segment, block, index, "the record does not end"));
                    }
                }
                Err(fault) => return Err(segment.corruption(&fault, Some(index..index + 1))),
            }
        }
    }

    /// Fetches a run that ends with `block`, unless the block is in the present run.
    fn cover(&mut self, block: u32) -> Result<()> {
        if self.run_blocks.contains(&block) {
            return Ok(());
        }
        let block_bytes = self.place.as_ref().map_or(512, |place| place.extent.segment.block_bytes);
        let blocks = (REVERSE_RUN_BYTES / block_bytes).max(2) as u32;
        let first = block.saturating_add(1).saturating_sub(blocks).max(1);
        self.fetch_from(first)?;
        // Blocks in memory and blocks on the disk need separate fetches.
        while !self.run_blocks.contains(&block) && !self.run_blocks.is_empty() {
            let next = self.run_blocks.end;
            self.fetch_from(next)?;
        }
        if self.run_blocks.contains(&block) {
            return Ok(());
        }
        let segment = Arc::clone(&self.place.as_ref().expect("still set").extent.segment);
        Err(lost(&segment, block, self.next.saturating_sub(1), "the block is missing"))
    }

    fn fetch_from(&mut self, first: u32) -> Result<()> {
        let place = self.place.as_ref().expect("still set");
        let block_bytes = place.extent.segment.block_bytes;
        size_run(&mut self.run, REVERSE_RUN_BYTES, 0, &place.extent);
        let count = self.source.fetch(&place.extent, None, first, &mut self.run)?;
        self.run_blocks = first..first + (count / block_bytes) as u32;
        Ok(())
    }
}

fn lost(segment: &Segment, block: u32, index: u64, reason: impl ToString) -> Error {
    Error::corrupt(segment.path(), segment.position_of(block), Some(index..index + 1), reason)
}
