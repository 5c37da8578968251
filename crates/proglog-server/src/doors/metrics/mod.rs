//! The figures of a node for Prometheus (`scrape`, `process`), and those of its cluster as JSON. `measure` counts what goes
//! through the doors for HTTP and gRPC.

mod measure;
mod process;
mod scrape;

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use proglog_node::api::ClusterMetrics;
use proglog_wire::threads::blocking;
use serde::Deserialize;

use super::context::Context;
use scrape::Scrape;

pub(super) use measure::measure;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) fn routes(context: Arc<Context>) -> Router {
    Router::new().route("/metrics", get(of_node)).route("/v1/metrics", get(of_cluster)).with_state(context)
}

#[derive(Deserialize)]
struct Wanted {
    by: Option<By>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum By {
    Partition,
}

async fn of_node(State(context): State<Arc<Context>>, Query(wanted): Query<Wanted>) -> impl IntoResponse {
    let (node, observers) = (Arc::clone(&context.node), context.observers.list().await);
    let tables = node.tables().list_here().await;
    let text = node.admin().with_figures(move |figures, partitions| {
        let unknown_group_lags = context.node.admin().unknown_group_lags(&[]);
        let partitions = wanted.by.map(|By::Partition| partitions);
        Scrape { context, figures, unknown_group_lags, observers, tables, partitions }.into_text()
    });
    ([(header::CONTENT_TYPE, OPEN_METRICS)], text.await)
}

async fn of_cluster(State(context): State<Arc<Context>>) -> Json<ClusterMetrics> {
    let figures = context.node.cluster_figures().await;
    let metrics = blocking(move || {
        let unknown_group_lags = context.node.admin().unknown_group_lags(&figures.silent);
        ClusterMetrics { figures, unknown_group_lags }
    });
    Json(metrics.await)
}
