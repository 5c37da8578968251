//! Notices that a partition has lost records that an observer has read, and may have given their offsets to others.

use std::sync::Arc;

use proglog_node::meta::Topic;
use proglog_node::node::{Node, PartitionFault};
use proglog_wire::batch::BatchHeader;
use serde::{Deserialize, Serialize};

use super::source;

/// The leader epoch, the next offset and the checksum of the last batch that an observer has read in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastBatch(i32, i64, u32);

impl LastBatch {
    pub(super) fn of(header: &BatchHeader) -> LastBatch {
        LastBatch(header.leader_epoch, header.next_offset(), header.checksum)
    }

    pub(super) fn leader_epoch(self) -> i32 {
        self.0
    }

    pub(super) fn next_offset(self) -> i64 {
        self.1
    }

    /// Whether `found`, which is read at its last offset, is another batch. Compaction and aborts remove and rewrite batches, but keep their epochs.
    fn is_replaced_by(self, found: &BatchHeader, is_compacted: bool) -> bool {
        let is_whole = !is_compacted && !found.delete_horizon && found.record_count > found.last_offset_delta;
        found.base_offset < self.next_offset()
            && found.record_count > 0
            && (found.leader_epoch != self.leader_epoch() || is_whole && LastBatch::of(found) != self)
    }
}

/// Where an observer is in a partition.
#[derive(Debug)]
pub(super) struct Position {
    pub(super) topic_name: String,
    pub(super) topic: Topic,
    pub(super) partition: usize,
    pub(super) next_offset: i64,
    pub(super) last_batch: Option<LastBatch>,
}

impl Position {
    /// The first offset that the observer has not seen, if the partition has lost records before its position.
    /// `start` and `end` are those of the nearest replica, which may lag.
    pub(super) async fn diverged_at(
        self,
        node: Arc<Node>,
        (start, end): (i64, i64),
    ) -> Result<Option<i64>, String> {
        let mut is_replaced = false;
        if let Some(last) = self.last_batch.filter(|last| (start + 1..=end).contains(&last.next_offset())) {
            let found = self.header_at(&node, last.next_offset() - 1).await?;
            is_replaced =
                found.is_some_and(|found| last.is_replaced_by(&found, self.topic.settings.compacts()));
        }
        if !is_replaced && self.next_offset <= end {
            return Ok(None);
        }
        // This read is linearizable, and includes open transactions.
        let (router, number) = (node.router(), self.partition as u32);
        let known = router.describe(&self.topic, number).await.map_err(|fault| fault.to_string())?;
        if !is_replaced && self.next_offset <= known.next_offset {
            return Ok(None);
        }
        // The present leader was elected after the loss, so its batches are new. So are those of epochs that the observer has not met.
        let (_, term) =
            router.leader_of(self.topic.id, number).ok_or_else(|| PartitionFault::NoLeader.to_string())?;
        let first_new_epoch =
            self.last_batch.map_or(i32::MAX, |last| last.leader_epoch().saturating_add(1)).min(term as i32);
        router.wait_for_replica((self.topic.id, number), known.next_offset).await?;
        let mut high = self.next_offset.min(known.next_offset);
        let mut low = known.start_offset.min(high);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.header_at(&node, middle).await? {
                Some(found) if found.leader_epoch < first_new_epoch => low = middle + 1,
                _ => high = middle,
            }
        }
        Ok(Some(low))
    }

    /// That of the first batch that ends after an offset.
    async fn header_at(&self, node: &Arc<Node>, offset: i64) -> Result<Option<BatchHeader>, String> {
        let topic = (self.topic_name.clone(), self.topic.id);
        let batches = source::read(Arc::clone(node), topic, self.partition, offset, 1).await?;
        (!batches.is_empty())
            .then(|| BatchHeader::decode(&batches).map_err(|fault| fault.to_string()))
            .transpose()
    }
}
