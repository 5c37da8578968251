//! The reading side of a log with a cache of decoded entries.

use std::collections::VecDeque;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;

use super::entry_cache::EntryCache;
use crate::entries::Entries;
use crate::error::Error;
use crate::log::range_of;
use crate::state::Vote;

/// Reads what a [`CachedLog`](super::CachedLog) has written. It does not keep the log open.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CachedReader<E> {
    pub(super) cache: Arc<EntryCache<E>>,
}

impl<E: Clone> CachedReader<E> {
    /// The first entries of a range: at most `limit`, and none after about `limit_bytes`. `None` if the first is not cached.
    pub fn cached(&self, range: Range<u64>, limit: usize, limit_bytes: usize) -> Option<VecDeque<E>> {
        self.cache.get(range, limit, limit_bytes)
    }

    /// As [`RaftLog::entries`](crate::RaftLog::entries), for entries that are not cached.
    pub fn entries(&self, range: impl RangeBounds<u64>) -> Entries {
        Entries::new(Arc::clone(&self.cache.shared), range_of(&range))
    }

    /// Sets the size of the cache, which at first is [`StreamOptions::cache_bytes`](lsfs::StreamOptions).
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.cache.resize(bytes);
    }

    /// Notes that the state machine has read the entries below `next`. Until then, they may take 64 MiB even in a smaller cache.
    pub fn release_before(&self, next: u64) {
        self.cache.set_applied(next);
    }

    /// As [`RaftLog::advance_commit_index`](crate::RaftLog::advance_commit_index).
    pub fn advance_commit_index(&self, index: u64) {
        self.cache.shared.commit_known(index);
    }

    /// As [`RaftLog::vote`](crate::RaftLog::vote).
    pub fn vote(&self) -> Option<Vote> {
        self.cache.shared.vote()
    }

    /// As [`RaftLog::failure`](crate::RaftLog::failure).
    pub fn failure(&self) -> Option<Error> {
        self.cache.shared.failure()
    }
}
