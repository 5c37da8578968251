//! What observers ask their node. It runs on the node's threads, where its connections to other nodes live.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_kafka::client::Start;
use proglog_node::meta::Topic;
use proglog_node::node::{ENDS_AT_ONCE, Glance, Node, PartitionFault, Reader};
use proglog_wire::batch::{BatchHeader, Record};

use crate::filter::Candidate;

/// So much of one partition is read before the next one has its turn.
pub(super) const READ_BYTES: usize = 1 << 20;

/// The first offset of a partition and the one after its last, or why they are not known.
pub(super) type Ends = Result<(i64, i64), String>;

/// The topic, if there is one.
pub(super) fn find(node: &Node, name: &str) -> Result<Option<Topic>, String> {
    let found =
        node.meta().read(|state| node.membership().has_caught_up(state).then(|| state.topic(name).cloned()));
    found.ok_or_else(|| PartitionFault::NotKnownYet.to_string())
}

/// Whether a quorum confirms that there is no such topic.
pub(super) async fn is_absent(node: Arc<Node>, name: String) -> bool {
    node.membership().hear_all_together().await && matches!(find(&node, &name), Ok(None))
}

/// The ends of all partitions, as the nearest copies have them.
pub(super) async fn ends(node: Arc<Node>, topic_id: u32, partitions: u32) -> Vec<Ends> {
    let asked =
        stream::iter(0..partitions).map(|number| node.admin().glance((topic_id, number), Glance::Ends));
    asked.buffered(ENDS_AT_ONCE).collect().await
}

/// Waits briefly until the local replicas have all that their leaders have committed.
pub(super) async fn catch_up(node: Arc<Node>, topic: Topic) -> Result<(), String> {
    let (node, topic) = (&node, &topic);
    let checks = stream::iter(0..topic.partitions).map(|number| async move {
        let failed = |reason: String| format!("partition {number}: {reason}");
        let known = node.router().describe(topic, number).await.map_err(|fault| failed(fault.to_string()))?;
        node.router().wait_for_replica((topic.id, number), known.next_offset).await.map_err(failed)
    });
    checks.buffered(ENDS_AT_ONCE).try_collect().await
}

/// Where a start is in each partition, as their leaders say.
pub(super) async fn offsets_of(node: Arc<Node>, topic: Topic, start: Start) -> Result<Vec<i64>, String> {
    let (node, topic) = (&node, &topic);
    let offsets = stream::iter(0..topic.partitions).map(|number| async move {
        let known = node.router().describe(topic, number).await.map_err(|fault| fault.to_string())?;
        let offset = match start {
            Start::Beginning => known.start_offset,
            Start::End => known.next_offset,
            Start::Offset(offset) => offset,
            Start::Last(count) => known.next_offset.saturating_sub(count),
            Start::Time(time_ms) => {
                node.router().wait_for_replica((topic.id, number), known.next_offset).await?;
                node.admin().glance((topic.id, number), Glance::OffsetAt { time_ms }).await?
            }
        };
        Ok(offset.min(known.next_offset).max(known.start_offset))
    });
    offsets.buffered(ENDS_AT_ONCE).try_collect().await
}

/// Whole batches from an offset on: at least one, and up to about `bytes`.
pub(super) async fn read(
    node: Arc<Node>,
    (name, id): (String, u32),
    partition: usize,
    offset: i64,
    bytes: usize,
) -> Result<Bytes, String> {
    let reader = node.router().reader(&name, partition as i32).await.map_err(|fault| fault.to_string())?;
    if find(&node, &name)?.is_none_or(|topic| topic.id != id) {
        return Err(PartitionFault::NoTopic(name).to_string());
    }
    // A restored replica may have values whose tombstones are gone. An observer would pass them on, and never delete them.
    if matches!(&reader, Reader::Local(replica) if !replica.group().promised().is_kept()) {
        return Err("the replica on this node is still recovering".to_string());
    }
    reader.peek(offset, bytes).await.map_err(|error| error.to_string())?
}

/// A record of a batch, as observers see it.
pub(super) fn candidate<'a>(partition: usize, batch: &BatchHeader, record: Record<'a>) -> Candidate<'a> {
    Candidate::in_batch(partition as i32, batch, record, usize::MAX)
}

/// Tells records apart, wherever they are. It is never stored.
pub(super) fn digest(record: &Candidate<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (record.timestamp, record.key, record.value, &record.headers).hash(&mut hasher);
    hasher.finish()
}
