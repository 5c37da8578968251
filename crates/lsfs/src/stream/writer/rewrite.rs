//! Changes of whole segments: sealing on demand, and replacing sealed segments by a sparse one.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use super::{Decided, Payload, StreamWriter, identity};
use crate::block::{BlockWriter, PendingRecord};
use crate::codec::{FileHeader, FileKind, FrameLayout};
use crate::directory;
use crate::error::{Error, Result};
use crate::stream::segment::{Extent, Segment};
use crate::stream::source::Source;
use crate::stream::{Record, read_one};
use crate::write_path::group_commit::WritePath;
use lsfs_io::{AlignedBuf, File, OpenMode, WriteSync};

/// Largest difference between the indexes of two records in one block.
const BLOCK_INDEX_SPAN_MAX: u64 = u16::MAX as u64;

impl StreamWriter {
    /// See `RecordStream::rotate`.
    pub(crate) fn rotate(&self) -> Result<()> {
        let state = self.begin_change(self.state())?;
        if state.next_index == state.active.base_index {
            self.leave_exclusive(state);
            return Ok(());
        }
        self.seal_active(state, PendingRecord::space_bytes_max(0, self.options.block_bytes))
    }

    /// See `RecordStream::replace_sealed`. The new file is complete and durable before the manifest names it. So the
    /// save of the manifest is the moment of the change.
    pub(crate) fn replace_sealed(
        &self,
        run: Range<u64>,
        records: &mut dyn Iterator<Item = Result<Record>>,
    ) -> Result<()> {
        let (_, replaced) = self.extents_of(&run)?;
        let rewritten = self.write_rewritten(&run, records)?;
        let path = rewritten.segment.path().to_path_buf();
        let switched = self.change(|decided| self.switch(decided, &run, &replaced, rewritten));
        self.drop_unnamed(&path, switched)
    }

    /// Writes the file of a rewritten segment. Removes it after a failure.
    fn write_rewritten(
        &self,
        run: &Range<u64>,
        records: &mut dyn Iterator<Item = Result<Record>>,
    ) -> Result<Extent> {
        let epoch = self.state().epoch;
        let header = FileHeader {
            kind: FileKind::Segment,
            checksum: self.options.checksum,
            compression: self.options.compression,
            block_bytes: self.options.block_bytes as u32,
            stream_id: self.stream_id,
            segment_id: self.env.runtime.random(),
            base_index: run.start,
            epoch,
            in_flight_bytes: self.options.in_flight_bytes as u32,
            record_limit_bytes: self.options.record_limit_bytes,
            other_file_bytes: 0,
            is_sparse: true,
            frame_layout: FrameLayout::Aligned,
        };
        let path = directory::rewritten_path(&self.dir, run.start, header.segment_id);
        let written = self.write_sparse(&path, &header, run, records);
        let (file, end_position) = self.drop_unnamed(&path, written)?;
        let files = Arc::clone(&self.state().active.files);
        let (segment, _open) = Segment::created(&self.env, path, file, header, &files);
        Ok(Extent { segment: Arc::new(segment), next_index: run.end, end_position })
    }

    /// Removes the file at `path` after an error, because no manifest names it. If the save of the manifest failed, it
    /// may be named; then the next open decides.
    fn drop_unnamed<T>(&self, path: &Path, result: Result<T>) -> Result<T> {
        if result.is_err() && self.check_usable(&self.state()).is_ok() {
            self.space.remove(path);
        }
        result
    }

    /// The sealed segments that hold exactly this run, and the number of the first one.
    fn extents_of(&self, run: &Range<u64>) -> Result<(usize, Vec<Extent>)> {
        let state = self.state();
        self.check_usable(&state)?;
        let ranges = state.sealed.iter().map(|extent| extent.segment.base_index..extent.next_index);
        let (first, count) = find_run(run, ranges)?;
        Ok((first, state.sealed[first..first + count].to_vec()))
    }

    /// Writes the file of a sparse segment, durably with its name. Returns the position after its last record.
    fn write_sparse(
        &self,
        path: &Path,
        header: &FileHeader,
        run: &Range<u64>,
        records: &mut dyn Iterator<Item = Result<Record>>,
    ) -> Result<(Arc<dyn File>, u64)> {
        let block_bytes = self.options.block_bytes;
        let failed = |error| Error::write("write a rewritten segment", path, block_bytes as u64, error);
        let file = self.env.disk.open(path, OpenMode::CreateNew, block_bytes).map_err(failed)?;
        let mut block = AlignedBuf::zeroed(block_bytes);
        header.encode(&mut block);
        file.write_all_at(&block, 0, WriteSync::Later).map_err(failed)?;
        let identity = identity(&self.options, header.segment_id, header.epoch);
        let buffer_bytes = self.options.in_flight_bytes;
        let mut writer = BlockWriter::new(identity, 1, buffer_bytes, None);
        // A sealed segment needs no watermark: the manifest says where it ends.
        let flush = |writer: &mut BlockWriter| {
            let batch = writer.seal(run.start, block_bytes as u64, None);
            file.write_all_at(batch.bytes(), batch.position(), WriteSync::Later).map_err(failed)
        };
        let (mut previous, mut first_of_run) = (None, None);
        for record in records {
            let record = record?;
            check_rewritten(run, previous, &record)?;
            let payload = Payload::new(&record.payload, &self.options)?;
            let first = *first_of_run.get_or_insert(record.index);
            if record.index - first > BLOCK_INDEX_SPAN_MAX {
                // A block cannot hold indexes so far apart, so the next block begins here.
                if !writer.is_empty() {
                    flush(&mut writer)?;
                }
                let next_block = writer.end_position().div_ceil(block_bytes as u64) as u32;
                writer = BlockWriter::new(identity, next_block, buffer_bytes, None);
                first_of_run = Some(record.index);
            }
            let mut pending = payload.pending(record.index, record.type_code);
            while !writer.put(&mut pending) {
                flush(&mut writer)?;
            }
            previous = Some(record.index);
        }
        if !writer.is_empty() {
            flush(&mut writer)?;
        }
        file.sync().map_err(failed)?;
        directory::sync_parent(&self.env, path)?;
        Ok((file, writer.end_position()))
    }

    /// Ends the stream in a rewritten segment before record `next_index`, and begins a new segment after it. If only a
    /// part of the segment is kept, that part is rewritten again, because a sealed segment is read to the end of its
    /// last block.
    pub(super) fn end_in_rewritten(
        &self,
        decided: &Decided,
        source: &Arc<dyn Source>,
        extent: &Extent,
        next_index: u64,
    ) -> Result<()> {
        let start = self.options.block_bytes as u64;
        if let Some(after) = self.writable_extent_at(next_index)? {
            let held = self.bounds().first_index..next_index;
            return self.end_at(decided, Extent { next_index, ..after }, held, start);
        }
        let epoch = directory::next_epoch(&self.dir, self.state().epoch)?;
        let (base_index, first_index) = (extent.segment.base_index, self.bounds().first_index);
        let rewritten = match extent.next_index == next_index {
            true => extent.clone(),
            false => {
                let held = base_index.max(first_index)..next_index;
                let mut kept = held.filter_map(|index| match read_one(source, index) {
                    Err(Error::LeftOut { .. }) => None,
                    other => Some(other),
                });
                self.write_rewritten(&(base_index..next_index), &mut kept)?
            }
        };
        let (live, _, average) = self.state().space_facts();
        let (segment, open, capacity) = self.new_segment(next_index, start * 2, live, average)?;
        let mut manifest = self.decide(decided)?;
        let mut state = self.state();
        let is_before = |candidate: &Extent| {
            candidate.segment.base_index < base_index && candidate.next_index > first_index
        };
        let (mut kept, mut dropped): (Vec<Extent>, Vec<Extent>) =
            state.take_all_extents().into_iter().partition(is_before);
        dropped.retain(|dropped| dropped.segment.segment_id != rewritten.segment.segment_id);
        kept.push(rewritten);
        state.sealed_bytes = kept.iter().map(|extent| extent.end_position).sum();
        state.sealed = kept;
        state.next_index = next_index;
        state.epoch = epoch;
        state.begin_segment(&self.options, segment, open, capacity);
        drop(state);
        manifest.save(self)?;
        self.publish(&self.state());
        tracing::info!(dir = %self.dir.display(), next_index, "stream truncated in a rewritten segment");
        self.drop_segments(dropped);
        Ok(())
    }

    /// Replaces these segments in the manifest by the rewritten one.
    fn switch(
        &self,
        decided: &Decided,
        run: &Range<u64>,
        replaced: &[Extent],
        rewritten: Extent,
    ) -> Result<()> {
        let (first, now) = self.extents_of(run)?;
        let ids = |extents: &[Extent]| -> Vec<u64> {
            extents.iter().map(|extent| extent.segment.segment_id).collect()
        };
        if ids(&now) != ids(replaced) {
            return Err(Error::InvalidOption {
                option: "run",
                value: format!("{} to {} (exclusive)", run.start, run.end),
                expected: "segments that nobody else rewrites meanwhile".to_string(),
            });
        }
        let epoch = directory::next_epoch(&self.dir, self.state().epoch)?;
        let mut manifest = self.decide(decided)?;
        let mut state = self.state();
        // The new epoch tells readers in other processes that the segments have changed.
        state.epoch = epoch;
        let mut sealed_bytes = state.sealed_bytes + rewritten.end_position;
        sealed_bytes -= now.iter().map(|extent| extent.end_position).sum::<u64>();
        state.sealed.splice(first..first + now.len(), [rewritten]);
        state.sealed_bytes = sealed_bytes;
        state.cache.clear();
        let end_position = state.blocks.end_position();
        state.resume_at(&self.options, end_position);
        drop(state);
        manifest.save(self)?;
        drop(manifest);
        self.publish(&self.state());
        tracing::info!(dir = %self.dir.display(), ?run, replaced = now.len(), "segments rewritten");
        drop(now);
        self.drop_segments(replaced.to_vec());
        Ok(())
    }
}

/// Finds the sealed segments that hold exactly `run`. Returns the number of the first one and their count.
fn find_run(run: &Range<u64>, mut ranges: impl Iterator<Item = Range<u64>>) -> Result<(usize, usize)> {
    let wrong = || Error::InvalidOption {
        option: "run",
        value: format!("{} to {} (exclusive)", run.start, run.end),
        expected: "offsets at which sealed segments begin and end".to_string(),
    };
    let mut first = 0;
    let begins = loop {
        match ranges.next() {
            Some(range) if range.start == run.start => break range,
            Some(_) => first += 1,
            None => return Err(wrong()),
        }
    };
    let (mut end, mut count) = (begins.end, 1);
    while end < run.end {
        end = ranges.next().ok_or_else(wrong)?.end;
        count += 1;
    }
    if end == run.end { Ok((first, count)) } else { Err(wrong()) }
}

/// Refuses a record that is not in the run, or not after `previous`.
fn check_rewritten(run: &Range<u64>, previous: Option<u64>, record: &Record) -> Result<()> {
    if run.contains(&record.index) && previous.is_none_or(|previous| previous < record.index) {
        return Ok(());
    }
    let from = previous.map_or(run.start, |previous| previous + 1);
    Err(Error::InvalidOption {
        option: "offset of a rewritten record",
        value: record.index.to_string(),
        expected: format!("rising, here from {from} to {} (exclusive)", run.end),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_begins_and_ends_with_segments() {
        let find = |run| find_run(&run, [0..10, 10..30, 30..31, 31..50].into_iter()).ok();
        assert_eq!(find(0..10), Some((0, 1)));
        assert_eq!(find(10..31), Some((1, 2)));
        assert_eq!(find(0..50), Some((0, 4)));
        for wrong in [0..11, 1..10, 10..51, 50..60, 30..30] {
            assert_eq!(find(wrong.clone()), None, "{wrong:?}");
        }
    }
}
