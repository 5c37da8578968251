//! Produces records over HTTP: docs/http.md.
//!
//! `request` and `webhook` parse the two kinds of request into `records`. `plan` checks all records and packs them into batches, so an invalid request
//! stores nothing. `append` then writes the batches.
//!
//! **Invariants.** The records of a request keep their order within a partition, and none follows one that has failed there. A batch that
//! may have been stored is never sent again.

mod append;
mod plan;
mod records;
mod request;
mod webhook;

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use proglog_node::access::Caller;
use proglog_wire::threads::blocking;
use serde::Serialize;
use tokio::sync::Semaphore;

use super::context::Context;
use super::guard::needs_metadata_log;
use super::http::{Asked, Called, Failed, with_body};
use super::request_audit::AuditedRequest;
use append::{RecordResult, append_all};
use plan::{Plan, RoundRobin};
use request::ProduceRequest;
use webhook::WebhookQuery;

const BODY_BYTES_MAX: usize = 8 << 20;
/// Parsing takes a few times a body's size outside the memory budget, so only this many requests are parsed at once.
const PARSERS: usize = 4;

struct HttpProducer {
    context: Arc<Context>,
    parsers: Arc<Semaphore>,
    round_robin: RoundRobin,
}

/// The routes. `guard` has checked that the caller may produce to the topic.
pub(super) fn routes(context: Arc<Context>) -> Router {
    let producer = Arc::new(HttpProducer {
        context: Arc::clone(&context),
        parsers: Arc::new(Semaphore::new(PARSERS)),
        round_robin: RoundRobin::default(),
    });
    let read_body = async |State(context): State<Arc<Context>>, request: Request, next: Next| {
        with_body(&context.budget, BODY_BYTES_MAX, request, next).await
    };
    Router::new()
        .route("/v1/topics/{name}/records", post(post_records))
        .route("/v1/topics/{name}/webhook", post(post_webhook))
        .route_layer(DefaultBodyLimit::disable())
        .route_layer(from_fn_with_state(Arc::clone(&context), read_body))
        .route_layer(from_fn_with_state(context, super::quotas::enforce))
        .with_state(producer)
}

async fn post_records(
    State(producer): State<Arc<HttpProducer>>,
    caller: Called,
    Path(topic): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Failed> {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok()?.split(';').next());
    // No form can send JSON, and no script of another site without a preflight request.
    if media_type.map(str::trim) != Some("application/json") {
        let reason = format!(
            "a change needs Content-Type: application/json; to store a body as it is, post it to /v1/topics/{topic}/webhook"
        );
        return Err(Failed(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason));
    }
    producer.produce(caller.0, topic, move || ProduceRequest::parse(&body)).await
}

/// This route takes any media type, so `guard` does not let the console's cookie count for it.
async fn post_webhook(
    State(producer): State<Arc<HttpProducer>>,
    caller: Called,
    Path(topic): Path<String>,
    Asked(query): Asked<WebhookQuery>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Failed> {
    producer.produce(caller.0, topic, move || query.into_request(&headers, &body)).await
}

/// The answer to a list.
#[derive(Serialize)]
struct ListResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    stored: usize,
    records: Vec<RecordResult>,
}

impl HttpProducer {
    async fn produce(
        self: Arc<Self>,
        caller: Arc<Caller>,
        topic: String,
        parse: impl FnOnce() -> Result<ProduceRequest, Failed> + Send + 'static,
    ) -> Result<Response, Failed> {
        let permit = Arc::clone(&self.parsers).acquire_owned().await.map_err(Failed::unavailable)?;
        let (own, own_caller) = (Arc::clone(&self), Arc::clone(&caller));
        let plan = blocking(move || {
            let _permit = permit;
            Plan::new(&own.context.node, &own_caller, topic, parse()?, &own.round_robin)
        })
        .await?;
        // The audit comes first, so that no record is stored if its event cannot be written.
        let Context { node, audit, .. } = &*self.context;
        let request = AuditedRequest::Produce { topic: plan.topic.clone() };
        let only_partition = plan.partitions.keys().next().copied().filter(|_| plan.partitions.len() == 1);
        let audited = audit.record(node, &caller, request, plan.record_count as u64, only_partition).await;
        audited
            .map_err(Failed::from)
            .map_err(|Failed(status, cause)| Failed(status, needs_metadata_log(&cause)))?;
        let is_list = plan.is_list;
        let records = append_all(node, plan).await;
        let failure = records.iter().enumerate().find_map(|(index, it)| Some((index, it.failure.as_ref()?)));
        let status = failure.map_or(StatusCode::CREATED, |(_, failure)| failure.status);
        if !is_list {
            return Ok((status, Json(records.first())).into_response());
        }
        let stored = records.iter().filter(|record| record.failure.is_none()).count();
        let error = failure.map(|(index, failure)| {
            format!("{stored} of {} records were stored; records[{index}]: {}", records.len(), failure.error)
        });
        Ok((status, Json(ListResult { error, stored, records })).into_response())
    }
}
