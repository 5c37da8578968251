//! Looking for offsets: by time, at the ends, and where the epochs of leaders end.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::records::{
    EpochEndOffset, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest,
    ListOffsetsResponse, ListOffsetsTopicResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult, READ_COMMITTED,
};
use proglog_node::access::{Action, Resource};
use proglog_node::node::ENDS_AT_ONCE;
use proglog_partition::partition::{FoundRecord, Isolation, Partition, ReadError};

use super::faults::Coded;
use super::repeats::{once, repeated};
use super::{Asked, Context};

/// Times that stand for places.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const NEWEST_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_NOT_TIERED: i64 = -6;
/// The first version of `ListOffsets` with epochs.
const WITH_EPOCHS: i16 = 4;

/// The least time that a version knows.
fn least_time(version: i16) -> i64 {
    match version {
        ..7 => EARLIEST,
        7 => NEWEST_TIMESTAMP,
        8 => EARLIEST_LOCAL,
        9 | 10 => LATEST_TIERED,
        _ => EARLIEST_NOT_TIERED,
    }
}

pub(super) fn isolation_of(level: i8) -> Isolation {
    if level == READ_COMMITTED { Isolation::Committed } else { Isolation::Uncommitted }
}

/// Compares the epoch that a client knows with the one in which this node leads, and returns that.
pub(super) fn check_epoch(partition: &Partition, known: i32) -> Result<i32, ErrorCode> {
    match partition.leader_epoch().map_err(|error| error.code())? {
        // No leader has epoch 0. Clients that leave the field at that work with a new topic of Kafka.
        epoch if known <= 0 || known == epoch => Ok(epoch),
        epoch if known < epoch => Err(ErrorCode::FENCED_LEADER_EPOCH),
        _ => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
    }
}

/// A partition that this node leads at this moment, and its epoch. `None` if it is dormant.
pub(super) async fn led(
    context: &Context,
    topic: &str,
    index: i32,
    known_epoch: i32,
) -> Result<Option<(Arc<Partition>, i32)>, ErrorCode> {
    context.may(Action::Describe, Resource::topic(topic))?;
    let place = context.node.replicas().find(topic, index, |topic| topic.id).map_err(|fault| fault.code())?;
    if context.node.replicas().is_dormant_now(place).await.map_err(|fault| fault.code())? {
        return match context.node.router().stands_in(place) {
            true if known_epoch > 0 => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
            true => Ok(None),
            false => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        };
    }
    let partition = context.node.partition(topic, index).await.map_err(|fault| fault.code())?;
    // Another leader may know a later end.
    partition.group().confirm_lead().await.map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    let epoch = check_epoch(&partition, known_epoch)?;
    Ok(Some((partition, epoch)))
}

fn unreadable(error: ReadError) -> ErrorCode {
    if !matches!(error, ReadError::Store(_)) {
        tracing::error!(%error, "records cannot be read");
    }
    ErrorCode::KAFKA_STORAGE_ERROR
}

/// Finds the offset for a time in each partition.
pub(super) async fn list(
    context: &Context,
    asked: &Asked,
    request: ListOffsetsRequest,
) -> ListOffsetsResponse {
    let (version, mut topics) = (asked.version, Vec::with_capacity(request.topics.len()));
    let isolation = isolation_of(request.isolation_level);
    for topic in request.topics {
        if topic.partitions.is_empty() {
            continue;
        }
        let (name, twice) =
            (&topic.name, &repeated(topic.partitions.iter().map(|asked| asked.partition_index)));
        let partitions = once(topic.partitions, |asked| asked.partition_index);
        let partitions = stream::iter(partitions).map(|asked| async move {
            let found = match twice.contains(&asked.partition_index) {
                true => Err(ErrorCode::INVALID_REQUEST),
                false => find(context, name, &asked, version, isolation).await,
            };
            let ErrorCode(error_code) = found.err().unwrap_or(ErrorCode::NONE);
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
    asked: &ListOffsetsPartition,
    version: i16,
    isolation: Isolation,
) -> Result<Option<FoundRecord>, ErrorCode> {
    let found = led(context, topic, asked.partition_index, asked.current_leader_epoch).await?;
    let place = |offset, leader_epoch| Ok(Some(FoundRecord { offset, timestamp: -1, leader_epoch }));
    if asked.timestamp < least_time(version) {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let Some((partition, epoch)) = found else {
        // With an epoch, librdkafka validates the offset just as the first records come, and can deliver them twice.
        return if matches!(asked.timestamp, LATEST | EARLIEST | EARLIEST_LOCAL) {
            place(0, -1)
        } else {
            Ok(None)
        };
    };
    let (start, next) = (partition.start_offset(), partition.end_for(isolation));
    let (local_start, tiered) =
        partition.group().with_state(|state| (state.local_start_offset(), state.tiered().offset));
    let is_tiered = || {
        context.node.meta().read(|state| state.topic(topic).is_some_and(|topic| topic.settings.is_tiered()))
    };
    let visible =
        |found: Option<FoundRecord>| found.filter(|found| found.offset < partition.end_for(isolation));
    match asked.timestamp {
        LATEST => place(next, epoch),
        EARLIEST_LOCAL if local_start > start => place(local_start, -1),
        LATEST_TIERED if tiered > start => place(tiered - 1, -1),
        EARLIEST_NOT_TIERED if is_tiered() => place(tiered.max(start), -1),
        LATEST_TIERED | EARLIEST_NOT_TIERED => Ok(None),
        EARLIEST | EARLIEST_LOCAL if start == partition.next_offset() || version < WITH_EPOCHS => {
            place(start, epoch)
        }
        // Tools commit this epoch, and consumers then commit no older one.
        EARLIEST | EARLIEST_LOCAL => {
            place(start, partition.oldest_batch(start).await.map_or(-1, |batch| batch.leader_epoch))
        }
        NEWEST_TIMESTAMP => partition.find_newest().await.map(visible).map_err(unreadable),
        timestamp => partition.find_time(timestamp).await.map(visible).map_err(unreadable),
    }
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
            let end = end_of(context, name, &asked).await;
            let ErrorCode(error_code) = end.err().unwrap_or(ErrorCode::NONE);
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
    asked: &OffsetForLeaderPartition,
) -> Result<Option<(i32, i64)>, ErrorCode> {
    let Some((partition, _)) = led(context, topic, asked.partition, asked.current_leader_epoch).await? else {
        return Ok((asked.leader_epoch == 0).then_some((0, 0)));
    };
    match asked.leader_epoch {
        ..0 => Ok(None),
        epoch => partition.end_of_epoch(epoch).await.map_err(unreadable),
    }
}
