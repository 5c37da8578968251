//! A stream whose small batches go into the page cache, and become durable in a [`Journal`](crate::Journal).
//!
//! **Invariant.** Only the active segment has unsynced blocks, and only of the manifest's epoch: every change of the
//! segments begins with a sync. So the journal's records of other segments and epochs are void.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::pieces::Pieces;
use super::{Flush, NO_BATCH, StateGuard, StreamWriter, WriteState};
use crate::block::buffers;
use crate::error::{Error, Result};
use crate::journal::files::JournaledFiles;
use crate::journal::planted::JournalBug;
use crate::stream::segment::read_file_header;
use crate::write_path::group_commit::WritePath;
use lsfs_io::{Access, File, OpenMode, WriteSync};

/// A segment grows when less than this, and than half of it, is unused. A new one would hold up its writer for five syncs.
const UNUSED_BYTES_MIN: u64 = 256 << 10;

/// What a stream needs of its journal.
pub(crate) trait Committer: Send + Sync {
    /// The size from which a batch is written only once, into its own file.
    fn large_bytes(&self) -> usize;
    /// Whether it takes batches now.
    fn is_open(&self) -> bool;
    /// Has the open buffer of a stream written in the next round.
    fn call(&self, name: Arc<str>, writer: Weak<StreamWriter>);
    /// Notes that a stream has synced all its batches, and writes none before this returns.
    fn settle(&self, name: &str);
}

pub(super) struct Member {
    journal: Arc<dyn Committer>,
    name: Arc<str>,
    pieces: Pieces,
    writer: Weak<StreamWriter>,
    is_dirty: AtomicBool,
    /// Whether the journal has listed the stream for its write-back since the last sync began.
    is_listed: AtomicBool,
    /// The first failure of a sync, and the turn to sync. The system reports a lost page only once, to any caller.
    synced: Arc<Mutex<Result<()>>>,
    /// Set if the stream was opened through the journal.
    files: Option<Arc<JournaledFiles>>,
}

/// What a member knows of its active segment.
#[derive(Default)]
pub(super) struct Journaled {
    /// The file once more, for large batches, which bypass the page cache.
    direct: Option<Arc<dyn File>>,
    is_grown_up: bool,
    /// The end of the stream at the last [`StreamWriter::release_if_idle`].
    seen_next: u64,
}

impl Member {
    pub(super) fn call(&self) {
        self.journal.call(Arc::clone(&self.name), Weak::clone(&self.writer));
    }

    pub(super) fn sync_with(&self, sync: impl FnOnce() -> Result<()>) -> Result<()> {
        self.files.as_ref().map_or(Ok(()), |files| files.sync_new_names())?;
        let mut synced = self.synced.lock().unwrap_or_else(PoisonError::into_inner);
        if synced.is_ok() || JournalBug::ForgetsFailedSync.is_planted() {
            *synced = sync();
        }
        synced.clone()
    }
}

impl StreamWriter {
    /// Returns `false` if it has a journal already.
    pub(crate) fn join(self: &Arc<Self>, journal: Arc<dyn Committer>, name: Arc<str>) -> bool {
        self.state().active.files.use_page_cache();
        let files = self.manifest().pair.journal.clone();
        let synced =
            files.as_ref().map_or_else(|| Arc::new(Mutex::new(Ok(()))), |files| files.segment_synced());
        let (writer, (is_dirty, is_listed)) = (Arc::downgrade(self), Default::default());
        let pieces = Pieces::of(&name);
        self.member.set(Member { journal, name, pieces, writer, is_dirty, is_listed, synced, files }).is_ok()
    }

    /// The membership, if the open buffer should go through the journal.
    pub(super) fn member_for(&self, state: &WriteState) -> Option<&Member> {
        let member = self.member.get()?;
        (state.blocks.pending_bytes() < member.journal.large_bytes() && member.journal.is_open())
            .then_some(member)
    }

    /// The length to which a member's small segment grows for a record that does not fit, if it does.
    pub(super) fn grown_for(&self, state: &WriteState, stored_bytes: usize) -> Option<u64> {
        let needed = state.end_with(stored_bytes);
        let may_grow =
            self.member.get().is_some() && !state.journaled.is_grown_up && needed > state.capacity_bytes;
        self.space.doubled_bytes(state.capacity_bytes, needed).filter(|_| may_grow)
    }

    /// Extends the active segment without a sync. If that fails, the segment is full.
    pub(super) fn grow<'a>(&'a self, mut state: StateGuard<'a>, len: u64) -> StateGuard<'a> {
        assert!(!state.turns.exclusive, "an append waits for other changes first");
        state.turns.exclusive = true;
        while state.turns.flushing {
            state = self.group.wait_for_room(state);
        }
        let open = Arc::clone(&state.open);
        drop(state);
        let allocated = open.file.allocate(len);
        // The next manifest names this length, so a sync must come before it.
        self.member.get().expect("only members grow").is_dirty.store(true, Ordering::Release);
        let mut state = self.state();
        match allocated {
            Ok(()) => state.capacity_bytes = state.capacity_bytes.max(len),
            Err(_) => state.journaled.is_grown_up = true,
        }
        self.leave_exclusive(state);
        self.state()
    }

    /// Bytes of the blocks that its next write would carry.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.state().blocks.pending_bytes()
    }

    /// The first step of a round: puts the open buffer into the page cache. `None` if there is nothing for the journal.
    pub(crate) fn begin_round(&self) -> Option<Flush> {
        let mut state = self.state();
        let member = self.member_for(&state)?;
        if state.turns.flushing || state.turns.exclusive || state.failure.is_some() || state.blocks.is_empty()
        {
            return None;
        }
        // `end_round` runs the callbacks, and looks at the buffer again.
        state.turns.committer_woken = true;
        let (capacity, (live, unused, _)) = (state.capacity_bytes, state.space_facts());
        let grows = unused < UNUSED_BYTES_MIN.min(capacity / 2)
            && !state.journaled.is_grown_up
            && state.first_index <= state.active.base_index;
        let mut flush = self.begin_flush(state, Some(buffers::take(self.options.block_bytes)));
        if flush.open.file.access() == Access::Direct && !member.is_dirty.load(Ordering::Acquire) {
            // Without a free descriptor, a direct write is only slower.
            flush.open = flush.segment.open_again().unwrap_or(flush.open);
            self.state().open = Arc::clone(&flush.open);
        }
        if grows {
            match self.space.grown_bytes(capacity, live).filter(|len| flush.open.file.allocate(*len).is_ok())
            {
                Some(len) => self.state().capacity_bytes = len,
                None => self.state().journaled.is_grown_up = true,
            }
        }
        let written = flush.write(&*flush.open.file, WriteSync::Later);
        member.is_dirty.store(true, Ordering::Release);
        match written {
            Ok(()) => return Some(flush),
            Err(error) => drop(self.end_flush(self.state(), flush, Err(error))),
        }
        None
    }

    /// Whether the journal must list the stream for the batch of this round. It is listed from then on, until its next sync.
    pub(crate) fn needs_listing(&self) -> bool {
        self.member.get().is_some_and(|member| !member.is_listed.swap(true, Ordering::SeqCst))
    }

    /// The second step: acknowledges the batch. If the journal does not have it, its own file is synced first.
    pub(crate) fn acknowledge(&self, flush: Flush, is_journaled: bool) {
        let has_failed = self
            .member
            .get()
            .is_some_and(|member| member.synced.try_lock().is_ok_and(|synced| synced.is_err()));
        let durable = if is_journaled && !has_failed { Ok(()) } else { self.write_back() };
        let ends_piece = (self.member.get()).is_some_and(|member| {
            member.pieces.end_before(flush.batch.end_position()) > flush.batch.position()
        });
        let (batch, mut state) = (Arc::clone(&flush.batch), self.state());
        state.cache.release();
        drop(self.end_flush(state, flush, durable));
        Arc::into_inner(batch).into_iter().for_each(|batch| buffers::give_back(batch.into_buffer()));
        if ends_piece {
            self.group.wake_preparer();
        }
    }

    /// The last step, when no stream of the round waits any more: runs the callbacks, and asks for the next write.
    pub(crate) fn end_round(&self) {
        let mut state = self.call_back(self.state());
        state.turns.committer_woken = false;
        if !state.blocks.is_empty() && state.failure.is_none() {
            self.wake_committer(state);
        }
    }

    /// Makes a batch durable in its own file.
    pub(super) fn write_past_journal(&self, member: &Member, flush: &Flush) -> Result<()> {
        let is_large = flush.batch.bytes().len() >= member.journal.large_bytes();
        let direct =
            (is_large && flush.open.file.access() != Access::Direct).then(|| self.direct(flush)).flatten();
        member.sync_with(|| flush.write(direct.as_deref().unwrap_or(&*flush.open.file), WriteSync::Durable))
    }

    fn direct(&self, Flush { segment, .. }: &Flush) -> Option<Arc<dyn File>> {
        let known = self.state().journaled.direct.clone();
        known.or_else(|| {
            let file = self.env.disk.open(segment.path(), OpenMode::Write, segment.block_bytes).ok()?;
            let is_same =
                read_file_header(&*file, segment.block_bytes).ok()?.segment_id == segment.segment_id;
            is_same.then(|| Arc::clone(self.state().journaled.direct.insert(file)))
        })
    }

    pub(super) fn start_write_back(&self, member: &Member) {
        let state = self.state();
        let (open, end) = (Arc::clone(&state.open), member.pieces.end_before(state.durable_position));
        drop(state);
        if end > 0 {
            open.file.start_writing(0..end);
        }
    }

    /// Syncs the batches that only the journal has made durable. Appends go on meanwhile.
    pub(crate) fn write_back(&self) -> Result<()> {
        let Some(member) = self.member.get() else { return Ok(()) };
        member.is_listed.store(false, Ordering::SeqCst);
        member.sync_with(|| {
            if !member.is_dirty.swap(false, Ordering::AcqRel) {
                return Ok(());
            }
            let state = self.state();
            let (segment, open) = (Arc::clone(&state.active), Arc::clone(&state.open));
            drop(state);
            open.file.sync().map_err(|error| Error::io("sync", segment.path(), error))
        })
    }

    /// Stops the stream. If it is writing now, returns why it must be stopped: it does that itself with its next batch.
    pub(crate) fn stop_after_failed_sync(&self) -> Result<()> {
        let Err(error) = self.write_back() else { return Ok(()) };
        let mut state = self.state();
        if state.turns.flushing || state.turns.exclusive {
            return Err(error);
        }
        let (nothing, last) = (state.durable_index..state.durable_index, state.turns.filling - 1);
        self.fail(&mut state, error, NO_BATCH, nothing);
        drop(self.finish_batch(state, last));
        Ok(())
    }

    /// Makes the caller exclusive, with all records durable in their own files. Stops the stream if they cannot be.
    pub(crate) fn begin_change<'a>(&'a self, mut state: StateGuard<'a>) -> Result<StateGuard<'a>> {
        if let Some(files) =
            self.member.get().and_then(|member| member.files.as_ref()).filter(|files| !files.is_settled())
        {
            // Before anybody has to wait for it, and also if the stream has failed.
            drop(state);
            let _repeated_by_the_manifest = files.settle();
            state = self.state();
        }
        let state = self.enter_exclusive(state)?;
        let Some(member) = self.member.get().filter(|_| !JournalBug::ChangesUnsynced.is_planted()) else {
            return Ok(state);
        };
        drop(state);
        let Err(error) = self.write_back() else {
            member.journal.settle(&member.name);
            return Ok(self.state());
        };
        let mut state = self.state();
        let nothing = state.durable_index..state.durable_index;
        self.fail(&mut state, error.clone(), NO_BATCH, nothing);
        self.leave_exclusive(state);
        Err(error)
    }

    /// Gives back the buffers, the spares and the second descriptor of a member without an append since the last call.
    pub(crate) fn release_if_idle(&self) {
        buffers::shrink();
        let mut state = self.state();
        let next = state.next_index;
        let is_idle = std::mem::replace(&mut state.journaled.seen_next, next) == next;
        if is_idle && self.member.get().is_some() && !state.turns.flushing && !state.turns.exclusive {
            state.cache.release();
            state.blocks.shrink();
            state.journaled.direct = None;
            drop(state);
            self.space.drop_spares();
        }
    }
}
