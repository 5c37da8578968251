//! What was read, and from where.

use std::sync::atomic::{AtomicU64, Ordering};

/// The nearest place that has some bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Residence {
    /// The cache in memory.
    Memory,
    /// The cache on the disk.
    Disk,
    /// Only the store.
    Store,
}

/// Counters since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) reads: AtomicU64,
    pub(crate) read_bytes: AtomicU64,
    pub(crate) requests: AtomicU64,
    pub(crate) requested_bytes: AtomicU64,
    pub(crate) peer_bytes: AtomicU64,
    pub(crate) peer_failures: AtomicU64,
    pub(crate) memory_hits: AtomicU64,
    pub(crate) disk_hits: AtomicU64,
    pub(crate) misses: AtomicU64,
    pub(crate) made_twice: AtomicU64,
    pub(crate) damaged: AtomicU64,
    pub(crate) budget_waits: AtomicU64,
    pub(crate) left_out: AtomicU64,
    pub(crate) evicted_segments: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }

    /// Takes the right to make one of so many requests twice.
    pub(crate) fn may_ask_twice(&self, part: u64) -> bool {
        let most = self.requests.load(Ordering::Relaxed) / part + 1;
        let take = |twice: u64| (twice < most).then_some(twice + 1);
        self.made_twice.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }
}

/// What a [`SeekFs`](crate::SeekFs) has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Ranges of files that readers have asked for.
    pub reads: u64,
    /// Their bytes.
    pub read_bytes: u64,
    /// Requests to the store for the bytes of files and their checksums.
    pub requests: u64,
    /// Bytes that came from the store.
    pub requested_bytes: u64,
    /// Bytes that came from peers.
    pub peer_bytes: u64,
    /// Requests that a peer has failed, so that the store was asked.
    pub peer_failures: u64,
    /// Extents that were in memory.
    pub memory_hits: u64,
    /// Extents that were on the disk.
    pub disk_hits: u64,
    /// Extents that were nowhere.
    pub misses: u64,
    /// Requests that were made once more, because the answer was slow.
    pub made_twice: u64,
    /// Answers of the store that did not verify.
    pub damaged: u64,
    /// Requests that waited for their namespace's budget.
    pub budget_waits: u64,
    /// Extents that were not kept, because the disk was too slow.
    pub left_out: u64,
    /// Segments of the disk cache that made room for others.
    pub evicted_segments: u64,
    /// Extents on the disk.
    pub disk_extents: u64,
    /// Bytes of extents in memory.
    pub memory_bytes: u64,
}

impl Counters {
    pub(crate) fn stats(&self) -> Stats {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            reads: count(&self.reads),
            read_bytes: count(&self.read_bytes),
            requests: count(&self.requests),
            requested_bytes: count(&self.requested_bytes),
            peer_bytes: count(&self.peer_bytes),
            peer_failures: count(&self.peer_failures),
            memory_hits: count(&self.memory_hits),
            disk_hits: count(&self.disk_hits),
            misses: count(&self.misses),
            made_twice: count(&self.made_twice),
            damaged: count(&self.damaged),
            budget_waits: count(&self.budget_waits),
            left_out: count(&self.left_out),
            evicted_segments: count(&self.evicted_segments),
            disk_extents: 0,
            memory_bytes: 0,
        }
    }
}

/// The name, help text and value of each metric, without the prefix `seekfs_`. Counters end in `_total`.
pub(crate) fn metrics(stats: &Stats, segment_bytes: u64) -> Vec<(&'static str, &'static str, u64)> {
    vec![
        ("reads_total", "Ranges of files that readers asked for", stats.reads),
        ("read_bytes_total", "Bytes of those ranges", stats.read_bytes),
        ("store_requests_total", "Requests to the store", stats.requests),
        ("store_bytes_total", "Bytes from the store", stats.requested_bytes),
        ("peer_bytes_total", "Bytes from peers", stats.peer_bytes),
        (
            "peer_failures_total",
            "Requests that a peer failed, so that the store was asked",
            stats.peer_failures,
        ),
        ("memory_hits_total", "Extents that were in memory", stats.memory_hits),
        ("disk_hits_total", "Extents that were on the disk", stats.disk_hits),
        ("misses_total", "Extents that were nowhere", stats.misses),
        ("made_twice_total", "Requests that were repeated because the answer was slow", stats.made_twice),
        ("damaged_total", "Answers of the store that did not verify", stats.damaged),
        ("budget_waits_total", "Requests that waited for their budget", stats.budget_waits),
        ("disk_left_out_total", "Extents that the disk was too slow for", stats.left_out),
        ("disk_evicted_segments_total", "Segments that made room for others", stats.evicted_segments),
        ("disk_extents", "Extents on the disk", stats.disk_extents),
        ("memory_bytes", "Bytes of extents in memory", stats.memory_bytes),
        ("disk_segment_bytes", "Bytes in the segments of the disk cache", segment_bytes),
        ("disk_index_entries", "Entries in the index of the disk cache", stats.disk_extents),
    ]
}
