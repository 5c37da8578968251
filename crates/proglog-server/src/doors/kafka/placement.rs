//! The nodes that clients name for partitions: for new ones, and in reassignments.

use std::collections::{BTreeMap, BTreeSet};

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::placement::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, OngoingPartitionReassignment,
    OngoingTopicReassignment, PartitionOutcome, ReassignablePartition, TopicOutcomes,
};
use proglog_node::access::{Action, Resource};
use proglog_node::meta::{MetaState, Place, REPLICATION_FACTOR, Setting};

use super::Context;
use super::faults::{Because, Coded, Failure};
use super::repeats::repeated;

fn check_nodes(context: &Context, named: &[i32]) -> Result<Vec<u64>, Failure> {
    let stays = |state: &MetaState, id: i32| {
        state.nodes().get(&(id as u64)).map_or(id == context.node_id(), |node| !node.is_leaving)
    };
    let reason =
        if let Some(id) = named.iter().find(|id| !context.node.meta().read(|state| stays(state, **id))) {
            format!("there is no node {id}, or it leaves")
        } else if let Some(id) = repeated(named).first() {
            format!("node {id} is named twice")
        } else if let Err(fault) =
            Setting::of(REPLICATION_FACTOR).and_then(|count| count.normal(&named.len().to_string()))
        {
            fault.to_string()
        } else {
            return Ok(named.iter().map(|id| *id as u64).collect());
        };
    Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT.because(reason))
}

/// Checks the nodes of new partitions, each of which must have `count`.
pub(super) fn check_assignment<'a>(
    context: &Context,
    is_complete: bool,
    count: usize,
    named: impl Iterator<Item = &'a Vec<i32>>,
) -> Result<Vec<Vec<u64>>, Failure> {
    let all = named.map(|named| check_nodes(context, named)).collect::<Result<Vec<_>, _>>()?;
    let alive =
        |nodes: &[u64]| nodes.iter().filter(|node| context.node.membership().is_alive(**node)).count();
    let reason = if !is_complete {
        "each new partition must be assigned once".to_string()
    } else if all.iter().any(|nodes| nodes.len() != count) {
        format!("each partition must have {count} replicas, as the first one has")
    } else if let Some(nodes) = all.iter().find(|nodes| alive(nodes) <= count / 2) {
        format!("no majority of the nodes {nodes:?} is up")
    } else {
        return Ok(all);
    };
    Err(ErrorCode::INVALID_REPLICA_ASSIGNMENT.because(reason))
}

pub(super) fn outcome<T>(partition_index: i32, result: &Result<T, Failure>) -> PartitionOutcome {
    let (error_code, error_message) = Failure::fields(result);
    PartitionOutcome { partition_index, error_code, error_message }
}

/// Begins and cancels reassignments, all sound ones in one step.
pub(super) async fn reassign(
    context: &Context,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let (allowed, may_resize) =
        (context.may(Action::Alter, Resource::CLUSTER), request.allow_replication_factor_change);
    let (mut responses, mut targets) = (Vec::new(), BTreeMap::new());
    for topic in request.topics {
        let partitions = topic.partitions.iter().map(|asked| {
            let checked = allowed
                .map_err(Failure::from)
                .and_then(|()| check_target(context, &topic.name, asked, may_resize));
            outcome(asked.partition_index, &checked.map(|(place, to)| targets.insert(place, to)))
        });
        responses.push(TopicOutcomes { partitions: partitions.collect(), name: topic.name });
    }
    let written = context.node.admin().reassign(targets).await.map_err(Failure::from);
    let (error_code, error_message) = Failure::fields(&allowed.map_err(Failure::from).and(written));
    let sound = responses
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
        .filter(|one| one.error_code == ErrorCode::NONE.0);
    sound.for_each(|one| one.error_code = error_code);
    AlterPartitionReassignmentsResponse {
        throttle_time_ms: 0,
        allow_replication_factor_change: may_resize,
        error_code,
        error_message,
        responses,
    }
}

fn check_target(
    context: &Context,
    topic: &str,
    asked: &ReassignablePartition,
    may_resize: bool,
) -> Result<(Place, Option<Vec<u64>>), Failure> {
    let place = context
        .node
        .replicas()
        .find(topic, asked.partition_index, |topic| topic.id)
        .map_err(|fault| fault.code())?;
    let (is_moving, count) = context
        .node
        .meta()
        .read(|state| (state.reassignments().contains_key(&place), state.replica_count(place)));
    match asked.replicas.as_ref().map(|named| check_nodes(context, named)).transpose()? {
        None if !is_moving => Err(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS.into()),
        Some(to) if to.len() != count && !may_resize => {
            Err(ErrorCode::INVALID_REPLICATION_FACTOR.because(format!("the partition has {count} replicas")))
        }
        target => Ok((place, target)),
    }
}

fn ids(nodes: impl IntoIterator<Item = u64>) -> Vec<i32> {
    nodes.into_iter().map(|node| node as i32).collect()
}

/// The reassignments that have not ended.
pub(super) async fn list(
    context: &Context,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    if let Err(ErrorCode(error_code)) = context.may(Action::Describe, Resource::CLUSTER) {
        return ListPartitionReassignmentsResponse { error_code, ..Default::default() };
    }
    let named = request
        .topics
        .iter()
        .flatten()
        .flat_map(|topic| topic.partitions.iter().map(|index| (topic.name.as_str(), *index)));
    let (named, mut topics) = (BTreeSet::from_iter(named), BTreeMap::<_, Vec<_>>::new());
    context.node.meta().read(|state| {
        for ((id, number), moving) in state.reassignments() {
            let (name, partition_index) = (state.name_of(*id).unwrap_or_default(), *number as i32);
            if request.topics.is_none() || named.contains(&(name, partition_index)) {
                topics.entry(name.to_string()).or_default().push(OngoingPartitionReassignment {
                    partition_index,
                    replicas: ids(moving.nodes()),
                    adding_replicas: ids(moving.adding()),
                    removing_replicas: ids(moving.removing()),
                });
            }
        }
    });
    let topics = topics.into_iter().map(|(name, partitions)| OngoingTopicReassignment { name, partitions });
    ListPartitionReassignmentsResponse { topics: topics.collect(), ..Default::default() }
}
