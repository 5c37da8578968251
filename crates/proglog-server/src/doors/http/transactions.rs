//! Transactions, as this node's copy of the meta log has them.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use proglog_node::access::{Action, Caller, Resource};
use proglog_node::api::{TransactionInfo, Transactions};
use proglog_node::meta::{Transaction, TransactionFault};
use proglog_node::node::Node;
use serde::Deserialize;
use serde_json::json;

use super::{Answer, Asked, Called, Failed, Page, Shared};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Which {
    /// Also the ids that have no transaction now.
    all: bool,
}

/// Without the topics and groups that the caller may not see.
fn info(node: &Node, caller: &Caller, id: &str) -> Option<TransactionInfo> {
    let sees = |resource: Resource<'_>| node.authorizer().permits(caller, Action::Describe, resource);
    let mut info = node
        .meta()
        .read(|state| Some(TransactionInfo::new(state, id, state.transactions().get(id)?, node.now_ms())))?;
    info.partitions
        .retain(|name| name.split_once('/').is_some_and(|(topic, _)| sees(Resource::topic(topic))));
    info.groups.retain(|name| sees(Resource::group(name)));
    Some(info)
}

fn unknown(id: &str) -> Failed {
    Failed(StatusCode::NOT_FOUND, format!("there is no transactional id {id}"))
}

pub(super) async fn list(
    State(context): Shared,
    Extension(caller): Called,
    Asked(page): Asked<Page>,
    Asked(which): Asked<Which>,
) -> Json<Transactions> {
    let in_order = |(id, one): (&String, &Transaction)| {
        (if one.phase.is_busy() { one.number } else { u64::MAX }, id.clone())
    };
    let mut ids: Vec<_> = context.node.meta().read(|state| match which.all {
        true => state.transactions().all().map(in_order).collect(),
        false => state.transactions().busy().map(in_order).collect(),
    });
    ids.retain(|(_, id)| {
        context.node.authorizer().permits(&caller, Action::Describe, Resource::transactional_id(id))
    });
    ids.sort();
    let mut answer = Transactions::default();
    (answer.total, ids) = page.of(ids, |(_, id)| id, usize::MAX);
    answer.transactions = ids.iter().filter_map(|(_, id)| info(&context.node, &caller, id)).collect();
    Json(answer)
}

pub(super) async fn describe(
    State(context): Shared,
    Extension(caller): Called,
    Path(id): Path<String>,
) -> Answer<TransactionInfo> {
    info(&context.node, &caller, &id).map(Json).ok_or_else(|| unknown(&id))
}

pub(super) async fn abort(State(context): Shared, Path(id): Path<String>) -> Result<(), Failed> {
    context.node.transactions().abort(&id).await.map_err(|fault| match fault {
        TransactionFault::Unknown => unknown(&id),
        TransactionFault::NotOpen => Failed(StatusCode::CONFLICT, format!("{id} has no open transaction")),
        fault => Failed::unavailable(fault),
    })?;
    Ok(context.node.meta().write_event(json!({"event": "transaction.abort", "transaction": id})).await?)
}
