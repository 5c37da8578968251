//! What memory has of a log: the terms of all entries, the last configurations, and the newest entries.

use std::collections::VecDeque;
use std::ops::Range;

use raft::{GetEntriesContext, RaftState, StorageError, eraftpb};

use crate::raft::entry::{Entry, LogId, LoggedConfiguration, index_after, log_id};
use crate::raft::planted::Bug;

/// Entries are sent, read and applied in batches of this size, or alone if they are larger.
pub(crate) const BATCH_BYTES: usize = 1 << 20;
/// What the cache holds beside its oldest entry, while that is not applied.
const UNAPPLIED_BYTES: usize = 64 << 20;

/// The log as it will be once all queued writes are done.
///
/// **Invariant.** The cache ends where the log does, and has every entry that cannot be read from the disk yet.
pub(crate) struct LogTail {
    start: u64,
    end: u64,
    /// The first entry of each term, from the last purged entry on.
    terms: Vec<LogId>,
    /// The applied configuration, and all later ones.
    configurations: Vec<LoggedConfiguration>,
    applied: u64,
    readable: u64,
    cache: VecDeque<Entry>,
    cached_bytes: usize,
    cache_capacity: usize,
    /// Older entries from the disk, for the duration of one call into raft-rs.
    pub(super) lent: VecDeque<Entry>,
}

impl LogTail {
    /// A log whose entries are all applied. `terms` has the first entry of each term, beginning with the last purged one.
    pub(crate) fn new(indexes: Range<u64>, terms: Vec<LogId>, configuration: LoggedConfiguration) -> LogTail {
        assert!(indexes.end == 0 || terms[0].index == indexes.start.saturating_sub(1));
        LogTail {
            start: indexes.start,
            end: indexes.end,
            terms,
            configurations: vec![configuration],
            applied: indexes.end,
            readable: indexes.end,
            cache: VecDeque::new(),
            cached_bytes: 0,
            cache_capacity: 0,
            lent: VecDeque::new(),
        }
    }

    /// Adds an entry that is on the disk, before a replica has this log.
    pub(crate) fn load(&mut self, entry: Entry) {
        self.push(entry);
        self.set_readable(self.end);
    }

    /// The index of the first entry.
    pub(crate) fn start(&self) -> u64 {
        self.start
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// The end of the applied entries.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    pub(super) fn readable(&self) -> u64 {
        self.readable
    }

    /// The entry that ends at `end`, if it is in the log or the last purged one.
    pub(crate) fn id_before(&self, end: u64) -> Option<LogId> {
        let index = end.checked_sub(1).filter(|_| (self.start..=self.end).contains(&end))?;
        let later = self.terms.partition_point(|first| first.index <= index);
        Some(log_id(self.terms[later - 1].term, index))
    }

    pub(crate) fn last_id(&self) -> Option<LogId> {
        self.id_before(self.end)
    }

    /// The last configuration in the log. It counts whether it is committed or not.
    pub(crate) fn configuration(&self) -> &LoggedConfiguration {
        if Bug::UsesAppliedMembers.is_planted()
            && let Some(oldest) = self.configurations.iter().find(|logged| logged.id.is_some())
        {
            return oldest;
        }
        self.configurations.last().expect("the applied configuration is kept")
    }

    /// The applied configuration, and all later ones.
    pub(super) fn configurations(&self) -> &[LoggedConfiguration] {
        &self.configurations
    }

    pub(super) fn cache_start(&self) -> u64 {
        self.end - self.cache.len() as u64
    }

    /// The first of these entries, and as many more as fit into `bytes_max`. `None` if memory lacks the first.
    pub(crate) fn cached(
        &self,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> Option<impl Iterator<Item = &Entry>> {
        let entries = [&self.cache, &self.lent].into_iter().find_map(|entries| {
            let skipped = usize::try_from(indexes.start.checked_sub(entries.front()?.id.index)?).ok()?;
            (skipped < entries.len() && !indexes.is_empty()).then(|| entries.range(skipped..))
        })?;
        let mut bytes = 0;
        Some(entries.take_while(move |entry| {
            bytes += entry.size();
            entry.id.index == indexes.start || entry.id.index < indexes.end && bytes <= bytes_max
        }))
    }

    pub(crate) fn set_cache_capacity(&mut self, bytes: usize) {
        self.cache_capacity = bytes;
        self.evict_before(0);
    }

    /// Drops the applied entries before `index` from the cache, and any that exceed its size.
    pub(crate) fn evict_before(&mut self, index: u64) {
        while let Some(oldest) = self.cache.front().filter(|oldest| oldest.id.index < self.readable) {
            let stays = match oldest.id.index < self.applied {
                true => oldest.id.index >= index && self.cached_bytes <= self.cache_capacity,
                false => self.cached_bytes - oldest.size() <= self.cache_capacity.max(UNAPPLIED_BYTES),
            };
            if stays {
                break;
            }
            self.cached_bytes -= oldest.size();
            self.cache.pop_front();
        }
        if self.cache.capacity() > 4 * self.cache.len() + 16 {
            self.cache.shrink_to(2 * self.cache.len());
        }
    }

    pub(super) fn set_applied(&mut self, end: u64) {
        assert!(end >= self.applied, "the applied index falls from {} to {end}", self.applied);
        self.applied = end;
        let applied =
            self.configurations.partition_point(|configuration| index_after(configuration.id) <= end);
        self.configurations.drain(..applied.saturating_sub(1));
        self.evict_before(0);
    }

    pub(super) fn set_readable(&mut self, end: u64) {
        assert!(end <= self.end, "{end} entries are written of {}", self.end);
        self.readable = self.readable.max(end);
        self.evict_before(0);
    }

    pub(super) fn push(&mut self, entry: Entry) {
        assert_eq!(entry.id.index, self.end, "the log has a gap");
        if self.terms.last().is_none_or(|last| last.term != entry.id.term) {
            self.terms.push(entry.id);
        }
        self.configurations.extend(entry.configuration());
        self.end += 1;
        self.cached_bytes += entry.size();
        self.cache.push_back(entry);
    }

    pub(super) fn truncate(&mut self, end: u64) {
        assert!(end >= self.applied.max(self.start), "the applied entry {end} is truncated");
        let kept = end.saturating_sub(self.cache_start()) as usize;
        self.cached_bytes -= self.cache.drain(kept..).map(|entry| entry.size()).sum::<usize>();
        self.terms.retain(|first| first.index < end);
        if !Bug::KeepsTruncatedMembers.is_planted() {
            self.configurations.retain(|configuration| index_after(configuration.id) <= end);
        }
        (self.end, self.readable) = (end, self.readable.min(end));
    }

    pub(super) fn purge(&mut self, last: LogId) {
        if last.index >= self.start {
            assert_eq!(self.id_before(last.index + 1), Some(last), "a snapshot differs from the log");
            let purged = self.terms.partition_point(|first| first.index <= last.index);
            self.terms.splice(..purged, [last]);
            self.start = last.index + 1;
            self.evict_before(self.start);
        }
    }

    /// Replaces all entries by a snapshot, which is not applied yet.
    pub(super) fn reset(&mut self, last: LogId, configuration: LoggedConfiguration) {
        let empty = LogTail::new(last.index + 1..last.index + 1, vec![last], configuration);
        *self = LogTail { applied: self.applied, readable: 0, cache_capacity: self.cache_capacity, ..empty };
    }
}

/// An entry as raft-rs sees it. All are normal entries, so that it applies no configuration by its own rule.
pub(super) fn raft_entry(entry: &Entry) -> eraftpb::Entry {
    eraftpb::Entry { term: entry.id.term + 1, index: entry.id.index + 1, ..eraftpb::Entry::default() }
}

/// raft-rs panics at most errors. With these two it sends nothing, and `Replica::replicate` asks for the read or the snapshot.
impl raft::Storage for LogTail {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::default())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        _: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let entries = self.cached(low - 1..high - 1, BATCH_BYTES);
        Ok(entries.ok_or(StorageError::LogTemporarilyUnavailable)?.map(raft_entry).collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        Ok(self.id_before(index).map_or(0, |id| id.term + 1))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.end)
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<eraftpb::Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
