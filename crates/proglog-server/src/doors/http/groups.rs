//! Consumer groups: their members and lag, and changes to their offsets.

use std::collections::BTreeMap;

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use proglog_kafka::protocol::groups::{ConsumerProtocolAssignment, decode_said};
use proglog_node::access::{Action, Caller, Denied, Resource};
use proglog_node::api::{
    DeleteOffsets, DeletedOffsets, GroupChange, GroupDescription, GroupInfo, GroupList, GroupOffset,
    GroupOverview, GroupPartition, GroupSummary, MemberInfo, OffsetChanges, ResetOffsets, ShareUsage,
};
use proglog_node::groups::{SHARE, group_type};
use proglog_node::meta::{GroupMember, MetaError, Refused};
use proglog_node::node::{LAG_REQUEST_TIME, Node, OffsetError, TopicFault, TopicLag};

use super::{Answer, Called, Failed, Shared};

impl From<OffsetError> for Failed {
    fn from(error: OffsetError) -> Self {
        let status = match error {
            OffsetError::Meta(error) => return error.into(),
            OffsetError::Partition(fault) => return TopicFault::from(fault).into(),
            OffsetError::Invalid(_) => StatusCode::BAD_REQUEST,
            OffsetError::NoOffset { .. } => StatusCode::NOT_FOUND,
            OffsetError::Subscribed { .. } => StatusCode::CONFLICT,
            OffsetError::Unavailable { .. } => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failed(status, error.to_string())
    }
}

/// The lag of one group or of all, in the topics that the caller may describe.
async fn visible_lags(node: &Node, caller: &Caller, only: Option<&str>) -> Vec<TopicLag> {
    let mut lags = node.admin().consumer_lags(only, LAG_REQUEST_TIME).await;
    lags.retain(|lag| node.authorizer().permits(caller, Action::Describe, Resource::topic(&lag.topic)));
    lags
}

pub(super) async fn list(State(context): Shared, Extension(caller): Called) -> Json<GroupList> {
    let node = &context.node;
    let mut totals = BTreeMap::<String, (u64, u64, ShareUsage)>::new();
    for lag in visible_lags(node, &caller, None).await {
        let (records, unknown, usage) = totals.entry(lag.group).or_default();
        *unknown += lag.omitted as u64;
        for partition in lag.partitions {
            usage.add(partition.usage.unwrap_or_default());
            match partition.backlog {
                Some(backlog) => *records += backlog.records,
                None => *unknown += 1,
            }
        }
    }
    let mut groups = node.groups().look_at_all();
    groups.retain(|(name, ..)| node.authorizer().permits(&caller, Action::Describe, Resource::group(name)));
    let groups = groups.into_iter().map(|(name, group, state)| {
        let (lag, unknown_partitions, usage) = totals.get(&name).copied().unwrap_or_default();
        let kind = node.meta().read(|state| group_type(state, &name));
        let (group_type, usage) = (Some(kind.to_string()), (kind == SHARE).then_some(usage));
        let (state, members) = (state.to_string(), group.generation.members.len() as u32);
        GroupOverview {
            summary: GroupSummary { name, state, members, lag },
            unknown_partitions,
            group_type,
            usage,
        }
    });
    Json(GroupList { groups: groups.collect() })
}

fn member_info(member: &GroupMember) -> MemberInfo {
    let assignment = decode_said::<ConsumerProtocolAssignment>(member.assignment.clone().into());
    let partitions = assignment.assigned_partitions.iter().flat_map(|of_topic| {
        of_topic.partitions.iter().map(|partition| format!("{}/{partition}", of_topic.topic))
    });
    MemberInfo {
        id: member.id.clone(),
        client_id: member.client_id.clone(),
        host: member.host.trim_start_matches('/').to_string(),
        partitions: partitions.collect(),
    }
}

pub(super) async fn describe(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
) -> Answer<GroupDescription> {
    let found = context.node.groups().look(&name);
    let (group, state) = found.ok_or_else(|| MetaError::Refused(Refused::NoGroup(name.clone())))?;
    let lags = visible_lags(&context.node, &caller, Some(&name)).await;
    let partitions: Vec<GroupPartition> = lags.iter().flat_map(TopicLag::rows).collect();
    // The released list has only committed offsets, and cannot say that a lag is unknown.
    let offsets = partitions.iter().filter_map(|row| {
        let (topic, partition) = (row.topic.clone(), row.partition);
        Some(GroupOffset { topic, partition, offset: row.offset?, lag: row.lag.unwrap_or(0) })
    });
    let members = group.generation.members.iter().map(member_info).collect();
    let (kind, mut subscriptions) = context.node.meta().read(|state| {
        let shared = state.assigned_groups().get(&name).filter(|_| state.is_share_group(&name));
        let members = shared.into_iter().flat_map(|group| &group.members);
        let topics =
            members.map(|(id, member)| (id.clone(), Vec::from_iter(member.subscription.topics.clone())));
        (group_type(state, &name), topics.collect::<BTreeMap<_, _>>())
    });
    for topics in subscriptions.values_mut() {
        topics.retain(|topic| {
            context.node.authorizer().permits(&caller, Action::Describe, Resource::topic(topic))
        });
    }
    let info = GroupInfo { name, state: state.to_string(), members, offsets: offsets.collect() };
    Ok(Json(GroupDescription {
        info,
        partitions: Some(partitions),
        group_type: Some(kind.to_string()),
        subscriptions,
    }))
}

pub(super) async fn set_offsets(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
    change: Result<Json<GroupChange>, JsonRejection>,
) -> Answer<GroupDescription> {
    let Json(GroupChange { offsets }) = change?;
    for offset in &offsets {
        context.node.authorizer().authorize(&caller, Action::Consume, Resource::topic(&offset.topic))?;
    }
    context.node.admin().set_offsets(&name, &offsets).await?;
    describe(State(context), Extension(caller), Path(name)).await
}

/// A change needs Kafka's ACLs: `action` on the group, and `consume` on the topic. A dry run needs only `describe` on both.
fn authorize_change(
    node: &Node,
    caller: &Caller,
    (action, group): (Action, &str),
    topic: &str,
    dry_run: bool,
) -> Result<(), Denied> {
    let (on_group, on_topic) =
        if dry_run { (Action::Describe, Action::Describe) } else { (action, Action::Consume) };
    node.authorizer().authorize(caller, on_group, Resource::group(group))?;
    node.authorizer().authorize(caller, on_topic, Resource::topic(topic))
}

pub(super) async fn reset(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
    request: Result<Json<ResetOffsets>, JsonRejection>,
) -> Answer<OffsetChanges> {
    let Json(request) = request?;
    authorize_change(&context.node, &caller, (Action::Consume, &name), &request.topic, request.dry_run)?;
    Ok(Json(context.node.admin().reset_offsets(&name, &request).await?))
}

pub(super) async fn delete_offsets(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
    request: Result<Json<DeleteOffsets>, JsonRejection>,
) -> Answer<DeletedOffsets> {
    let Json(request) = request?;
    authorize_change(&context.node, &caller, (Action::Delete, &name), &request.topic, request.dry_run)?;
    Ok(Json(context.node.admin().delete_topic_offsets(&name, &request).await?))
}

pub(super) async fn delete(State(context): Shared, Path(name): Path<String>) -> Result<StatusCode, Failed> {
    context.node.admin().delete_group(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}
