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
use proglog_node::meta::{MetaError, MetaState, Place, Refused};
use proglog_node::node::{ENDS_AT_ONCE, OffsetError};

use super::commits::consumed;
use super::faults::{Because, Coded, Failure};
use super::groups::check_group;
use super::repeats::{keep_last, once};
use super::share_groups::take_room;
use super::{Asked, Context};

/// The start offset or lag of a partition that the group has not fetched yet.
const UNKNOWN: i64 = -1;
/// From this version on, a description has lags.
const WITH_LAG: i16 = 1;
/// The most partitions in one description. Those without a start offset are not stored, so nothing else bounds them.
const DESCRIBED_PARTITIONS_MAX: usize = 500_000;

/// The end offsets that leaders were asked for, each once for all groups of a request.
type Ends = BTreeMap<Place, Option<i64>>;

fn start_offset(state: &MetaState, id: &str, place: Place) -> Option<i64> {
    Some(state.group(id).filter(|_| state.is_share_group(id))?.offsets.get(&place)?.offset)
}

fn refused(error: MetaError) -> Failure {
    error.code().because(error)
}

/// Makes sure that this node knows the last change of all share groups.
async fn confirm(context: &Context) -> Result<(), Failure> {
    context.node.groups().check_share_coordinator()?;
    Ok(context.node.groups().confirm().await?)
}

pub(super) async fn describe(
    context: &Context,
    asked: &Asked,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let (confirmed, mut room, mut groups) = (confirm(context).await, DESCRIBED_PARTITIONS_MAX, Vec::new());
    let mut ends = (asked.version >= WITH_LAG).then(Ends::new);
    for DescribeShareOffsetsGroup { group_id, topics } in once(request.groups, |group| group.group_id.clone())
    {
        let allowed = context.may(Action::Describe, Resource::group(&group_id)).map_err(Failure::from);
        let wanted = allowed.and(confirmed.clone()).and_then(|()| {
            // The group counts too, so that none is looked up without room.
            take_room(&mut room, 1)?;
            let mut wanted = topics.unwrap_or_else(|| all_topics(context, &group_id));
            // Some clients name a topic more than once, with other partitions.
            keep_last(&mut wanted, |topic| (topic.topic_name.clone(), &mut topic.partitions), |index| *index);
            take_room(&mut room, wanted.iter().map(|topic| topic.partitions.len()).sum()).map(|()| wanted)
        });
        let ((error_code, error_message), mut topics) = (Failure::fields(&wanted), Vec::new());
        for topic in wanted.unwrap_or_default() {
            topics.push(describe_topic(context, &group_id, topic, ends.as_mut()).await);
        }
        groups.push(DescribeShareOffsetsGroupResponse { group_id, topics, error_code, error_message });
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

/// The lags are unknown without `ends`, and where no leader answers.
async fn describe_topic(
    context: &Context,
    id: &str,
    DescribeShareOffsetsTopic { topic_name, partitions }: DescribeShareOffsetsTopic,
    mut ends: Option<&mut Ends>,
) -> DescribeShareOffsetsTopicResponse {
    let (meta, router) = (context.node.meta(), context.node.router());
    let denied = context.may(Action::Describe, Resource::topic(&topic_name)).err();
    let topic = meta.read(|state| state.topic(&topic_name).filter(|_| denied.is_none()).cloned());
    if let (Some(topic), Some(ends)) = (&topic, &mut ends) {
        let mut places = Vec::from_iter(partitions.iter().map(|index| (topic.id, *index as u32)));
        meta.read(|state| {
            places.retain(|place| !ends.contains_key(place) && start_offset(state, id, *place).is_some())
        });
        let asked = stream::iter(places).map(|place| async move {
            (place, router.describe(topic, place.1).await.ok().map(|info| info.next_offset))
        });
        ends.extend(asked.buffered(ENDS_AT_ONCE).collect::<Vec<_>>().await);
    }
    let position = |place: Place| {
        let end = ends.as_ref().and_then(|ends| *ends.get(&place)?);
        let (start, lag) = meta.read(|state| {
            let (start, stored) = (start_offset(state, id, place)?, state.share_partition(id, place));
            let lag_until = |end| end - start - stored.map_or(0, |stored| stored.finished_in(start..end));
            Some((start, end.map_or(UNKNOWN, |end| lag_until(end).max(0))))
        })?;
        Some((start, router.leader_of(place.0, place.1).map_or(-1, |(_, term)| term as i32), lag))
    };
    let partitions = partitions.into_iter().map(|partition_index| {
        let found = topic.as_ref().and_then(|topic| position((topic.id, partition_index as u32)));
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
        partitions: partitions.collect(),
        topic_id: topic.as_ref().map_or(0, |topic| context.topic_uuid(topic.id)),
        topic_name,
    }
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
