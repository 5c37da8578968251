//! Making, growing and deleting topics, and deleting their records.

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreatePartitionsRequest,
    CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult, CreateTopicsRequest,
    CreateTopicsResponse, DeletableTopicResult, DeleteRecordsPartition, DeleteRecordsPartitionResult,
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult, DeleteTopicState,
    DeleteTopicsRequest, DeleteTopicsResponse,
};
use proglog_node::access::{Action, Resource};
use proglog_node::meta::{REPLICATION_FACTOR, Topic};

use super::Context;
use super::batching::{Demand, answer_in_batches};
use super::faults::{Because, Coded, Failure};
use super::placement::check_assignment;
use super::repeats::{keep_last, once, repeated};
use super::settings::of_topic;

/// Nobody can know which entry is meant, so none is carried out.
fn named_twice() -> Failure {
    ErrorCode::INVALID_REQUEST.because("the request names the topic twice")
}

fn node_count(context: &Context) -> usize {
    context.node.meta().read(|state| state.nodes().len().max(1))
}

/// Makes topics.
pub(super) async fn create(context: &Context, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let twice = &repeated(request.topics.iter().map(|topic| topic.name.clone()));
    let demand = |wanted: &CreatableTopic| {
        if request.validate_only { Demand::default() } else { demand_of(context, wanted) }
    };
    let answer = |wanted: CreatableTopic| async move {
        let name = wanted.name.clone();
        let made = if twice.contains(&name) {
            Err(named_twice())
        } else {
            create_one(context, wanted, request.validate_only).await
        };
        let (error_code, error_message) = Failure::fields_of_topic(&made, request.timeout_ms);
        let made = made.map(|topic| made_topic(context, &topic, request.validate_only)).unwrap_or_default();
        CreatableTopicResult { name, error_code, error_message, ..made }
    };
    let topics =
        answer_in_batches(context, once(request.topics, |topic| topic.name.clone()), demand, answer).await;
    CreateTopicsResponse { throttle_time_ms: 0, topics }
}

fn partition_count(context: &Context, wanted: &CreatableTopic) -> u32 {
    match (wanted.assignments.len(), wanted.num_partitions) {
        (0, -1) => context.node.admin().defaults().partitions,
        (0, count) => count.max(0) as u32,
        (count, _) => count as u32,
    }
}

fn demand_of(context: &Context, wanted: &CreatableTopic) -> Demand {
    let bytes = wanted.configs.iter().map(|it| it.name.len() + it.value.as_ref().map_or(0, String::len));
    Demand::of_new_topic(context, &wanted.name, partition_count(context, wanted), bytes.sum())
}

async fn create_one(context: &Context, wanted: CreatableTopic, only_check: bool) -> Result<Topic, Failure> {
    let partitions = partition_count(context, &wanted);
    let CreatableTopic { name, num_partitions, mut replication_factor, mut assignments, configs } = wanted;
    context.may(Action::Create, Resource::topic(&name))?;
    // First, since programs make their topics at each start, and pass over only this error.
    if context.node.meta().read(|state| state.topic(&name).is_some()) {
        return Err(ErrorCode::TOPIC_ALREADY_EXISTS.because(format!("topic {name} exists already")));
    }
    let mut settings = Vec::with_capacity(configs.len() + 1);
    for config in configs {
        let missing = || ErrorCode::INVALID_CONFIG.because(format!("{:.200} has no value", config.name));
        let value = config.value.ok_or_else(missing)?;
        settings.push((config.name, value));
    }
    let mut nodes = Vec::new();
    // -1 stands for the default.
    match (assignments.len(), num_partitions, replication_factor) {
        (0, _, _) => {}
        (count, -1, -1) => {
            assignments.sort_by_key(|assignment| assignment.partition_index);
            let is_complete =
                assignments.iter().map(|assignment| assignment.partition_index).eq(0..count as i32);
            let named = assignments.iter().map(|assignment| &assignment.broker_ids);
            nodes = check_assignment(context, is_complete, assignments[0].broker_ids.len(), named)?;
            replication_factor = nodes[0].len() as i16;
        }
        _ => {
            return Err(ErrorCode::INVALID_REQUEST
                .because("beside an assignment, the numbers of partitions and replicas must be -1"));
        }
    }
    match (replication_factor, node_count(context)) {
        // What one node has alone is copied when others join.
        (-1, _) | (1, 1) => {}
        (replicas @ 1.., nodes) if replicas as usize <= nodes => {
            settings.push((REPLICATION_FACTOR.to_string(), replicas.to_string()))
        }
        (replicas, nodes) => {
            let reason = format!("{replicas} replicas need as many nodes, and there are {nodes}");
            return Err(ErrorCode::INVALID_REPLICATION_FACTOR.because(reason));
        }
    }
    Ok(context.node.admin().create_topic(&name, partitions, nodes, settings, only_check).await?)
}

fn made_topic(context: &Context, topic: &Topic, only_check: bool) -> CreatableTopicResult {
    let configs = of_topic(topic).map(|shown| CreatableTopicConfigs {
        name: shown.name,
        value: shown.value,
        config_source: shown.config_source,
        ..CreatableTopicConfigs::default()
    });
    CreatableTopicResult {
        topic_id: if only_check { 0 } else { context.topic_uuid(topic.id) },
        num_partitions: topic.partitions as i32,
        replication_factor: topic.replicas.first().map_or(1, Vec::len) as i16,
        configs: Some(configs.collect()),
        ..CreatableTopicResult::default()
    }
}

/// Deletes topics.
pub(super) async fn delete(context: &Context, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name =
        request.topic_names.into_iter().map(|name| DeleteTopicState { name: Some(name), topic_id: 0 });
    let with_name = |asked: DeleteTopicState| {
        let name = match (&asked.name, asked.topic_id) {
            (Some(name), 0) => Ok(name.clone()),
            (None, id @ 1..) => context.topic_name(id).map_err(Failure::from),
            _ => Err(ErrorCode::INVALID_REQUEST.because("a topic is named either by its name or by its id")),
        };
        (asked, name)
    };
    let wanted: Vec<_> = by_name.chain(request.topics).map(with_name).collect();
    let twice = &repeated(wanted.iter().filter_map(|(_, name)| name.clone().ok()));
    let wanted = once(wanted, |(asked, name)| name.clone().map_err(|_| (asked.topic_id, asked.name.clone())));
    let answer = |(asked, name): (DeleteTopicState, Result<String, Failure>)| async move {
        let deleted = match name {
            Ok(name) if twice.contains(&name) => Err(named_twice()),
            Ok(name) => delete_one(context, name, asked.topic_id).await,
            Err(failure) => Err(failure),
        };
        let (error_code, error_message) = Failure::fields_of_topic(&deleted, request.timeout_ms);
        let DeleteTopicState { name, topic_id } = deleted.unwrap_or(asked);
        DeletableTopicResult { name, topic_id, error_code, error_message }
    };
    let responses = answer_in_batches(context, wanted, |_| Demand::default(), answer).await;
    DeleteTopicsResponse { throttle_time_ms: 0, responses }
}

async fn delete_one(context: &Context, name: String, asked_id: u128) -> Result<DeleteTopicState, Failure> {
    context.may(Action::Delete, Resource::topic(&name))?;
    let topic_id =
        context.node.meta().read(|state| state.topic(&name).map_or(0, |topic| context.topic_uuid(topic.id)));
    if ![0, topic_id].contains(&asked_id) {
        // It was made again while others were deleted.
        return Err(ErrorCode::UNKNOWN_TOPIC_ID.into());
    }
    context.node.delete_topic(&name).await?;
    Ok(DeleteTopicState { name: Some(name), topic_id })
}

/// Gives topics more partitions.
pub(super) async fn add_partitions(
    context: &Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let twice = repeated(request.topics.iter().map(|topic| topic.name.clone()));
    let mut results = Vec::new();
    for topic in once(request.topics, |topic| topic.name.clone()) {
        let grown = if twice.contains(&topic.name) {
            Err(named_twice())
        } else {
            grow(context, &topic, request.validate_only).await
        };
        let (error_code, error_message) = Failure::fields_of_topic(&grown, request.timeout_ms);
        results.push(CreatePartitionsTopicResult { name: topic.name, error_code, error_message });
    }
    CreatePartitionsResponse { throttle_time_ms: 0, results }
}

async fn grow(context: &Context, topic: &CreatePartitionsTopic, only_check: bool) -> Result<(), Failure> {
    context.may(Action::Alter, Resource::topic(&topic.name))?;
    let count = topic.count.max(0) as u32;
    let found = context.node.meta().read(|state| {
        state.topic(&topic.name).map(|topic| (topic.partitions, state.replica_count((topic.id, 0))))
    });
    let nodes = match topic.assignments.as_ref().zip(found) {
        Some((named, (has, replicas))) if count > has => check_assignment(
            context,
            named.len() == (count - has) as usize,
            replicas,
            named.iter().map(|one| &one.broker_ids),
        )?,
        _ => Vec::new(),
    };
    Ok(context.node.admin().add_partitions(&topic.name, count, nodes, only_check).await?)
}

/// Deletes records before an offset.
pub(super) async fn delete_records(
    context: &Context,
    mut request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    keep_last(
        &mut request.topics,
        |topic| (topic.name.clone(), &mut topic.partitions),
        |asked| asked.partition_index,
    );
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for asked in topic.partitions {
            let trimmed = trim(context, &topic.name, &asked).await;
            partitions.push(DeleteRecordsPartitionResult {
                partition_index: asked.partition_index,
                error_code: trimmed.err().unwrap_or(ErrorCode::NONE).0,
                low_watermark: trimmed.unwrap_or(-1),
            });
        }
        topics.push(DeleteRecordsTopicResult { name: topic.name, partitions });
    }
    DeleteRecordsResponse { throttle_time_ms: 0, topics }
}

async fn trim(context: &Context, name: &str, asked: &DeleteRecordsPartition) -> Result<i64, ErrorCode> {
    context.may(Action::Delete, Resource::topic(name))?;
    let keeps_last_values = |topic: &Topic| topic.settings.compacts() && !topic.settings.deletes();
    if context
        .node
        .replicas()
        .find(name, asked.partition_index, keeps_last_values)
        .map_err(|fault| fault.code())?
        .0
        && !context.node.admin().defaults().trims_compacted
    {
        return Err(ErrorCode::POLICY_VIOLATION);
    }
    context.node.trim(name, asked.partition_index, asked.offset).await.map_err(|fault| fault.code())
}
