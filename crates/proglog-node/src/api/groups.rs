//! Consumer lag and changes to committed offsets. Released types cannot gain fields, so some of these wrap one.

use std::collections::BTreeMap;
use std::ops::Range;

use proglog_wire::start::Start;
use serde::{Deserialize, Serialize};

use super::{ClusterFigures, GroupInfo, GroupOffset, GroupSummary};

/// `GET /v1/groups`
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupList {
    pub groups: Vec<GroupOverview>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupOverview {
    #[serde(flatten)]
    pub summary: GroupSummary,
    /// Partitions that are missing from `lag`, because no leader has answered or they were too many to measure.
    #[serde(default)]
    pub unknown_partitions: u64,
    /// `classic`, `consumer` or `share`. A node of an earlier release does not send it.
    #[serde(rename = "type")]
    pub group_type: Option<String>,
    /// Only for a share group: the sums over the partitions whose leaders answer.
    #[serde(flatten)]
    pub usage: Option<ShareUsage>,
}

/// What a share group does in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShareUsage {
    /// Records that are locked to workers.
    pub in_flight: u64,
    /// Deliveries after a record's first, since the leader has begun to serve the group.
    pub redeliveries: u64,
}

impl ShareUsage {
    pub fn add(&mut self, other: ShareUsage) {
        self.in_flight += other.in_flight;
        self.redeliveries += other.redeliveries;
    }
}

/// `GET /v1/groups/NAME`
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupDescription {
    #[serde(flatten)]
    pub info: GroupInfo,
    /// All partitions that the group reads. A node of an earlier release does not send it.
    pub partitions: Option<Vec<GroupPartition>>,
    /// As in [`GroupOverview`].
    #[serde(rename = "type")]
    pub group_type: Option<String>,
    /// The topics of a share group's members, by member id. Each reads all partitions of them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub subscriptions: BTreeMap<String, Vec<String>>,
}

/// A group's position in a partition. The log's offsets and the lag are `None` if no leader has answered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupPartition {
    pub topic: String,
    pub partition: u32,
    /// The committed offset. Without one, the lag counts from `start_offset`.
    pub offset: Option<i64>,
    pub start_offset: Option<i64>,
    /// The last stable offset.
    pub end_offset: Option<i64>,
    pub lag: Option<u64>,
    /// If not, `lag` is unknown or an upper bound.
    pub is_exact: bool,
    /// Only for a share group, whose `offset` is its start offset.
    #[serde(flatten)]
    pub usage: Option<ShareUsage>,
}

/// `GET /v1/metrics`
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterMetrics {
    #[serde(flatten)]
    pub figures: ClusterFigures,
    /// By group, the partitions that are missing from the nodes' `group_lags`.
    #[serde(default)]
    pub unknown_group_lags: BTreeMap<String, u64>,
}

/// `POST /v1/groups/NAME/reset`. It has either `to` or `shift_by`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResetOffsets {
    pub topic: String,
    /// All partitions if it is left out.
    pub partitions: Option<Vec<u32>>,
    pub to: Option<Start>,
    /// Offsets to add to each committed offset. The result is clamped to the log.
    pub shift_by: Option<i64>,
    /// Whether an offset outside all chosen logs means their nearest end. Otherwise it is refused.
    #[serde(default)]
    pub clamp: bool,
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to [`ResetOffsets`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OffsetChanges {
    pub dry_run: bool,
    /// In a dry run, why the change would be refused now.
    pub blocked_by: Option<String>,
    pub changes: Vec<OffsetChange>,
}

/// What a reset does in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OffsetChange {
    pub topic: String,
    pub partition: u32,
    /// `None` if the group had no committed offset. `read_again` and `skipped` are then `None` too.
    pub old_offset: Option<i64>,
    pub new_offset: i64,
    pub start_offset: i64,
    /// The last stable offset.
    pub end_offset: i64,
    /// The lag at the new offset.
    pub lag: u64,
    pub read_again: Option<u64>,
    pub skipped: Option<u64>,
    /// If not, these three counts are upper bounds, which may include transaction markers and compaction gaps.
    pub is_exact: bool,
}

impl OffsetChange {
    /// A change whose counts are differences of offsets within `log`.
    pub fn by_offsets(
        topic: &str,
        partition: u32,
        old_offset: Option<i64>,
        new_offset: i64,
        log: Range<i64>,
    ) -> OffsetChange {
        let lag_at = |offset: i64| log.end.abs_diff(offset.max(log.start).min(log.end));
        let (old_lag, lag) = (old_offset.map(lag_at), lag_at(new_offset));
        OffsetChange {
            topic: topic.to_string(),
            partition,
            old_offset,
            new_offset,
            start_offset: log.start,
            end_offset: log.end,
            lag,
            read_again: old_lag.map(|old_lag| lag.saturating_sub(old_lag)),
            skipped: old_lag.map(|old_lag| old_lag.saturating_sub(lag)),
            is_exact: false,
        }
    }

    /// The group's position after the change.
    pub fn outcome(&self) -> GroupOffset {
        let (topic, partition) = (self.topic.clone(), self.partition);
        GroupOffset { topic, partition, offset: self.new_offset, lag: self.lag }
    }
}

/// `POST /v1/groups/NAME/delete-offsets`
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteOffsets {
    pub topic: String,
    /// All partitions if it is left out.
    pub partitions: Option<Vec<u32>>,
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to [`DeleteOffsets`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeletedOffsets {
    pub dry_run: bool,
    /// In a dry run, why the deletion would be refused now.
    pub blocked_by: Option<String>,
    /// The group's positions before the deletion.
    pub offsets: Vec<GroupPartition>,
}
