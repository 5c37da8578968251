//! The writing side of a log with a cache of decoded entries.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::cached_reader::CachedReader;
use super::entry_cache::EntryCache;
use crate::encoded_batch::EncodedBatch;
use crate::entry::{EntryId, EntryKind};
use crate::error::{Error, Result};
use crate::handle::LogHandle;
use crate::log::RaftLog;
use crate::progress::Progress;
use crate::state::Vote;
use crate::write_queue::Deferred;

thread_local! {
    /// Memory in which entries are encoded, kept for the next append to any log.
    static SCRATCH: Cell<EncodedBatch> = Cell::default();
}

/// Writes entries of type `E` to a [`RaftLog`] and caches the newest. It keeps the log open, and clones share their cache.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CachedLog<E> {
    log: RaftLog,
    reader: CachedReader<E>,
    handle: Arc<LogHandle>,
    timer: Option<Arc<SyncTimer>>,
}

/// Tells somebody how long appends take.
struct SyncTimer {
    env: lsfs::Env,
    record: Box<dyn Fn(Duration) + Send + Sync>,
}

impl fmt::Debug for SyncTimer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("SyncTimer").finish_non_exhaustive()
    }
}

impl<E: Clone + Send + 'static> CachedLog<E> {
    /// Attaches to a running log, for a library that counts its entries from `first_index`.
    ///
    /// # Errors
    /// [`Error::FirstIndex`] if the log counts from another index, [`Error::Stopped`].
    pub fn new(log: &RaftLog, first_index: u64) -> Result<Self> {
        let handle = log.handle()?;
        let stored = handle.shared().view().state.origin;
        if stored != first_index {
            return Err(Error::FirstIndex { path: log.dir().to_path_buf(), stored, asked: first_index });
        }
        let cache = Arc::new(EntryCache::new(Arc::clone(handle.shared())));
        Ok(CachedLog { log: log.clone(), reader: CachedReader { cache }, handle, timer: None })
    }

    /// Calls `record` with the time from each append until its entries are durable. The log waits for that call.
    #[must_use]
    pub fn timed(mut self, record: impl Fn(Duration) + Send + Sync + 'static) -> Self {
        let env = self.handle.shared().env.clone();
        self.timer = Some(Arc::new(SyncTimer { env, record: Box::new(record) }));
        self
    }

    /// The underlying log.
    pub fn log(&self) -> &RaftLog {
        &self.log
    }

    /// The reader, which can be cloned for other tasks.
    pub fn reader(&self) -> &CachedReader<E> {
        &self.reader
    }

    /// As [`RaftLog::begin_append`]. `describe` gives the id and kind of an entry. `encode` appends its command to a buffer, and
    /// must not change the bytes before it.
    ///
    /// # Errors
    /// [`Error::NotNext`] if the entries are not consecutive; as for [`RaftLog::begin_append`].
    pub fn begin_append(
        &self,
        entries: impl IntoIterator<Item = E>,
        describe: impl Fn(&E) -> (EntryId, EntryKind),
        encode: impl Fn(&E, &mut Vec<u8>),
        callback: impl FnOnce(Result<()>) + Send + 'static,
    ) -> Result<Option<Deferred<Result<()>>>> {
        let progress = Progress::now(self.handle.shared());
        let mut encoded = SCRATCH.take();
        let mut recent = Vec::new();
        for entry in entries {
            let (EntryId { index, term, leader }, kind) = describe(&entry);
            if let Some(next) = encoded.first_index().map(|first| first + encoded.len() as u64)
                && index != next
            {
                return Err(Error::NotNext { index, next });
            }
            let bytes = encoded.put(&progress, index, (term, leader), kind, |out| encode(&entry, out));
            recent.push((entry, bytes));
        }
        let first_index = encoded.first_index();
        let timing = self.timer.clone().map(|timer| (timer.env.runtime.now(), timer));
        let done = move |outcome: Result<()>| {
            if let (Ok(()), Some((begun, timer))) = (&outcome, timing) {
                (timer.record)(timer.env.runtime.now().saturating_sub(begun));
            }
            callback(outcome);
        };
        // The executor may have other logs and connections, so nothing waits for the disk here. An append without entries is a sync.
        if let Some(first_index) = first_index
            && let Some(mut turn) = self.handle.try_append_turn(encoded.ids(), encoded.payload_bytes())?
        {
            turn.append_encoded(&encoded, done)?;
            self.reader.cache.push(first_index, recent);
            encoded.clear();
            SCRATCH.set(encoded);
            return Ok(None);
        }
        let cache = Arc::clone(&self.reader.cache);
        Ok(Some(self.handle.queue_write(move |writer| {
            writer.append_encoded(&encoded, done)?;
            if let Some(first_index) = first_index {
                cache.push(first_index, recent);
            }
            Ok(())
        })))
    }

    /// As [`RaftLog::save_vote_async`].
    pub fn save_vote_async(&self, vote: Vote) -> Deferred<Result<()>> {
        self.handle.save_vote(vote)
    }

    /// As [`RaftLog::try_commit_vote`].
    pub fn try_commit_vote(&self, vote: Vote) -> bool {
        self.handle.try_commit_vote(vote)
    }

    /// Deletes the entries after `last`, or all for `None`. The future has the errors of [`RaftLog::delete_all_from`].
    pub fn truncate_after_async(&self, last: Option<u64>) -> Deferred<Result<()>> {
        self.handle.queue_write(move |writer| {
            let from = last.map_or_else(|| writer.first_index(), |last| last.saturating_add(1));
            writer.delete_from(from)
        })
    }

    /// As [`RaftLog::purge_through_async`].
    pub fn purge_through_async(&self, last: EntryId) -> Deferred<Result<()>> {
        self.handle.queue_write(move |writer| writer.purge(last))
    }

    /// [`RaftLog::purged_id`] and [`RaftLog::last_id`], if a node may start with them.
    ///
    /// # Errors
    /// [`Error::Lost`] if the end of the log is lost.
    pub fn purged_and_last_id(&self) -> Result<(Option<EntryId>, Option<EntryId>)> {
        let shared = self.handle.shared();
        let (last_purged, missing) = {
            let view = shared.view();
            (view.state.purged, shared.missing_end(&view))
        };
        if let Some(lost) = shared.lost_containing(missing.start).filter(|_| !missing.is_empty()) {
            // With a shorter log than it acknowledged, the node could elect a leader that lacks committed entries.
            return Err(Error::Lost { lost });
        }
        let (bounds, last) = (shared.bounds(), shared.last_id());
        if last.is_none()
            && let Some(lost) = shared.lost_containing(bounds.next.saturating_sub(1))
        {
            return Err(Error::Lost { lost });
        }
        Ok((last_purged, last))
    }

    /// The id of the last entry that is known to be committed.
    pub fn committed_id(&self) -> Option<EntryId> {
        let shared = self.handle.shared();
        let index = shared.commit_index()?;
        // What was purged is committed; of a commit beyond the last entry, the last one is.
        match shared.bounds() {
            bounds if index < bounds.first => shared.id_of(index).or(shared.view().state.purged),
            _ => shared.id_of(index).or_else(|| shared.last_id()),
        }
    }
}
