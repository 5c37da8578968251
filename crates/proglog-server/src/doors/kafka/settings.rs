//! Showing the settings of topics, groups and nodes, and changing them.

use std::collections::{BTreeMap, BTreeSet};

use proglog_kafka::protocol::topics::{
    AlterConfigsRequest, AlterConfigsResourceResponse, AlterConfigsResponse, AlterableConfig, AlteredConfigs,
    ConfigResource, DescribeConfigsRequest, DescribeConfigsResourceResult as Shown, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym, IncrementalAlterConfigsRequest,
    ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use proglog_kafka::protocol::{ErrorCode, REQUEST_BYTES_MAX};
use proglog_node::access::{Operation, Resource};
use proglog_node::meta::{
    GROUP_SETTINGS, GroupSettings, MIN_INSYNC, REPLICATION_FACTOR, SETTINGS, Setting, SettingChanges, Topic,
    TopicSettings, Values, is_topic_name, words_of,
};
use proglog_replication::raft::LAG_TIME_MAX;

use super::faults::{Because, Failure, code_of};
use super::repeats::repeated;
use super::{Context, group_settings, throttles};

/// What settings can belong to.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;
/// Where the value of a setting comes from.
const SET_FOR_TOPIC: i8 = 1;
const SET_AT_START: i8 = 4;
const SET_BY_DEFAULT: i8 = 5;
const SET_FOR_LOGGER: i8 = 6;
const SET_FOR_GROUP: i8 = 8;
/// What is done to a setting.
pub(super) const SET: i8 = 0;
pub(super) const UNSET: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// Types of values.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
pub(super) const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// A resource is described so often in one answer: that is much larger than its name.
const REPEATS_MAX: usize = 4;

pub(super) fn synonym(name: &str, value: impl ToString, source: i8) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym { name: name.to_string(), value: Some(value.to_string()), source }
}

fn type_of(setting: &Setting) -> i8 {
    match setting.values {
        Values::Truth => BOOLEAN,
        Values::OneOf(_) | Values::Text | Values::ColumnTypes => STRING,
        Values::Int(..) => INT,
        Values::Long(_) => LONG,
        Values::Share => DOUBLE,
        Values::SomeOf(_) | Values::Replicas => LIST,
    }
}

/// A setting of a topic with so many replicas. What the node has chosen is shown as the default: tools copy and compare all else.
fn show(setting: &Setting, settings: &TopicSettings, replicas: usize) -> Shown {
    let (is_set, text) = (settings.is_set_by_user(setting.name), settings.text(setting.name));
    let default = match setting.name {
        MIN_INSYNC => (replicas / 2 + 1).to_string(),
        _ => if is_set { setting.default } else { text }.to_string(),
    };
    let own = is_set.then(|| synonym(setting.name, text, SET_FOR_TOPIC));
    let of_broker =
        (!setting.broker_name.is_empty()).then(|| synonym(setting.broker_name, &default, SET_BY_DEFAULT));
    Shown {
        name: setting.name.to_string(),
        value: Some(if is_set { text.to_string() } else { default }),
        config_source: if is_set { SET_FOR_TOPIC } else { SET_BY_DEFAULT },
        synonyms: own.into_iter().chain(of_broker).collect(),
        config_type: type_of(setting),
        documentation: Some(setting.about.to_string()),
        ..Shown::default()
    }
}

pub(super) fn of_topic(topic: &Topic) -> impl Iterator<Item = Shown> {
    SETTINGS.iter().map(|setting| show(setting, &topic.settings, topic.replicas.first().map_or(1, Vec::len)))
}

fn of_group(context: &Context, settings: &GroupSettings) -> Vec<Shown> {
    let session = context.node.admin().defaults().consumer_session();
    let show = |setting: &Setting| {
        let (is_set, value) = (settings.is_set(setting.name), settings.effective(setting, session));
        let own = is_set.then(|| synonym(setting.name, &value, SET_FOR_GROUP));
        let of_broker = (!setting.broker_name.is_empty()).then(|| {
            synonym(setting.broker_name, GroupSettings::default().effective(setting, session), SET_BY_DEFAULT)
        });
        Shown {
            name: setting.name.to_string(),
            value: Some(value),
            config_source: if is_set { SET_FOR_GROUP } else { SET_BY_DEFAULT },
            synonyms: own.into_iter().chain(of_broker).collect(),
            config_type: type_of(setting),
            documentation: Some(setting.about.to_string()),
            ..Shown::default()
        }
    };
    GROUP_SETTINGS.iter().map(show).collect()
}

/// The settings of this node under Kafka's names, with the defaults of topics.
fn of_broker(context: &Context) -> Vec<Shown> {
    let (usual, defaults, (host, port)) =
        (TopicSettings::default(), context.node.admin().defaults(), &context.address);
    // Clients name this number when they make topics, so it must be possible.
    let replicas = context.node.meta().read(|state| state.nodes().len()).clamp(1, usual.replication_factor());
    let of_topics = SETTINGS.iter().filter(|setting| !setting.broker_name.is_empty()).map(|setting| {
        let shown = show(setting, &usual, replicas);
        let value = if setting.name == REPLICATION_FACTOR { Some(replicas.to_string()) } else { shown.value };
        Shown { name: setting.broker_name.to_string(), value, ..shown }
    });
    let scheme = if context.caller.has_tls { "SSL" } else { "PLAINTEXT" };
    let scheme = context.listener.as_deref().unwrap_or(scheme).to_ascii_uppercase();
    let may_see_paths =
        context.node.authorizer().permits(&context.caller, Operation::DescribeConfigs, Resource::CLUSTER);
    let own = [
        ("advertised.listeners", format!("{scheme}://{}", proglog_wire::socket::address(host, port)), LIST),
        ("auto.create.topics.enable", context.creates_topics.to_string(), BOOLEAN),
        ("auto.leader.rebalance.enable", true.to_string(), BOOLEAN),
        ("broker.id", context.node_id().to_string(), INT),
        ("broker.rack", context.node.membership().rack(), STRING),
        ("delete.topic.enable", true.to_string(), BOOLEAN),
        ("group.consumer.heartbeat.interval.ms", defaults.consumer_heartbeat_ms().to_string(), INT),
        ("group.consumer.session.timeout.ms", defaults.consumer_session_ms.to_string(), INT),
        ("group.max.session.timeout.ms", super::groups::SESSION_MAX_MS.to_string(), INT),
        ("group.min.session.timeout.ms", defaults.session_min_ms.to_string(), INT),
        (
            "log.dirs",
            if may_see_paths { context.log_dir().display().to_string() } else { String::new() },
            LIST,
        ),
        ("node.id", context.node_id().to_string(), INT),
        ("num.partitions", defaults.partitions.to_string(), INT),
        ("offset.metadata.max.bytes", super::commits::METADATA_LETTERS_MAX.to_string(), INT),
        ("offsets.topic.num.partitions", 1.to_string(), INT),
        ("process.roles", "broker,controller".to_string(), LIST),
        ("replica.lag.time.max.ms", LAG_TIME_MAX.as_millis().to_string(), LONG),
        ("socket.request.max.bytes", REQUEST_BYTES_MAX.to_string(), INT),
        ("transaction.max.timeout.ms", proglog_node::node::TRANSACTION_MS_MAX.to_string(), INT),
    ];
    let own = own.into_iter().map(|(name, value, config_type)| Shown {
        name: name.to_string(),
        value: Some(value).filter(|value| !value.is_empty()),
        config_source: SET_AT_START,
        config_type,
        ..Shown::default()
    });
    let fixed = |shown: Shown| {
        let synonyms =
            shown.value.iter().map(|value| synonym(&shown.name, value, shown.config_source)).collect();
        Shown { read_only: true, synonyms, ..shown }
    };
    let throttles = throttles::describe(context, Some(context.node.identity().id));
    own.chain(of_topics).map(fixed).chain(throttles).collect()
}

/// The most that any part of the node logs.
fn root_logger() -> Shown {
    let level = tracing::level_filters::LevelFilter::current().to_string().to_uppercase();
    Shown {
        name: "root".to_string(),
        value: Some(level),
        read_only: true,
        config_source: SET_FOR_LOGGER,
        ..Shown::default()
    }
}

/// Names all that has settings.
pub(super) async fn list(
    context: &Context,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    context.catch_up().await;
    let kinds = if request.resource_types.is_empty() {
        [TOPIC, BROKER, LOGGER, GROUP].into()
    } else {
        BTreeSet::from_iter(request.resource_types)
    };
    let (mut listed, mut config_resources) =
        (context.may(Operation::DescribeConfigs, Resource::CLUSTER), Vec::new());
    for resource_type in kinds {
        let names: Vec<String> = match resource_type {
            TOPIC => {
                context.node.meta().read(|state| state.topics().map(|(name, _)| name.to_string()).collect())
            }
            BROKER | LOGGER => context.brokers().iter().map(|broker| broker.node_id.to_string()).collect(),
            GROUP => {
                context.node.meta().read(|state| state.groups_with_settings().map(str::to_string).collect())
            }
            CLIENT_METRICS => continue,
            _ => {
                listed = listed.and(Err(ErrorCode::UNSUPPORTED_VERSION));
                break;
            }
        };
        config_resources
            .extend(names.into_iter().map(|resource_name| ConfigResource { resource_name, resource_type }));
    }
    config_resources.retain(|_| listed.is_ok());
    ListConfigResourcesResponse { throttle_time_ms: 0, error_code: code_of(&listed), config_resources }
}

fn with_topic<T>(
    context: &Context,
    action: Operation,
    name: &str,
    look: impl FnOnce(&Topic) -> T,
) -> Result<T, Failure> {
    context.may(action, Resource::topic(name))?;
    let missing = if is_topic_name(name) {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
    } else {
        ErrorCode::INVALID_TOPIC_EXCEPTION
    };
    context
        .node
        .meta()
        .read(|state| state.topic(name).map(look))
        .ok_or_else(|| missing.because(format!("there is no topic {name:.250}")))
}

/// Shows settings.
pub(super) async fn describe(context: &Context, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    context.catch_up().await;
    let mut seen = BTreeMap::<_, usize>::new();
    let resources = request.resources.into_iter().filter(|resource| {
        *seen
            .entry((resource.resource_type, resource.resource_name.clone()))
            .and_modify(|count| *count += 1)
            .or_insert(1)
            <= REPEATS_MAX
    });
    let results = resources.map(|resource| {
        let found = match (resource.resource_type, resource.resource_name.as_str()) {
            (TOPIC, name) => {
                with_topic(context, Operation::DescribeConfigs, name, |topic| of_topic(topic).collect())
            }
            (GROUP, id) => group_settings::read(context, id).map(|settings| of_group(context, &settings)),
            (BROKER, "") => Ok(throttles::describe(context, None)),
            (CLIENT_METRICS, _) => Ok(Vec::new()),
            (LOGGER, _) => Ok(vec![root_logger()]),
            (BROKER, id) if id == context.node_id().to_string() => Ok(of_broker(context)),
            (BROKER, _) => {
                Err(ErrorCode::INVALID_REQUEST.because(format!("this is node {}", context.node_id())))
            }
            _ => Err(ErrorCode::INVALID_REQUEST.because("there is no such kind of resource")),
        };
        let (error_code, error_message) = Failure::fields(&found);
        let (mut configs, keys) =
            (found.unwrap_or_default(), resource.configuration_keys.unwrap_or_default());
        configs.retain(|shown| keys.is_empty() || keys.contains(&shown.name));
        configs.shrink_to_fit();
        for shown in &mut configs {
            shown.synonyms.retain(|_| request.include_synonyms);
            shown.documentation.take_if(|_| !request.include_documentation);
        }
        DescribeConfigsResult {
            error_code,
            error_message,
            configs,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
        }
    });
    DescribeConfigsResponse { throttle_time_ms: 0, results: results.collect() }
}

/// Sets all settings anew: those that a user has set and that are not named go back to the default.
pub(super) async fn replace(context: &Context, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let resources = request.resources.into_iter().map(|resource| {
        let set = resource.configs.into_iter().map(|config| AlterableConfig {
            name: config.name,
            config_operation: SET,
            value: config.value,
        });
        let configs = set.collect();
        AlteredConfigs {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            configs,
        }
    });
    let request = IncrementalAlterConfigsRequest {
        resources: resources.collect(),
        validate_only: request.validate_only,
    };
    alter(context, request, true).await
}

/// Changes single settings.
pub(super) async fn change(
    context: &Context,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    alter(context, request, false).await
}

async fn alter(
    context: &Context,
    request: IncrementalAlterConfigsRequest,
    replaces: bool,
) -> AlterConfigsResponse {
    let twice = repeated(
        request.resources.iter().map(|resource| (resource.resource_type, resource.resource_name.clone())),
    );
    let mut responses = Vec::with_capacity(request.resources.len());
    for AlteredConfigs { resource_type, resource_name, configs } in request.resources {
        let invalid = |reason: &str| Err(ErrorCode::INVALID_REQUEST.because(reason));
        let changed = match resource_type {
            _ if twice.contains(&(resource_type, resource_name.clone())) => {
                invalid("the request names the resource twice")
            }
            _ if !repeated(configs.iter().map(|config| &config.name)).is_empty() => {
                invalid("the request names a setting twice")
            }
            TOPIC if !resource_name.is_empty() => {
                change_topic(context, &resource_name, configs, replaces, request.validate_only).await
            }
            GROUP => {
                let changes = changes_of_group(configs, replaces);
                group_settings::alter(context, &resource_name, changes, request.validate_only).await
            }
            BROKER if configs.iter().all(throttles::is_dynamic) => {
                throttles::alter(context, &resource_name, configs, replaces, request.validate_only).await
            }
            _ => invalid(
                "only the settings of topics and groups, and the replication.throttled.rate of brokers, can be changed while the server runs",
            ),
        };
        let (error_code, error_message) = Failure::fields(&changed);
        responses.push(AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type,
            resource_name,
        });
    }
    AlterConfigsResponse { throttle_time_ms: 0, responses }
}

fn changes_of_group(configs: Vec<AlterableConfig>, replaces: bool) -> Result<SettingChanges, Failure> {
    let unnamed =
        GROUP_SETTINGS.iter().filter(|_| replaces).map(|setting| Ok((setting.name.to_string(), None)));
    let named = configs.into_iter().map(|AlterableConfig { name, config_operation, value }| {
        match (config_operation, value) {
            (UNSET, _) => Ok((name, None)),
            (_, None) => Err(ErrorCode::INVALID_REQUEST.because(format!("{name:.200} has no value"))),
            (SET, value) => Ok((name, value)),
            (APPEND | SUBTRACT, _) => {
                Err(ErrorCode::INVALID_CONFIG.because(format!("{name:.200} is no list")))
            }
            (other, _) => {
                Err(ErrorCode::INVALID_REQUEST.because(format!("there is no operation {other} on settings")))
            }
        }
    });
    unnamed.chain(named).collect()
}

async fn change_topic(
    context: &Context,
    topic: &str,
    configs: Vec<AlterableConfig>,
    replaces: bool,
    only_check: bool,
) -> Result<(), Failure> {
    let settings = with_topic(context, Operation::AlterConfigs, topic, |topic| topic.settings.clone())?;
    let unnamed =
        settings.replaceable().filter(|name| replaces && configs.iter().all(|config| config.name != *name));
    let mut changes: Vec<_> = unnamed.map(|name| (name.to_string(), None)).collect();
    for AlterableConfig { name, config_operation, value } in configs {
        let is_list = || Setting::of(&name).is_ok_and(|setting| setting.values.is_list());
        let value = match (config_operation, value) {
            (UNSET, _) if settings.is_set_by_user(&name) => None,
            // MirrorMaker resets all that its source has not set, also what only a later Kafka knows.
            (UNSET, _) => continue,
            (_, None) => return Err(ErrorCode::INVALID_REQUEST.because(format!("{name:.200} has no value"))),
            (SET, value) => value,
            (APPEND | SUBTRACT, _) if !is_list() => {
                return Err(ErrorCode::INVALID_CONFIG.because(format!("{name:.200} is no list")));
            }
            (APPEND, Some(more)) => {
                Some([words_of(settings.text(&name)), words_of(&more)].concat().join(","))
            }
            (SUBTRACT, Some(less)) => {
                let (mut words, less) =
                    (words_of(settings.text(&name)), BTreeSet::from_iter(words_of(&less)));
                words.retain(|word| !less.contains(word));
                Some(words.join(","))
            }
            (other, _) => {
                return Err(
                    ErrorCode::INVALID_REQUEST.because(format!("there is no operation {other} on settings"))
                );
            }
        };
        changes.push((name, value));
    }
    if !changes.is_empty() {
        context.node.set_topic(topic, changes, only_check).await?;
    }
    Ok(())
}
