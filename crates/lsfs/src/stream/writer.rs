//! The write path of a record stream: records into blocks, blocks to the disk.
//!
//! The principal type is [`StreamWriter`]. Callers encode their records into the open buffer under one short lock. One
//! thread at a time writes a buffer to the disk ([`WritePath`]). A lone blocking caller writes on its own thread. If
//! more is waiting at the end of a write, the background committer writes it.
//!
//! **Invariants.** One write of blocks at a time, each durable before the next begins. `durable_index` only grows
//! within an epoch, and only after the write of the records has returned success. After the first failed write nothing
//! more is written. Lock order: manifest, the journal's images, a member's turn to sync, state. All but the last are
//! held during I/O.

mod files;
mod journaled;
pub(crate) mod new_segment;
pub(super) mod payload;
mod pieces;
mod rewrite;
mod sealing;
mod state;
mod truncation;

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crate::block::{Batch, BlockWriter, buffers};
use crate::codec::{Manifest, StreamId};
use crate::directory::{self, WriterLock};
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::StatePair;
use crate::metrics::{Counter, Histogram};
use crate::stream::options::StreamOptions;
use crate::stream::record_cache::RecordCache;
use crate::stream::segment::{Extent, OpenSegment, Segment};
use crate::stream::source::{Bounds, Source};
pub(crate) use crate::stream::writer::journaled::Committer;
use crate::stream::writer::journaled::{Journaled, Member};
use crate::stream::writer::new_segment::identity;
use crate::stream::writer::payload::Payload;
pub(crate) use crate::write_path::group_commit::Sequence;
use crate::write_path::group_commit::{GATHER_PAUSE, GroupCommit, Turns, WritePath, parity};
use crate::write_path::live::{self, Published};
use crate::write_path::space::Space;
use lsfs_io::{Access, AlignedBuf, SharedPage, Step, WriteSync};

/// The callback of an `append_then`. It gets the record's index, or the error.
pub(crate) type Callback = Box<dyn FnOnce(Result<u64>) + Send>;

/// The batch number of a failure that hit no batch.
const NO_BATCH: Sequence = 0;
/// `append_then` waits while this many callbacks are due, so that callers cannot outrun their callbacks.
const DUE_CALLBACKS_MAX: usize = 1 << 14;

/// The shared core of an open stream.
pub(crate) struct StreamWriter {
    pub(crate) env: Env,
    pub(crate) dir: PathBuf,
    pub(crate) options: StreamOptions,
    pub(crate) stream_id: StreamId,
    state: Mutex<WriteState>,
    group: GroupCommit,
    manifest: Mutex<ManifestFile>,
    pub(crate) space: Space,
    /// Segments were dropped, and the removal of their names is not durable yet.
    names_dropped: AtomicBool,
    live: Box<dyn SharedPage>,
    lock: Mutex<Option<WriterLock>>,
    pub(crate) metrics: Metrics,
    /// Set once the stream has joined a journal.
    member: OnceLock<Member>,
}

/// A batch on its way to the disk.
pub(crate) struct Flush {
    sequence: Sequence,
    records: Range<u64>,
    pub(crate) batch: Arc<Batch>,
    /// Bytes of its first block that were durable before.
    pub(crate) carried_bytes: usize,
    segment: Arc<Segment>,
    open: Arc<OpenSegment>,
    started: Duration,
}

impl Flush {
    fn write(&self, file: &dyn lsfs_io::File, sync: WriteSync) -> Result<()> {
        let bytes = self.batch.bytes();
        let written = file.write_all_at(bytes, self.batch.position(), sync);
        written.map_err(|error| Error::write("write", self.segment.path(), bytes.len() as u64, error))
    }
}

#[derive(Debug)]
pub(crate) struct ManifestFile {
    pair: StatePair,
    value: Manifest,
}

/// What the writer counts.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) appended_records: Counter,
    pub(crate) appended_bytes: Counter,
    pub(crate) writes: Counter,
    pub(crate) written_bytes: Counter,
    pub(crate) write_latency: Histogram,
    pub(crate) append_latency: Histogram,
}

/// The state behind the one lock of the write path.
pub(crate) struct WriteState {
    blocks: BlockWriter,
    active: Arc<Segment>,
    /// The file of `active`. It is held here so that readers of other segments cannot close it.
    open: Arc<OpenSegment>,
    capacity_bytes: u64,
    /// The active segment is sealed when it has this many records.
    segment_records: u64,
    /// Segments before the active one.
    sealed: Vec<Extent>,
    sealed_bytes: u64,
    first_index: u64,
    next_index: u64,
    durable_index: u64,
    durable_position: u64,
    epoch: u32,
    turns: Turns,
    callbacks: [Vec<(u64, Callback)>; 2],
    /// Callbacks whose batch is done, in the order of their records, each with its result. The committer calls them
    /// without a lock: a callback may append, or drop the last handle.
    due: VecDeque<(Callback, Result<u64>)>,
    /// The thread that is running callbacks.
    calling_back: Option<ThreadId>,
    wakers: [Vec<Waker>; 2],
    cache: RecordCache,
    average_write_bytes: u64,
    /// Typical size of the larger recent batches.
    expected_batch_bytes: usize,
    journaled: Journaled,
    failure: Option<Failure>,
    closed: bool,
}

#[derive(Clone, Debug)]
struct Failure {
    cause: Error,
    batch: Sequence,
    records: Range<u64>,
}

impl WriteState {
    fn has_room(&self, stored_bytes: usize) -> bool {
        !self.turns.exclusive
            && self.due.len() < DUE_CALLBACKS_MAX
            && !self.must_roll(stored_bytes)
            && self.blocks.fits(stored_bytes)
    }
}

type StateGuard<'a> = MutexGuard<'a, WriteState>;

/// What recovery found in the directory.
pub(crate) struct Recovered {
    pub(crate) manifest: Manifest,
    pub(crate) pair: StatePair,
    pub(crate) sealed: Vec<Extent>,
    pub(crate) active: Extent,
}

impl StreamWriter {
    /// Starts the write path of a recovered directory.
    pub(crate) fn start(
        env: Env,
        dir: &Path,
        options: StreamOptions,
        lock: WriterLock,
        recovered: Recovered,
    ) -> Result<Arc<StreamWriter>> {
        let Recovered { manifest, pair, sealed, active } = recovered;
        let space = Space::new(&env, dir, options.space());
        let live_path = dir.join(directory::LIVE_NAME);
        let live = env
            .disk
            .shared_page(&live_path, true)
            .map_err(|error| Error::write("create", &live_path, 4096, error))?;
        let open = active.segment.open()?;
        let capacity_bytes =
            open.file.len().map_err(|error| Error::io("read the length of", active.segment.path(), error))?;
        let in_flight_bytes = open.header.in_flight_bytes as usize;
        let first_block = active.end_position.div_ceil(options.block_bytes as u64) as u32;
        let blocks = BlockWriter::new(
            identity(&options, active.segment.segment_id, manifest.epoch),
            first_block,
            in_flight_bytes,
            env.disk.is_lean().then(|| buffers::take(options.block_bytes)),
        );
        let state = WriteState {
            blocks,
            active: active.segment,
            open,
            capacity_bytes,
            segment_records: options.segment_records,
            sealed_bytes: sealed.iter().map(|extent| extent.end_position).sum(),
            sealed,
            first_index: manifest.first_index,
            next_index: active.next_index,
            durable_index: active.next_index,
            durable_position: active.end_position,
            epoch: manifest.epoch,
            turns: Turns::default(),
            callbacks: [Vec::new(), Vec::new()],
            due: VecDeque::new(),
            calling_back: None,
            wakers: [Vec::new(), Vec::new()],
            cache: RecordCache::new(options.cache_bytes),
            average_write_bytes: 0,
            expected_batch_bytes: 0,
            journaled: Journaled::default(),
            failure: None,
            closed: false,
        };
        let writer = Arc::new(StreamWriter {
            stream_id: manifest.stream_id,
            group: GroupCommit::new(Arc::clone(&env.runtime)),
            env,
            dir: dir.to_path_buf(),
            options,
            state: Mutex::new(state),
            manifest: Mutex::new(ManifestFile { pair, value: manifest }),
            space,
            names_dropped: AtomicBool::new(false),
            live,
            lock: Mutex::new(Some(lock)),
            metrics: Metrics::default(),
            member: OnceLock::new(),
        });
        writer.spawn_background()?;
        writer.publish(&writer.state());
        Ok(writer)
    }

    fn manifest(&self) -> MutexGuard<'_, ManifestFile> {
        self.manifest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // ---- appending ----

    /// Gives a record its index and puts it into the open buffer, once there is room: it may begin a new segment, write
    /// the full buffer, or wait while another thread writes. Returns the index and the batch.
    fn enqueue<'a>(
        &'a self,
        mut state: StateGuard<'a>,
        type_code: u64,
        payload: &Payload<'_>,
    ) -> Result<(StateGuard<'a>, u64, Sequence)> {
        loop {
            self.check_usable(&state)?;
            if state.turns.exclusive {
                state = self.group.wait_for_room(state);
            } else if state.must_roll(payload.stored_bytes) {
                state = self.roll(state, payload.stored_bytes)?;
            } else if state.blocks.fits(payload.stored_bytes) {
                break;
            } else if state.turns.flushing {
                state = self.group.wait_for_room(state);
            } else if !state.blocks.is_empty() {
                state = self.flush(state);
            } else {
                state = self.enter_exclusive(state)?;
                if state.must_roll(payload.stored_bytes) {
                    // Other threads appended while this one waited.
                    self.leave_exclusive(state);
                    state = self.state();
                    continue;
                }
                return self.enqueue_large(state, type_code, payload);
            }
        }
        let index = state.next_index;
        let mut record = payload.pending(index, type_code);
        assert!(state.blocks.put(&mut record), "the buffer has room for the record");
        state.next_index += 1;
        let batch = state.turns.filling;
        Ok((state, index, batch))
    }

    /// Passes a record that is larger than a buffer through several buffers. The caller is exclusive before, and no
    /// longer afterwards.
    fn enqueue_large<'a>(
        &'a self,
        mut state: StateGuard<'a>,
        type_code: u64,
        payload: &Payload<'_>,
    ) -> Result<(StateGuard<'a>, u64, Sequence)> {
        let index = state.next_index;
        let mut record = payload.pending(index, type_code);
        while !state.blocks.put(&mut record) {
            state = self.flush(state);
            if state.failure.is_some() {
                state.turns.exclusive = false;
                self.group.announce_room(&state.turns);
                self.check_usable(&state)?;
            }
        }
        state.next_index += 1;
        let batch = state.turns.filling;
        state.turns.exclusive = false;
        self.group.announce_room(&state.turns);
        Ok((state, index, batch))
    }

    pub(crate) fn append(&self, type_code: u64, payload: &Payload<'_>) -> Result<u64> {
        let started = self.env.runtime.now();
        let (state, index, batch) = self.enqueue(self.state(), type_code, payload)?;
        self.count_append(payload);
        self.commit(state, batch)?;
        self.metrics.append_latency.record(self.env.runtime.now().saturating_sub(started));
        Ok(index)
    }

    pub(crate) fn append_buffered(&self, type_code: u64, payload: &Payload<'_>) -> Result<u64> {
        let (state, index, _) = self.enqueue(self.state(), type_code, payload)?;
        self.count_append(payload);
        // A buffer this full is worth a write of its own; the other buffer takes new records meanwhile. Also wakes the
        // committer for callers that began to wait while this call flushed to make room.
        if state.turns.filling_waiters > 0
            || state.blocks.pending_bytes() * 4 >= self.options.in_flight_bytes * 3
        {
            self.wake_committer(state);
        }
        Ok(index)
    }

    pub(crate) fn append_pending(&self, type_code: u64, payload: &Payload<'_>) -> Result<(u64, Sequence)> {
        let (mut state, index, batch) = self.enqueue(self.state(), type_code, payload)?;
        self.group.count_waiter(&mut *state);
        self.count_append(payload);
        self.wake_committer(state);
        Ok((index, batch))
    }

    pub(crate) fn append_then(
        &self,
        type_code: u64,
        payload: &Payload<'_>,
        callback: Callback,
    ) -> Result<u64> {
        let mut state = self.state();
        if state.due.len() >= DUE_CALLBACKS_MAX && state.calling_back != Some(thread::current().id()) {
            state = self.wait_for_callbacks(state, DUE_CALLBACKS_MAX / 2);
        }
        self.enqueue_then(state, type_code, payload, callback)
    }

    pub(crate) fn try_append_then(
        &self,
        type_code: u64,
        payload: &Payload<'_>,
        callback: Callback,
    ) -> Result<Option<u64>> {
        let state = self.state();
        self.check_usable(&state)?;
        match state.has_room(payload.stored_bytes) {
            true => self.enqueue_then(state, type_code, payload, callback).map(Some),
            false => Ok(None),
        }
    }

    fn enqueue_then(
        &self,
        state: StateGuard<'_>,
        type_code: u64,
        payload: &Payload<'_>,
        callback: Callback,
    ) -> Result<u64> {
        let (mut state, index, batch) = self.enqueue(state, type_code, payload)?;
        self.count_append(payload);
        self.group.count_waiter(&mut *state);
        state.callbacks[parity(batch)].push((index, callback));
        self.wake_committer(state);
        Ok(index)
    }

    /// See `RecordStream::has_room`.
    pub(crate) fn has_room(&self, payload_bytes: usize) -> bool {
        self.state().has_room(payload_bytes)
    }

    /// Returns when everything appended so far is durable.
    pub(crate) fn sync(&self) -> Result<()> {
        let state = self.state();
        let batch = if state.blocks.is_empty() { state.turns.filling - 1 } else { state.turns.filling };
        self.commit(state, batch)
    }

    fn count_append(&self, payload: &Payload<'_>) {
        self.metrics.appended_records.add(1);
        self.metrics.appended_bytes.add(u64::from(payload.raw_bytes));
    }

    /// The error for a caller that waited for `batch` when the failure came.
    fn error_of(&self, failure: &Failure, batch: Sequence) -> Error {
        if batch == failure.batch {
            let records = failure.records.clone();
            return Error::Indeterminate { records, cause: Box::new(failure.cause.clone()) };
        }
        Error::Poisoned { path: self.dir.clone(), cause: Box::new(failure.cause.clone()) }
    }

    /// Polls for a batch on behalf of a future. `slot` remembers where its waker is kept.
    pub(crate) fn poll_done(
        &self,
        batch: Sequence,
        context: &mut Context<'_>,
        slot: &mut Option<usize>,
    ) -> Poll<Result<()>> {
        if self.group.is_done(batch) {
            return Poll::Ready(Ok(()));
        }
        let mut state = self.state();
        if let Some(outcome) = self.outcome(&state, batch) {
            return Poll::Ready(outcome);
        }
        let wakers = &mut state.wakers[parity(batch)];
        match slot.and_then(|at| wakers.get_mut(at)) {
            Some(waker) => waker.clone_from(context.waker()),
            None => {
                *slot = Some(wakers.len());
                wakers.push(context.waker().clone());
            }
        }
        Poll::Pending
    }

    /// Blocks until the batch is durable.
    pub(crate) fn wait_done(&self, batch: Sequence) -> Result<()> {
        self.wait_for(self.state(), batch)
    }

    // ---- flushing ----

    /// Writes the open buffer to the disk and wakes those who wait for it.
    ///
    /// The caller has checked under this lock that nobody else is flushing. Afterwards there may be a new buffer to
    /// flush. A caller that does not flush it must wake the committer.
    fn flush<'a>(&'a self, mut state: StateGuard<'a>) -> StateGuard<'a> {
        let spare = state.next_buffer();
        let flush = self.begin_flush(state, spare);
        let written = match self.member.get() {
            Some(member) => self.write_past_journal(member, &flush),
            None => flush.write(&*flush.open.file, WriteSync::Durable),
        };
        self.end_flush(self.state(), flush, written)
    }

    /// Seals the open buffer, and goes on in `spare`. Nobody else flushes until [`StreamWriter::end_flush`].
    fn begin_flush(&self, mut state: StateGuard<'_>, spare: Option<AlignedBuf>) -> Flush {
        debug_assert!(!state.turns.flushing && !state.blocks.is_empty());
        let carried_bytes = state.blocks.carried_bytes();
        let sequence = state.turns.next_batch();
        let records = state.durable_index..state.next_index;
        let batch = Arc::new(state.seal(spare));
        let (segment, open) = (Arc::clone(&state.active), Arc::clone(&state.open));
        state.cache.push(segment.base_index, Arc::clone(&batch));
        state.turns.flushing = true;
        self.group.announce_room(&state.turns);
        drop(state);
        Flush { sequence, records, batch, carried_bytes, segment, open, started: self.env.runtime.now() }
    }

    fn end_flush<'a>(
        &'a self,
        mut state: StateGuard<'a>,
        flush: Flush,
        written: Result<()>,
    ) -> StateGuard<'a> {
        let Flush { sequence, records, batch, started, .. } = flush;
        self.metrics.write_latency.record(self.env.runtime.now().saturating_sub(started));
        self.metrics.writes.add(1);
        self.metrics.written_bytes.add(batch.bytes().len() as u64);
        match written {
            Ok(()) => {
                let len = batch.bytes().len() as u64;
                state.average_write_bytes = (state.average_write_bytes * 7 + len) / 8;
                state.durable_index = records.end;
                state.durable_position = batch.end_position();
                self.publish(&state);
                self.group.set_done(sequence);
            }
            Err(cause) => self.fail(&mut state, cause, sequence, records),
        }
        drop(batch);
        self.finish_batch(state, sequence)
    }

    /// Wakes everybody who waited for this batch; after a failure, for any batch. Leaves their callbacks to the
    /// committer.
    fn finish_batch<'a>(&'a self, mut state: StateGuard<'a>, sequence: Sequence) -> StateGuard<'a> {
        let failure = state.failure.clone();
        let finished = if failure.is_none() { sequence..sequence + 1 } else { sequence..sequence + 2 };
        let mut wakers = Vec::new();
        for batch in finished {
            let parity = parity(batch);
            for (index, callback) in std::mem::take(&mut state.callbacks[parity]) {
                let outcome =
                    failure.as_ref().map_or(Ok(index), |failure| Err(self.error_of(failure, batch)));
                state.due.push_back((callback, outcome));
            }
            match wakers.is_empty() {
                true => wakers = std::mem::take(&mut state.wakers[parity]),
                false => wakers.append(&mut state.wakers[parity]),
            }
            if state.turns.take_sleepers(parity) {
                let write_bytes = state.average_write_bytes;
                drop(state);
                self.group.wake_after(parity, write_bytes);
                state = self.state();
            }
        }
        state.turns.flushing = false;
        self.group.announce_room(&state.turns);
        let has_calls = !state.due.is_empty() && !state.turns.committer_woken;
        if !wakers.is_empty() || has_calls {
            state.turns.committer_woken |= has_calls;
            drop(state);
            wakers.into_iter().for_each(|waker| contain_panic(|| waker.wake()));
            if has_calls {
                self.group.wake_committer();
            }
            state = self.state();
        }
        if state.needs_spare_soon() && !state.turns.exclusive && self.member.get().is_none() {
            let (live, unused, _) = state.space_facts();
            if self.space.wants_spare(live, unused) {
                drop(state);
                self.group.wake_preparer();
                state = self.state();
            }
        }
        state
    }

    /// Runs the callbacks that are due, one after another and without a lock. Only committers call this, one at a time. So
    /// callbacks keep their order, and no appending thread runs foreign code.
    fn call_back<'a>(&'a self, mut state: StateGuard<'a>) -> StateGuard<'a> {
        if state.due.is_empty() || state.calling_back.is_some() {
            return state;
        }
        (state.calling_back, state.turns.is_calling_back) = (Some(thread::current().id()), true);
        let filling = parity(state.turns.filling);
        if !state.turns.flushing && !state.turns.exclusive && state.turns.take_sleepers(filling) {
            // They wait for the committer, which is now busy with foreign code: one of them writes their batch.
            drop(state);
            self.group.wake(filling);
            state = self.state();
        }
        while let Some((callback, outcome)) = state.due.pop_front() {
            drop(state);
            contain_panic(|| callback(outcome));
            state = self.state();
            self.group.announce_room(&state.turns);
        }
        (state.calling_back, state.turns.is_calling_back) = (None, false);
        self.group.announce_room(&state.turns);
        state
    }

    /// Returns when at most `left` callbacks are due.
    fn wait_for_callbacks<'a>(&'a self, mut state: StateGuard<'a>, left: usize) -> StateGuard<'a> {
        while state.due.len() > left || (left == 0 && state.calling_back.is_some()) {
            drop(state);
            self.group.wake_committer();
            let has_run = self.env.runtime.run_instead_of_waiting();
            state = self.state();
            if !has_run && (!state.due.is_empty() || state.calling_back.is_some()) {
                state = self.group.wait_for_room(state);
            }
        }
        state
    }

    /// Records the first failure. Nothing more is written, and records that were not acknowledged are forgotten.
    fn fail(&self, state: &mut WriteState, cause: Error, batch: Sequence, records: Range<u64>) {
        if state.failure.is_some() {
            return;
        }
        tracing::error!(dir = %self.dir.display(), %cause, ?records, "stream stopped by a failed write");
        state.failure = Some(Failure { cause, batch, records });
        state.cache.clear();
        state.next_index = state.durable_index;
    }

    fn publish(&self, state: &WriteState) {
        live::publish(
            &*self.live,
            &Published {
                epoch: state.epoch,
                segment_base: state.active.base_index,
                durable_index: state.durable_index,
                durable_position: state.durable_position,
                first_index: state.first_index,
            },
        );
    }

    // ---- exclusive changes ----

    /// Runs `change` while nobody else appends or flushes, without a lock. `change` first gets all that it needs, then
    /// calls [`StreamWriter::decide`]. An error before that call has changed nothing. An error after it stops the
    /// stream.
    fn change<T>(&self, change: impl FnOnce(&Decided) -> Result<T>) -> Result<T> {
        drop(self.begin_change(self.state())?);
        let decided = Decided::default();
        let result = change(&decided);
        self.end_change(&decided, result)
    }

    /// Marks the change as decided. Returns the manifest, with room for the new version.
    fn decide(&self, decided: &Decided) -> Result<MutexGuard<'_, ManifestFile>> {
        let mut manifest = self.manifest();
        manifest.make_room().inspect_err(|_| decided.0.set(manifest.pair.has_failed()))?;
        decided.0.set(true);
        Ok(manifest)
    }

    /// Ends what [`StreamWriter::enter_exclusive`] began. Stops the stream if a decided change failed.
    fn end_change<T>(&self, decided: &Decided, result: Result<T>) -> Result<T> {
        let mut state = self.state();
        if let Err(error) = &result
            && decided.0.get()
        {
            let (batch, records) = (state.turns.filling, state.durable_index..state.durable_index);
            self.fail(&mut state, error.clone(), batch, records);
        }
        self.leave_exclusive(state);
        if self.names_dropped.load(Ordering::Acquire) {
            self.group.wake_preparer();
        }
        result
    }

    /// Makes everything durable, marks the manifest as closed, releases spare space and the lock. Then waits for the
    /// callbacks.
    pub(crate) fn close(&self) -> Result<()> {
        let result = self.close_files();
        let state = self.state();
        // A callback that closes the stream cannot wait for those that run after it.
        if state.calling_back != Some(thread::current().id()) {
            drop(self.wait_for_callbacks(state, 0));
        }
        result
    }

    fn close_files(&self) -> Result<()> {
        let _closing = self.group.closing();
        let state = self.state();
        if state.closed {
            return self.close_again(&state);
        }
        let result = self.begin_change(state).and_then(|mut state| {
            state.closed = true;
            drop(state);
            let mut manifest = self.manifest();
            let saved = manifest.save(self).and_then(|()| manifest.pair.close());
            drop(manifest);
            self.leave_exclusive(self.state());
            saved.and_then(|()| self.check_files(usize::MAX, &self.lost_ranges()))
        });
        self.state().closed = true;
        self.space.discard();
        live::withdraw(&*self.live);
        self.lock.lock().unwrap_or_else(PoisonError::into_inner).take();
        result
    }

    // ---- for readers ----

    pub(crate) fn bounds(&self) -> Bounds {
        let state = self.state();
        Bounds {
            first_index: state.first_index,
            next_index: state.next_index,
            durable_index: state.durable_index,
            epoch: state.epoch,
        }
    }

    /// All segments, oldest first. The active one ends at the last record appended.
    pub(crate) fn extents(&self) -> Vec<Extent> {
        let state = self.state();
        state.sealed.iter().cloned().chain([state.active_extent()]).collect()
    }

    /// The records that a repair found to be lost.
    pub(crate) fn lost_ranges(&self) -> Vec<Range<u64>> {
        self.manifest().value.lost.clone()
    }

    pub(crate) fn extent_of(&self, index: u64) -> Extent {
        let state = self.state();
        let at = state.sealed.partition_point(|extent| extent.next_index <= index);
        state.sealed.get(at).cloned().unwrap_or_else(|| state.active_extent())
    }

    pub(crate) fn facts(&self) -> Facts {
        let state = self.state();
        let (live_bytes, unused_bytes, _) = state.space_facts();
        Facts {
            segments: state.sealed.len() as u64 + 1,
            live_bytes,
            unused_bytes,
            memory_bytes: (state.cache.memory_bytes() + state.blocks.memory_bytes()) as u64,
            access: state.open.file.access(),
            epoch: state.epoch,
        }
    }
}

impl Source for StreamWriter {
    fn bounds(&self) -> Result<Bounds> {
        Ok(self.bounds())
    }
    fn reload(&self) -> Result<()> {
        // A change of segments holds this lock from its decision to the last file.
        drop(self.manifest());
        Ok(())
    }
    fn extent_of(&self, index: u64) -> Result<Extent> {
        Ok(self.extent_of(index))
    }
    fn sealed_extent_of(&self, index: u64) -> Result<Option<Extent>> {
        let state = self.state();
        let at = state.sealed.partition_point(|extent| extent.next_index <= index);
        Ok(state.sealed.get(at).filter(|_| index >= state.first_index).cloned())
    }
    fn durable_extent_of(&self, index: u64) -> Option<Extent> {
        // The stream of a journal has written the record into the page cache, and reads it there.
        if self.member.get().is_some() {
            return None;
        }
        let state = self.state();
        let (next_index, end_position) = (state.durable_index, state.durable_position);
        let extent = Extent { segment: Arc::clone(&state.active), next_index, end_position };
        drop(state);
        (extent.holds(index) && self.block_in_memory(&extent.segment, index).is_none()).then_some(extent)
    }
    /// Fills `target` with blocks of the segment from `first` on. Blocks that are not in memory come from the disk.
    fn fetch(
        &self,
        extent: &Extent,
        through: Option<&OpenSegment>,
        first: u32,
        target: &mut [u8],
    ) -> Result<usize> {
        let segment = &extent.segment;
        let mut end = extent.last_block() + 1;
        {
            let state = self.state();
            if state.active.segment_id == segment.segment_id && state.failure.is_none() {
                end = state.blocks.first_block();
                if first >= end {
                    return Ok(state.blocks.copy_blocks(first, target));
                }
            }
            let copied = state.cache.copy_blocks(segment.base_index, first, end, target);
            if copied > 0 {
                return Ok(copied);
            }
            if let Some(cached) = state.cache.first_block(segment.base_index)
                && cached > first
            {
                end = end.min(cached);
            }
        }
        let wanted = end.saturating_sub(first) as usize * segment.block_bytes;
        let len = wanted.min(target.len());
        segment.read_blocks_through(through, first, &mut target[..len])
    }
    /// The block of the segment in which the record begins, if that block is in memory.
    fn block_in_memory(&self, segment: &Segment, index: u64) -> Option<u32> {
        let state = self.state();
        if state.active.segment_id == segment.segment_id
            && let Some(block) = state.blocks.block_of(index)
        {
            return Some(block);
        }
        state.cache.block_of(segment.base_index, index)
    }
    fn lost_ranges(&self) -> Vec<Range<u64>> {
        self.lost_ranges()
    }
}

impl WritePath for StreamWriter {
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
        self.flush(state)
    }

    fn call_committer(&self, state: StateGuard<'_>) {
        let member = self.member_for(&state);
        drop(state);
        member.map_or_else(|| self.group.wake_committer(), Member::call);
    }

    /// A step of the background committer. It repeats while there is something to write, or soon will be. It writes one
    /// batch in each step, so that streams that share a thread take turns.
    fn commit_step(&self) -> Step {
        let mut state = self.call_back(self.state());
        state.turns.committer_woken = false;
        if state.turns.flushing || state.turns.exclusive || state.failure.is_some() {
            return Step::Idle;
        }
        let first_pause = if state.blocks.is_empty() { FIRST_ARRIVAL_PAUSE } else { GATHER_PAUSE };
        state = self.gather(state, first_pause);
        if state.blocks.is_empty() {
            self.group.announce_room(&state.turns);
            return Step::Idle;
        }
        // Until the next step nobody needs to wake the committer.
        state.turns.committer_woken = true;
        if self.member_for(&state).is_some() {
            // Somebody may have waited for the gathering to end.
            self.group.announce_room(&state.turns);
            self.call_committer(state);
            return Step::Idle;
        }
        drop(self.call_back(self.flush(state)));
        Step::Again
    }

    fn prepare_step(&self) -> Step {
        self.sync_dropped_names();
        if let Some(member) = self.member.get() {
            self.start_write_back(member);
            return Step::Idle;
        }
        let (live, unused, average) = self.state().space_facts();
        if let Err(error) = self.space.prepare(live, unused, average) {
            // Not fatal: the next segment is made when it is needed, and an error there is reported.
            tracing::warn!(dir = %self.dir.display(), %error, "could not prepare a spare segment");
        }
        Step::Idle
    }
}

/// Facts for statistics.
pub(crate) struct Facts {
    pub(crate) segments: u64,
    pub(crate) live_bytes: u64,
    pub(crate) unused_bytes: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) access: Access,
    pub(crate) epoch: u32,
}

impl std::fmt::Debug for StreamWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamWriter").field("dir", &self.dir).field("stream_id", &self.stream_id).finish()
    }
}

impl ManifestFile {
    /// Gets all the space that a save needs, so that afterwards only a failed write can fail it. A change adds at most
    /// two segments.
    fn make_room(&mut self) -> Result<()> {
        self.pair.make_room(self.value.encoded_bytes_with(2))
    }

    /// Makes the present segments and bounds durable.
    fn save(&mut self, writer: &StreamWriter) -> Result<()> {
        let state = writer.state();
        let mut active = state.active_extent().entry();
        // The manifest may only claim what is durable.
        active.next_index = state.durable_index.max(active.base_index);
        active.end_position = state.durable_position;
        self.value.epoch = state.epoch;
        self.value.closed = state.closed;
        self.value.first_index = state.first_index;
        self.value.active_bytes = state.capacity_bytes;
        self.value.segments = state.sealed.iter().map(Extent::entry).chain([active]).collect();
        self.value.clip_lost();
        drop(state);
        self.pair.set(&self.value.encode()).map(|_version| ())
    }
}

/// How long the committer waits for the first caller to return after a batch: a woken thread needs this long to append
/// again.
const FIRST_ARRIVAL_PAUSE: Duration = Duration::from_micros(80);
/// Runs foreign code. A panic in it must not end the thread that flushes.
fn contain_panic(call: impl FnOnce()) {
    if let Err(payload) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(call)) {
        // Foreign as well: dropping it may panic again.
        std::mem::forget(payload);
        tracing::error!("a callback of an append panicked");
    }
}

/// Whether a change has reached the point after which an error stops the stream.
#[derive(Debug, Default)]
pub(super) struct Decided(Cell<bool>);
