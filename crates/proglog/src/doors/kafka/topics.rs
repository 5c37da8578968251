//! Making, changing and deleting topics.

use super::faults::told;
use super::{Context, once};
use crate::access::{Action, Resource};
use crate::meta::{SETTINGS, Topic, TopicSettings};
use crate::node::TopicFault;
use crate::protocol::ErrorCode;
use crate::protocol::topics::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse, CreatableTopic,
    CreatableTopicConfigs, CreatableTopicResult, CreatePartitionsRequest, CreatePartitionsResponse,
    CreatePartitionsTopicResult, CreateTopicsRequest, CreateTopicsResponse, DeletableTopicResult,
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeConfigsRequest, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, IncrementalAlterConfigsRequest,
};

/// What settings can belong to.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Where the value of a setting comes from.
const SET_FOR_TOPIC: i8 = 1;
const SET_BY_DEFAULT: i8 = 5;
/// What is done to a setting.
const SET: i8 = 0;
const UNSET: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// A setting whose value is text: clients need no more.
const TEXT: i8 = 2;

/// How long a node waits for the newest settings before it says those that it knows.
const CATCH_UP_TIME: std::time::Duration = std::time::Duration::from_secs(2);

/// The error and its message for a client that may not.
const DENIED: (i16, Option<String>) = (ErrorCode::TOPIC_AUTHORIZATION_FAILED.0, None);

fn is_denied(context: &Context, action: Action, topic: &str) -> bool {
    context.may(action, Resource::topic(topic)).is_err()
}

/// Each setting with its value, and whether it was set.
fn settings_of(settings: &TopicSettings) -> impl Iterator<Item = (&'static str, String, bool)> {
    SETTINGS.iter().map(|setting| {
        let (value, is_set) = settings.value_of(setting);
        (setting.name, value.to_string(), is_set)
    })
}

fn source(is_set: bool) -> i8 {
    if is_set { SET_FOR_TOPIC } else { SET_BY_DEFAULT }
}

/// Makes topics.
pub(super) async fn create(context: &Context, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let wanted = once(request.topics, |topic| topic.name.clone());
    let mut topics = Vec::with_capacity(wanted.len());
    let nodes = context.node.meta().read(|state| state.nodes().len().max(1));
    for CreatableTopic { name, num_partitions, replication_factor, assignments, configs } in wanted {
        let partitions = match num_partitions {
            _ if !assignments.is_empty() => assignments.len(),
            // -1 stands for the default.
            -1 => 1,
            partitions => partitions.max(0) as usize,
        };
        let made = match usize::try_from(replication_factor) {
            _ if is_denied(context, Action::Create, &name) => Err(DENIED),
            _ if !assignments.is_empty() && nodes > 1 => Err((
                ErrorCode::INVALID_REPLICA_ASSIGNMENT.0,
                Some("the cluster chooses the nodes of each partition itself; say how many partitions and copies".to_string()),
            )),
            Ok(copies) if copies == 0 || copies > nodes => Err((
                ErrorCode::INVALID_REPLICATION_FACTOR.0,
                Some(format!("{copies} copies need as many nodes, and there are {nodes}")),
            )),
            copies => {
                // A value of null is the default.
                let settings = configs.into_iter().filter_map(|config| Some((config.name, config.value?)));
                // What one node has alone is copied when others join.
                let copies = copies.ok().filter(|_| nodes > 1);
                let copies = copies.map(|copies| ("replication.factor".to_string(), copies.to_string()));
                let settings = settings.chain(copies);
                let partitions = u32::try_from(partitions).unwrap_or(u32::MAX);
                let made = context
                    .node
                    .create_topic(&name, partitions, settings.collect(), request.validate_only)
                    .await;
                made.map_err(|fault| (ErrorCode::from(&fault).0, Some(fault.to_string())))
            }
        };
        topics.push(match made {
            Ok(topic) => made_topic(context, name, &topic),
            Err((error_code, error_message)) => {
                CreatableTopicResult { name, error_code, error_message, ..CreatableTopicResult::default() }
            }
        });
    }
    CreateTopicsResponse { throttle_time_ms: 0, topics }
}

fn made_topic(context: &Context, name: String, topic: &Topic) -> CreatableTopicResult {
    let configs = settings_of(&topic.settings).map(|(name, value, is_set)| CreatableTopicConfigs {
        name: name.to_string(),
        value: Some(value),
        config_source: source(is_set),
        ..CreatableTopicConfigs::default()
    });
    CreatableTopicResult {
        name,
        topic_id: context.topic_uuid(topic.id),
        num_partitions: topic.partitions as i32,
        replication_factor: topic.replicas.first().map_or(1, Vec::len) as i16,
        configs: Some(configs.collect()),
        ..CreatableTopicResult::default()
    }
}

/// Deletes topics.
pub(super) async fn delete(context: &Context, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let mut responses = Vec::with_capacity(request.topic_names.len());
    for name in request.topic_names {
        let (error_code, error_message) = match is_denied(context, Action::Delete, &name) {
            true => DENIED,
            false => told(&context.node.delete_topic(&name).await),
        };
        responses.push(DeletableTopicResult { name: Some(name), error_code, error_message });
    }
    DeleteTopicsResponse { throttle_time_ms: 0, responses }
}

/// Gives topics more partitions.
pub(super) async fn add_partitions(
    context: &Context,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let count = topic.count.max(0) as u32;
        let (error_code, error_message) = match is_denied(context, Action::Alter, &topic.name) {
            true => DENIED,
            false => told(&context.node.add_partitions(&topic.name, count, request.validate_only).await),
        };
        results.push(CreatePartitionsTopicResult { name: topic.name, error_code, error_message });
    }
    CreatePartitionsResponse { throttle_time_ms: 0, results }
}

/// Deletes records before an offset.
pub(super) async fn delete_records(
    context: &Context,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for asked in topic.partitions {
            let trimming = context.node.trim(&topic.name, asked.partition_index, asked.offset);
            let trimmed = match context.may(Action::Delete, Resource::topic(&topic.name)) {
                Ok(()) => trimming.await.map_err(|fault| ErrorCode::from(&fault)),
                Err(code) => Err(code),
            };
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

/// Shows settings.
pub(super) async fn describe_settings(
    context: &Context,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    // A client may have changed them through another node a moment ago. Without a leader, what is here is better than nothing.
    let _late = tokio::time::timeout(CATCH_UP_TIME, context.node.hear_present_rules()).await;
    let resources =
        once(request.resources, |resource| (resource.resource_type, resource.resource_name.clone()));
    let results = resources.into_iter().map(|resource| {
        let found = match resource.resource_type {
            TOPIC if is_denied(context, Action::Describe, &resource.resource_name) => {
                Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED)
            }
            TOPIC => context.node.meta().read(|state| {
                let topic =
                    state.topic(&resource.resource_name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
                Ok(settings_of(&topic.settings).collect())
            }),
            // Tools ask for it to learn whether topics are made on first use.
            BROKER => Ok(vec![("auto.create.topics.enable", context.creates_topics.to_string(), true)]),
            _ => Ok(Vec::new()),
        };
        let keys = resource.configuration_keys;
        let is_wanted = |name: &str| keys.as_ref().is_none_or(|keys| keys.iter().any(|key| key == name));
        let error_code = found.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
        let configs = found.unwrap_or_default().into_iter().filter(|(name, ..)| is_wanted(name)).map(
            |(name, value, is_set)| DescribeConfigsResourceResult {
                name: name.to_string(),
                value: Some(value),
                read_only: resource.resource_type != TOPIC,
                config_source: source(is_set),
                config_type: TEXT,
                ..DescribeConfigsResourceResult::default()
            },
        );
        DescribeConfigsResult {
            error_code: error_code.0,
            configs: configs.collect(),
            error_message: None,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
        }
    });
    DescribeConfigsResponse { throttle_time_ms: 0, results: results.collect() }
}

/// New values of settings; `None` goes back to the default.
type Changes = Vec<(String, Option<String>)>;

/// Changes the settings of one topic.
async fn change(
    context: &Context,
    resource: (i8, String),
    changes: Result<Changes, String>,
    only_check: bool,
) -> AlterConfigsResourceResponse {
    let (resource_type, resource_name) = resource;
    let (error_code, error_message) = match changes {
        _ if resource_type != TOPIC => (
            ErrorCode::INVALID_REQUEST.0,
            Some("only topics have settings that can be changed while the server runs".to_string()),
        ),
        _ if is_denied(context, Action::Alter, &resource_name) => DENIED,
        Ok(changes) => {
            told::<_, TopicFault>(&context.node.set_topic(&resource_name, changes, only_check).await)
        }
        Err(reason) => (ErrorCode::INVALID_CONFIG.0, Some(reason)),
    };
    AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
}

/// Sets all settings of topics anew: those that are not named go back to the default.
pub(super) async fn replace_settings(
    context: &Context,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let named: Changes = resource.configs.into_iter().map(|config| (config.name, config.value)).collect();
        let unset = context.node.meta().read(|state| {
            let topic = state.topic(&resource.resource_name);
            let set = topic.into_iter().flat_map(|topic| topic.settings.explicit());
            let is_named = |name: &str| named.iter().any(|(named, _)| named == name);
            set.filter(|(name, _)| !is_named(name))
                .map(|(name, _)| (name.to_string(), None))
                .collect::<Vec<_>>()
        });
        let changes = named.into_iter().chain(unset).collect();
        let resource = (resource.resource_type, resource.resource_name);
        responses.push(change(context, resource, Ok(changes), request.validate_only).await);
    }
    AlterConfigsResponse { throttle_time_ms: 0, responses }
}

/// Changes single settings of topics.
pub(super) async fn change_settings(
    context: &Context,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in request.resources {
        let settings = context.node.meta().read(|state| {
            state.topic(&resource.resource_name).map(|topic| topic.settings.clone()).unwrap_or_default()
        });
        let changes = resource.configs.into_iter().map(|config| {
            let value = config.value.unwrap_or_default();
            match config.config_operation {
                SET => Ok((config.name, Some(value))),
                UNSET => Ok((config.name, None)),
                APPEND | SUBTRACT => {
                    let present = settings_of(&settings).find(|(name, ..)| *name == config.name);
                    let present = present.map(|(_, value, _)| value).unwrap_or_default();
                    let mut words: Vec<&str> = present
                        .split(',')
                        .filter(|word| !value.split(',').any(|changed| changed == *word))
                        .collect();
                    if config.config_operation == APPEND {
                        words.extend(value.split(','));
                    }
                    Ok((config.name, Some(words.join(","))))
                }
                other => Err(format!("there is no operation {other} on settings")),
            }
        });
        let changes = changes.collect();
        let resource = (resource.resource_type, resource.resource_name);
        responses.push(change(context, resource, changes, request.validate_only).await);
    }
    AlterConfigsResponse { throttle_time_ms: 0, responses }
}
