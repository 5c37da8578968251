//! The partitions that this node leads. A greeting or a health check finds them once, and asks each at most once for its state.

use std::cell::OnceCell;
use std::sync::Arc;

use proglog_partition::partition::Partition;
use proglog_replication::raft::GroupStatus;

use super::Replicas;
use crate::meta::Place;

pub(crate) struct LedPartition {
    pub(crate) place: Place,
    pub(crate) partition: Arc<Partition>,
    pub(crate) term: u64,
    status: OnceCell<GroupStatus>,
    isr: OnceCell<Option<Vec<u64>>>,
}

impl LedPartition {
    pub(crate) fn status(&self) -> &GroupStatus {
        self.status.get_or_init(|| self.partition.group().status())
    }

    /// `None` until the leader knows what is committed.
    pub(crate) fn isr(&self, replicas: &Replicas) -> Option<&[u64]> {
        self.isr.get_or_init(|| replicas.in_sync_here(&self.partition)).as_deref()
    }
}

impl Replicas {
    pub(crate) fn led_partitions(&self) -> Vec<LedPartition> {
        let led = self.partitions.all().into_iter().filter_map(|(place, partition)| {
            let term = partition.group().leading_term().ok()?;
            Some(LedPartition { place, partition, term, status: OnceCell::new(), isr: OnceCell::new() })
        });
        led.collect()
    }
}
