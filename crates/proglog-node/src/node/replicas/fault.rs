//! Why a partition cannot be used.

use std::sync::Arc;

use proglog_replication::raft::GroupError;

/// Why a partition cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PartitionFault {
    /// There is no such topic.
    #[error("there is no topic {0}")]
    NoTopic(String),
    /// The topic has fewer partitions.
    #[error("topic {topic} has {partitions} partitions, so there is none with number {partition}")]
    NoPartition {
        /// The topic.
        topic: String,
        /// What was asked for.
        partition: i32,
        /// How many there are.
        partitions: u32,
    },
    /// The node has just started, and others may know of it.
    #[error("this node has not heard yet which topics there are")]
    NotKnownYet,
    /// It is being opened.
    #[error("the partition is being opened")]
    Opening,
    /// Other nodes have it.
    #[error("this node does not have the partition")]
    Elsewhere,
    /// No node leads it at the moment.
    #[error("the partition has no leader now")]
    NoLeader,
    /// The node stops.
    #[error("the node is stopping")]
    Stopping,
    /// It could not be opened.
    #[error("the partition could not be opened: {0}")]
    Failed(Arc<GroupError>),
}
