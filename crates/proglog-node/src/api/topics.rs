//! A topic in full. The released `TopicInfo` and `PartitionInfo` read the same JSON, but cannot gain fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::PartitionInfo;

/// `GET /v1/topics/NAME`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDescription {
    pub name: String,
    pub id: u32,
    pub partitions: Vec<PartitionDescription>,
    /// The settings that were set.
    pub settings: BTreeMap<String, String>,
    /// All other settings, with their default values. A node of an earlier release sends none.
    #[serde(default)]
    pub defaults: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionDescription {
    #[serde(flatten)]
    pub info: PartitionInfo,
    /// The leader's name, if the partition has a leader.
    pub leader: Option<String>,
    /// The names of the nodes in the ISR. A node of an earlier release sends neither this nor `leader`.
    pub in_sync_replicas: Option<Vec<String>>,
}
