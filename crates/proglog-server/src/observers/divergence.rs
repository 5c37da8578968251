//! Notices that a partition has lost records that an observer has read, and may have given their offsets to others.

use std::sync::Arc;

use proglog_node::meta::Topic;
use proglog_node::node::Node;
use proglog_wire::batch::BatchHeader;
use serde::{Deserialize, Serialize};

use super::source;

/// The leader epoch, the next offset and the checksum of the last batch that an observer has read in a partition.
/// Compaction and aborts rewrite batches, so only one with all its records has a checksum here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastBatch(i32, i64, Option<u32>);

impl LastBatch {
    pub(super) fn of(header: &BatchHeader) -> LastBatch {
        let is_whole = !header.delete_horizon && header.record_count > header.last_offset_delta;
        LastBatch(header.leader_epoch, header.next_offset(), is_whole.then_some(header.checksum))
    }

    pub(super) fn leader_epoch(self) -> i32 {
        self.0
    }

    pub(super) fn next_offset(self) -> i64 {
        self.1
    }

    /// Whether `found`, which is read at its last offset, is another batch. One that only fills a gap proves nothing.
    fn is_replaced_by(self, found: &BatchHeader) -> bool {
        let LastBatch(epoch, next_offset, checksum) = LastBatch::of(found);
        let is_same = (epoch, next_offset) == (self.0, self.1)
            && checksum.zip(self.2).is_none_or(|(new, old)| new == old);
        !is_same && found.base_offset < self.1 && (found.record_count > 0 || found.is_of_transaction())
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
        let mut replacement = None;
        if let Some(last) = self.last_batch.filter(|last| (start + 1..=end).contains(&last.next_offset())) {
            // A batch that is damaged, or in a store that is down, must not hold up those after it.
            let found = self.header_at(&node, last.next_offset() - 1).await.ok().flatten();
            replacement = found.filter(|found| last.is_replaced_by(found));
        }
        if replacement.is_none() && self.next_offset <= end {
            return Ok(None);
        }
        // This read is linearizable, and includes open transactions.
        let (router, number) = (node.router(), self.partition as u32);
        let known = router.describe(&self.topic, number).await.map_err(|fault| fault.to_string())?;
        if replacement.is_none() && self.next_offset <= known.next_offset {
            return Ok(None);
        }
        // These epochs have begun after the loss. In a cluster, this node may not know the present one yet.
        let is_alone = node.meta().read(|state| state.nodes().len() <= 1);
        let new_epochs = [
            self.last_batch.map(|last| last.leader_epoch().saturating_add(1)),
            replacement.map(|found| found.leader_epoch),
            router.leader_of(self.topic.id, number).filter(|_| is_alone).map(|(_, term)| term as i32),
        ];
        let first_new_epoch = new_epochs.into_iter().flatten().min().unwrap_or(i32::MAX);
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
