//! The health of the cluster, and what an operator decides about lost records.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use proglog_node::api::{Health, PartitionRecovery, RecoverPartition};
use proglog_node::node::NotRecovered;

use super::{Answer, Failed, Shared};

/// Answers 200 if every partition works, whichever node leads it. A full disk does not count: clients must reach it to make room.
pub(super) async fn ready(State(context): Shared) -> Result<&'static str, Failed> {
    context.node.admin().readiness().await.map(|()| "ok\n").map_err(Failed::unavailable)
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
