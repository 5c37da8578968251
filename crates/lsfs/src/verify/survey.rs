//! Surveying a segment: which records verify, which are lost, and where the records end.
//!
//! The principal function is [`survey`], which walks a [`Stretch`] of a segment's blocks. After damage it continues with
//! the next record that a reader finds: in the same block, or at the next one in which a record begins. The records it
//! skips are lost: no reader can return them.

use std::ops::{Range, RangeInclusive};
use std::path::Path;

use crate::block::{BlockReader, Fault, Records, Step};
use crate::codec::{BLOCK_TAILER_BYTES, BlockTailer};
use crate::error::{Corruption, Error, Result};
use crate::stream::recovery::Watermark;
use crate::unreadable;
use lsfs_io::{AlignedBuf, File};

const RUN_BYTES: usize = 1 << 20;
/// A block is read this many times before it counts as damaged.
const READ_ATTEMPTS: u32 = 3;

/// The blocks of one segment file.
#[derive(Clone, Copy)]
pub(crate) struct SegmentBlocks<'a> {
    pub(crate) path: &'a Path,
    pub(crate) file: &'a dyn File,
    pub(crate) reader: BlockReader,
}

/// The part of a segment that is surveyed.
#[derive(Clone, Debug)]
pub(crate) struct Stretch {
    /// Where the first slice is expected: block and offset.
    pub(crate) start: (u32, usize),
    /// Index of the first record.
    pub(crate) first_index: u64,
    /// Epochs of its blocks. Blocks of an earlier epoch are leftovers; no manifest knows a later epoch.
    pub(crate) epochs: RangeInclusive<u32>,
    pub(crate) last_block: u32,
    /// Index at which the survey stops.
    pub(crate) until: u64,
    /// The durable part. What does not verify before this watermark is damage; what does not verify after it is torn,
    /// and ends the records.
    pub(crate) durable: Watermark,
    /// Whether the records end at a block that verifies but does not follow from the one before: an abandoned tail
    /// begins there. Without a manifest, nothing else shows where it begins.
    pub(crate) ends_where_chain_breaks: bool,
}

impl Stretch {
    /// All records of a segment, which are known to have been durable.
    pub(crate) fn durable(base_index: u64, next_index: u64, last_block: u32, epoch_max: u32) -> Stretch {
        Stretch {
            start: (1, 0),
            first_index: base_index,
            epochs: 0..=epoch_max,
            last_block,
            until: next_index,
            durable: Watermark { position: u64::MAX, index: next_index },
            ends_where_chain_breaks: false,
        }
    }
}

/// The contents of a stretch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Surveyed {
    /// Records that verify.
    pub(crate) records: u64,
    /// Their payload bytes as stored.
    pub(crate) stored_bytes: u64,
    /// All damage, with the records that each has cost.
    pub(crate) damage: Vec<Corruption>,
    /// Blocks whose tailer does not match. No record is lost by this.
    pub(crate) bad_tailers: Vec<u32>,
    /// Position after the last record that verifies, and the index after that record.
    pub(crate) end: Option<(u64, u64)>,
}

impl Surveyed {
    /// The index after the last lost record; 0 if none is lost.
    pub(crate) fn lost_end(&self) -> u64 {
        self.damage.iter().filter_map(|damage| Some(damage.records.as_ref()?.end)).max().unwrap_or(0)
    }

    /// Bad tailers alone can be written again.
    pub(crate) fn has_damage_beyond_tailers(&self) -> bool {
        self.damage.len() > self.bad_tailers.len()
    }

    fn add_bad_tailer(&mut self, block: u32, damage: Corruption) {
        self.damage.push(damage);
        self.bad_tailers.push(block);
    }
}

impl SegmentBlocks<'_> {
    pub(crate) fn position_of(&self, block: u32) -> u64 {
        u64::from(block) * self.reader.block_bytes as u64
    }

    /// Reads blocks from `first` on; returns the number of bytes read, in whole blocks.
    pub(crate) fn read(&self, first: u32, buf: &mut [u8]) -> Result<usize> {
        let count = unreadable::read_filling(self.file, buf, self.position_of(first))
            .map_err(|error| Error::io("read", self.path, error))?;
        Ok(count / self.reader.block_bytes * self.reader.block_bytes)
    }

    /// Calls `see` with the number and the image of every block from `first` on.
    pub(crate) fn each(&self, first: u32, mut see: impl FnMut(u32, &[u8])) -> Result<()> {
        let mut run = AlignedBuf::zeroed(RUN_BYTES);
        let mut next = first;
        loop {
            let count = self.read(next, &mut run)?;
            if count == 0 {
                return Ok(());
            }
            for image in run[..count].chunks_exact(self.reader.block_bytes) {
                see(next, image);
                next += 1;
            }
        }
    }
}

/// Walks the records of a stretch.
pub(crate) fn survey(
    blocks: SegmentBlocks<'_>,
    stretch: &Stretch,
    progress: impl FnMut(u64),
) -> Result<Surveyed> {
    let (expected, found) = (stretch.first_index, Surveyed::default());
    let mut walk = Walk { blocks, stretch, expected, found, maybe_torn: Vec::new() };
    walk.run(progress)?;
    // A writer keeps these blocks as they are, since a later one ends a record.
    let end = walk.found.end.map_or(0, |(position, _)| position);
    for (number, damage) in walk.maybe_torn {
        if blocks.position_of(number + 1) < end {
            walk.found.add_bad_tailer(number, damage);
        }
    }
    Ok(walk.found)
}

struct Walk<'a> {
    blocks: SegmentBlocks<'a>,
    stretch: &'a Stretch,
    expected: u64,
    found: Surveyed,
    /// Blocks with a bad tailer that no watermark calls durable.
    maybe_torn: Vec<(u32, Corruption)>,
}

impl Walk<'_> {
    fn run(&mut self, mut progress: impl FnMut(u64)) -> Result<()> {
        let Stretch { start, last_block, until, durable, .. } = *self.stretch;
        let block_bytes = self.blocks.reader.block_bytes;
        let mut run = AlignedBuf::zeroed(RUN_BYTES);
        let mut records = Records::new(self.blocks.reader, start.0, start.1, Some(self.expected), false)
            .with_epochs(&self.stretch.epochs);
        let (mut first, mut count, mut checked_below) = (start.0, 0, start.0);
        if start.0 > 1 && start.1 == 0 {
            // The survey that ended with this block could not tell its tailer from a torn one.
            let read = self.blocks.read(start.0 - 1, &mut run[..block_bytes])?;
            self.check_tailers(&run[..read], start.0 - 1, 0);
        }
        let mut attempts = 1;
        // What lies before this place is not read again.
        let mut resumed_at = start;
        // The last records of a sparse segment may be missing. Reaching the last block then shows that the segment is
        // complete.
        let mut saw_last_block = last_block == 0;
        while self.expected < until {
            let run_end = first + (count / block_bytes) as u32;
            let step = if (first..run_end).contains(&records.block()) {
                records.next(&run[..count], first, last_block)
            } else {
                Ok(Step::EndOfRun)
            };
            match step {
                Ok(Step::Record(found)) if found.index < self.expected => {}
                Ok(Step::Record(found)) if found.index < until => {
                    if found.index > self.expected && !self.blocks.reader.is_sparse {
                        let position = self.blocks.position_of(found.start.0);
                        let reason = format!("found record {}, expected {}", found.index, self.expected);
                        self.lose(position, found.index, reason);
                        attempts = 1;
                    }
                    self.found.records += 1;
                    self.found.stored_bytes += u64::from(found.stored_bytes);
                    self.expected = found.index + 1;
                    let end = self.blocks.position_of(found.end.0) + u64::from(found.end.1);
                    self.found.end = Some((end, self.expected));
                }
                Ok(Step::Record(_)) => break,
                Ok(Step::EndOfRun) => {
                    let block = records.block();
                    if block > last_block || (block == last_block && (first..run_end).contains(&block)) {
                        saw_last_block = records.unfinished().is_none();
                        break;
                    }
                    let wanted = (last_block + 1 - block) as usize * block_bytes;
                    let read = self.blocks.read(block, &mut run[..wanted.min(RUN_BYTES)])?;
                    if read == 0 {
                        break;
                    }
                    (first, count) = (block, read);
                    checked_below = self.check_tailers(&run[..count], first, checked_below);
                    progress(self.blocks.position_of(block));
                }
                Err(fault) if self.is_torn(&fault) => break,
                Err(fault) if self.is_given_up(&fault) => return Ok(()),
                // A writer may be writing the last block at this moment: read it again before it counts as damaged.
                Err(fault) if attempts < READ_ATTEMPTS => {
                    attempts += 1;
                    let restart = records.unfinished().map_or(fault.block, |(_, first_block)| first_block);
                    let (block, offset) = resumed_at.max((restart, 0));
                    records.restart_at(block, offset);
                    count = 0;
                }
                Err(fault) => {
                    attempts = 1;
                    let position = self.blocks.position_of(fault.block) + fault.offset as u64;
                    // The lost range ends at the next record that can be read.
                    let resumed = self.resume_after(&fault, &records)?;
                    let lost_end = resumed.map_or(durable.index, |(_, index)| index).max(self.expected);
                    self.lose(position, lost_end, fault.to_string());
                    let Some((place, _)) = resumed else { return Ok(()) };
                    resumed_at = place;
                    records.restart_at(place.0, place.1);
                    count = 0;
                }
            }
        }
        if self.expected < durable.index && !(self.blocks.reader.is_sparse && saw_last_block) {
            let position = self.blocks.position_of(records.block());
            self.lose(position, durable.index, "the records are missing".to_string());
        } else if !self.found.has_damage_beyond_tailers() && !self.reaches(&records, durable.position) {
            // There is no whole record, but the first part of one was durable.
            let position = self.blocks.position_of(last_block.saturating_add(1));
            self.lose(position, self.expected, "durable blocks are missing".to_string());
        }
        Ok(())
    }

    /// Whether the blocks verify up to the position that a watermark calls durable.
    fn reaches(&self, records: &Records, durable_position: u64) -> bool {
        let (block, offset) = records.verified().map_or(self.stretch.start, |(block, at)| (block, at.into()));
        let verified = self.blocks.position_of(block) + offset as u64;
        let blocks_end = self.blocks.position_of(self.stretch.last_block.saturating_add(1));
        // A durable position between two blocks is reached when the block before it has ended. For a stretch that is
        // durable as a whole, the position is not known.
        let is_between_blocks = durable_position.is_multiple_of(self.blocks.reader.block_bytes as u64);
        durable_position == u64::MAX
            || verified >= durable_position
            || (is_between_blocks && durable_position <= blocks_end)
    }

    /// Whether the fault is after everything that was durable.
    fn is_torn(&self, fault: &Fault) -> bool {
        self.blocks.position_of(fault.block) + fault.offset as u64 >= self.stretch.durable.position
    }

    /// Whether an abandoned tail begins here.
    fn is_given_up(&self, fault: &Fault) -> bool {
        !fault.is_damage() && self.stretch.ends_where_chain_breaks
    }

    /// Records the records from the expected one up to `end` as lost.
    fn lose(&mut self, position: u64, end: u64, reason: String) {
        let records = self.expected..end;
        self.found.damage.push(self.damage(position, records, reason));
        self.expected = end;
    }

    fn damage(&self, position: u64, records: Range<u64>, reason: String) -> Corruption {
        Corruption { path: self.blocks.path.to_path_buf(), position, records: Some(records), reason }
    }

    /// Where the next expected record that the fault does not hide begins, and its index.
    fn resume_after(&self, fault: &Fault, records: &Records) -> Result<Option<((u32, usize), u64)>> {
        let reader = self.blocks.reader;
        let mut image = AlignedBuf::zeroed(reader.block_bytes);
        for number in fault.block..=self.stretch.last_block {
            if self.blocks.read(number, &mut image)? == 0 {
                return Ok(None);
            }
            let Ok(header) = reader.header(&image, number) else { continue };
            if !records.epochs().contains(&header.epoch) {
                continue;
            }
            let begins = reader.record_after(&image, header, fault, self.expected);
            if let Some(slice) = begins.filter(|slice| slice.index <= self.stretch.durable.index) {
                return Ok(Some(((number, slice.start.into()), slice.index)));
            }
        }
        Ok(None)
    }

    /// Compares the tailers of a run's blocks with their headers. Only walking backward needs them.
    fn check_tailers(&mut self, run: &[u8], first: u32, checked_below: u32) -> u32 {
        let reader = self.blocks.reader;
        let mut end = first;
        for (image, number) in run.chunks_exact(reader.block_bytes).zip(first..) {
            end = number + 1;
            // A torn write may have damaged the last block's tailer. The next writer rewrites it.
            if number < checked_below || number >= self.stretch.last_block {
                continue;
            }
            let Ok(header) = reader.header(image, number) else { continue };
            let Some(last) = reader.slices(image, header).map_while(|slice| slice.ok()).last() else {
                continue;
            };
            let good = BlockTailer { last_slice_start: last.start, used_bytes: header.used_bytes };
            if last.end() == usize::from(header.used_bytes) && BlockTailer::decode(image) != Some(good) {
                let position = self.blocks.position_of(end) - BLOCK_TAILER_BYTES as u64;
                let reason = "block tailer does not match the block".to_string();
                let damage = self.damage(position, last.index..last.index, reason);
                if self.blocks.position_of(end) <= self.stretch.durable.position {
                    self.found.add_bad_tailer(number, damage);
                } else {
                    self.maybe_torn.push((number, damage));
                }
            }
        }
        end.max(checked_below)
    }
}
