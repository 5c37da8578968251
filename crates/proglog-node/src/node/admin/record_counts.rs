//! Counts the records between offsets, without markers, aborted records and the gaps of compaction.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Admin;
use crate::node::rpc::messages::ReadPosition;

impl Admin {
    /// The committed records in ranges of a topic's partitions. Logs are read for about `time`, and the offsets that remain count as
    /// records, as for consumer lag.
    pub fn count_records(
        &self,
        topic_id: u32,
        ranges: Vec<(u32, Range<i64>)>,
        time: Duration,
    ) -> BoxFuture<'_, u64> {
        let bounds = |(partition, range): (u32, Range<i64>)| {
            [range.start, range.end].map(|offset| ReadPosition {
                topic_id,
                partition,
                offset,
                reads_uncommitted: false,
            })
        };
        let ranges: Vec<[ReadPosition; 2]> =
            ranges.into_iter().filter(|(_, range)| !range.is_empty()).map(bounds).collect();
        let positions: BTreeSet<ReadPosition> = ranges.iter().flatten().copied().collect();
        Box::pin(async move {
            let backlogs = self.backlogs(positions, time).await;
            let mut records = 0;
            for [start, end] in &ranges {
                let offsets = end.offset.abs_diff(start.offset);
                records += match (backlogs.get(start), backlogs.get(end)) {
                    // Records can arrive between the two counts.
                    (Some(from), Some(after)) if after.is_exact => {
                        let arrived = after.end_offset.max(end.offset) - from.end_offset.max(end.offset);
                        from.records.saturating_add_signed(arrived).saturating_sub(after.records).min(offsets)
                    }
                    _ => offsets,
                };
            }
            records
        })
    }
}
