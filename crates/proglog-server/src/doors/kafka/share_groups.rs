//! The members of share groups (KIP-932).

use std::collections::BTreeSet;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::consumers::{
    Assignment, DescribedAssignment, DescribedPartitions, OwnedPartitions,
};
use proglog_kafka::protocol::share::{
    DescribedShareGroup, DescribedShareMember, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use proglog_node::access::{Action, Resource};
use proglog_node::groups::{
    GroupFault, JOINS, LEAVES, SHARE_ASSIGNOR, ShareHeartbeat, share_assignment, share_state,
};
use proglog_node::meta::{AssignedGroup, MetaState};

use super::faults::{Because, Failure};
use super::groups::ID_BYTES_MAX;
use super::repeats::once;
use super::{Asked, Context};

/// As in Kafka: the length of a UUID.
const MEMBER_ID_LETTERS_MAX: usize = 36;
/// The most assigned partitions in one answer. They are not stored, so nothing else bounds them.
const DESCRIBED_PARTITIONS_MAX: usize = 16 << 20;

pub(super) async fn heartbeat(
    context: &Context,
    asked: &Asked,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    let heard = hear(context, asked, request).await;
    let (error_code, error_message) = Failure::fields(&heard);
    ShareGroupHeartbeatResponse { error_code, error_message, ..heard.unwrap_or_default() }
}

fn check(request: &ShareGroupHeartbeatRequest) -> Result<(), &'static str> {
    let mut ids = [&request.group_id, &request.member_id].into_iter().chain(&request.rack_id);
    match request.member_epoch {
        _ if ids.any(|id| id.trim().is_empty() || id.len() > ID_BYTES_MAX) => {
            Err("an id is empty or too long")
        }
        _ if request.member_id.chars().count() > MEMBER_ID_LETTERS_MAX => {
            Err("a member id has at most 36 characters")
        }
        JOINS if request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) => {
            Err("a member that joins names its topics")
        }
        epoch if epoch < LEAVES => Err("there is no such epoch"),
        _ => Ok(()),
    }
}

async fn hear(
    context: &Context,
    asked: &Asked,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, Failure> {
    context.may(Action::Consume, Resource::group(&request.group_id))?;
    for name in request.subscribed_topic_names.iter().flatten() {
        context.may(Action::Describe, Resource::topic(name))?;
    }
    check(&request).map_err(|reason| ErrorCode::INVALID_REQUEST.because(reason))?;
    let beat = ShareHeartbeat {
        member_id: request.member_id.clone(),
        epoch: request.member_epoch,
        rack: request.rack_id,
        client_id: asked.client_id.clone(),
        host: format!("/{}", context.caller.address.ip()),
        topics: request.subscribed_topic_names.map(BTreeSet::from_iter),
    };
    let heard = context.node.groups().share_heartbeat(&request.group_id, beat).await?;
    let assignment = heard.assignment.map(|topics| {
        let owned = topics.into_iter().map(|(id, count)| OwnedPartitions {
            topic_id: context.topic_uuid(id),
            partitions: (0..count as i32).collect(),
        });
        Box::new(Assignment { topic_partitions: owned.collect() })
    });
    Ok(ShareGroupHeartbeatResponse {
        member_id: Some(request.member_id),
        member_epoch: heard.epoch,
        heartbeat_interval_ms: heard.interval.as_millis() as i32,
        assignment,
        ..Default::default()
    })
}

pub(super) async fn describe(
    context: &Context,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let mut room = DESCRIBED_PARTITIONS_MAX;
    let groups = once(request.group_ids, String::clone).into_iter().map(|group_id| {
        let found = described(context, &group_id, &mut room);
        let (error_code, error_message) = Failure::fields(&found);
        let is_asked = request.include_authorized_operations && found.is_ok();
        let authorized_operations = context.operations(is_asked, Resource::group(&group_id));
        DescribedShareGroup {
            error_code,
            error_message,
            group_id,
            authorized_operations,
            ..found.unwrap_or_default()
        }
    });
    ShareGroupDescribeResponse { throttle_time_ms: 0, groups: groups.collect() }
}

fn described(context: &Context, id: &str, room: &mut usize) -> Result<DescribedShareGroup, Failure> {
    context.may(Action::Describe, Resource::group(id))?;
    if id.is_empty() {
        return Err(ErrorCode::INVALID_GROUP_ID.into());
    }
    context.node.groups().check_share_coordinator()?;
    let group = context.node.meta().read(|state| {
        if !state.is_share_group(id) {
            return Err(GroupFault::NoShareGroup.into());
        }
        let none = AssignedGroup::default();
        let group = state.assigned_groups().get(id).unwrap_or(&none);
        Ok::<_, Failure>(DescribedShareGroup {
            group_state: share_state(state, id).to_string(),
            group_epoch: group.epoch,
            assignment_epoch: group.epoch,
            assignor_name: SHARE_ASSIGNOR.to_string(),
            members: members_of(context, state, group, room)?,
            ..Default::default()
        })
    })?;
    let topics = group.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    for name in topics.map(|topic| &topic.topic_name).collect::<BTreeSet<_>>() {
        context.may(Action::Describe, Resource::topic(name))?;
    }
    Ok(group)
}

/// Counts partitions towards the limit of an answer. Once that is passed, no room is left.
pub(super) fn take_room(room: &mut usize, partitions: usize) -> Result<(), Failure> {
    let left = room.checked_sub(partitions);
    *room = left.unwrap_or(0);
    left.map(drop).ok_or_else(|| {
        ErrorCode::POLICY_VIOLATION
            .because("the answer would have too many partitions: describe fewer groups at once")
    })
}

fn members_of(
    context: &Context,
    state: &MetaState,
    group: &AssignedGroup,
    room: &mut usize,
) -> Result<Vec<DescribedShareMember>, Failure> {
    let assignments = Vec::from_iter(group.members.values().map(|member| share_assignment(state, member)));
    let partitions = assignments.iter().flatten().map(|(_, count)| *count as usize).sum();
    take_room(room, partitions)?;
    let members = group.members.iter().zip(assignments).map(|((id, member), assignment)| {
        let topics = assignment.into_iter().map(|(id, count)| DescribedPartitions {
            topic_id: context.topic_uuid(id),
            topic_name: state.name_of(id).unwrap_or_default().to_string(),
            partitions: (0..count as i32).collect(),
        });
        DescribedShareMember {
            member_id: id.clone(),
            rack_id: member.rack.clone(),
            member_epoch: member.epoch,
            client_id: member.client_id.clone(),
            client_host: member.host.clone(),
            subscribed_topic_names: member.subscription.topics.iter().cloned().collect(),
            assignment: DescribedAssignment { topic_partitions: topics.collect() },
        }
    });
    Ok(members.collect())
}
