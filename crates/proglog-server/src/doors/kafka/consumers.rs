//! Consumer groups whose partitions the server assigns (KIP-848).

use std::collections::BTreeSet;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::consumers::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, DescribedAssignment, DescribedGroup, DescribedMember,
    DescribedPartitions, OwnedPartitions,
};
use proglog_node::access::{Action, Resource};
use proglog_node::groups::{ASSIGNORS, Heartbeat, JOINS, PAUSES, by_topic};
use proglog_node::meta::{AssignedMember, Place};

use super::faults::{Because, Coded, Failure};
use super::groups::ID_BYTES_MAX;
use super::repeats::once;
use super::{Asked, Context};

/// From this version on, a member chooses its id.
const OWN_ID: i16 = 1;
/// A member that waits for partitions asks this often.
const WAITING_INTERVAL_MS: i32 = 500;
/// The types of members, by the protocol that they speak.
const CLASSIC: i8 = 0;
const CONSUMER: i8 = 1;

pub(super) async fn heartbeat(
    context: &Context,
    asked: &Asked,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let heard = hear(context, asked, request).await;
    let (error_code, error_message) = Failure::fields(&heard);
    ConsumerGroupHeartbeatResponse { error_code, error_message, ..heard.unwrap_or_default() }
}

fn check(request: &ConsumerGroupHeartbeatRequest) -> Result<(), &'static str> {
    let mut ids = [&request.group_id, &request.member_id]
        .into_iter()
        .chain(&request.instance_id)
        .chain(&request.rack_id);
    let has_topics = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    match request.member_epoch {
        _ if ids.any(|id| id.trim().is_empty() || id.len() > ID_BYTES_MAX) => {
            Err("an id is empty or too long")
        }
        JOINS if request.rebalance_timeout_ms < 0 || !has_topics => {
            Err("a member that joins names its topics and its rebalance timeout")
        }
        JOINS if request.topic_partitions != Some(Vec::new()) => {
            Err("a member that joins has an empty list of partitions")
        }
        PAUSES if request.instance_id.is_none() => {
            Err("only a member with an instance id can leave for a while")
        }
        ..PAUSES => Err("there is no such epoch"),
        _ => Ok(()),
    }
}

async fn hear(
    context: &Context,
    asked: &Asked,
    mut request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Failure> {
    context.may(Action::Consume, Resource::group(&request.group_id))?;
    request
        .subscribed_topic_names
        .iter()
        .flatten()
        .try_for_each(|name| context.may(Action::Describe, Resource::topic(name)))?;
    if asked.version < OWN_ID && request.member_epoch == JOINS && request.member_id.is_empty() {
        let runtime = &context.node.env().runtime;
        request.member_id = format!("{:016x}{:016x}", runtime.random(), runtime.random());
    }
    check(&request).map_err(|reason| ErrorCode::INVALID_REQUEST.because(reason))?;
    if request.server_assignor.as_deref().is_some_and(|name| !ASSIGNORS.contains(&name)) {
        return Err(
            ErrorCode::UNSUPPORTED_ASSIGNOR.because(format!("the assignors are {}", ASSIGNORS.join(" and ")))
        );
    }
    let places = |owned: OwnedPartitions| {
        let topic = context.topic_id(owned.topic_id);
        owned.partitions.into_iter().filter_map(move |number| Some((topic?, number as u32)))
    };
    let beat = Heartbeat {
        member_id: request.member_id.clone(),
        epoch: request.member_epoch,
        instance_id: request.instance_id,
        rack: request.rack_id,
        client_id: asked.client_id.clone(),
        host: format!("/{}", context.caller.address.ip()),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        topics: request.subscribed_topic_names.map(BTreeSet::from_iter),
        pattern: request.subscribed_topic_regex,
        assignor: request.server_assignor,
        owned: request.topic_partitions.map(|owned| owned.into_iter().flat_map(places).collect()),
    };
    let heard =
        context.node.groups().hear(&request.group_id, beat, |name| context.sees(Resource::topic(name))).await;
    let heard = heard.map_err(|fault| fault.code().because(fault))?;
    let assignment = heard.partitions.map(|places| {
        let topics = assignment(context, &places).topic_partitions.into_iter();
        let owned = topics
            .map(|DescribedPartitions { topic_id, partitions, .. }| OwnedPartitions { topic_id, partitions });
        Box::new(Assignment { topic_partitions: owned.collect() })
    });
    let session = context.node.admin().defaults().consumer_session();
    let interval = context
        .node
        .meta()
        .read(|state| state.group_settings(&request.group_id).consumer_heartbeat_interval(session));
    let heartbeat_interval_ms = match interval.as_millis() as i32 {
        _ if heard.epoch < JOINS => 0,
        usual if heard.is_waiting => usual.min(WAITING_INTERVAL_MS),
        usual => usual,
    };
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(request.member_id),
        member_epoch: heard.epoch,
        heartbeat_interval_ms,
        assignment,
        ..Default::default()
    })
}

fn assignment<'a>(context: &Context, places: impl IntoIterator<Item = &'a Place>) -> DescribedAssignment {
    let topics = context.node.meta().read(|state| by_topic(state, places)).into_iter();
    let topics = topics.map(|(id, topic_name, partitions)| DescribedPartitions {
        topic_id: context.topic_uuid(id),
        topic_name,
        partitions,
    });
    DescribedAssignment { topic_partitions: topics.collect() }
}

pub(super) async fn describe(
    context: &Context,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let groups = once(request.group_ids, String::clone).into_iter().map(|group_id| {
        let found = described(context, &group_id);
        let (error_code, error_message) = Failure::fields(&found);
        let authorized_operations =
            context.operations(request.include_authorized_operations, Resource::group(&group_id));
        DescribedGroup {
            error_code,
            error_message,
            group_id,
            authorized_operations,
            ..found.unwrap_or_default()
        }
    });
    ConsumerGroupDescribeResponse { throttle_time_ms: 0, groups: groups.collect() }
}

fn described(context: &Context, id: &str) -> Result<DescribedGroup, Failure> {
    context.may(Action::Describe, Resource::group(id))?;
    context.node.meta().coordinating_term().ok_or(ErrorCode::NOT_COORDINATOR)?;
    context.node.groups().check_not_share(id)?;
    let group = context.node.meta().read(|state| state.assigned_groups().get(id).cloned());
    let group = group.ok_or_else(|| {
        ErrorCode::GROUP_ID_NOT_FOUND.because("the group does not exist, or uses the classic protocol")
    })?;
    let (group_state, assignor_name) = (group.state().to_string(), group.assignor().to_string());
    let member = |(member_id, member): (String, AssignedMember)| DescribedMember {
        member_id,
        instance_id: member.instance_id,
        rack_id: member.rack,
        member_epoch: member.epoch,
        client_id: member.client_id,
        client_host: member.host,
        subscribed_topic_names: member.subscription.topics.into_iter().collect(),
        subscribed_topic_regex: Some(member.subscription.pattern),
        assignment: assignment(
            context,
            BTreeSet::from_iter(member.granted.keys().chain(member.revoked.keys())),
        ),
        target_assignment: assignment(context, &member.target),
        member_type: if member.classic.is_some() { CLASSIC } else { CONSUMER },
    };
    let members: Vec<_> = group.members.into_iter().map(member).collect();
    let topics = members
        .iter()
        .flat_map(|one| [&one.assignment, &one.target_assignment])
        .flat_map(|one| &one.topic_partitions);
    topics
        .into_iter()
        .try_for_each(|topic| context.may(Action::Describe, Resource::topic(&topic.topic_name)))?;
    Ok(DescribedGroup {
        group_state,
        group_epoch: group.epoch,
        assignment_epoch: group.epoch,
        assignor_name,
        members,
        ..Default::default()
    })
}
