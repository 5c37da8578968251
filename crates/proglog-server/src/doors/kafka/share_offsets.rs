//! The start offsets of share groups: describing, resetting and deleting them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::share::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterShareOffsetsPartitionResponse,
    AlterShareOffsetsTopicResponse, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareOffsetsTopicResponse, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    DescribeShareOffsetsGroup, DescribeShareOffsetsGroupResponse, DescribeShareOffsetsPartitionResponse,
    DescribeShareOffsetsTopic, DescribeShareOffsetsTopicResponse,
};
use proglog_node::access::{Action, Resource};
use proglog_node::api::GroupOffset;
use proglog_node::groups::{GroupFault, by_topic, share_subscriptions};
use proglog_node::meta::{MetaError, MetaState, Place, Refused, Topic};
use proglog_node::node::{ENDS_AT_ONCE, OffsetError};

use super::commits::consumed;
use super::faults::{Because, Coded, Failure};
use super::groups::check_group;
use super::repeats::{keep_last, once};
use super::{Asked, Context};

/// The start offset or lag of a partition that the group has not fetched yet.
const UNKNOWN: i64 = -1;
/// From this version on, a description has lags.
const WITH_LAG: i16 = 1;

fn start_offset(state: &MetaState, id: &str, place: Place) -> Option<i64> {
    Some(state.group(id).filter(|_| state.is_share_group(id))?.offsets.get(&place)?.offset)
}

fn refused(error: MetaError) -> Failure {
    error.code().because(error)
}

/// Makes sure that this node knows the last change of all share groups.
async fn confirm(context: &Context) -> Result<(), Failure> {
    context.node.groups().check_share_level()?;
    Ok(context.node.groups().confirm().await?)
}

pub(super) async fn describe(
    context: &Context,
    asked: &Asked,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let (confirmed, mut groups) = (confirm(context).await, Vec::new());
    for DescribeShareOffsetsGroup { group_id, topics } in once(request.groups, |group| group.group_id.clone())
    {
        let allowed = context.may(Action::Describe, Resource::group(&group_id)).map_err(Failure::from);
        let allowed = allowed.and(confirmed.clone());
        let mut described = Vec::new();
        if allowed.is_ok() {
            // Some clients name a topic more than once, with other partitions.
            let mut wanted = topics.unwrap_or_else(|| all_topics(context, &group_id));
            keep_last(&mut wanted, |topic| (topic.topic_name.clone(), &mut topic.partitions), |index| *index);
            for topic in wanted {
                described.push(describe_topic(context, &group_id, topic, asked.version >= WITH_LAG).await);
            }
        }
        let (error_code, error_message) = Failure::fields(&allowed);
        groups.push(DescribeShareOffsetsGroupResponse {
            group_id,
            topics: described,
            error_code,
            error_message,
        });
    }
    DescribeShareGroupOffsetsResponse { throttle_time_ms: 0, groups }
}

/// The partitions that have a start offset or a subscriber, in the topics that the client may see.
fn all_topics(context: &Context, id: &str) -> Vec<DescribeShareOffsetsTopic> {
    let topics = context.node.meta().read(|state| {
        let Some(group) = state.group(id).filter(|_| state.is_share_group(id)) else { return Vec::new() };
        let mut places: BTreeSet<Place> = group.offsets.keys().copied().collect();
        let subscribed = state.assigned_groups().get(id).map(|group| share_subscriptions(state, group));
        for (topic, count) in subscribed.unwrap_or_default() {
            places.extend((0..count).map(|number| (topic, number)));
        }
        by_topic(state, &places)
    });
    let visible = topics.into_iter().filter(|(_, name, _)| context.sees(Resource::topic(name)));
    visible.map(|(_, topic_name, partitions)| DescribeShareOffsetsTopic { topic_name, partitions }).collect()
}

async fn describe_topic(
    context: &Context,
    id: &str,
    DescribeShareOffsetsTopic { topic_name, partitions }: DescribeShareOffsetsTopic,
    with_lag: bool,
) -> DescribeShareOffsetsTopicResponse {
    let denied = context.may(Action::Describe, Resource::topic(&topic_name)).err();
    let topic =
        &context.node.meta().read(|state| state.topic(&topic_name).filter(|_| denied.is_none()).cloned());
    let partitions = stream::iter(partitions).map(|partition_index| async move {
        let found = match topic {
            Some(topic) => position(context, id, topic, partition_index as u32, with_lag).await,
            None => None,
        };
        let (start_offset, leader_epoch, lag) = found.unwrap_or((UNKNOWN, -1, UNKNOWN));
        let ErrorCode(error_code) = denied.unwrap_or(ErrorCode::NONE);
        DescribeShareOffsetsPartitionResponse {
            partition_index,
            start_offset,
            leader_epoch,
            lag,
            error_code,
            error_message: None,
        }
    });
    DescribeShareOffsetsTopicResponse {
        partitions: partitions.buffered(ENDS_AT_ONCE).collect().await,
        topic_id: topic.as_ref().map_or(0, |topic| context.topic_uuid(topic.id)),
        topic_name,
    }
}

/// The start offset, leader epoch and lag of a partition that has a start offset. The lag is unknown if no leader answers.
async fn position(
    context: &Context,
    id: &str,
    topic: &Topic,
    number: u32,
    with_lag: bool,
) -> Option<(i64, i32, i64)> {
    let (place, router) = ((topic.id, number), context.node.router());
    let (start, ranges) = context.node.meta().read(|state| {
        Some((start_offset(state, id, place)?, state.share_partition(id, place).cloned().unwrap_or_default()))
    })?;
    let end = match with_lag {
        true => router.describe(topic, number).await.ok().map(|info| info.next_offset),
        false => None,
    };
    let lag = end.map_or(UNKNOWN, |end| (end - start - ranges.finished_in(start..end)).max(0));
    Some((start, router.leader_of(topic.id, number).map_or(-1, |(_, term)| term as i32), lag))
}

/// Refuses a change to anything but a share group without members. The metadata log checks the members again.
fn check_empty(context: &Context, id: &str) -> Result<(), Failure> {
    match context.node.meta().read(|state| (state.is_share_group(id), state.members_of(id))) {
        (false, _) => Err(GroupFault::NoShareGroup.into()),
        (true, 0) => Ok(()),
        (true, _) => Err(refused(Refused::GroupInUse(id.to_string()).into())),
    }
}

pub(super) async fn alter(
    context: &Context,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let altered = reset(context, request).await;
    let (error_code, error_message) = Failure::fields(&altered);
    AlterShareGroupOffsetsResponse {
        throttle_time_ms: 0,
        error_code,
        error_message,
        responses: altered.unwrap_or_default(),
    }
}

async fn reset(
    context: &Context,
    AlterShareGroupOffsetsRequest { group_id, mut topics }: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareOffsetsTopicResponse>, Failure> {
    check_group(context, Action::Consume, &group_id)?;
    confirm(context).await?;
    context.node.groups().create_share_group(&group_id).await?;
    check_empty(context, &group_id)?;
    keep_last(
        &mut topics,
        |topic| (topic.topic_name.clone(), &mut topic.partitions),
        |it| it.partition_index,
    );
    let (mut offsets, mut unset, mut responses) = (Vec::new(), Vec::new(), Vec::new());
    for topic in topics {
        let known = consumed(context, &topic.topic_name);
        let partitions = topic.partitions.iter().map(|wanted| {
            let (partition, offset) = (wanted.partition_index as u32, wanted.start_offset);
            let taken = known.map_err(Failure::from).and_then(|(topic_id, count)| {
                match offset {
                    _ if partition >= count => return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into()),
                    ..UNKNOWN => {
                        return Err(ErrorCode::INVALID_REQUEST.because("a start offset is at least -1"));
                    }
                    // As in Kafka, the next fetch then chooses it.
                    UNKNOWN => unset.push((topic_id, partition)),
                    _ => offsets.push(GroupOffset {
                        topic: topic.topic_name.clone(),
                        partition,
                        offset,
                        lag: 0,
                    }),
                }
                Ok(())
            });
            let (error_code, error_message) = Failure::fields(&taken);
            AlterShareOffsetsPartitionResponse {
                partition_index: wanted.partition_index,
                error_code,
                error_message,
            }
        });
        responses.push(AlterShareOffsetsTopicResponse {
            partitions: partitions.collect(),
            topic_id: known.map_or(0, |(id, _)| context.topic_uuid(id)),
            topic_name: topic.topic_name,
        });
    }
    if !offsets.is_empty() {
        context.node.admin().set_offsets(&group_id, &offsets).await.map_err(|error| match error {
            OffsetError::Meta(error) => refused(error),
            // The topic was replaced meanwhile.
            error => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.because(error),
        })?;
    }
    if !unset.is_empty() {
        context.node.admin().delete_offsets(&group_id, unset).await.map_err(refused)?;
    }
    Ok(responses)
}

pub(super) async fn delete(
    context: &Context,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let deleted = delete_in_topics(context, request).await;
    let (error_code, error_message) = Failure::fields(&deleted);
    DeleteShareGroupOffsetsResponse {
        throttle_time_ms: 0,
        error_code,
        error_message,
        responses: deleted.unwrap_or_default(),
    }
}

async fn delete_in_topics(
    context: &Context,
    DeleteShareGroupOffsetsRequest { group_id, topics }: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareOffsetsTopicResponse>, Failure> {
    check_group(context, Action::Delete, &group_id)?;
    confirm(context).await?;
    check_empty(context, &group_id)?;
    let mut stored = BTreeMap::<u32, Vec<Place>>::new();
    context.node.meta().read(|state| {
        for place in state.group(&group_id).into_iter().flat_map(|group| group.offsets.keys()) {
            stored.entry(place.0).or_default().push(*place);
        }
    });
    let (mut places, mut responses) = (Vec::new(), Vec::new());
    for topic in once(topics, |topic| topic.topic_name.clone()) {
        let found = consumed(context, &topic.topic_name).map_err(Failure::from).and_then(|(id, _)| {
            let none =
                || ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.because("the group has no offsets in this topic");
            places.extend(stored.remove(&id).ok_or_else(none)?);
            Ok(context.topic_uuid(id))
        });
        let (error_code, error_message) = Failure::fields(&found);
        let (topic_name, topic_id) = (topic.topic_name, found.unwrap_or_default());
        responses.push(DeleteShareOffsetsTopicResponse { topic_name, topic_id, error_code, error_message });
    }
    if !places.is_empty() {
        context.node.admin().delete_offsets(&group_id, places).await.map_err(refused)?;
    }
    Ok(responses)
}
