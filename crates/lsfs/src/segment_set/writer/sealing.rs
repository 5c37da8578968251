//! The next segment is made in advance, and a full one is sealed.

use std::sync::{Arc, MutexGuard, PoisonError};

use crate::codec::{FOOTER_BYTES, Footer, Tally};
use crate::directory;
use crate::error::{Error, Result};
use crate::segment_set::options::PAGE_BYTES;
use crate::segment_set::segment::{Segment, is_worth_caching};
use crate::segment_set::writer::list::ListChange;
use crate::segment_set::writer::new_entry::NewEntry;
use crate::segment_set::writer::new_segment::{NextSegment, Numbers, give_name};
use crate::segment_set::writer::{FOOTER_RESERVE_BYTES, Sealing, SetWriter, StateGuard, WriteState};
use crate::write_path::group_commit::WritePath;
use crate::write_path::space::Spare;
use lsfs_io::File;

impl SetWriter {
    /// Begins a new segment, because `entries` do not fit the active one. If the next segment is ready, the old one is
    /// sealed by the next flush; otherwise it is sealed here.
    pub(super) fn go_on(&self, state: StateGuard<'_>, entries: &[NewEntry<'_>]) -> Result<()> {
        let is_ready = self.can_leave(&state, entries);
        drop(state);
        if !is_ready {
            return self.roll(Some(entries)).map(drop);
        }
        let _next = self.next();
        // It cannot be taken meanwhile: that needs the lock held here.
        let named = match self.state().next.as_mut() {
            Some(next) => next.segment_to_name(),
            None => return Ok(()),
        };
        // Renamed here, in a call of the owner, so that files never change their names while the owner lists the
        // directory.
        if let Some((segment, spare_path)) = named
            && let Err(error) = give_name(&self.place, &spare_path, &segment)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "could not use the prepared segment; making another");
            self.space.remove(&spare_path);
            self.state().next = None;
            return Ok(());
        }
        let mut segments = self.segments.write().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.state();
        // Another thread may have begun to flush.
        if self.can_leave(&state, entries)
            && let Some(next) = state.next.take()
        {
            segments.insert(next.segment.number, Arc::clone(&next.segment));
            state.leave_for(next, self.epoch);
        }
        drop(segments);
        self.wake_committer(state);
        Ok(())
    }

    /// Whether the active segment has no room for these entries, and can be sealed while the next one is filled.
    pub(super) fn can_leave(&self, state: &WriteState, entries: &[NewEntry<'_>]) -> bool {
        let is_free = !state.turns.exclusive && !state.turns.flushing && state.sealing.is_none();
        let has_room_for_footer = state.buffer.end() + FOOTER_RESERVE_BYTES <= state.capacity_bytes;
        // The owner's part of a footer comes from a callback, which must not run under this lock.
        let is_simple = self.options.footer.is_none() && state.appended.entries > 0;
        is_free
            && has_room_for_footer
            && is_simple
            && state.next.is_some()
            && state.failure.is_none()
            && state.must_seal(entries)
    }

    /// Writes the last frames and the footer of a full segment, then saves in the list that it is sealed.
    pub(super) fn finish_seal<'a>(&'a self, mut state: StateGuard<'a>, sealing: Sealing) -> StateGuard<'a> {
        let Sealing { segment, file, tally, durable, has_unsynced, image, batch } = sealing;
        state.turns.flushing = true;
        self.group.announce_room(&state.turns);
        drop(state);

        let started = self.env.runtime.now();
        let outcome = self.carry(&*file, segment.path(), Some(&image), self.is_durable(), has_unsynced);
        self.metrics.write_latency.record(self.env.runtime.now().saturating_sub(started));

        let mut state = self.state();
        if let Err(cause) = outcome {
            self.fail(&mut state, cause, batch, durable.end.into()..image.end);
            return self.finish_batch(state, batch, false);
        }
        let active = Arc::clone(&state.active);
        if let Some(sealing) = &mut state.sealing {
            sealing.durable = tally;
        }
        // Published before the list is saved: these frames are durable even if that fails, and readers in other
        // processes must find them.
        self.publish(&state);
        self.group.set_done(batch);
        let sleepers = state.take_sleepers(batch, has_unsynced);
        drop(state);
        self.wake_sleepers(sleepers);
        // A failure stops the set, and the next append returns it.
        let named = self.sync_name(&active).and_then(|()| self.check_files_at_seal(&segment));
        let named = named.inspect_err(|error| self.stop(error));
        if named.and_then(|()| self.list_sealed(self.list(), &segment, tally)).is_ok() {
            self.trim(&segment, &*file, image.end);
            segment.let_descriptor_go();
        }
        self.finish_batch(self.state(), batch, false)
    }

    /// Returns when no segment is left half sealed.
    pub(super) fn finish_sealing(&self) {
        let mut state = self.state();
        while state.sealing.is_some() && state.failure.is_none() {
            state = match state.turns.flushing || state.turns.exclusive {
                true => self.group.wait_for_room(state),
                false => self.flush(state, false),
            };
        }
        // Those who appended meanwhile saw a flush under way, and did not wake the committer.
        if state.buffer.pending_bytes() > 0 {
            self.wake_committer(state);
        }
    }

    /// Makes the next segment in advance, if there is none.
    pub(super) fn prepare_next(&self) -> Result<()> {
        let _next = self.next();
        let (numbers, used, unused, average) = {
            let state = self.state();
            // After a rotation since the caller's check, no entries say yet whether the next segment is worth caching.
            if state.next.is_some() || !state.needs_next_soon() || state.closed {
                return Ok(());
            }
            let (used, unused, average) = state.space_facts();
            (state.numbers_of_next(), used, unused, average)
        };
        self.space.prepare(used, unused, average)?;
        let Some(spare) = self.space.take_ready() else { return Ok(()) };
        let next = self.make_next(spare, numbers)?;
        // The numbers are still right: the active segment changes only under the lock held here.
        self.state().next = Some(next);
        Ok(())
    }

    pub(super) fn make_next(&self, spare: Spare, numbers: Numbers) -> Result<NextSegment> {
        let spare_path = spare.path.clone();
        let made = NextSegment::make(&self.place, &self.options, self.set_id, self.epoch, numbers, spare);
        let is_cached = is_worth_caching(&self.state().appended);
        let made = made.and_then(|next| if is_cached { next.cached(&self.place) } else { Ok(next) });
        made.inspect_err(|_| self.space.remove(&spare_path))
    }

    /// Makes the name of a new segment durable.
    pub(super) fn sync_name(&self, segment: &Segment) -> Result<()> {
        match self.is_durable() {
            true => directory::sync_parent(&self.env, segment.path()),
            false => Ok(()),
        }
    }

    pub(super) fn next(&self) -> MutexGuard<'_, ()> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the segment that was made in advance.
    pub(super) fn discard_next(&self) {
        let _next = self.next();
        if let Some(next) = self.state().next.take() {
            self.space.remove(next.path());
        }
    }

    /// Seals the active segment and begins a new one. Returns the number of the sealed one.
    pub(crate) fn seal_active(&self) -> Result<u32> {
        self.roll(None)
    }

    /// Begins a new segment if `entries` do not fit the active one, or if there are none.
    pub(super) fn roll(&self, entries: Option<&[NewEntry<'_>]>) -> Result<u32> {
        let state = self.enter_exclusive(self.state())?;
        let number = state.active.number;
        // Another thread may have done it while this one waited.
        if entries.is_some_and(|entries| !state.must_seal(entries)) {
            self.let_go(state);
            return Ok(number);
        }
        let needed = entries.map_or(0, |entries| state.end_with(entries) - state.buffer.end());
        let can_grow = state.appended.entries == 0
            && !state.may_have_lost
            && entries.is_some_and(|entries| state.admits(entries));
        let has_room = entries.is_some_and(|entries| state.has_room_for(entries));
        drop(state);
        let result = match entries {
            // A first batch that is larger than its segment: the file is made longer.
            Some(_) if can_grow => self.extend_active(needed),
            _ => match self.seal_exclusively(needed) {
                // After a crash on a full disk: the set goes on in the old segment, so that the owner can remove things.
                Err(Error::NoSpace { .. }) if has_room => {
                    self.state().may_have_lost = false;
                    Ok(())
                }
                other => other,
            },
        };
        // A lack of space before anything was written does not stop the set: reclaiming gives space back.
        if let Err(error) = &result {
            self.notice_full_disk(error);
        }
        self.let_go(self.state());
        result.map(|()| number)
    }

    /// Makes the active segment's file longer.
    pub(super) fn extend_active(&self, needed_bytes: u64) -> Result<()> {
        let (file, active, end) = {
            let state = self.state();
            (Arc::clone(&state.file), Arc::clone(&state.active), state.buffer.end())
        };
        let len = (end + needed_bytes + FOOTER_RESERVE_BYTES).next_multiple_of(PAGE_BYTES as u64);
        let failed = |error| Error::write("extend", active.path(), needed_bytes, error);
        file.allocate(len).map_err(failed)?;
        file.sync().map_err(failed).inspect_err(|error| self.stop(error))?;
        self.state().capacity_bytes = len;
        Ok(())
    }

    pub(super) fn seal_exclusively(&self, needed_bytes: u64) -> Result<()> {
        let (old, file, tally) = {
            let state = self.state();
            (Arc::clone(&state.active), Arc::clone(&state.file), state.appended)
        };
        let users_bytes = self.options.footer.as_ref().map_or(Vec::new(), |hook| hook(old.number));
        let footer_bytes = (users_bytes.len() + FOOTER_BYTES) as u64;
        let limit_bytes = old.identity()?.body_limit_bytes.into();
        if footer_bytes > limit_bytes {
            return Err(Error::TooLarge { size_bytes: footer_bytes, limit_bytes });
        }
        // Held until the new segment is active. Otherwise another one with its number could be made.
        let held = self.next();
        let next = self.next_of(&held, needed_bytes)?;
        let new = Arc::clone(&next.segment);
        let written = self.write_footer(&old, tally, &users_bytes);
        // If the old segment's file is gone, acknowledged entries are lost.
        let there = || self.check_files_at_seal(&old).inspect_err(|error| self.stop(error));
        if let Err(error) = written.and_then(|()| there()) {
            self.space.remove(new.path());
            return Err(error);
        }
        let list = self.list();
        old.seal(tally);
        self.segments.write().unwrap_or_else(PoisonError::into_inner).insert(new.number, new);
        self.state().begin(next, self.epoch);
        drop(held);
        self.list_sealed(list, &old, tally)?;
        self.trim(&old, &*file, old.identity()?.frame_end(tally.end.into(), footer_bytes as u32));
        old.let_descriptor_go();
        Ok(())
    }

    /// The next segment, under its durable name: the one made in advance if it has room for `needed_bytes` of entries,
    /// or a new one.
    pub(super) fn next_of(&self, _held: &MutexGuard<'_, ()>, needed_bytes: u64) -> Result<NextSegment> {
        let min_bytes = PAGE_BYTES as u64 + needed_bytes + FOOTER_RESERVE_BYTES;
        let (ready, numbers, used, average) = {
            let mut state = self.state();
            let (used, _, average) = state.space_facts();
            (state.next.take(), state.numbers_of_next(), used, average)
        };
        let mut next = match ready {
            Some(next) if next.capacity_bytes >= min_bytes => next,
            too_small => {
                if let Some(next) = too_small {
                    self.space.remove(next.path());
                }
                self.make_next(self.space.take(used, min_bytes, average)?, numbers)?
            }
        };
        let named = match next.segment_to_name() {
            Some((segment, spare_path)) => {
                give_name(&self.place, &spare_path, &segment).inspect_err(|_| self.space.remove(&spare_path))
            }
            None => Ok(()),
        };
        // After a failure the file can go, because no list names it yet.
        named.and_then(|()| self.sync_name(&next.segment).inspect_err(|_| self.space.remove(next.path())))?;
        Ok(next)
    }

    pub(super) fn write_footer(&self, old: &Segment, tally: Tally, users_bytes: &[u8]) -> Result<()> {
        let body_bytes = (FOOTER_BYTES + users_bytes.len()) as u32;
        let end = old.identity()?.frame_end(tally.end.into(), body_bytes);
        if end > self.state().capacity_bytes {
            self.extend_active(end - u64::from(tally.end))?;
        }
        if end > self.state().frames_limit {
            self.save(&mut self.list(), ListChange { frames_end: end, ..ListChange::default() })?;
        }
        let released_bytes = old.entry(tally).released_bytes;
        let fixed = Footer { number: old.number, tally, released_bytes }.encode();
        let whole: Vec<u8> = fixed.iter().chain(users_bytes).copied().collect();
        let mut state = self.state();
        state.put_footer(&whole);
        let state = self.flush(state, true);
        match &state.failure {
            Some(failure) => Err(failure.cause.clone()),
            None => Ok(()),
        }
    }

    /// Releases the unused space of a sealed segment, if there is enough of it to be worth the call. The file keeps its
    /// length: it may be a recycled segment that readers in other processes still have mapped.
    pub(super) fn trim(&self, sealed: &Segment, file: &dyn File, end: u64) {
        let used = end.next_multiple_of(PAGE_BYTES as u64);
        let trimmed = file.len().and_then(|len| match len - used.min(len) > (len / 8).max(64 << 10) {
            true => file.release(used..len),
            false => Ok(()),
        });
        if let Err(error) = trimmed {
            tracing::warn!(path = %sealed.path().display(), %error, "could not trim a sealed segment");
        }
    }
}
