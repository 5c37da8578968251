//! Consumer groups and their members.

use std::time::Duration;

use bytes::Bytes;
use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember, LeaveGroupRequest, LeaveGroupResponse,
    ListGroupsRequest, ListGroupsResponse, ListedGroup, MemberIdentity, MemberResponse, SyncGroupRequest,
    SyncGroupResponse,
};
use proglog_node::access::{Action, Resource};
use proglog_node::groups::{Assigned, Caller, GroupFault, Joined, Joining, group_type};
use proglog_node::meta::ConsumerGroup;

use super::faults::{Coded, code_of};
use super::repeats::once;
use super::{Asked, Context};
use crate::doors::context::stopping;

/// From this version on, a new member is first told its id, and joins with it.
const JOIN_WITH_RETURN: i16 = 4;
/// From this version on, a leader understands that it has nothing to share out.
const JOIN_WITH_SKIP: i16 = 9;
/// From this version on, it is an error to ask for a group that there is not.
const DESCRIBE_WITH_NOT_FOUND: i16 = 6;
/// The longest time that a member can be silent, as in Kafka.
pub(super) const SESSION_MAX_MS: i32 = 30 * 60 * 1000;

/// The longest id of a group or member: what older versions of answers can hold.
pub(super) const ID_BYTES_MAX: usize = i16::MAX as usize;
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

/// Decides whether the client may do something with a group that can have members.
pub(super) fn check_group(context: &Context, action: Action, id: &str) -> Result<(), ErrorCode> {
    context.may(action, Resource::group(id))?;
    if (1..=ID_BYTES_MAX).contains(&id.len()) { Ok(()) } else { Err(ErrorCode::INVALID_GROUP_ID) }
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
    if let Err(code) = check_group(context, Action::Consume, &request.group_id) {
        return refused(code, String::new());
    }
    let is_too_long = |text: &str| text.len() > ID_BYTES_MAX;
    if request.group_instance_id.as_deref().is_some_and(is_too_long) {
        return refused(ErrorCode::INVALID_GROUP_ID, String::new());
    }
    let said = request.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len());
    if request.protocols.len() > PROTOCOLS_MAX || said.sum::<usize>() > MEMBER_BYTES_MAX {
        return refused(ErrorCode::INVALID_REQUEST, request.member_id);
    }
    if !(context.node.admin().defaults().session_min_ms..=SESSION_MAX_MS)
        .contains(&request.session_timeout_ms)
    {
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
        Err(fault) => refused(fault.code(), request.member_id),
    }
}

/// Brings the partitions of all members from the leader, or asks for one's own.
pub(super) async fn sync(context: &Context, request: SyncGroupRequest) -> SyncGroupResponse {
    if let Err(code) = check_group(context, Action::Consume, &request.group_id) {
        return SyncGroupResponse { error_code: code.0, ..SyncGroupResponse::default() };
    }
    let caller = Caller {
        member_id: &request.member_id,
        instance_id: request.group_instance_id.as_deref(),
        generation: request.generation_id,
    };
    let assignments =
        request.assignments.into_iter().map(|assignment| (assignment.member_id, assignment.assignment));
    let protocol = (request.protocol_type.as_deref(), request.protocol_name.as_deref());
    let assigned = context.node.groups().sync(&request.group_id, &caller, protocol, assignments.collect());
    match unless_stopping(context, assigned).await {
        Ok(Assigned { protocol_type, protocol, assignment }) => SyncGroupResponse {
            protocol_type: Some(protocol_type),
            protocol_name: Some(protocol),
            assignment,
            ..SyncGroupResponse::default()
        },
        Err(fault) => SyncGroupResponse { error_code: fault.code().0, ..SyncGroupResponse::default() },
    }
}

/// Notes that a member lives.
pub(super) async fn heartbeat(context: &Context, request: HeartbeatRequest) -> HeartbeatResponse {
    if let Err(code) = check_group(context, Action::Consume, &request.group_id) {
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
    if let Err(code) = check_group(context, Action::Consume, &request.group_id) {
        return LeaveGroupResponse { error_code: code.0, ..LeaveGroupResponse::default() };
    }
    let groups = context.node.groups();
    if asked.version < 3 {
        let left = groups.leave(&request.group_id, &request.member_id, None).await;
        return LeaveGroupResponse { error_code: code_of(&left), ..LeaveGroupResponse::default() };
    }
    let mut members = Vec::with_capacity(request.members.len());
    for MemberIdentity { member_id, group_instance_id, .. } in request.members {
        let left = groups.leave(&request.group_id, &member_id, group_instance_id.as_deref()).await;
        // Clients retry only after an error of the whole request.
        if matches!(left, Err(GroupFault::Elsewhere | GroupFault::Unavailable)) {
            return LeaveGroupResponse { error_code: code_of(&left), ..LeaveGroupResponse::default() };
        }
        members.push(MemberResponse { member_id, group_instance_id, error_code: code_of(&left) });
    }
    LeaveGroupResponse { members, ..LeaveGroupResponse::default() }
}

/// All groups.
pub(super) async fn list(context: &Context, request: ListGroupsRequest) -> ListGroupsResponse {
    let groups = match context.answers_lists() {
        Ok(true) => context.node.groups().look_at_all(),
        Ok(false) => Vec::new(),
        Err(ErrorCode(error_code)) => {
            return ListGroupsResponse { error_code, ..ListGroupsResponse::default() };
        }
    };
    let groups = groups.into_iter().map(|(group_id, group, state)| ListedGroup {
        group_type: context.node.meta().read(|state| group_type(state, &group_id)).to_string(),
        group_id,
        protocol_type: group.generation.protocol_type,
        group_state: state.to_string(),
    });
    let passes = |filter: &[String], word: &str| {
        filter.is_empty() || filter.iter().any(|one| one.trim().eq_ignore_ascii_case(word))
    };
    let is_wanted = |group: &ListedGroup| {
        passes(&request.states_filter, &group.group_state)
            && passes(&request.types_filter, &group.group_type)
            && context.sees(Resource::group(&group.group_id))
    };
    ListGroupsResponse { groups: groups.filter(is_wanted).collect(), ..ListGroupsResponse::default() }
}

/// Groups with their members.
pub(super) async fn describe(
    context: &Context,
    asked: &Asked,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let is_coordinator = context.node.meta().coordinating_term().is_some();
    let groups = once(request.groups, String::clone).into_iter().map(|group_id| {
        let denied = context.may(Action::Describe, Resource::group(&group_id)).err();
        if let Some(ErrorCode(error_code)) =
            denied.or((!is_coordinator).then_some(ErrorCode::NOT_COORDINATOR))
        {
            return DescribedGroup { group_id, error_code, ..DescribedGroup::default() };
        }
        let groups = context.node.groups();
        let found = groups.check_not_share(&group_id).ok().and_then(|()| groups.look(&group_id));
        let (ConsumerGroup { generation, .. }, state) = found.unwrap_or((ConsumerGroup::default(), "Dead"));
        if state == "Dead" && asked.version >= DESCRIBE_WITH_NOT_FOUND {
            let (error_code, error_message) = (
                ErrorCode::GROUP_ID_NOT_FOUND.0,
                Some(format!("there is no consumer group {group_id:.200}")),
            );
            return DescribedGroup {
                group_id,
                error_code,
                error_message,
                group_state: state.to_string(),
                ..DescribedGroup::default()
            };
        }
        // Until then, the protocol may become another one.
        let is_stable = state == "Stable";
        let members = generation.members.into_iter().map(|member| DescribedGroupMember {
            member_id: member.id,
            group_instance_id: Some(member.instance_id).filter(|id| !id.is_empty()),
            client_id: member.client_id,
            client_host: member.host,
            member_metadata: if is_stable { member.metadata.into() } else { Bytes::new() },
            member_assignment: Bytes::from(member.assignment),
        });
        DescribedGroup {
            authorized_operations: context
                .operations(request.include_authorized_operations, Resource::group(&group_id)),
            group_state: state.to_string(),
            group_id,
            protocol_type: generation.protocol_type,
            protocol_data: if is_stable { generation.protocol } else { String::new() },
            members: members.collect(),
            ..DescribedGroup::default()
        }
    });
    DescribeGroupsResponse { throttle_time_ms: 0, groups: groups.collect() }
}

/// Forgets groups.
pub(super) async fn delete(context: &Context, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group_id in once(request.groups_names, String::clone) {
        let error_code = match context.may(Action::Delete, Resource::group(&group_id)) {
            Ok(()) => code_of(&context.node.admin().delete_group(&group_id).await),
            Err(code) => code.0,
        };
        results.push(DeletableGroupResult { group_id, error_code, error_message: None });
    }
    DeleteGroupsResponse { throttle_time_ms: 0, results }
}
