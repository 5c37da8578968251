//! The health of the cluster, and what an operator decides about lost records.

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use proglog_node::api::{Health, PartitionRecovery, RecoverPartition};
use proglog_node::node::NotRecovered;

use super::{Answer, Failed, Shared};

/// Answers 200 if this node has a quorum and has caught up, or with `scope=cluster`, if every partition works. A full disk does not
/// count: clients must reach the node to free space. Other parameters are ignored, as they always were.
pub(super) async fn ready(State(context): Shared, RawQuery(query): RawQuery) -> Result<&'static str, Failed> {
    let admin = context.node.admin();
    let is_about_cluster = query.is_some_and(|query| query.split('&').any(|pair| pair == "scope=cluster"));
    let verdict = if is_about_cluster { admin.cluster_readiness().await } else { admin.readiness().await };
    verdict.map(|()| "ok\n").map_err(Failed::unavailable)
}

pub(super) async fn health(State(context): Shared) -> Json<Health> {
    Json(context.node.health().await)
}

pub(super) async fn clear_losses(State(context): Shared) -> Answer<Health> {
    context.node.admin().clear_losses().await.map_err(Failed::unavailable)?;
    Ok(Json(context.node.health().await))
}

pub(super) async fn recover(
    State(context): Shared,
    asked: Result<Json<RecoverPartition>, JsonRejection>,
) -> Answer<PartitionRecovery> {
    context.node.admin().recover_partition(asked?.0).await.map(Json).map_err(|fault| match fault {
        NotRecovered::Topic(fault) => fault.into(),
        NotRecovered::Refused(reason) => Failed(StatusCode::CONFLICT, reason),
    })
}
