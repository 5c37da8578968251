//! The dynamic settings of brokers, which are the rates of replication throttles (KIP-73).

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::topics::{AlterableConfig, DescribeConfigsResourceResult};
use proglog_node::access::{Operation, Resource};
use proglog_node::meta::{
    MetaError, MetaState, THROTTLE_LEVEL, ThrottleEntry, ThrottleKey, ThrottleTable, alter_throttle,
};
use proglog_node::node::TopicFault;

use super::Context;
use super::faults::{Because, Failure};
use super::settings::{LONG, SET, UNSET, synonym};

/// Sources of a value.
const SET_FOR_BROKER: i8 = 2;
const SET_FOR_ALL_BROKERS: i8 = 3;
/// It bounds moves between the directories of one broker. A node has one directory, so any rate holds.
const LOG_DIR_RATE: &str = "replica.alter.log.dirs.io.max.bytes.per.second";

fn key_of(name: &str) -> Option<ThrottleKey> {
    ThrottleKey::ALL.into_iter().find(|key| key.name() == name)
}

/// Whether a change to a broker can be made while it runs.
pub(super) fn is_dynamic(config: &AlterableConfig) -> bool {
    config.config_operation == UNSET || config.name == LOG_DIR_RATE || key_of(&config.name).is_some()
}

/// The rates that apply to a node, or with `None` the defaults.
pub(super) fn describe(context: &Context, node: Option<u64>) -> Vec<DescribeConfigsResourceResult> {
    let table = ThrottleTable::of(context.node.meta());
    let show = |key: ThrottleKey| {
        let own = node.and_then(|_| table.get(node, key)).map(|rate| (rate, SET_FOR_BROKER));
        let default = table.get(None, key).map(|rate| (rate, SET_FOR_ALL_BROKERS));
        let (rate, config_source) = own.or(default)?;
        Some(DescribeConfigsResourceResult {
            name: key.name().to_string(),
            value: Some(rate.to_string()),
            config_source,
            synonyms: own
                .into_iter()
                .chain(default)
                .map(|(rate, source)| synonym(key.name(), rate, source))
                .collect(),
            config_type: LONG,
            ..Default::default()
        })
    };
    ThrottleKey::ALL.into_iter().filter_map(show).collect()
}

/// Changes the rates of `broker`, which is empty for the defaults. If the request `replaces` them, those that it omits are removed.
pub(super) async fn alter(
    context: &Context,
    broker: &str,
    configs: Vec<AlterableConfig>,
    replaces: bool,
    validate_only: bool,
) -> Result<(), Failure> {
    context.may(Operation::AlterConfigs, Resource::CLUSTER)?;
    let mut entry = ThrottleEntry { node: broker.trim().parse().ok(), ..ThrottleEntry::default() };
    entry.rates.extend(ThrottleKey::ALL.into_iter().filter(|_| replaces).map(|key| (key, None)));
    for config in &configs {
        if let Some(key) = key_of(&config.name) {
            entry.rates.insert(key, rate_of(config)?);
        }
    }
    let meta = context.node.meta();
    // A node that has never been in a cluster is not in the table of nodes.
    let is_member = entry.node.is_some_and(|node| {
        node == context.node.identity().id || meta.read(|state| state.nodes().contains_key(&node))
    });
    if entry.rates.values().any(Option::is_some) {
        if !broker.is_empty() && !is_member {
            return Err(ErrorCode::INVALID_REQUEST.because(format!("the cluster has no node {broker:.200}")));
        }
        // Earlier releases accept the request, so a reassignment must not fail while one of them is a member.
        if meta.read(MetaState::level) < THROTTLE_LEVEL {
            tracing::warn!(
                "a replication throttle is discarded, since a node is below level {THROTTLE_LEVEL}: upgrade it, and set the rate again"
            );
            return Ok(());
        }
    } else if !broker.is_empty() && entry.node.is_none() {
        return Ok(());
    }
    alter_throttle(meta, entry, validate_only).await.map_err(|error| match error {
        MetaError::Refused(refused) => ErrorCode::INVALID_REQUEST.because(refused),
        error => TopicFault::from(error).into(),
    })
}

/// `None` removes the rate.
fn rate_of(
    AlterableConfig { name, config_operation, value }: &AlterableConfig,
) -> Result<Option<u64>, Failure> {
    let rate = value.as_deref().and_then(|value| u64::try_from(value.trim().parse::<i64>().ok()?).ok());
    match (*config_operation, rate) {
        (UNSET, _) => Ok(None),
        (SET, Some(rate)) => Ok(Some(rate)),
        _ => Err(ErrorCode::INVALID_REQUEST
            .because(format!("set {name} to a number of bytes from 0 to {}", i64::MAX))),
    }
}
