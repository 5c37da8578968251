//! How a replicated log is opened.

use std::sync::Arc;

use lsfs::{Env, StreamOptions};

use super::local_groups::LocalGroups;
use crate::cluster::Peers;
use crate::metrics::Metrics;

/// Settings of a group.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// Disk and clock.
    pub env: Env,
    /// The number of this node.
    pub node_id: u64,
    /// Settings of the stream of entries.
    pub stream: StreamOptions,
    /// Where it counts.
    pub metrics: Arc<Metrics>,
}

/// How a group is replicated.
#[derive(Clone)]
pub struct Replication {
    /// The number of the group: every node has the same one for it.
    pub group: u64,
    /// The nodes that have it at first, if this one may begin its log. All of them have the same list then. Empty if somebody has begun it: a
    /// log without entries is new here then, or was lost.
    pub begins_with: Vec<u64>,
    /// Whether other nodes should have it, too. They help if it is damaged; else somebody has to repair it by hand.
    pub has_others: bool,
    /// Its leader says this often that it lives, in milliseconds, unless the pings of the nodes say it. A follower that hears nothing for
    /// 4 times as much stands for election, and not before 300 ms.
    pub heartbeat_ms: u64,
    /// How the other nodes are reached.
    pub peers: Arc<Peers>,
    /// Where they reach the group.
    pub local_groups: Arc<LocalGroups>,
}
