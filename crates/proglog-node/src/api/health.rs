//! What the HTTP interface says about the health of a cluster, and about records that are lost.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{ClusterPartitions, StatusFinding};

/// `GET /v1/cluster/health`. Partitions are named as `TOPIC/NUMBER`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether the log of the cluster has no leader that works, or the node has not heard from it yet.
    pub is_metadata_down: bool,
    /// Partitions without a leader that works.
    pub down: Vec<String>,
    /// Partitions with fewer replicas in sync than `min.insync.replicas`.
    pub below_min_insync: Vec<String>,
    /// The nodes whose writes take over a second.
    pub slow_disks: Vec<String>,
    /// Partitions whose replicas hold different records.
    pub differing: Vec<String>,
    /// What the nodes have lost since the list was cleared.
    pub losses: Vec<LostRecords>,
    /// Other problems that the live nodes report.
    #[serde(default)]
    pub findings: Vec<StatusFinding>,
}

impl Health {
    /// Whether every partition can be written and read.
    pub fn works(&self) -> bool {
        !self.is_metadata_down && self.down.is_empty() && self.below_min_insync.is_empty()
    }
}

/// `GET /v1/cluster/partitions`
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaReport {
    /// The nodes of each partition.
    #[serde(flatten)]
    pub partitions: ClusterPartitions,
    /// The logs that have a leader, and a voter outside the ISR. `None` from a node below level 10.
    pub under_replicated: Option<Vec<String>>,
    /// Those voters, by the position of their log in `partitions`. Only the console's map sends them.
    #[serde(skip)]
    pub out_of_sync: BTreeMap<usize, Vec<u64>>,
}

/// Offsets that a partition has gone on without.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostRecords {
    /// The node that has noticed it.
    pub node: String,
    /// Empty for the log of the cluster, which has no offsets.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The first offset.
    pub first_offset: u64,
    /// The one after the last, if anybody knows how far the partition had come.
    pub next_offset: Option<u64>,
    /// Why, in words.
    pub cause: String,
    /// When it was noticed, in milliseconds since 1970.
    pub time_ms: u64,
    /// The directory on that node in which the records are kept.
    pub kept_in: Option<String>,
}

impl fmt::Display for LostRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LostRecords { node, topic, partition, first_offset: first, cause, .. } = self;
        match self.next_offset {
            _ if topic.is_empty() => {
                write!(f, "The metadata log has lost changes to topics, users or groups")?
            }
            Some(next) => {
                write!(f, "{topic}/{partition} has lost the records {first} to {}", next.saturating_sub(1))?
            }
            None => write!(f, "{topic}/{partition} may have lost records from offset {first} on")?,
        }
        write!(f, ": {cause}")?;
        self.kept_in.iter().try_for_each(|dir| write!(f, ". {node} keeps them in {dir}"))
    }
}

/// `POST /v1/cluster/recover`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RecoverPartition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Without this, nothing is changed.
    #[serde(default)]
    pub apply: bool,
}

/// How a partition goes on, and what that costs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionRecovery {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The node whose replica counts.
    pub node: String,
    /// The offset after the last record of that replica.
    pub next_offset: u64,
    /// Its log is too damaged to open, and keeps what a repair finds. `next_offset` and `lost` are then unknown, and 0 and empty.
    #[serde(default)]
    pub needs_repair: bool,
    /// Offsets that it lacks: the first of each range, and the one after the last.
    pub lost: Vec<(u64, u64)>,
    /// From this offset on, there may have been other records or more, which nobody remembers.
    pub may_lose_from: Option<u64>,
    /// The topic is compacted, so deleted keys may return: their tombstones may be lost, or a damaged entry may be repaired from a
    /// replica that was restored from a backup.
    #[serde(default)]
    pub deleted_keys_may_return: bool,
    /// Nodes that should have the partition, and do not answer.
    pub silent: Vec<String>,
    /// Whether it was done.
    pub is_applied: bool,
}
