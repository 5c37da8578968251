//! A full segment is sealed, and the next one begun.

use std::sync::Arc;

use crate::block::PendingRecord;
use crate::directory;
use crate::error::{Error, Result};
use crate::stream::segment::{Extent, OpenSegment, Segment};
use crate::stream::writer::new_segment::{NewSegment, create_segment, establish};
use crate::stream::writer::{Decided, NO_BATCH, StateGuard, StreamWriter};
use crate::write_path::group_commit::WritePath;
use lsfs_io::mutant::{self, Mutant};

impl StreamWriter {
    /// Begins a new segment, or grows a small one, for a record of `stored_bytes`. The caller checks again whether it fits.
    pub(super) fn roll<'a>(&'a self, state: StateGuard<'a>, stored_bytes: usize) -> Result<StateGuard<'a>> {
        if let Some(len) = self.grown_for(&state, stored_bytes) {
            return Ok(self.grow(state, len));
        }
        let state = self.begin_change(state)?;
        let needed = PendingRecord::space_bytes_max(stored_bytes, self.options.block_bytes);
        if !state.must_roll(stored_bytes) {
            // Another thread did it while this one waited.
            self.leave_exclusive(state);
        } else if state.next_index == state.active.base_index {
            drop(state);
            let decided = Decided::default();
            let extended = self.extend_active(needed, &decided);
            self.end_change(&decided, extended)?;
        } else {
            self.seal_active(state, needed)?;
        }
        Ok(self.state())
    }

    /// Seals the active segment and begins a new one with room for `needed` bytes.
    ///
    /// The caller is exclusive before, and no longer afterwards. Others append to the first batch of the new segment as
    /// soon as it is in memory. That batch is not written before the segment has its durable name and its entry in the
    /// manifest.
    pub(super) fn seal_active(&self, state: StateGuard<'_>, needed: u64) -> Result<()> {
        let (live, _, average) = state.space_facts();
        let new = NewSegment {
            stream_id: self.stream_id,
            base_index: state.next_index,
            epoch: state.epoch,
            files: Arc::clone(&state.active.files),
        };
        drop(state);
        let decided = Decided::default();
        let spare = match self.space.take(live, needed + self.options.block_bytes as u64, average) {
            Ok(spare) => spare,
            Err(error) => return self.end_change(&decided, Err(error)),
        };
        let (segment, open) = new.on(&self.env, &self.dir, &self.options, &spare);
        let header = open.header;
        let mut manifest = match self.decide(&decided) {
            Ok(manifest) => manifest,
            Err(error) => {
                self.space.remove(&spare.path);
                return self.end_change(&decided, Err(error));
            }
        };
        let mut state = self.state();
        let sealed = state.active_extent();
        state.sealed_bytes += sealed.end_position;
        state.sealed.push(sealed.clone());
        state.begin_segment(&self.options, Arc::new(segment), open, spare.len);
        state.turns.flushing = true;
        state.turns.exclusive = false;
        self.group.announce_room(&state.turns);
        drop(state);

        let mut made =
            establish(&self.env, &header, &spare, &directory::segment_path(&self.dir, header.base_index))
                .and_then(|()| self.check_files_at_rotation(&sealed, &manifest.value.lost));
        if !mutant::is(Mutant::NoManifestAtRotation) {
            made = made.and_then(|()| manifest.save(self));
        }
        drop(manifest);
        if made.is_ok() {
            self.publish(&self.state());
            tracing::debug!(
                dir = %self.dir.display(),
                base = sealed.segment.base_index,
                next = sealed.next_index,
                bytes = sealed.end_position,
                "segment sealed"
            );
            self.trim(&sealed);
            // Readers open it again. Else a stream that is only written would keep many files open.
            sealed.segment.close();
        }
        let mut state = self.state();
        if let Err(error) = &made {
            let nothing_written = state.durable_index..state.durable_index;
            self.fail(&mut state, error.clone(), NO_BATCH, nothing_written);
        }
        let last = state.turns.filling - 1;
        let state = self.finish_batch(state, last);
        if !state.blocks.is_empty() && state.failure.is_none() {
            self.wake_committer(state);
        }
        made
    }

    /// Makes the active segment longer, for a first record that is larger than the segment.
    pub(super) fn extend_active(&self, needed_bytes: u64, decided: &Decided) -> Result<()> {
        let (open, end) = {
            let state = self.state();
            (Arc::clone(&state.open), state.blocks.end_position())
        };
        let len = (end + needed_bytes).next_multiple_of(self.options.block_bytes as u64);
        let failed = |error| Error::write("extend", open.file.path(), needed_bytes, error);
        open.file.allocate(len).map_err(failed)?;
        decided.0.set(true);
        let sync = || open.file.sync().map_err(failed);
        self.member.get().map_or_else(sync, |member| member.sync_with(sync))?;
        self.state().capacity_bytes = len;
        Ok(())
    }

    /// Creates the file of a new segment under its durable name.
    pub(super) fn new_segment(
        &self,
        base_index: u64,
        min_bytes: u64,
        live_bytes: u64,
        average_write_bytes: u64,
    ) -> Result<(Arc<Segment>, Arc<OpenSegment>, u64)> {
        let spare = self.space.take(live_bytes, min_bytes, average_write_bytes)?;
        let epoch = self.state().epoch;
        let len = spare.len;
        let files = Arc::clone(&self.state().active.files);
        let new = NewSegment { stream_id: self.stream_id, base_index, epoch, files };
        let (segment, open) = create_segment(&self.env, &self.dir, &self.options, new, &spare)?;
        Ok((Arc::new(segment), open, len))
    }

    /// Releases the unused space of a sealed segment, if there is enough of it to be worth the call. The file keeps its
    /// length: it may be a recycled segment that readers in other processes still have mapped.
    pub(super) fn trim(&self, sealed: &Extent) {
        let Ok(open) = sealed.segment.open() else { return };
        let used = sealed.end_position.next_multiple_of(self.options.block_bytes as u64);
        let trimmed = open.file.len().and_then(|len| {
            if len - used.min(len) > (len / 8).max(64 << 10) { open.file.release(used..len) } else { Ok(()) }
        });
        if let Err(error) = trimmed {
            tracing::warn!(path = %sealed.segment.path().display(), %error, "could not trim a sealed segment");
        }
    }
}
