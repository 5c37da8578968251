//! The observers of this node.

use std::sync::Arc;

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use proglog_node::access::{Action, Resource};
use proglog_node::api::{ObserverInfo, Observers, Replay};

use super::{Answer, Called, Failed};
use crate::doors::context::Context;
use crate::observers::PublisherError;

type Shared = State<Arc<Context>>;

impl From<PublisherError> for Failed {
    fn from(error: PublisherError) -> Self {
        match error {
            PublisherError::NoObserver(_) => Failed(StatusCode::NOT_FOUND, error.to_string()),
            _ => Failed::unavailable(error),
        }
    }
}

pub(super) async fn list(State(context): Shared) -> Json<Observers> {
    Json(Observers { observers: context.observers.list().await })
}

/// A report shows parts of records.
pub(super) async fn describe(
    State(context): Shared,
    Extension(caller): Called,
    Path(name): Path<String>,
) -> Answer<ObserverInfo> {
    let info = context.observers.describe(&name).await?;
    context.node.authorizer().authorize(&caller, Action::Consume, Resource::topic(&info.topic))?;
    Ok(Json(info))
}

pub(super) async fn replay(
    State(context): Shared,
    Path(name): Path<String>,
    replay: Result<Json<Replay>, JsonRejection>,
) -> Answer<ObserverInfo> {
    context.observers.replay(&name, replay?.from).await?;
    Ok(Json(ObserverInfo { report: serde_json::Value::Null, ..context.observers.describe(&name).await? }))
}

pub(super) async fn remove(State(context): Shared, Path(name): Path<String>) -> Result<StatusCode, Failed> {
    context.observers.remove(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}
