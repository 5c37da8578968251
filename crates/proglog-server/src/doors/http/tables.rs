//! Tables, as their writers see them.

use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Extension, Json};
use console::Shown;
use proglog_node::access::{Action, Resource};
use proglog_node::api::{TableInfo, TableList};
use proglog_node::node::Rebuild;
use serde::{Deserialize, Serialize};

use super::{Answer, Asked, Called, Failed, Page, Shared};

const MISFITS_MAX: usize = 100;
/// As in a list of records.
const VALUE_BYTES_MAX: usize = 512;

fn found<T>(name: &str, table: Option<T>) -> Answer<T> {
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MisfitQuery {
    #[serde(default)]
    skip: u64,
    limit: Option<usize>,
}

/// `GET /v1/tables/NAME/misfits`
#[derive(Serialize)]
pub(super) struct MisfitList {
    total: u64,
    misfits: Vec<MisfitRow>,
}

#[derive(Serialize)]
struct MisfitRow {
    partition: u32,
    offset: i64,
    time_ms: Option<i64>,
    error: String,
    value: Option<Shown>,
}

pub(super) async fn misfits(
    State(context): Shared,
    Path(name): Path<String>,
    Asked(MisfitQuery { skip, limit }): Asked<MisfitQuery>,
) -> Answer<MisfitList> {
    let limit = limit.unwrap_or(MISFITS_MAX).min(MISFITS_MAX);
    // The extra byte tells `Shown` that a value is cut.
    let page = context.node.tables().misfits(&name, skip, limit, VALUE_BYTES_MAX + 1).await;
    let unreadable = |error| Failed::unavailable(format!("the misfits of {name} cannot be read: {error}"));
    let Json(page) = found(&name, page.map_err(unreadable)?)?;
    let misfits = page.misfits.into_iter().map(|misfit| MisfitRow {
        partition: misfit.partition,
        offset: misfit.offset,
        time_ms: misfit.time_ms,
        error: misfit.error,
        value: misfit
            .value_prefix
            .map(|prefix| Shown { bytes: misfit.value_bytes, ..Shown::of(&prefix, VALUE_BYTES_MAX) }),
    });
    Ok(Json(MisfitList { total: page.total, misfits: misfits.collect() }))
}
