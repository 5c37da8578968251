//! The list on the disk: what it says, and when it is saved.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};

use crate::codec::{SegmentList, Tally};
use crate::error::{Error, Result};
use crate::final_data::StatePair;
use crate::segment_set::segment::Segment;
use crate::segment_set::writer::{Failure, SetWriter, WriteState};
use crate::write_path::group_commit::WritePath;
use lsfs_io::mutant::{self, Mutant};

/// What a new version of the list says that the one before did not.
#[derive(Default)]
pub(super) struct ListChange<'a> {
    /// Segments that it does not name any more.
    pub(super) without: &'a [u32],
    pub(super) closed: bool,
    /// Frames of the active segment will end here.
    pub(super) frames_end: u64,
}

impl SetWriter {
    /// Whether more was appended since the last list than should be. An open verifies what comes after the listed end,
    /// and searches up to the limit of frames.
    pub(super) fn is_list_stale(&self, state: &WriteState) -> bool {
        let limit_now = self.options.frames_limit(state.buffer.end());
        state.sealing.is_none() && limit_now >= state.frames_limit + self.options.list_refresh_bytes()
    }

    /// Saves the list with the present ends and released bytes. Frames may then end at `frames_end`, and a little after
    /// it.
    pub(crate) fn refresh_list(&self, frames_end: u64) -> Result<()> {
        let mut list = self.list();
        {
            let state = self.state();
            if state.closed || state.failure.is_some() || state.turns.exclusive {
                return Ok(());
            }
        }
        self.save(&mut list, ListChange { frames_end, ..ListChange::default() })
    }

    /// Saves the list of a set that is closed, and closes its files.
    pub(super) fn close_list(&self) -> Result<()> {
        let mut list = self.list();
        self.save(&mut list, ListChange { closed: true, ..ListChange::default() })?;
        list.close()
    }

    /// Writes the list; a failed write stops the set.
    pub(super) fn save(&self, list: &mut StatePair, change: ListChange<'_>) -> Result<()> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        let (active, durable) = state.listed_as_active();
        let active_number = active.number;
        let frames_limit = self.options.frames_limit(change.frames_end.max(state.buffer.end()));
        let frames_limit = frames_limit.max(state.frames_limit);
        let listed = segments.range(..=active_number).map(|(_, segment)| segment);
        let listed = listed.filter(|segment| !change.without.contains(&segment.number));
        let entries = listed.map(|segment| match segment.sealed() {
            Some(tally) => segment.entry(*tally),
            None => segment.entry(durable),
        });
        let value = SegmentList {
            set_id: self.set_id,
            epoch: self.epoch,
            closed: change.closed,
            cache: !self.is_durable(),
            next_number: state.next_number,
            active_bytes: if state.sealing.is_some() { 0 } else { state.capacity_bytes as u32 },
            // A segment that is being sealed is nearly full.
            frames_limit: if state.sealing.is_some() { u32::MAX } else { frames_limit as u32 },
            segments: entries.collect(),
        };
        drop((state, segments));
        let encoded = value.encode();
        // An error here, for want of space or a descriptor, has changed nothing.
        list.make_room(encoded.len())?;
        let version = list.set(&encoded).inspect_err(|error| self.stop(error))?;
        self.list_version.store(version, Ordering::Release);
        let mut state = self.state();
        if state.active.number == active_number {
            state.frames_limit = frames_limit;
        }
        Ok(())
    }

    /// Saves in the list that a segment is sealed and the next one is active.
    pub(super) fn list_sealed(
        &self,
        mut list: MutexGuard<'_, StatePair>,
        segment: &Segment,
        tally: Tally,
    ) -> Result<()> {
        {
            let mut state = self.state();
            segment.seal(tally);
            state.sealing = None;
            // The list says so before a frame is written into the segment.
            state.frames_limit = self.options.frames_limit(state.buffer.end());
        }
        // Nothing may be written into the next segment before the list names it.
        if !mutant::is(Mutant::NextBeforeList) {
            self.save(&mut list, ListChange::default()).inspect_err(|error| self.stop(error))?;
        }
        drop(list);
        self.publish(&self.state());
        tracing::debug!(path = %segment.path().display(), entries = tally.entries, end = tally.end, "segment sealed");
        Ok(())
    }

    /// See `SegmentSet::reclaim`.
    pub(crate) fn reclaim(&self, numbers: &[u32]) -> Result<()> {
        self.finish_sealing();
        let mut list = self.list();
        {
            let state = self.state();
            if let Some(number) = numbers.iter().find(|number| state.is_open(**number)) {
                let reason = format!("segment {number} is the active one; seal it first");
                return Err(state.active.no_entry(0, reason));
            }
            // Reclaiming must work on a full disk. After any other failure nothing is written.
            match &state.failure {
                Some(Failure { cause: Error::NoSpace { .. }, .. }) if !state.closed => {}
                _ => self.check_usable(&state)?,
            }
        }
        if numbers.is_empty() {
            return Ok(());
        }
        for number in numbers {
            let segment = self.segment(*number)?;
            if mutant::is(Mutant::ReclaimBeforeList) {
                self.space.remove(segment.path());
            }
        }
        // The list is saved first. If that fails, only the next open knows what the list names, so the files must stay.
        self.save(&mut list, ListChange { without: numbers, ..ListChange::default() })?;
        let dropped: Vec<_> = {
            let mut segments = self.segments.write().unwrap_or_else(PoisonError::into_inner);
            numbers.iter().filter_map(|number| segments.remove(number)).collect()
        };
        drop(list);
        let freed: u64 = dropped.iter().filter_map(|segment| Some(u64::from(segment.sealed()?.end))).sum();
        let (used, unused) = {
            let mut state = self.state();
            state.sealed_bytes = state.sealed_bytes.saturating_sub(freed);
            self.publish(&state);
            (state.used_bytes(), state.unused_bytes())
        };
        self.metrics.reclaimed_segments.add(dropped.len() as u64);
        // On a full disk other programs may need the space more.
        let keeps_files = self.options.spares && !self.disk_was_full.load(Ordering::Relaxed);
        for segment in dropped {
            let path = segment.path().to_path_buf();
            tracing::debug!(path = %path.display(), "segment reclaimed");
            // A reader that still holds the segment goes on reading its file, so the file must not be reused.
            match Arc::try_unwrap(segment).ok().and_then(Segment::into_file) {
                Some(file) if keeps_files => self.space.recycle(&path, Some(file), used, unused),
                _ => self.space.remove(&path),
            }
        }
        if let Err(error) = self.env.disk.sync_dir(&self.dir) {
            // Not fatal: the list no longer names them, and the next open removes what a power failure brings back.
            tracing::warn!(dir = %self.dir.display(), %error, "could not sync the directory after a removal");
        }
        Ok(())
    }
}
