//! Lists and changes client quotas.

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use proglog_node::meta::{QuotaEntry, QuotaTable, alter_quota};
use serde_json::{Value, json};

use super::{Failed, Shared};

pub(super) async fn list(State(context): Shared) -> Json<Value> {
    Json(json!({"quotas": QuotaTable::of(context.node.meta()).unwrap_or_default().entries()}))
}

pub(super) async fn alter(
    State(context): Shared,
    entry: Result<Json<QuotaEntry>, JsonRejection>,
) -> Result<StatusCode, Failed> {
    let Json(entry) = entry?;
    alter_quota(context.node.meta(), entry, false).await?;
    Ok(StatusCode::NO_CONTENT)
}
