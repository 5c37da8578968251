//! Consumer groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::faults::code_of;
use super::{Asked, Context, once};
use crate::access::{Action, Resource};
use crate::doors::context::stopping;
use crate::groups::{Assigned, Caller, GroupFault, Joined, Joining};
use crate::meta::{CommittedOffset, ConsumerGroup, MetaCommand, MetaState};
use crate::protocol::ErrorCode;
use crate::protocol::groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember, LeaveGroupRequest, LeaveGroupResponse,
    ListGroupsRequest, ListGroupsResponse, ListedGroup, MemberIdentity, MemberResponse, OffsetCommitRequest,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic, OffsetFetchRequest,
    OffsetFetchRequestTopic, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponseTopic, SyncGroupRequest, SyncGroupResponse,
};

/// From this version on, a new member is first told its id, and joins with it.
const JOIN_WITH_RETURN: i16 = 4;
/// From this version on, a leader understands that it has nothing to share out.
const JOIN_WITH_SKIP: i16 = 9;
/// The longest time that a member can be silent, as in Kafka.
const SESSION_MAX_MS: i32 = 30 * 60 * 1000;
/// The longest text that can be kept with an offset, as in Kafka.
const METADATA_BYTES_MAX: usize = 4096;

/// The longest id of a group or member.
const ID_BYTES_MAX: usize = 1024;
/// What a member can say when it joins, and for how many ways to share partitions out.
const MEMBER_BYTES_MAX: usize = 512 << 10;
const PROTOCOLS_MAX: usize = 16;

/// Waits for other members, but not when the server stops.
async fn unless_stopping<T>(
    context: &Context,
    answer: impl Future<Output = Result<T, GroupFault>>,
) -> Result<T, GroupFault> {
    let mut stop = context.stop.clone();
    tokio::select! {
        answered = answer => answered,
        () = stopping(&mut stop) => Err(GroupFault::Unavailable),
    }
}

fn is_group_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
}

/// Joins a member. Answers when all members are there.
pub(super) async fn join(context: &Context, asked: &Asked, request: JoinGroupRequest) -> JoinGroupResponse {
    let refused = |code: ErrorCode, member_id: String| JoinGroupResponse {
        error_code: code.0,
        member_id,
        // Clients of before version 7 cannot read that there is none.
        protocol_name: Some(String::new()),
        ..JoinGroupResponse::default()
    };
    if let Err(code) = context.may(Action::Consume, Resource::group(&request.group_id)) {
        return refused(code, String::new());
    }
    let is_too_long = |text: &str| text.len() > ID_BYTES_MAX;
    if !is_group_id(&request.group_id) || request.group_instance_id.as_deref().is_some_and(is_too_long) {
        return refused(ErrorCode::INVALID_GROUP_ID, String::new());
    }
    let said = request.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len());
    if request.protocols.len() > PROTOCOLS_MAX || said.sum::<usize>() > MEMBER_BYTES_MAX {
        return refused(ErrorCode::INVALID_REQUEST, request.member_id);
    }
    if !(1..=SESSION_MAX_MS).contains(&request.session_timeout_ms) {
        return refused(ErrorCode::INVALID_SESSION_TIMEOUT, request.member_id);
    }
    let session_timeout = Duration::from_millis(request.session_timeout_ms as u64);
    let joining = Joining {
        member_id: request.member_id.clone(),
        instance_id: request.group_instance_id,
        client_id: asked.client_id.clone(),
        host: format!("/{}", context.caller.address.ip()),
        session_timeout,
        // The first version has one time for both.
        rebalance_timeout: u64::try_from(request.rebalance_timeout_ms)
            .map_or(session_timeout, Duration::from_millis),
        protocol_type: request.protocol_type,
        // Copied, since they are kept and would hold the whole request.
        protocols: request
            .protocols
            .into_iter()
            .map(|protocol| (protocol.name, Bytes::copy_from_slice(&protocol.metadata)))
            .collect(),
        can_skip_assignment: asked.version >= JOIN_WITH_SKIP,
    };
    let must_return = asked.version >= JOIN_WITH_RETURN;
    let joined = context.node.groups().join(&request.group_id, joining, must_return);
    match unless_stopping(context, joined).await {
        Ok(Joined { generation, protocol_type, protocol, leader, member_id, members, skip_assignment }) => {
            let member = |(member_id, group_instance_id, metadata)| JoinGroupResponseMember {
                member_id,
                group_instance_id,
                metadata,
            };
            JoinGroupResponse {
                generation_id: generation,
                protocol_type: Some(protocol_type),
                protocol_name: Some(protocol),
                leader,
                skip_assignment,
                member_id,
                members: members.into_iter().map(member).collect(),
                ..JoinGroupResponse::default()
            }
        }
        Err(GroupFault::ReturnWith(member_id)) => refused(ErrorCode::MEMBER_ID_REQUIRED, member_id),
        Err(fault) => refused(ErrorCode::from(&fault), request.member_id),
    }
}

/// Brings the partitions of all members from the leader, or asks for one's own.
pub(super) async fn sync(context: &Context, request: SyncGroupRequest) -> SyncGroupResponse {
    if let Err(code) = context.may(Action::Consume, Resource::group(&request.group_id)) {
        return SyncGroupResponse { error_code: code.0, ..SyncGroupResponse::default() };
    }
    let caller = Caller {
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
        generation: request.generation_id,
    };
    let assignments =
        request.assignments.into_iter().map(|assignment| (assignment.member_id, assignment.assignment));
    let assigned = context.node.groups().sync(&request.group_id, &caller, assignments.collect());
    match unless_stopping(context, assigned).await {
        Ok(Assigned { protocol_type, protocol, assignment }) => SyncGroupResponse {
            protocol_type: Some(protocol_type),
            protocol_name: Some(protocol),
            assignment,
            ..SyncGroupResponse::default()
        },
        Err(fault) => {
            SyncGroupResponse { error_code: ErrorCode::from(&fault).0, ..SyncGroupResponse::default() }
        }
    }
}

/// Notes that a member lives.
pub(super) async fn heartbeat(context: &Context, request: HeartbeatRequest) -> HeartbeatResponse {
    if let Err(code) = context.may(Action::Consume, Resource::group(&request.group_id)) {
        return HeartbeatResponse { error_code: code.0, ..HeartbeatResponse::default() };
    }
    let caller = Caller {
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
        generation: request.generation_id,
    };
    let alive = context.node.groups().heartbeat(&request.group_id, &caller);
    HeartbeatResponse { throttle_time_ms: 0, error_code: code_of(&alive) }
}

/// Removes members.
pub(super) async fn leave(
    context: &Context,
    asked: &Asked,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    if let Err(code) = context.may(Action::Consume, Resource::group(&request.group_id)) {
        return LeaveGroupResponse { error_code: code.0, ..LeaveGroupResponse::default() };
    }
    let groups = context.node.groups();
    if asked.version < 3 {
        let left = groups.leave(&request.group_id, &request.member_id, None);
        return LeaveGroupResponse { error_code: code_of(&left), ..LeaveGroupResponse::default() };
    }
    let members =
        request.members.into_iter().map(|MemberIdentity { member_id, group_instance_id, .. }| {
            let left = groups.leave(&request.group_id, &member_id, group_instance_id.as_deref());
            MemberResponse { member_id, group_instance_id, error_code: code_of(&left) }
        });
    LeaveGroupResponse { members: members.collect(), ..LeaveGroupResponse::default() }
}

/// The id and the partitions of a topic that the client may read.
fn consumed(context: &Context, name: &str) -> Result<(u32, u32), ErrorCode> {
    context.may(Action::Consume, Resource::topic(name))?;
    let found = context.node.meta().read(|state| state.topic(name).map(|topic| (topic.id, topic.partitions)));
    found.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

/// Notes how far a group has read.
pub(super) async fn commit(context: &Context, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let (mut offsets, mut refused) = (Vec::new(), BTreeMap::new());
    let is_member = context.may(Action::Consume, Resource::group(&request.group_id));
    for (at, topic) in request.topics.iter().enumerate() {
        let known = is_member.and_then(|()| consumed(context, &topic.name));
        for partition in &topic.partitions {
            let index = partition.partition_index;
            let metadata = partition.committed_metadata.clone().unwrap_or_default();
            let code = match known {
                Ok((_, partitions)) if !(0..partitions as i32).contains(&index) => {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                }
                Ok(_) if metadata.len() > METADATA_BYTES_MAX => ErrorCode::OFFSET_METADATA_TOO_LARGE,
                Ok((id, _)) => {
                    let offset = CommittedOffset {
                        offset: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch,
                        metadata,
                    };
                    offsets.push((id, index as u32, offset));
                    continue;
                }
                Err(code) => code,
            };
            refused.insert((at, index), code.0);
        }
    }
    let caller = Caller {
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
        generation: request.generation_id,
    };
    let code = match offsets.is_empty() {
        _ if !is_group_id(&request.group_id) => ErrorCode::INVALID_GROUP_ID.0,
        true => ErrorCode::NONE.0,
        false => code_of(&context.node.groups().commit(&request.group_id, &caller, offsets).await),
    };
    let topics = request.topics.into_iter().enumerate().map(|(at, topic)| {
        let partitions = topic.partitions.iter().map(|partition| OffsetCommitResponsePartition {
            partition_index: partition.partition_index,
            error_code: *refused.get(&(at, partition.partition_index)).unwrap_or(&code),
        });
        OffsetCommitResponseTopic { partitions: partitions.collect(), name: topic.name }
    });
    OffsetCommitResponse { throttle_time_ms: 0, topics: topics.collect() }
}

/// How far groups have read.
pub(super) async fn committed(
    context: &Context,
    asked: &Asked,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    // Only the coordinator knows the last commit.
    let confirmed = context.node.groups().confirm().await.map_err(|fault| ErrorCode::from(&fault));
    let read = |group_id: &str, wanted: Option<_>| {
        let allowed = context.may(Action::Describe, Resource::group(group_id)).and(confirmed);
        let are_named = wanted.is_some();
        let mut topics = context.node.meta().read(|state| offsets_of(state, group_id, wanted));
        topics.retain(|topic| are_named || allowed.is_ok() && context.sees(Resource::topic(&topic.name)));
        for topic in &mut topics {
            let Err(code) =
                allowed.and_then(|()| context.may(Action::Describe, Resource::topic(&topic.name)))
            else {
                continue;
            };
            for partition in &mut topic.partitions {
                (partition.error_code, partition.metadata) = (code.0, Some(String::new()));
                (partition.committed_offset, partition.committed_leader_epoch) = (-1, -1);
            }
        }
        (topics, allowed.err().unwrap_or(ErrorCode::NONE).0)
    };
    if asked.version < 8 {
        let (topics, error_code) = read(&request.group_id, request.topics);
        return OffsetFetchResponse { topics, error_code, ..OffsetFetchResponse::default() };
    }
    let groups = once(request.groups, |group| group.group_id.clone()).into_iter().map(|group| {
        let (topics, error_code) = read(&group.group_id, group.topics);
        OffsetFetchResponseGroup { group_id: group.group_id, topics, error_code }
    });
    OffsetFetchResponse { groups: groups.collect(), ..OffsetFetchResponse::default() }
}

/// The offsets that a group has committed: for some partitions, or all that it has.
fn offsets_of(
    state: &MetaState,
    group_id: &str,
    wanted: Option<Vec<OffsetFetchRequestTopic>>,
) -> Vec<OffsetFetchResponseTopic> {
    let none = BTreeMap::new();
    let offsets = state.group(group_id).map_or(&none, |group| &group.offsets);
    let wanted = wanted.unwrap_or_else(|| {
        let of_topic = |id: u32| offsets.range((id, 0)..=(id, u32::MAX)).map(|((_, index), _)| *index as i32);
        let topics = state.topics().map(|(name, topic)| OffsetFetchRequestTopic {
            name: name.to_string(),
            partition_indexes: of_topic(topic.id).collect(),
        });
        topics.filter(|topic| !topic.partition_indexes.is_empty()).collect()
    });
    let partition = |id: Option<u32>, index: i32| {
        let offset = id.and_then(|id| offsets.get(&(id, index as u32)));
        OffsetFetchResponsePartition {
            partition_index: index,
            committed_offset: offset.map_or(-1, |offset| offset.offset),
            committed_leader_epoch: offset.map_or(-1, |offset| offset.leader_epoch),
            metadata: Some(offset.map_or(String::new(), |offset| offset.metadata.clone())),
            error_code: ErrorCode::NONE.0,
        }
    };
    // Each once, since a text can go with an offset. Some clients name a topic more than once, with other partitions.
    let mut seen = BTreeMap::<String, BTreeSet<i32>>::new();
    let topics = wanted.into_iter().map(|topic| {
        let id = state.topic(&topic.name).map(|topic| topic.id);
        // By name: whether there is such a topic may be a secret.
        let seen = seen.entry(topic.name.clone()).or_default();
        let indexes = topic.partition_indexes.into_iter().filter(|index| seen.insert(*index));
        OffsetFetchResponseTopic {
            partitions: indexes.map(|index| partition(id, index)).collect(),
            name: topic.name,
        }
    });
    topics.collect()
}

/// All groups.
pub(super) async fn list(context: &Context, request: ListGroupsRequest) -> ListGroupsResponse {
    // Clients ask all nodes, and put the answers together.
    let is_coordinator = context.node.meta().leading_term().is_some();
    let groups = if is_coordinator { context.node.groups().look_at_all() } else { Vec::new() };
    let groups = groups.into_iter().map(|(group_id, group, state)| ListedGroup {
        group_id,
        protocol_type: group.generation.protocol_type,
        group_state: state.to_string(),
    });
    let is_wanted = |group: &ListedGroup| {
        (request.states_filter.is_empty() || request.states_filter.contains(&group.group_state))
            && context.sees(Resource::group(&group.group_id))
    };
    ListGroupsResponse { groups: groups.filter(is_wanted).collect(), ..ListGroupsResponse::default() }
}

/// Groups with their members.
pub(super) async fn describe(context: &Context, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let is_coordinator = context.node.meta().leading_term().is_some();
    let groups = once(request.groups, String::clone).into_iter().map(|group_id| {
        let denied = context.may(Action::Describe, Resource::group(&group_id)).err();
        if let Some(ErrorCode(error_code)) =
            denied.or((!is_coordinator).then_some(ErrorCode::NOT_COORDINATOR))
        {
            return DescribedGroup { group_id, error_code, ..DescribedGroup::default() };
        }
        let Some((ConsumerGroup { generation, .. }, state)) = context.node.groups().look(&group_id) else {
            return DescribedGroup { group_id, group_state: "Dead".to_string(), ..DescribedGroup::default() };
        };
        let members = generation.members.into_iter().map(|member| DescribedGroupMember {
            member_id: member.id,
            group_instance_id: Some(member.instance_id).filter(|id| !id.is_empty()),
            client_id: member.client_id,
            client_host: member.host,
            member_metadata: Bytes::from(member.metadata),
            member_assignment: Bytes::from(member.assignment),
        });
        DescribedGroup {
            group_state: state.to_string(),
            group_id,
            protocol_type: generation.protocol_type,
            protocol_data: generation.protocol,
            members: members.collect(),
            ..DescribedGroup::default()
        }
    });
    DescribeGroupsResponse { throttle_time_ms: 0, groups: groups.collect() }
}

/// Forgets groups.
pub(super) async fn delete(context: &Context, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group_id in request.groups_names {
        let error_code = match context.may(Action::Delete, Resource::group(&group_id)) {
            Ok(()) => code_of(&context.node.delete_group(&group_id).await),
            Err(code) => code.0,
        };
        results.push(DeletableGroupResult { group_id, error_code });
    }
    DeleteGroupsResponse { throttle_time_ms: 0, results }
}

/// Forgets how far a group has read some partitions.
pub(super) async fn delete_offsets(context: &Context, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    if let Err(code) = context.may(Action::Delete, Resource::group(&request.group_id)) {
        return OffsetDeleteResponse { error_code: code.0, ..OffsetDeleteResponse::default() };
    }
    let ids: Vec<_> = request.topics.iter().map(|topic| consumed(context, &topic.name)).collect();
    let partitions = request.topics.iter().zip(&ids).flat_map(|(topic, id)| {
        topic.partitions.iter().filter_map(|partition| Some((id.ok()?.0, partition.partition_index as u32)))
    });
    let command =
        MetaCommand::DeleteOffsets { group: request.group_id.clone(), partitions: partitions.collect() };
    let deleted = context.node.meta().write(&command).await;
    let topics = request.topics.into_iter().zip(ids).map(|(topic, id)| {
        let code = id.err().unwrap_or(ErrorCode::NONE);
        let partition =
            |partition_index| OffsetDeleteResponsePartition { partition_index, error_code: code.0 };
        let indexes = topic.partitions.into_iter().map(|partition| partition.partition_index);
        OffsetDeleteResponseTopic { partitions: indexes.map(partition).collect(), name: topic.name }
    });
    OffsetDeleteResponse { error_code: code_of(&deleted), throttle_time_ms: 0, topics: topics.collect() }
}
