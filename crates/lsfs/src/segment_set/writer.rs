//! The write path of a segment set: entries into frames, frames to the disk.
//!
//! The principal type is [`SetWriter`]. Callers encode entries as frames in the open buffer under one short lock. One
//! thread at a time writes a buffer to the disk ([`WritePath`]). Unlike in a record stream, a write need not be synced.
//! So there are two ends: that of what is *written*, and that of what is *durable*.
//!
//! **Invariants.** One write of frames at a time. `durable <= written <= appended`. `durable` moves only after a write
//! or sync that covers it has returned success. A frame is a sync marker only if everything before it was durable when
//! its write began. After the first failed write or sync nothing more is written. Nothing is written into a segment
//! before the list says that the one before it is sealed. Lock order: next, list, segments, state. Only the first two
//! are held during I/O.

mod files;
mod list;
pub(super) mod new_entry;
pub(crate) mod new_segment;
mod sealing;
mod state;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use crate::codec::{
    FOOTER_BYTES, FRAME_HEADER_BYTES_MAX, FrameIdentity, FrameLayout, Pointer, StreamId, Tally,
};
use crate::directory::{self, WriterLock};
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::StatePair;
use crate::metrics::{Counter, Histogram};
use crate::segment_set::image::{Image, OpenBuffer};
use crate::segment_set::options::{Durability, PAGE_BYTES, SEGMENT_BYTES_MAX, SetKind, SetOptions};
use crate::segment_set::segment::{FrameSource, Segment, SegmentPlace, Window, segment_name};
use crate::segment_set::writer::new_entry::{NewEntry, end_of};
use crate::segment_set::writer::new_segment::NextSegment;
use crate::write_path::group_commit::{GATHER_PAUSE, GroupCommit, Sequence, Turns, WritePath};
use crate::write_path::live::{self, Published};
use crate::write_path::space::Space;
use lsfs_io::mutant::{self, Mutant};
use lsfs_io::{Access, File, SharedPage, Step, WriteSync};

/// Longest time before buffered entries are written, if nobody waits for them.
const BUFFERED_FOR_MAX: Duration = Duration::from_millis(100);
/// Buffered bytes that are written at once, without waiting for more.
const BUFFERED_BYTES_MAX: usize = 256 << 10;
/// The device gets a write of this size at once, even if nobody waits for it.
const EARLY_WRITE_BYTES_MIN: u64 = 64 << 10;
/// Bytes kept free in every segment for a footer without user data.
const FOOTER_RESERVE_BYTES: u64 = (FRAME_HEADER_BYTES_MAX + FOOTER_BYTES) as u64;

/// The shared core of an open set.
pub(crate) struct SetWriter {
    pub(crate) env: Env,
    pub(crate) dir: PathBuf,
    pub(crate) options: SetOptions,
    pub(crate) set_id: StreamId,
    pub(crate) were_live_bytes_exact: bool,
    epoch: u32,
    place: SegmentPlace,
    list: Mutex<StatePair>,
    /// Version of the list on the disk.
    list_version: AtomicU64,
    /// All segments by number, the active one included.
    segments: RwLock<BTreeMap<u32, Arc<Segment>>>,
    /// Held while the file of the next segment is made, because there can be only one of that name.
    next: Mutex<()>,
    state: Mutex<WriteState>,
    group: GroupCommit,
    disk_was_full: AtomicBool,
    pub(crate) space: Space,
    live: Box<dyn SharedPage>,
    lock: Mutex<Option<WriterLock>>,
    pub(crate) metrics: Metrics,
}

/// What the writer counts.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) writes: Counter,
    pub(crate) written_bytes: Counter,
    pub(crate) syncs: Counter,
    pub(crate) reclaimed_segments: Counter,
    pub(crate) write_latency: Histogram,
}

/// The state behind the one lock of the write path.
pub(crate) struct WriteState {
    active: Arc<Segment>,
    file: Arc<dyn File>,
    identity: FrameIdentity,
    /// The epoch in new frames of the active segment.
    frame_epoch: u16,
    capacity_bytes: u64,
    /// A crash may have taken entries after the found end, and pointers to them may still exist. So the next entries go
    /// into another segment.
    may_have_lost: bool,
    /// No frame of the active segment may end after this position until a list with a higher one is durable.
    frames_limit: u64,
    /// The number of the next segment. No process has used it.
    next_number: u32,
    /// The segment after the active one, made in advance. No list names it yet.
    next: Option<NextSegment>,
    /// The segment before the active one, until the list says that it is sealed.
    sealing: Option<Sealing>,
    /// Bytes used in the segments before the active one.
    sealed_bytes: u64,
    buffer: OpenBuffer,
    appended: Tally,
    written: Tally,
    durable: Tally,
    /// Number of entries appended since the open, and bytes of their bodies.
    counted: (u64, u64),
    turns: Turns,
    /// When the oldest buffered entry came for which nobody waits.
    buffered_since: Option<Duration>,
    /// The committer sleeps until buffered entries are old enough, and then writes them without being woken.
    committer_pauses: bool,
    /// The buffer that was taken last. It may not be in the file yet.
    last_image: Option<Arc<Image>>,
    average_write_bytes: u64,
    failure: Option<Failure>,
    closed: bool,
}

/// A full segment whose last frames and footer are not written yet.
#[derive(Clone)]
struct Sealing {
    segment: Arc<Segment>,
    file: Arc<dyn File>,
    /// Everything in it except the footer.
    tally: Tally,
    durable: Tally,
    /// Whether some of its frames were written without a sync.
    has_unsynced: bool,
    /// The last frames, then the footer.
    image: Arc<Image>,
    batch: Sequence,
}

#[derive(Clone, Debug)]
struct Failure {
    cause: Error,
    batch: Sequence,
    path: PathBuf,
    positions: Range<u64>,
}

type StateGuard<'a> = MutexGuard<'a, WriteState>;

/// What recovery found in the directory.
pub(crate) struct Recovered {
    pub(crate) set_id: StreamId,
    pub(crate) epoch: u32,
    pub(crate) pair: StatePair,
    pub(crate) sealed: Vec<Arc<Segment>>,
    pub(crate) active: Arc<Segment>,
    pub(crate) next_number: u32,
    pub(crate) tally: Tally,
    pub(crate) were_live_bytes_exact: bool,
}

impl SetWriter {
    /// Starts the write path of a recovered directory.
    pub(crate) fn start(
        place: SegmentPlace,
        options: SetOptions,
        space: Space,
        lock: WriterLock,
        recovered: Recovered,
    ) -> Result<Arc<SetWriter>> {
        let Recovered { set_id, epoch, pair, sealed, active, next_number, tally, were_live_bytes_exact } =
            recovered;
        let SegmentPlace { env, dir, .. } = place.clone();
        let live_path = dir.join(directory::LIVE_NAME);
        let live = env
            .disk
            .shared_page(&live_path, true)
            .map_err(|error| Error::write("create", &live_path, 4096, error))?;
        let mut state = WriteState::on(&active, tally, epoch)?;
        state.next_number = next_number;
        // An open after a crash leaves a number out.
        state.may_have_lost = next_number > state.active.number + 1;
        state.frames_limit = options.frames_limit(tally.end.into());
        state.sealed_bytes = sealed.iter().filter_map(|segment| Some(u64::from(segment.sealed()?.end))).sum();
        let list_version = AtomicU64::new(pair.state().map_or(0, |state| state.version));
        let segments = sealed.into_iter().chain([active]).map(|segment| (segment.number, segment)).collect();
        let group = GroupCommit::new(Arc::clone(&env.runtime));
        let writer = Arc::new(SetWriter {
            env,
            dir,
            options,
            set_id,
            were_live_bytes_exact,
            epoch,
            place,
            list: Mutex::new(pair),
            list_version,
            segments: RwLock::new(segments),
            next: Mutex::default(),
            state: Mutex::new(state),
            group,
            disk_was_full: AtomicBool::new(false),
            space,
            live,
            lock: Mutex::new(Some(lock)),
            metrics: Metrics::default(),
        });
        writer.spawn_background()?;
        if writer.frame_epoch_is_used_up() {
            // Frames have 16 bits for the epoch, counted from that of their segment. A new segment begins at 0 again.
            writer.seal_active()?;
        }
        writer.publish(&writer.state());
        Ok(writer)
    }

    /// Frames that may not be in the file yet.
    fn recent_window(&self, segment: &Segment, range: &Range<u64>) -> Option<Window> {
        if segment.sealed().is_some() {
            return None;
        }
        let state = self.state();
        if state.failure.is_some() {
            return None;
        }
        if state.active.number == segment.number
            && let Some(bytes) = state.buffer.bytes_from(range.clone())
        {
            return Some(Window::copied(bytes.into()));
        }
        let has_it = |image: &&Arc<Image>| {
            image.segment == segment.number && (image.start..image.end).contains(&range.start)
        };
        let image = state.last_image.as_ref().filter(has_it)?;
        Some(Window::written(image, range.start..range.end.min(image.end)))
    }

    fn frame_epoch_is_used_up(&self) -> bool {
        self.state().frame_epoch == u16::MAX
    }

    fn list(&self) -> MutexGuard<'_, StatePair> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_durable(&self) -> bool {
        self.options.kind == SetKind::Durable
    }

    // ---- appending ----

    /// Appends entries one after the other in one segment. After a crash either all of them are there, or none. Calls
    /// `placed` with the pointer to each.
    pub(crate) fn append(
        &self,
        entries: &[NewEntry<'_>],
        durability: Durability,
        placed: impl FnMut(Pointer),
    ) -> Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        // The aligned layout has gaps, so it takes the most space.
        let batch_bytes = end_of(PAGE_BYTES as u64, entries, FrameLayout::Aligned);
        if batch_bytes > SEGMENT_BYTES_MAX {
            return Err(Error::TooLarge { size_bytes: batch_bytes, limit_bytes: SEGMENT_BYTES_MAX });
        }
        let (state, batch) = self.enqueue(self.state(), entries, placed)?;
        if durability == Durability::Sync && self.is_durable() {
            return self.commit(state, batch);
        }
        self.leave_buffered(state);
        Ok(())
    }

    /// Appends entries independently of each other, without waiting for them. Calls `placed` with the pointer to each,
    /// also if a later one fails.
    pub(crate) fn append_each(
        &self,
        entries: &[NewEntry<'_>],
        mut placed: impl FnMut(Pointer),
    ) -> Result<()> {
        let mut state = self.state();
        for entry in entries {
            (state, _) = match self.enqueue(state, std::slice::from_ref(entry), &mut placed) {
                Ok(enqueued) => enqueued,
                Err(error) => {
                    self.leave_buffered(self.state());
                    return Err(error);
                }
            };
        }
        self.leave_buffered(state);
        Ok(())
    }

    /// Leaves appended entries to the committer.
    fn leave_buffered(&self, mut state: StateGuard<'_>) {
        if state.buffered_since.is_none() && state.buffer.pending_bytes() > 0 {
            state.buffered_since = Some(self.env.runtime.now());
        }
        self.wake_committer(state);
    }

    /// Puts entries into the open buffer, and calls `placed` with the pointer to each. Returns the batch.
    fn enqueue<'a>(
        &'a self,
        mut state: StateGuard<'a>,
        entries: &[NewEntry<'_>],
        mut placed: impl FnMut(Pointer),
    ) -> Result<(StateGuard<'a>, Sequence)> {
        loop {
            self.check_usable(&state)?;
            let needed = state.end_with(entries) - state.buffer.end();
            let must_seal = state.must_seal(entries);
            if state.turns.exclusive || (must_seal && state.turns.flushing) {
                state = self.group.wait_for_room(state);
            } else if must_seal && state.sealing.is_some() {
                state = self.flush(state, false);
            } else if must_seal {
                self.go_on(state, entries)?;
                state = self.state();
            } else if state.passes_frames_limit(entries) {
                // Rare: the background saves the list in time, unless the batch is large.
                let frames_end = state.end_with(entries) + FOOTER_RESERVE_BYTES;
                drop(state);
                self.refresh_list(frames_end)?;
                state = self.state();
            } else if state.buffer.pending_bytes() == 0
                || state.buffer.pending_bytes() as u64 + needed <= self.options.in_flight_bytes as u64
            {
                break;
            } else if state.turns.flushing {
                state = self.group.wait_for_room(state);
            } else {
                state = self.flush(state, false);
                if state.buffer.pending_bytes() > 0 {
                    self.wake_committer(state);
                    state = self.state();
                }
            }
        }
        for (number, entry) in entries.iter().enumerate() {
            placed(state.put(entry, number + 1 < entries.len()));
        }
        let batch = state.turns.filling;
        Ok((state, batch))
    }

    /// Makes everything appended so far durable, and finishes the seal of a full segment. A cache is only written, not
    /// synced.
    pub(crate) fn sync(&self) -> Result<()> {
        self.sync_appended()?;
        self.finish_sealing();
        Ok(())
    }

    fn sync_appended(&self) -> Result<()> {
        let state = self.state();
        let filling = state.turns.filling;
        let batch = if state.buffer.pending_bytes() == 0 { filling - 1 } else { filling };
        self.commit(state, batch)
    }

    /// The error for a caller that waited for `batch` when the failure came.
    fn error_of(&self, failure: &Failure, batch: Sequence) -> Error {
        let cause = Box::new(failure.cause.clone());
        if batch == failure.batch {
            let (path, positions) = (failure.path.clone(), failure.positions.clone());
            return Error::IndeterminateEntries { path, positions, cause };
        }
        Error::Poisoned { path: self.dir.clone(), cause }
    }

    // ---- flushing ----

    /// Writes the open buffer to the disk, and wakes those who wait for it. Syncs it, with everything written before,
    /// if `sync` is set or somebody waits.
    ///
    /// The caller has checked under this lock that nobody else is flushing. Afterwards there may be a new buffer to
    /// flush. A caller that does not flush it must wake the committer.
    fn flush<'a>(&'a self, mut state: StateGuard<'a>, sync: bool) -> StateGuard<'a> {
        debug_assert!(!state.turns.flushing);
        if state.failure.is_some() {
            self.group.announce_room(&state.turns);
            return state;
        }
        if let Some(sealing) = state.sealing.clone() {
            // The buffer is written by the next flush.
            return self.finish_seal(state, sealing);
        }
        let sync = (sync || state.turns.filling_waiters > 0) && self.is_durable();
        let image = (state.buffer.pending_bytes() > 0).then(|| state.take_buffer());
        if image.is_none() && !(sync && state.durable != state.written) {
            self.group.announce_room(&state.turns);
            return state;
        }
        let (written, batch) = (state.appended, state.turns.filling - 1);
        let unsynced = state.durable != state.written;
        let start = u64::from(state.durable.end);
        let (file, segment) = (Arc::clone(&state.file), Arc::clone(&state.active));
        state.turns.flushing = true;
        self.group.announce_room(&state.turns);
        drop(state);

        let started = self.env.runtime.now();
        let outcome = self.carry(&*file, segment.path(), image.as_deref(), sync, unsynced);
        self.metrics.write_latency.record(self.env.runtime.now().saturating_sub(started));

        let mut state = self.state();
        match outcome {
            Ok(()) => {
                if let Some(image) = &image {
                    let len = image.pages().len() as u64;
                    state.average_write_bytes = (state.average_write_bytes * 7 + len) / 8;
                    self.space.expect_entries_of(state.counted.1.checked_div(state.counted.0).unwrap_or(0));
                }
                state.written = written;
                // A direct write of the last page may leave an older one in the page cache, if that is read meanwhile.
                let last_page =
                    if file.access() == Access::Direct { written.end % PAGE_BYTES as u32 } else { 0 };
                segment.set_mappable_end((written.end - last_page).into());
                if sync || !self.is_durable() {
                    state.durable = written;
                    self.publish(&state);
                    self.group.set_done(batch);
                }
            }
            Err(cause) => {
                let end = image.as_ref().map_or(written.end.into(), |image| image.end);
                self.fail(&mut state, cause, batch, start..end);
            }
        }
        drop(image);
        self.finish_batch(state, batch, sync && unsynced)
    }

    /// Writes an image, and syncs if `sync` is set. `unsynced` says that earlier frames still need a sync.
    fn carry(
        &self,
        file: &dyn File,
        path: &Path,
        image: Option<&Image>,
        sync: bool,
        unsynced: bool,
    ) -> Result<()> {
        let unsynced = unsynced && !mutant::is(Mutant::OwnFramesSyncedOnly);
        if let Some(image) = image {
            let pages = image.pages();
            // A durable write covers only its own bytes, not those written before without a sync.
            let how = if sync && !unsynced { WriteSync::Durable } else { WriteSync::Later };
            file.write_all_at(pages, image.start, how)
                .map_err(|error| Error::write("write", path, pages.len() as u64, error))?;
            if !sync && self.is_durable() && image.end - image.start >= EARLY_WRITE_BYTES_MIN {
                // The last page will be written again.
                file.start_writing(image.start..image.start + (pages.len() - PAGE_BYTES) as u64);
            }
            self.metrics.writes.add(1);
            self.metrics.written_bytes.add(pages.len() as u64);
        }
        if sync {
            self.metrics.syncs.add(1);
            if unsynced {
                file.sync().map_err(|error| Error::io("sync", path, error))?;
            }
        }
        Ok(())
    }

    /// Wakes everybody who waited for this batch, and the background task if it has something to do. With
    /// `made_earlier_durable` it also wakes those who waited for earlier batches, which were written without a sync.
    /// Their numbers may be even or odd, so both event words are woken.
    fn finish_batch<'a>(
        &'a self,
        mut state: StateGuard<'a>,
        batch: Sequence,
        made_earlier_durable: bool,
    ) -> StateGuard<'a> {
        state.turns.flushing = false;
        self.group.announce_room(&state.turns);
        let sleepers = state.take_sleepers(batch, made_earlier_durable);
        let is_due = self.is_background_due(&state);
        if sleepers == [false; 2] && !is_due {
            return state;
        }
        drop(state);
        self.wake_sleepers(sleepers);
        if is_due {
            self.group.wake_preparer();
        }
        self.state()
    }

    fn wake_sleepers(&self, sleepers: [bool; 2]) {
        (0..2).filter(|&parity| sleepers[parity]).for_each(|parity| self.group.wake(parity));
    }

    /// Records the first failure. Nothing more is written, and entries that were not written are forgotten.
    fn fail(&self, state: &mut WriteState, cause: Error, batch: Sequence, positions: Range<u64>) {
        self.notice_full_disk(&cause);
        if state.failure.is_some() {
            return;
        }
        let path = state.listed_as_active().0.path().to_path_buf();
        tracing::error!(path = %path.display(), %cause, ?positions, "segment set stopped by a failure");
        state.failure = Some(Failure { cause, batch, path, positions });
        state.last_image = None;
        state.appended = state.durable;
        if let Some(sealing) = &mut state.sealing {
            sealing.tally = sealing.durable;
        }
        // Wakes all who wait for a batch or for room, because none of them will get it.
        for parity in 0..2 {
            if state.turns.take_sleepers(parity) {
                self.group.wake(parity);
            }
        }
        self.group.announce_room(&state.turns);
    }

    /// Stops the set after a failure that hit no frames.
    fn stop(&self, cause: &Error) {
        let mut state = self.state();
        let (batch, end) = (state.turns.filling, state.written.end.into());
        self.fail(&mut state, cause.clone(), batch, end..end);
    }

    fn notice_full_disk(&self, cause: &Error) {
        if matches!(cause, Error::NoSpace { .. }) {
            self.disk_was_full.store(true, Ordering::Relaxed);
        }
    }

    /// Tells readers in other processes the version of the list and the end of the active segment.
    fn publish(&self, state: &WriteState) {
        let (segment, durable) = state.listed_as_active();
        live::publish(
            &*self.live,
            &Published {
                epoch: self.epoch,
                segment_base: segment.number.into(),
                durable_index: durable.entries.into(),
                durable_position: durable.end.into(),
                first_index: self.list_version.load(Ordering::Acquire),
            },
        );
    }

    // ---- in the background ----

    fn is_background_due(&self, state: &WriteState) -> bool {
        state.failure.is_none()
            && !state.turns.exclusive
            && (self.is_list_stale(state) || self.wants_next(state))
    }

    /// Whether the next segment should be made now.
    fn wants_next(&self, state: &WriteState) -> bool {
        let has_space =
            || self.space.has_spare() || self.space.wants_spare(state.used_bytes(), state.unused_bytes());
        self.options.spares && state.next.is_none() && state.needs_next_soon() && has_space()
    }

    // ---- exclusive changes ----

    /// Ends the exclusive change, and wakes the background task if it has something to do.
    fn let_go(&self, state: StateGuard<'_>) {
        self.leave_exclusive(state);
        if self.is_background_due(&self.state()) {
            self.group.wake_preparer();
        }
    }

    /// Makes everything durable, marks the list as closed, releases spare space and the lock.
    pub(crate) fn close(&self) -> Result<()> {
        let _closing = self.group.closing();
        let state = self.state();
        if state.closed {
            return self.close_again(&state);
        }
        let result = self.enter_exclusive(state).and_then(|mut state| {
            state.closed = true;
            drop(state);
            let saved = self.close_list();
            self.let_go(self.state());
            saved.and_then(|()| self.check_files(usize::MAX))
        });
        self.state().closed = true;
        self.discard_next();
        self.space.discard();
        live::withdraw(&*self.live);
        self.lock.lock().unwrap_or_else(PoisonError::into_inner).take();
        result
    }

    // ---- for readers ----

    /// The segment with this number.
    pub(crate) fn segment(&self, number: u32) -> Result<Arc<Segment>> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        segments
            .get(&number)
            .cloned()
            .ok_or_else(|| Error::Gone { path: self.dir.join(segment_name(number)) })
    }

    /// Calls `each` for every place whose segment exists, under one lock. `each` must not block.
    pub(crate) fn visit<T>(&self, places: impl Iterator<Item = (u32, T)>, mut each: impl FnMut(&Segment, T)) {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        for (number, place) in places {
            if let Some(segment) = segments.get(&number) {
                each(segment, place);
            }
        }
    }

    /// Position after the last entry of the segment, durable or not.
    pub(crate) fn appended_end(&self, segment: &Segment) -> u64 {
        match segment.sealed() {
            Some(tally) => tally.end.into(),
            None => {
                let state = self.state();
                // It may have been sealed meanwhile.
                segment.sealed().copied().unwrap_or_else(|| state.appended_in(segment)).end.into()
            }
        }
    }

    /// Every segment with its tally, oldest first.
    pub(crate) fn tallies(&self) -> Vec<(Arc<Segment>, Tally)> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        let state = self.state();
        segments
            .values()
            .map(|segment| match segment.sealed() {
                Some(tally) => (Arc::clone(segment), *tally),
                None => (Arc::clone(segment), state.appended_in(segment)),
            })
            .collect()
    }

    pub(crate) fn facts(&self) -> Facts {
        let state = self.state();
        let (active, durable) = state.listed_as_active();
        Facts {
            active: active.number,
            durable_end: durable.end,
            used_bytes: state.used_bytes(),
            unused_bytes: state.unused_bytes(),
            next_bytes: state.next.as_ref().map_or(0, |next| next.capacity_bytes),
            memory_bytes: (state.last_image.as_deref().map_or(0, Image::memory_bytes)
                + state.buffer.memory_bytes()) as u64,
            access: state.file.access(),
            epoch: self.epoch,
            appended_entries: state.counted.0,
            appended_bytes: state.counted.1,
            is_stopped: state.failure.is_some(),
        }
    }
}

/// Facts for statistics.
pub(crate) struct Facts {
    pub(crate) active: u32,
    pub(crate) durable_end: u32,
    pub(crate) used_bytes: u64,
    pub(crate) unused_bytes: u64,
    pub(crate) next_bytes: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) access: Access,
    pub(crate) epoch: u32,
    pub(crate) appended_entries: u64,
    pub(crate) appended_bytes: u64,
    pub(crate) is_stopped: bool,
}

impl WritePath for SetWriter {
    type State = WriteState;

    fn lock(&self) -> &Mutex<WriteState> {
        &self.state
    }

    fn group(&self) -> &GroupCommit {
        &self.group
    }

    fn dir(&self) -> &Path {
        &self.dir
    }

    fn failure_of(&self, state: &WriteState, batch: Sequence) -> Option<Error> {
        state.failure.as_ref().map(|failure| self.error_of(failure, batch))
    }

    fn flush_durably<'a>(&'a self, state: StateGuard<'a>) -> StateGuard<'a> {
        self.flush(state, true)
    }

    /// A step of the background committer. It writes as long as somebody waits, and whatever was buffered long enough.
    fn commit_step(&self) -> Step {
        let mut state = self.state();
        (state.turns.committer_woken, state.committer_pauses) = (false, false);
        while !state.turns.flushing
            && !state.turns.exclusive
            && state.failure.is_none()
            && (state.buffer.pending_bytes() > 0 || state.sealing.is_some())
        {
            if state.sealing.is_some() {
                state = self.flush(state, false);
                continue;
            }
            if state.turns.filling_waiters > 0 {
                state = self.flush(self.gather(state, GATHER_PAUSE), true);
                continue;
            }
            let age = state
                .buffered_since
                .map_or(Duration::ZERO, |since| self.env.runtime.now().saturating_sub(since));
            if state.buffer.pending_bytes() < BUFFERED_BYTES_MAX && age < BUFFERED_FOR_MAX {
                state.committer_pauses = true;
                return Step::After(BUFFERED_FOR_MAX - age);
            }
            state = self.flush(state, false);
        }
        Step::Idle
    }

    fn prepare_step(&self) -> Step {
        let (is_stale, wants_next) = {
            let state = self.state();
            (self.is_list_stale(&state), self.wants_next(&state))
        };
        if is_stale {
            // A failure has stopped the set, and the next append returns it.
            let _told = self.refresh_list(0);
        }
        if wants_next && let Err(error) = self.prepare_next() {
            // Not fatal: the next segment is made when it is needed, and an error there is reported.
            tracing::warn!(dir = %self.dir.display(), %error, "could not prepare the next segment");
        }
        Step::Idle
    }
}

impl FrameSource for SetWriter {
    fn segment_from(&self, number: u32) -> Result<Option<Arc<Segment>>> {
        let segments = self.segments.read().unwrap_or_else(PoisonError::into_inner);
        Ok(segments.range(number..).next().map(|(_, segment)| Arc::clone(segment)))
    }

    fn shown_end(&self, segment: &Segment) -> Result<u64> {
        let state = self.state();
        Ok(segment.sealed().copied().unwrap_or_else(|| state.durable_in(segment)).end.into())
    }

    fn readable_end(&self, segment: &Segment, _wanted: u64) -> Result<u64> {
        Ok(self.appended_end(segment))
    }

    fn window(&self, segment: &Segment, range: Range<u64>) -> Result<Window> {
        match self.recent_window(segment, &range) {
            Some(window) => Ok(window),
            None => segment.read_window(range),
        }
    }
}

/// The frames of a writer that are in memory, its own or the system's.
#[derive(Debug)]
pub(super) struct InMemory<'a> {
    pub(super) writer: &'a SetWriter,
    /// Something was not there.
    pub(super) has_missed: AtomicBool,
}

impl FrameSource for InMemory<'_> {
    fn segment_from(&self, number: u32) -> Result<Option<Arc<Segment>>> {
        self.writer.segment_from(number)
    }

    fn shown_end(&self, segment: &Segment) -> Result<u64> {
        self.writer.shown_end(segment)
    }

    fn readable_end(&self, segment: &Segment, wanted: u64) -> Result<u64> {
        self.writer.readable_end(segment, wanted)
    }

    fn window(&self, segment: &Segment, range: Range<u64>) -> Result<Window> {
        if let Some(window) = self.writer.recent_window(segment, &range) {
            return Ok(window);
        }
        let window = segment.read_window_from_memory(range)?;
        window.ok_or_else(|| {
            self.has_missed.store(true, Ordering::Relaxed);
            Error::Gone { path: segment.path().to_path_buf() }
        })
    }
}

impl std::fmt::Debug for SetWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SetWriter").field("dir", &self.dir).field("set_id", &self.set_id).finish()
    }
}
