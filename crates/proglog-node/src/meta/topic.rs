//! What all nodes know of a topic.

use std::collections::BTreeSet;

use super::limits::NAME_BYTES_MAX;
use super::settings::TopicSettings;

/// The id of a topic, and the number of one of its partitions.
pub type Place = (u32, u32);

/// The topic that says who has changed what, and who was denied.
pub const AUDIT_TOPIC: &str = "_audit";

pub fn is_topic_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name != "." && name != ".." && name.bytes().all(is_allowed)
}

/// A topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topic {
    /// Its number. A topic that is made again under the same name has another one.
    pub id: u32,
    /// How many partitions it has.
    pub partitions: u32,
    /// Its settings.
    pub settings: TopicSettings,
    /// The heartbeat of its logs. All nodes must agree on it, so it never changes.
    pub heartbeat_ms: u32,
    /// The partitions that have logs. Nobody begins these once more.
    pub begun: BTreeSet<u32>,
    /// The nodes of each partition. The first one leads, if it can.
    pub replicas: Vec<Vec<u64>>,
}

/// The heartbeat of the meta log, and of the first partitions.
pub(crate) const HEARTBEAT_MS: u32 = 50;
/// With more partitions, the heartbeat of a new topic is longer: by 3 ms for each two.
const QUICK_PARTITIONS: u32 = 20;

/// The heartbeat that a cluster with this many partitions can afford.
pub(super) fn heartbeat_ms_among(partitions: u32) -> u32 {
    HEARTBEAT_MS + partitions.saturating_sub(QUICK_PARTITIONS) * 3 / 2
}

impl Topic {
    /// The heartbeat of a partition. A topic that grows from one partition to a thousand cannot keep the quick one for all.
    pub(crate) fn heartbeat_ms_of(&self, partition: u32) -> u32 {
        self.heartbeat_ms.max(heartbeat_ms_among(partition + 1))
    }
}
