//! What a node's directory says about its metadata, outside the metadata log.

use std::collections::{BTreeMap, BTreeSet};

use proglog_replication::cluster::Contact;
use proglog_wire::batch::Marker;
use serde_json::Value;

use crate::meta::topic::Place;

pub(crate) struct Evidence<'a> {
    pub(crate) node_id: u64,
    pub(crate) node_name: &'a str,
    /// The nodes that the cluster had last.
    pub(crate) contacts: BTreeMap<u64, Contact>,
    /// In the order of their ids.
    pub(crate) folders: &'a [TopicFolder],
    /// The logs may end at different moments, as those of a follower or a backup do.
    pub(crate) may_lag: bool,
    pub(crate) logs: &'a dyn PartitionLogs,
}

/// The directory of a topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicFolder {
    pub(crate) id: u32,
    pub(crate) name: String,
    /// The topic's name may be longer than `name`.
    pub(crate) is_name_cut: bool,
    /// The node had begun to remove it.
    pub(crate) is_deleted: bool,
    pub(crate) partitions: BTreeSet<u32>,
}

impl TopicFolder {
    /// Whether a topic of this name would have this directory.
    pub(super) fn fits(&self, name: &str) -> bool {
        name == self.name || self.is_name_cut && name.starts_with(&self.name)
    }
}

/// The transactional producers of a partition, by producer id.
pub(crate) struct PartitionProducers {
    /// The epoch of each open transaction. It is negative if the partition may have lost its marker.
    pub(crate) open_epochs: BTreeMap<i64, i16>,
    /// The transaction number of each last marker.
    pub(crate) last_markers: BTreeMap<i64, u64>,
}

/// The partitions on the node. What cannot be read is left out.
pub(crate) trait PartitionLogs {
    fn producers(&self, partition: Place) -> Option<PartitionProducers>;

    /// The marker of a producer's first transaction after the one numbered `after`.
    fn marker_after(&self, partition: Place, producer_id: i64, after: u64) -> Option<Marker>;

    /// The events in the audit topic from the number `first` on, by number and without that field.
    fn audit_events(&self, first: u64) -> BTreeMap<u64, Value>;
}
