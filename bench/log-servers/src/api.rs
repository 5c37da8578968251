//! The fields of lsfs's HTTP responses that the benchmarks read.

use serde::Deserialize;

/// `GET /v1/topics/NAME`
#[derive(Debug, Deserialize)]
pub(crate) struct TopicInfo {
    pub(crate) partitions: Vec<PartitionInfo>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct PartitionInfo {
    pub(crate) local_start_offset: i64,
    pub(crate) tiered_offset: i64,
    pub(crate) next_offset: i64,
    pub(crate) stored_bytes: u64,
}

/// `GET /v1/cluster/partitions`
#[derive(Debug, Deserialize)]
pub(crate) struct ClusterPartitions {
    pub(crate) partitions: Vec<PartitionNodes>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct PartitionNodes {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) replicas: Vec<Replica>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Replica {
    pub(crate) role: String,
    pub(crate) lag: Option<u64>,
}

/// `GET /v1/observers`
#[derive(Debug, Deserialize)]
pub(crate) struct Observers {
    pub(crate) observers: Vec<Observer>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Observer {
    pub(crate) name: String,
    pub(crate) lag: Option<u64>,
}
