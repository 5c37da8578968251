//! Removing records: at the end, at the beginning, or all of them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::directory;
use crate::error::{Error, Result};
use crate::stream::recovery;
use crate::stream::segment::Extent;
use crate::stream::source::Source;
use crate::stream::writer::{Decided, StreamWriter};
use crate::write_path::group_commit::WritePath;
use lsfs_io::mutant::{self, Mutant};

impl StreamWriter {
    /// See `RecordStream::truncate_after`.
    pub(crate) fn truncate_after(&self, source: &Arc<dyn Source>, index: u64) -> Result<()> {
        self.change(|decided| {
            let bounds = self.bounds();
            if index.checked_add(1) == Some(bounds.next_index) {
                return Ok(());
            }
            if index < bounds.first_index || index >= bounds.next_index {
                return Err(Error::OutOfRange { index, held: bounds.first_index..bounds.next_index });
            }
            let (extent, end_position) = crate::stream::search::end_of_record(self, index)?;
            match extent.segment.open()?.header.is_sparse {
                true => self.end_in_rewritten(decided, source, &extent, index + 1),
                false => self.end_at(decided, extent, bounds.first_index..index + 1, end_position),
            }
        })
    }

    /// See `RecordStream::reset_to`.
    pub(crate) fn reset_to(&self, index: u64) -> Result<()> {
        self.change(|decided| self.reset(decided, index))
    }

    /// Gives back the files of a stream whose records are all purged, and with them their bytes.
    pub(crate) fn renew_if_empty(&self) -> Result<()> {
        self.change(|decided| {
            let (bounds, base_index) = (self.bounds(), self.extent_of(u64::MAX).segment.base_index);
            if bounds.first_index < bounds.next_index || base_index == bounds.next_index {
                return Ok(());
            }
            match self.reset(decided, bounds.next_index) {
                Err(Error::NoSpace { .. }) if !decided.0.get() => Ok(()),
                reset => reset.map(|()| self.space.drop_spares()),
            }
        })
    }

    fn reset(&self, decided: &Decided, index: u64) -> Result<()> {
        let bounds = self.bounds();
        let epoch = directory::next_epoch(&self.dir, self.state().epoch)?;
        let start = self.options.block_bytes as u64;
        if let Some(extent) = self.writable_extent_at(index)? {
            let end = Extent { next_index: index, ..extent };
            return self.end_at(decided, end, index..index, start);
        }
        let (live, _, average) = self.state().space_facts();
        let (segment, open, capacity) = self.new_segment(index, start * 2, live, average)?;
        let mut manifest = self.decide(decided).inspect_err(|_| self.space.remove(segment.path()))?;
        let mut state = self.state();
        let dropped = state.take_all_extents();
        state.first_index = index;
        state.next_index = index;
        state.epoch = epoch;
        state.begin_segment(&self.options, segment, open, capacity);
        drop(state);
        manifest.save(self)?;
        self.publish(&self.state());
        self.drop_segments(dropped);
        tracing::info!(dir = %self.dir.display(), ?bounds, index, "stream reset");
        Ok(())
    }

    /// The segment that begins with this record, if records may be appended to it. A rewritten segment does not
    /// qualify: a lost record in it could not be told from one that was left out.
    pub(super) fn writable_extent_at(&self, base_index: u64) -> Result<Option<Extent>> {
        let extent = self.extents().into_iter().find(|extent| extent.segment.base_index == base_index);
        Ok(match extent {
            Some(extent) if !extent.segment.open()?.header.is_sparse => Some(extent),
            _ => None,
        })
    }

    /// Ends the stream in `extent` at `end_position`, where it holds the records of `held`. The manifest is durable
    /// first, then the files follow.
    pub(super) fn end_at(
        &self,
        decided: &Decided,
        extent: Extent,
        held: Range<u64>,
        end_position: u64,
    ) -> Result<()> {
        // The segment may have been sealed. It becomes the active one again.
        let open = extent.segment.open()?;
        let len = open.file.len();
        let len = len.map_err(|error| Error::io("read the length of", extent.segment.path(), error))?;
        // Its unused space was given back when it was sealed. On a full disk the segment continues without that space.
        let capacity = match open.file.allocate(len) {
            Ok(()) => len,
            Err(_no_room) => extent.end_position.next_multiple_of(self.options.block_bytes as u64).min(len),
        };
        let epoch = match mutant::is(Mutant::NoEpochAtTruncation) {
            true => self.state().epoch,
            false => directory::next_epoch(&self.dir, self.state().epoch)?,
        };
        let mut manifest = self.decide(decided)?;
        let mut state = self.state();
        (state.epoch, state.first_index) = (epoch, held.start);
        let mut dropped = state.take_all_extents();
        let keep = |candidate: &Extent| {
            candidate.segment.base_index < extent.segment.base_index
                && candidate.next_index > state.first_index
        };
        let kept: Vec<Extent> = dropped.iter().filter(|candidate| keep(candidate)).cloned().collect();
        dropped.retain(|candidate| {
            candidate.segment.base_index != extent.segment.base_index && !keep(candidate)
        });
        state.sealed_bytes = kept.iter().map(|extent| extent.end_position).sum();
        state.sealed = kept;
        state.next_index = held.end;
        state.begin_segment(&self.options, Arc::clone(&extent.segment), open, capacity);
        state.resume_at(&self.options, end_position);
        drop(state);
        if mutant::is(Mutant::CleanBeforeManifest) {
            recovery::clean_end(&extent.segment, end_position)?;
        }
        manifest.save(self)?;
        // Published before the old end is removed: readers in other processes would take it for damaged.
        self.publish(&self.state());
        recovery::clean_end(&extent.segment, end_position)?;
        tracing::info!(dir = %self.dir.display(), next_index = held.end, end_position, "stream truncated");
        self.drop_segments(dropped);
        Ok(())
    }

    /// See `RecordStream::purge_before`.
    pub(crate) fn purge_before(&self, index: u64) -> Result<()> {
        self.change(|decided| {
            let bounds = self.bounds();
            if index > bounds.durable_index {
                return Err(Error::OutOfRange { index, held: bounds.first_index..bounds.next_index });
            }
            if index <= bounds.first_index {
                return Ok(());
            }
            let mut manifest = self.decide(decided)?;
            let mut state = self.state();
            state.first_index = index;
            let count = state.sealed.partition_point(|extent| extent.next_index <= index);
            let dropped: Vec<Extent> = state.sealed.drain(..count).collect();
            state.sealed_bytes -= dropped.iter().map(|extent| extent.end_position).sum::<u64>();
            drop(state);
            if mutant::is(Mutant::PurgeBeforeManifest) {
                self.drop_segments(dropped.clone());
            }
            manifest.save(self)?;
            self.publish(&self.state());
            self.drop_segments(dropped);
            Ok(())
        })
    }

    /// Recycles or removes the files of segments that the durable manifest no longer names.
    pub(super) fn drop_segments(&self, dropped: Vec<Extent>) {
        if dropped.is_empty() {
            return;
        }
        let (live, unused, _) = self.state().space_facts();
        for extent in dropped {
            // Opened first, because only then is the name of a rewritten segment known.
            let open = extent.segment.open().ok();
            let path = extent.segment.path().to_path_buf();
            tracing::debug!(path = %path.display(), next = extent.next_index, "segment dropped");
            directory::remove_companions(&self.env, &path);
            extent.segment.close();
            // A reader that still holds the segment goes on reading its file, so the file must not be reused.
            let file = match Arc::try_unwrap(extent.segment) {
                Ok(_segment) => open.map(|open| Arc::clone(&open.file)),
                Err(_held) => None,
            };
            self.space.recycle(&path, file, live, unused);
        }
        self.names_dropped.store(true, Ordering::Release);
    }

    /// Makes the removal of dropped segments durable. Nobody waits for it: if a power failure brings a name back, no
    /// manifest names it, and the next open removes it.
    pub(super) fn sync_dropped_names(&self) {
        if self.names_dropped.swap(false, Ordering::AcqRel)
            && let Err(error) = self.env.disk.sync_dir(&self.dir)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "could not sync the directory after a removal");
        }
    }
}
