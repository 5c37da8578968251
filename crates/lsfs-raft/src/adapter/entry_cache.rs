//! The newest entries as the library gave them. Replication and the state machine read them without decoding.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::shared::Shared;

/// A cache of the newest entries, beside the engine's cache of their bytes and at first as large as it
/// ([`StreamOptions::cache_bytes`](lsfs::StreamOptions)). Entries that the state machine has not read yet may take
/// [`UNAPPLIED_BYTES`]: all of them are read soon, and from the disk they would come one after the other.
///
/// **Invariant.** The entries are consecutive, and the log has them unless [`Shared::changes`] has moved since.
#[derive(Debug)]
pub(super) struct EntryCache<E> {
    pub(super) shared: Arc<Shared>,
    recent: Mutex<Recent<E>>,
}

/// What entries may take that wait for the state machine.
const UNAPPLIED_BYTES: usize = 64 << 20;
/// Appends evict applied entries after one or two such periods. Readers that keep up have long taken them, and under a light load the
/// cache would otherwise grow for hours.
const PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Recent<E> {
    /// The value of [`Shared::changes`] for which the entries are valid.
    changes: u64,
    first_index: u64,
    /// Each entry with the memory it takes.
    entries: VecDeque<(E, usize)>,
    bytes: usize,
    /// The state machine has read the entries below this index.
    applied_next: u64,
    cache_bytes: usize,
    /// When the current period began, and the index of its first entry.
    period_start: (Duration, u64),
    /// The entries below this index are from before the previous period.
    expired_next: u64,
}

impl<E> Recent<E> {
    fn new(cache_bytes: usize) -> Self {
        Recent {
            changes: 0,
            first_index: 0,
            entries: VecDeque::new(),
            bytes: 0,
            applied_next: 0,
            cache_bytes,
            period_start: (Duration::ZERO, 0),
            expired_next: 0,
        }
    }

    fn extend(&mut self, now: Duration, entries: Vec<(E, usize)>) {
        let (began, first_of_period) = self.period_start;
        if now >= began + PERIOD {
            self.expired_next = first_of_period;
            self.period_start = (now, self.first_index + self.entries.len() as u64);
        }
        for (entry, payload_bytes) in entries {
            let bytes = payload_bytes + size_of::<E>();
            self.bytes += bytes;
            self.entries.push_back((entry, bytes));
        }
        self.trim();
    }

    /// Removes the oldest entries until the rest fits and has not expired.
    fn trim(&mut self) {
        let cache_bytes = self.cache_bytes;
        loop {
            let is_applied = self.first_index < self.applied_next;
            let limit_bytes = if is_applied { cache_bytes } else { cache_bytes.max(UNAPPLIED_BYTES) };
            let has_expired = is_applied && self.first_index < self.expired_next;
            if self.bytes <= limit_bytes && !has_expired {
                return;
            }
            let Some((_, bytes)) = self.entries.pop_front() else { return };
            self.bytes -= bytes;
            self.first_index += 1;
        }
    }
}

impl<E: Clone> EntryCache<E> {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        let recent = Recent::new(shared.options.stream.cache_bytes);
        EntryCache { shared, recent: Mutex::new(recent) }
    }

    fn recent(&self) -> MutexGuard<'_, Recent<E>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds entries that were appended from an index on, each with the size of its payload. The caller still has the turn
    /// in which it appended them.
    pub(super) fn push(&self, first_index: u64, entries: Vec<(E, usize)>) {
        let changes = self.shared.changes();
        let mut recent = self.recent();
        let next = recent.first_index + recent.entries.len() as u64;
        if recent.changes != changes || next != first_index {
            *recent = Recent { changes, first_index, entries: VecDeque::new(), bytes: 0, ..*recent };
        }
        recent.extend(self.shared.env.runtime.now(), entries);
    }

    pub(super) fn resize(&self, cache_bytes: usize) {
        let mut recent = self.recent();
        recent.cache_bytes = cache_bytes;
        recent.trim();
    }

    /// Notes that the state machine has read the entries below an index.
    pub(super) fn set_applied(&self, next: u64) {
        let mut recent = self.recent();
        recent.applied_next = recent.applied_next.max(next);
        recent.trim();
    }

    /// The first entries of a range: at most `limit`, and none after `limit_bytes`. `None` if the first is not here.
    pub(super) fn get(&self, range: Range<u64>, limit: usize, limit_bytes: usize) -> Option<VecDeque<E>> {
        let recent = self.recent();
        let skipped = usize::try_from(range.start.checked_sub(recent.first_index)?).ok()?;
        if range.is_empty() || skipped >= recent.entries.len() || recent.changes != self.shared.changes() {
            return None;
        }
        let limit = limit.min(usize::try_from(range.end - range.start).unwrap_or(usize::MAX));
        let mut bytes_before = 0;
        let chunk = recent.entries.iter().skip(skipped).take(limit).take_while(|(_, bytes)| {
            let has_room = bytes_before < limit_bytes;
            bytes_before += bytes;
            has_room
        });
        Some(chunk.map(|(entry, _)| entry.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_entries_are_evicted_once_they_are_applied() {
        let mut recent = Recent::new(1 << 20);
        for second in 0..105 {
            recent.extend(Duration::from_secs(second), vec![(second, 100)]);
        }
        assert_eq!(recent.entries.len(), 105);
        recent.applied_next = 105;
        recent.trim();
        assert_eq!((recent.first_index, recent.entries[0].0, recent.bytes), (90, 90, 15 * 108));
    }
}
