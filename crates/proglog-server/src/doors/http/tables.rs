//! Tables, as their writers see them.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use proglog_node::access::{Action, Resource};
use proglog_node::api::{TableInfo, TableList};
use proglog_node::node::Rebuild;

use super::{Answer, Asked, Called, Failed, Page, Shared};

fn found(name: &str, table: Option<TableInfo>) -> Answer<TableInfo> {
    table.map(Json).ok_or_else(|| {
        Failed(
            StatusCode::NOT_FOUND,
            format!("there is no table {name}: a topic gets one with table.enable=true"),
        )
    })
}

fn updated(name: &str, table: Option<TableInfo>) -> Answer<TableInfo> {
    match table.as_ref().and_then(|table| table.error.as_ref()) {
        Some(error) => Err(Failed::unavailable(format!("the table {name} is not updated: {error}"))),
        None => found(name, table),
    }
}

pub(super) async fn list(
    State(context): Shared,
    Extension(caller): Called,
    Asked(page): Asked<Page>,
) -> Json<TableList> {
    let (mut all, mut answer) = (context.node.tables().list().await, TableList::default());
    all.retain(|table| {
        context.node.authorizer().permits(&caller, Action::Consume, Resource::topic(&table.name))
    });
    (answer.total, answer.tables) = page.of(all, |table| &table.name, usize::MAX);
    Json(answer)
}

pub(super) async fn describe(State(context): Shared, Path(name): Path<String>) -> Answer<TableInfo> {
    found(&name, context.node.tables().describe(&name).await)
}

pub(super) async fn sync(State(context): Shared, Path(name): Path<String>) -> Answer<TableInfo> {
    updated(&name, context.node.tables().sync(&name, None).await)
}

pub(super) async fn rebuild(
    State(context): Shared,
    Path(name): Path<String>,
    how: Result<Json<Rebuild>, JsonRejection>,
) -> Answer<TableInfo> {
    updated(&name, context.node.tables().sync(&name, Some(how?.0)).await)
}
