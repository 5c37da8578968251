//! Counts the records that a `read_committed` consumer has yet to read.
//!
//! Transaction markers, aborted records and compaction gaps take offsets too. A log that has none is counted by subtraction, and the end
//! of any other by `recent_markers`. The rest is counted from batch headers, and those counts are cached.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use proglog_wire::batch::{Batches, each_verified};
use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::{DECOMPRESSED_BYTES_MAX, FetchError, Partition, look_into};

const READ_BYTES: usize = 1 << 20;
/// One read may take this long, as when the object store hangs.
const READ_TIME: Duration = Duration::from_millis(500);
/// Reading stops after this many records, on the disk and in the object store. An upper bound will do for a larger backlog.
const LOCAL_RECORDS_MAX: u64 = 1_000_000;
const TIERED_RECORDS_MAX: u64 = 10_000;
/// A log that was recovered from the object store does not know whether the files there have markers. So the records that are only
/// there are counted even in a log without gaps, but only so few: most such reads would find nothing.
const UNSUSPECTED_RECORDS_MAX: i64 = 1000;
const CACHED_COUNTS_MAX: usize = 256;

/// What a consumer has yet to read of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The log start offset.
    pub start_offset: i64,
    /// The last stable offset, or the high watermark with `read_uncommitted`.
    pub end_offset: i64,
    pub records: u64,
    /// If not, `records` is an upper bound.
    pub is_exact: bool,
    /// The greatest timestamp in the log.
    pub newest_ms: Option<i64>,
}

impl Backlog {
    /// The backlog of a partition that was never written.
    pub const EMPTY: Backlog =
        Backlog { start_offset: 0, end_offset: 0, records: 0, is_exact: true, newest_ms: None };
}

/// The number of records from some offset up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RecordCount {
    end: i64,
    records: u64,
}

/// Counts by their first offset. They may overlap, and only compaction outdates them.
#[derive(Debug, Default)]
pub(super) struct CountCache {
    sweeps: u64,
    counts: BTreeMap<i64, RecordCount>,
}

impl CountCache {
    /// The count that begins a range. If there is none, the error has the offset up to which the log must be read.
    fn first_in(&mut self, range: Range<i64>, sweeps: u64) -> Result<RecordCount, i64> {
        if self.sweeps < sweeps {
            *self = CountCache { sweeps, counts: BTreeMap::new() };
        }
        let mut usable = self.counts.range(range.clone()).filter(|(_, count)| count.end <= range.end);
        match usable.next() {
            Some((start, count)) if *start == range.start => Ok(*count),
            next => Err(next.map_or(range.end, |(start, _)| *start)),
        }
    }

    fn insert(&mut self, start: i64, count: RecordCount, sweeps: u64) {
        if self.counts.len() >= CACHED_COUNTS_MAX {
            self.merge_pairs();
        }
        if self.sweeps == sweeps {
            self.counts.insert(start, count);
        }
    }

    /// Joins each count with the one that follows it, and drops those that have none.
    fn merge_pairs(&mut self) {
        let mut unmerged = std::mem::take(&mut self.counts);
        while let Some((start, first)) = unmerged.pop_first() {
            if let Some(second) = unmerged.remove(&first.end) {
                let records = first.records + second.records;
                self.counts.insert(start, RecordCount { end: second.end, records });
            }
        }
    }
}

impl Partition {
    /// The backlog of a consumer at an offset, which may lie outside the log. No read begins after the deadline.
    #[doc(hidden)]
    pub async fn backlog(&self, offset: i64, is_compacted_topic: bool, deadline: Instant) -> Backlog {
        let (compacted, newest_ms) = (self.compacted(), self.log_time());
        let (mut backlog, mut uncounted, may_have_gaps) = self.group.with_state(|state| {
            let (start_offset, end_offset) = (state.start_offset(), state.stable_offset());
            let offset = offset.max(start_offset).min(end_offset);
            let may_have_gaps = is_compacted_topic || state.has_transactions() || state.compacted_before > 0;
            let indexed_from =
                if may_have_gaps { state.recent_markers.known_from() } else { state.local_start_offset() };
            let indexed_from = indexed_from.max(compacted.offset).clamp(offset, end_offset);
            let records = state.recent_markers.records_in(indexed_from..end_offset);
            (
                Backlog { start_offset, end_offset, records, is_exact: true, newest_ms },
                offset..indexed_from,
                may_have_gaps,
            )
        });
        let mut counted = 0;
        let is_worth_reading = may_have_gaps || uncounted.end - uncounted.start <= UNSUSPECTED_RECORDS_MAX;
        while is_worth_reading && !uncounted.is_empty() {
            let cached = lock(&self.record_counts).first_in(uncounted.clone(), compacted.sweeps);
            let count = match cached {
                Ok(count) => count,
                Err(end) => {
                    let is_tiered = self.is_only_stored(uncounted.start);
                    let records_max = if is_tiered { TIERED_RECORDS_MAX } else { LOCAL_RECORDS_MAX };
                    if counted >= records_max || Instant::now() >= deadline {
                        break;
                    }
                    // A failed read leaves an upper bound. Consumers and the health check report its cause.
                    let Ok(Ok(count)) = timeout(READ_TIME, self.count_once(uncounted.start..end)).await
                    else {
                        break;
                    };
                    lock(&self.record_counts).insert(uncounted.start, count, compacted.sweeps);
                    count
                }
            };
            (counted, uncounted.start) = (counted + count.records, count.end);
        }
        backlog.records += counted + uncounted.end.abs_diff(uncounted.start);
        backlog.is_exact = uncounted.is_empty();
        backlog
    }

    /// The same with `read_uncommitted`, in a log that has transactions. Nothing is read, so older markers count as records.
    #[doc(hidden)]
    pub fn uncommitted_backlog(&self, offset: i64) -> Backlog {
        let (compacted, newest_ms) = (self.compacted(), self.log_time());
        self.group.with_state(|state| {
            let (start_offset, end_offset) = (state.start_offset(), state.next_offset());
            let offset = offset.max(start_offset).min(end_offset);
            let records = state.recent_markers.records_in(offset..end_offset);
            let is_exact = records == 0 || offset >= state.recent_markers.known_from().max(compacted.offset);
            Backlog { start_offset, end_offset, records, is_exact, newest_ms }
        })
    }

    /// Counts as much of a range as one read returns. The range is not empty, and lies before the last stable offset.
    async fn count_once(&self, range: Range<i64>) -> Result<RecordCount, FetchError> {
        let (_, aborted) = self.decided();
        let batches = self.read_range(range.clone(), READ_BYTES, READ_BYTES).await?;
        let (mut count, mut cut_batches) = (RecordCount { end: range.end, records: 0 }, Vec::new());
        for (header, batch) in each_verified(&batches) {
            let whole = header.base_offset..header.next_offset();
            let part = whole.start.max(range.start)..whole.end.min(range.end);
            if part.is_empty() {
                continue;
            }
            count.end = part.end;
            match header.record_count {
                _ if header.control || aborted.has(&header) => {}
                records if records > header.last_offset_delta => {
                    count.records += part.end.abs_diff(part.start)
                }
                records if records == 0 || part == whole => count.records += records as u64,
                _ => cut_batches.push((batches.slice_ref(batch), part)),
            }
        }
        for (batch, part) in cut_batches {
            let offsets = part.end.abs_diff(part.start);
            count.records += look_into(move || count_kept(&batch, part)).await.unwrap_or(offsets);
        }
        Ok(count)
    }
}

/// The records that compaction has left in a part of a batch. `None` if the batch cannot be decoded.
fn count_kept(batch: &Bytes, part: Range<i64>) -> Option<u64> {
    let (batch, mut buffer) = (Batches::new(batch, usize::MAX).next()?.ok()?, Vec::new());
    let records = batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer).ok()?.map_while(Result::ok);
    Some(records.filter(|record| part.contains(&batch.header().offset_of(record))).count() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_merges_its_counts_and_compaction_empties_it() {
        let (mut cache, end) = (CountCache::default(), 50 * CACHED_COUNTS_MAX as i64);
        let (mut offset, mut records) = (0, 0);
        while offset < end {
            let count =
                cache.first_in(offset..end, 0).unwrap_or(RecordCount { end: offset + 10, records: 7 });
            cache.insert(offset, count, 0);
            assert!(cache.counts.len() <= CACHED_COUNTS_MAX);
            (offset, records) = (count.end, records + count.records);
        }
        assert_eq!(records, end as u64 / 10 * 7);
        let first = cache.first_in(0..end, 0).unwrap();
        assert!(first.end > 10 && first.records == first.end as u64 / 10 * 7, "{first:?}");
        assert_eq!(cache.first_in(1..end, 0), Err(first.end));
        assert_eq!(cache.first_in(0..end, 1), Err(end));
    }
}
