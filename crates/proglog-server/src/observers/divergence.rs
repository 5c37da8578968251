//! Notices that a partition has lost records that an observer has read, and may have given their offsets to others.

use std::ops::Range;
use std::sync::Arc;

use proglog_node::meta::Topic;
use proglog_node::node::{Glance, Node};
use proglog_wire::batch::{BatchHeader, BatchHistory};

use super::source;

/// The batches that a cursor remembers of each partition. They share a budget, since it is saved each second.
pub(super) fn history_batches(partitions: usize) -> usize {
    (2048 / partitions.max(1)).clamp(4, 16)
}

/// Where an observer is in a partition.
#[derive(Debug)]
pub(super) struct Position {
    pub(super) topic_name: String,
    pub(super) topic: Topic,
    pub(super) partition: usize,
    pub(super) next_offset: i64,
    pub(super) history: BatchHistory,
}

pub(super) enum Verdict {
    /// The partition continues the position, whose history this now is.
    Continues(BatchHistory),
    /// Nothing shows a loss so far.
    Open,
    /// A batch that the observer has read cannot be read now, for this reason.
    Unreadable(String),
    /// The observer has not seen the records from the end of this range on. It may have missed those within it.
    Diverged(Range<i64>),
}

impl Position {
    /// `offsets` are those of the nearest replica, which may lag.
    pub(super) async fn verify(self, node: Arc<Node>, mut offsets: Range<i64>) -> Result<Verdict, String> {
        let header_at = |offset| self.header_at(&node, offset);
        let reached = self.next_offset.max(self.history.next_offset().unwrap_or(0));
        if reached <= offsets.end {
            let has_lost = match self.history.has_lost(&offsets, header_at).await {
                Ok(has_lost) => has_lost,
                Err(reason) => return Ok(Verdict::Unreadable(reason)),
            };
            if !has_lost {
                let (mut history, most) =
                    (self.history.clone(), history_batches(self.topic.partitions as usize));
                let noted = history.note_before((self.next_offset, most), &offsets, header_at).await;
                return Ok(noted.map_or(Verdict::Open, |()| Verdict::Continues(history)));
            }
        }
        // This read is linearizable, and includes open transactions.
        let place = (self.topic.id, self.partition as u32);
        let known = node.router().describe(&self.topic, place.1).await.map_err(|fault| fault.to_string())?;
        if offsets.end < reached && reached <= known.next_offset {
            return Ok(Verdict::Open);
        }
        node.router().wait_for_replica(place, known.next_offset).await?;
        (offsets.start, offsets.end) = node.admin().glance(place, Glance::Ends).await?;
        let common = self.history.common_end(self.next_offset, &offsets, header_at).await?;
        if common.offset == offsets.end && offsets.end < self.next_offset.min(known.next_offset) {
            return Err(format!(
                "it has lost records, and a transaction is open from offset {}",
                offsets.end
            ));
        }
        // A cluster loses records by `cluster recover`, which repeats no leader epoch.
        let is_alone = node.meta().read(|state| state.nodes().len() <= 1);
        let doubtful_from = if is_alone { common.unproven_from } else { common.unknown_from };
        Ok(Verdict::Diverged(doubtful_from..common.offset))
    }

    /// That of the first batch that ends after an offset.
    async fn header_at(&self, node: &Arc<Node>, offset: i64) -> Result<Option<BatchHeader>, String> {
        let topic = (self.topic_name.clone(), self.topic.id);
        let batches = source::read(Arc::clone(node), topic, self.partition, offset, 1).await?;
        BatchHeader::decode(&batches).map(Some).map_err(|fault| format!("at offset {offset}: {fault}"))
    }
}
