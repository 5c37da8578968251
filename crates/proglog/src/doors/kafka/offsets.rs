//! Looking for offsets: by time, at the ends, and where the epochs of leaders end.

use futures_util::{StreamExt, stream};

use super::Context;
use super::faults::code_of;
use crate::access::{Action, Denied, Resource};
use crate::node::{ENDS_AT_ONCE, PartitionFault};
use crate::partition::{FoundRecord, ReadError};
use crate::protocol::ErrorCode;
use crate::protocol::records::{
    EpochEndOffset, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
};

/// Times that stand for places.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_TIMESTAMP: i64 = -3;

#[derive(Debug, thiserror::Error)]
enum LookFault {
    #[error(transparent)]
    Partition(#[from] PartitionFault),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Denied(#[from] Denied),
}

impl From<&LookFault> for ErrorCode {
    fn from(fault: &LookFault) -> Self {
        match fault {
            LookFault::Partition(fault) => fault.into(),
            LookFault::Denied(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            LookFault::Read(ReadError::Store(_)) => ErrorCode::KAFKA_STORAGE_ERROR,
            LookFault::Read(error) => {
                tracing::error!(%error, "records cannot be read");
                ErrorCode::KAFKA_STORAGE_ERROR
            }
        }
    }
}

/// Finds the offset for a time in each partition.
pub(super) async fn list(context: &Context, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let name = &topic.name;
        let partitions = stream::iter(topic.partitions).map(|asked| async move {
            let found = find(context, name, asked.partition_index, asked.timestamp).await;
            let error_code = code_of(&found);
            let nothing = FoundRecord { offset: -1, timestamp: -1, leader_epoch: -1 };
            let FoundRecord { offset, timestamp, leader_epoch } = found.ok().flatten().unwrap_or(nothing);
            let partition_index = asked.partition_index;
            ListOffsetsPartitionResponse { partition_index, error_code, timestamp, offset, leader_epoch }
        });
        let partitions = partitions.buffered(ENDS_AT_ONCE).collect().await;
        topics.push(ListOffsetsTopicResponse { name: topic.name, partitions });
    }
    ListOffsetsResponse { throttle_time_ms: 0, topics }
}

async fn find(
    context: &Context,
    topic: &str,
    partition: i32,
    timestamp: i64,
) -> Result<Option<FoundRecord>, LookFault> {
    context.node.authorize(&context.caller, Action::Describe, Resource::topic(topic))?;
    let partition = context.node.partition(topic, partition).await?;
    // Another leader may know a later end.
    partition.group().confirm_lead().await.map_err(|_| PartitionFault::NoLeader)?;
    let place = |offset| {
        let leader_epoch = partition.leader_epoch().unwrap_or(-1);
        Some(FoundRecord { offset, timestamp: -1, leader_epoch })
    };
    Ok(match timestamp {
        LATEST => place(partition.next_offset()),
        EARLIEST => place(partition.start_offset()),
        NEWEST_TIMESTAMP => partition.find_newest().await?,
        _ => partition.find_time(timestamp).await?,
    })
}

/// Finds where the records of a leader end in each partition.
pub(super) async fn ends_of_epochs(
    context: &Context,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let name = &topic.topic;
        let partitions = stream::iter(topic.partitions).map(|asked| async move {
            let end = end_of(context, name, asked.partition, asked.leader_epoch).await;
            let error_code = code_of(&end);
            let (leader_epoch, end_offset) = end.ok().flatten().unwrap_or((-1, -1));
            EpochEndOffset { error_code, partition: asked.partition, leader_epoch, end_offset }
        });
        let partitions = partitions.buffered(ENDS_AT_ONCE).collect().await;
        topics.push(OffsetForLeaderTopicResult { topic: topic.topic, partitions });
    }
    OffsetForLeaderEpochResponse { throttle_time_ms: 0, topics }
}

async fn end_of(
    context: &Context,
    topic: &str,
    partition: i32,
    epoch: i32,
) -> Result<Option<(i32, i64)>, LookFault> {
    context.node.authorize(&context.caller, Action::Describe, Resource::topic(topic))?;
    let partition = context.node.partition(topic, partition).await?;
    partition.group().confirm_lead().await.map_err(|_| PartitionFault::NoLeader)?;
    Ok(partition.end_of_epoch(epoch).await?)
}
