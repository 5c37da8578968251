//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use std::collections::{BTreeMap, BTreeSet};

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, Quota, QuotaChange, QuotaEntity, QuotaFilter, QuotaResult, Quotas,
};
use proglog_node::access::{Operation, Resource};
use proglog_node::meta::{MetaError, QuotaEntry, QuotaKey, QuotaTable, alter_quota};
use proglog_node::node::TopicFault;

use super::Context;
use super::faults::{Because, Failure};

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
const IP_STANDS_ALONE: &str = "ip cannot be combined with user or client-id";

const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

/// Names by entity type. `None` is the default.
type Entity = BTreeMap<String, Option<String>>;

fn invalid(reason: impl ToString) -> Failure {
    ErrorCode::INVALID_REQUEST.because(reason)
}

pub(super) async fn describe(
    context: &Context,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    context.catch_up().await;
    let allowed = context.may(Operation::DescribeConfigs, Resource::CLUSTER).map_err(Failure::from);
    let found: Result<Vec<Quotas>, Failure> =
        allowed.and_then(|()| check_filters(&request.components)).map(|()| {
            let entries = QuotaTable::of(context.node.meta()).unwrap_or_default().entries();
            entries.into_iter().map(to_message).filter(|quotas| is_match(&request, &quotas.entity)).collect()
        });
    let (error_code, error_message) = Failure::fields(&found);
    DescribeClientQuotasResponse { throttle_time_ms: 0, error_code, error_message, entries: found.ok() }
}

fn check_filters(filters: &[QuotaFilter]) -> Result<(), Failure> {
    let mut types = BTreeSet::new();
    for filter in filters {
        let kind = filter.entity_type.as_str();
        if kind.is_empty() || !types.insert(kind) {
            return Err(invalid("an entity type is empty or repeated"));
        }
        if ![USER, CLIENT_ID, IP].contains(&kind) {
            return Err(ErrorCode::UNSUPPORTED_VERSION.because(format!("unknown entity type {kind:.200}")));
        }
        if !matches!(
            (filter.match_type, &filter.name),
            (MATCH_NAME, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None)
        ) {
            return Err(invalid("expected match type 0 with a name, or 1 or 2 without one"));
        }
    }
    if types.contains(IP) && types.len() > 1 { Err(invalid(IP_STANDS_ALONE)) } else { Ok(()) }
}

fn is_match(request: &DescribeClientQuotasRequest, entity: &[QuotaEntity]) -> bool {
    let passes = |filter: &QuotaFilter| {
        let part = entity.iter().find(|part| part.entity_type == filter.entity_type);
        part.is_some_and(|part| filter.match_type == MATCH_ANY || part.entity_name == filter.name)
    };
    request.components.iter().all(passes) && (!request.strict || entity.len() == request.components.len())
}

fn to_message(entry: QuotaEntry) -> Quotas {
    let entity = [(CLIENT_ID, entry.client_id), (USER, entry.user)].into_iter().filter_map(|(kind, name)| {
        let name = name?;
        Some(QuotaEntity { entity_type: kind.to_string(), entity_name: (!name.is_empty()).then_some(name) })
    });
    let values = entry.rates.into_iter().filter_map(|(key, rate)| {
        Some(Quota { key: key.name().to_string(), value: (rate? as f64).to_bits() as i64 })
    });
    Quotas { entity: entity.collect(), values: values.collect() }
}

/// Each entity has one result, and changes as a whole or not at all.
pub(super) async fn alter(context: &Context, request: AlterClientQuotasRequest) -> AlterClientQuotasResponse {
    let allowed = context.may(Operation::AlterConfigs, Resource::CLUSTER);
    let mut counts: BTreeMap<Entity, usize> = BTreeMap::new();
    for changes in &request.entries {
        *counts.entry(entity_of(&changes.entity)).or_default() += 1;
    }
    let mut entries = Vec::new();
    for changes in request.entries {
        let Some((entity, count)) = counts.remove_entry(&entity_of(&changes.entity)) else { continue };
        let outcome = match allowed {
            Err(code) => Err(Failure::from(code)),
            Ok(()) if count > 1 => Err(invalid("the request names this entity more than once")),
            Ok(()) => alter_entity(context, &entity, &changes.ops, request.validate_only).await,
        };
        let (error_code, error_message) = Failure::fields(&outcome);
        entries.push(QuotaResult { error_code, error_message, entity: changes.entity });
    }
    AlterClientQuotasResponse { throttle_time_ms: 0, entries }
}

fn entity_of(parts: &[QuotaEntity]) -> Entity {
    parts.iter().map(|part| (part.entity_type.clone(), part.entity_name.clone())).collect()
}

async fn alter_entity(
    context: &Context,
    entity: &Entity,
    ops: &[QuotaChange],
    validate_only: bool,
) -> Result<(), Failure> {
    let Some(entry) = to_entry(entity, ops)? else { return Ok(()) };
    alter_quota(context.node.meta(), entry, validate_only).await.map_err(|error| match error {
        MetaError::Refused(refused) => invalid(refused),
        error => TopicFault::from(error).into(),
    })
}

/// `None` for removals from an address, which has no quotas.
fn to_entry(entity: &Entity, ops: &[QuotaChange]) -> Result<Option<QuotaEntry>, Failure> {
    let mut entry = QuotaEntry::default();
    for (kind, name) in entity {
        match kind.as_str() {
            _ if name.as_deref() == Some("") => return Err(invalid(format!("the {kind:.200} is empty"))),
            USER => entry.user = Some(name.clone().unwrap_or_default()),
            CLIENT_ID => entry.client_id = Some(name.clone().unwrap_or_default()),
            IP if entity.len() > 1 => return Err(invalid(IP_STANDS_ALONE)),
            IP => {}
            _ => return Err(invalid(format!("unknown entity type {kind:.200}"))),
        }
    }
    let (is_client, mut names) = (!entity.contains_key(IP), BTreeSet::new());
    for op in ops {
        let name = op.key.as_str();
        if !names.insert(name) {
            return Err(invalid(format!("{name:.200} is repeated")));
        }
        if let Some(key) = QuotaKey::ALL.into_iter().find(|key| is_client && key.name() == name) {
            entry.rates.insert(key, if op.remove { None } else { Some(rate_of(op)?) });
        } else if !op.remove {
            return Err(invalid(format!(
                "{name:.200} is not supported here: there are only producer_byte_rate and consumer_byte_rate, for users and client ids"
            )));
        }
    }
    Ok(is_client.then_some(entry))
}

fn rate_of(op: &QuotaChange) -> Result<u64, Failure> {
    let value = f64::from_bits(op.value as u64);
    match (1.0..=i64::MAX as f64).contains(&value) && value.fract() == 0.0 {
        true => Ok((value as u64).min(i64::MAX as u64)),
        false => Err(invalid(format!("{} must be a whole number between 1 and {}", op.key, i64::MAX))),
    }
}
