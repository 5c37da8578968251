//! Deletes the records that topics no longer keep.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proglog_partition::partition::Partition;
use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::Replicas;
use crate::meta::{Place, TopicSettings};

/// A partition that exceeds `retention.bytes` by this much does not wait for the next full round.
const OVERSHOOT_BYTES: u64 = 16 << 20;
/// The sparse index, with an entry every 4 MiB, is too coarse for a `retention.bytes` below this. The log is scanned then.
const SCANNED_BYTES_MAX: u64 = 16 << 20;
/// A round begins no more scans once they have taken this long.
const SCAN_TIME: Duration = Duration::from_secs(1);

/// For the partitions whose table outlives its records, the first offset that the table still needs.
pub(in crate::node) type TableHolds = Mutex<BTreeMap<Place, i64>>;

/// The retention settings of a topic.
#[derive(Clone, Copy)]
struct RetentionLimits {
    bytes: Option<u64>,
    ms: Option<i64>,
    segment_ms: i64,
    compacts: bool,
}

impl RetentionLimits {
    /// `None` if the topic keeps all records.
    fn of(settings: &TopicSettings) -> Option<RetentionLimits> {
        let (bytes, ms) = (settings.retention_bytes(), settings.retention_ms());
        ((bytes.is_some() || ms.is_some()) && settings.deletes()).then(|| RetentionLimits {
            bytes,
            ms,
            segment_ms: settings.segment_ms(),
            compacts: settings.compacts(),
        })
    }

    /// `retention.bytes` as the sparse index counts them, which is before compaction.
    fn written_bytes(&self, partition: &Partition) -> Option<u64> {
        self.bytes.map(|bytes| if self.compacts { partition.written_bytes_of(bytes) } else { bytes })
    }
}

/// The inputs of a scan for `retention.bytes`.
#[derive(Clone, Copy)]
struct SizeScan {
    keep_bytes: u64,
    until_index: u64,
    log_bytes: u64,
}

impl SizeScan {
    /// `None` if the partition needs no scan.
    fn of(partition: &Partition, limits: RetentionLimits) -> Option<SizeScan> {
        let keep_bytes = limits.bytes.filter(|bytes| *bytes < SCANNED_BYTES_MAX)?;
        if partition.group().with_state(|state| state.bytes_from(0)) <= keep_bytes {
            return None;
        }
        let until_index = match limits.compacts {
            // Compaction has had no chance to shrink the active segment.
            true => partition.group().log().segments().ok()?.pop()?.base_index,
            false => u64::MAX,
        };
        Some(SizeScan { keep_bytes, until_index, log_bytes: partition.log_bytes() })
    }

    /// Whether the scan would find little more than the last one: the log has grown by at most a quarter of the limit.
    fn repeats(&self, last: &SizeScan) -> bool {
        (self.keep_bytes, self.until_index) == (last.keep_bytes, last.until_index)
            && self.log_bytes.abs_diff(last.log_bytes) <= self.keep_bytes / 4
    }
}

/// The last scan of each partition.
#[derive(Default)]
pub(crate) struct SizeScans(BTreeMap<Place, SizeScan>);

impl Replicas {
    /// Whether retention and compaction wait for an operator: a salvage may have lost the setting that kept records.
    pub(crate) fn is_cleanup_paused(&self) -> bool {
        self.local_groups.losses.has_salvage() || self.membership.peer_states.has_salvage()
    }

    /// Lists the loss that a salvage leaves.
    #[cfg(test)]
    pub(crate) fn plant_salvage(&self) {
        let group = crate::node::layout::META_GROUP;
        let loss = serde_json::json!({"group": group, "cause": "damage", "first_offset": 1, "time_ms": 0, "detail": ""});
        self.local_groups.losses.change(|all| all.push(serde_json::from_value(loss).unwrap())).unwrap();
    }

    /// Applies retention to the partitions that this node leads.
    pub(crate) async fn delete_old_records(&self, scans: &mut SizeScans) {
        let (mut earlier, mut scan_time) = (std::mem::take(&mut scans.0), Duration::ZERO);
        for (place, partition, limits) in self.led_with(|_| true) {
            let mut last = earlier.remove(&place);
            if !self.trim(place, &partition, self.end_of_old(&partition, limits).await).await {
                continue;
            }
            if scan_time < SCAN_TIME
                && let Some(scan) = SizeScan::of(&partition, limits)
                && last.is_none_or(|last| !scan.repeats(&last))
            {
                let begun = Instant::now();
                let end = partition.end_of_excess(scan.keep_bytes, scan.until_index).await;
                scan_time += begun.elapsed();
                last = (end.is_some() && self.trim(place, &partition, end).await).then_some(scan);
            }
            scans.0.extend(last.map(|last| (place, last)));
        }
    }

    /// Trims only the partitions that are far above their `retention.bytes`. It reads no log.
    pub(crate) async fn delete_overshoot(&self) {
        for (place, partition, limits) in self.led_with(|limits| limits.bytes.is_some()) {
            let keep_bytes = limits.written_bytes(&partition);
            if partition
                .end_of_old(keep_bytes.map(|bytes| bytes.saturating_add(OVERSHOOT_BYTES)), None)
                .is_some()
            {
                self.trim(place, &partition, partition.end_of_old(keep_bytes, None)).await;
            }
        }
    }

    /// The partitions with such limits that this node leads. Each topic's settings are read at its turn.
    fn led_with(
        &self,
        is_meant: fn(&RetentionLimits) -> bool,
    ) -> impl Iterator<Item = (Place, Arc<Partition>, RetentionLimits)> + Send {
        let is_paused = self.is_cleanup_paused();
        self.partitions.all().into_iter().filter(move |_| !is_paused).filter_map(move |(place, partition)| {
            partition.group().leading_term().ok()?;
            let limits = self
                .meta
                .read(|state| RetentionLimits::of(&state.topic(state.name_of(place.0)?)?.settings))?;
            (is_meant(&limits) && partition.group().is_heard()).then_some((place, partition, limits))
        })
    }

    async fn end_of_old(&self, partition: &Partition, limits: RetentionLimits) -> Option<i64> {
        let keep_from = limits.ms.and_then(|ms| Some(self.membership.clock.reached_ms()?.saturating_sub(ms)));
        match partition.end_of_old(limits.written_bytes(partition), keep_from) {
            Some(end) => Some(end),
            None => partition.end_of_overdue(keep_from?, limits.segment_ms.min(limits.ms?)).await,
        }
    }

    /// The offset from which on retention waits for the topic's table.
    fn table_hold(&self, (topic, number): Place) -> i64 {
        let outlives =
            self.meta.read(|state| state.topic(state.name_of(topic)?)?.settings.table_retention_ms());
        outlives.map_or(i64::MAX, |_| lock(&self.table_holds).get(&(topic, number)).copied().unwrap_or(0))
    }

    /// Deletes the records before `end`, but none beyond the last stable offset. Returns whether all of them are gone.
    async fn trim(&self, place: Place, partition: &Partition, end: Option<i64>) -> bool {
        let Some(end) = end else { return true };
        let stable_end = end.min(partition.stable_offset()).min(self.table_hold(place));
        if stable_end > partition.start_offset() && !self.is_held_for_backup(partition) {
            self.room.need();
            if let Err(error) = partition.trim(stable_end).await {
                tracing::warn!(dir = %partition.dir().display(), %error, "old records were not deleted");
            }
        }
        partition.start_offset() >= end
    }
}
