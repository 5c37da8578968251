//! The door for HTTP: what there is, as JSON, and changes to it. `guard` has checked what each path needs.

mod access;
mod group_settings;
mod groups;
mod health;
mod observers;
mod query;
mod quotas;
mod sessions;
mod tables;
mod topic_settings;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use axum::{Extension, Json, Router};
use futures_util::{StreamExt, stream};
use proglog_node::access::{Action, Caller, Denied, Resource};
use proglog_node::api::{
    ApiError, Cluster, Explained, Findings, NewTopic, PartitionDescription, PartitionInfo, Rebalanced,
    RemoveNode, ReplicaReport, TopicChange, TopicDescription, TopicSummary, Topics, Transfer, Trim, Trimmed,
};
use proglog_node::meta::{AccessRefused, MetaError, MetaState, Refused, SETTINGS, Topic};
use proglog_node::node::{ENDS_AT_ONCE, LAG_REQUEST_TIME, PartitionFault, TopicFault, info};

use super::budget::{Budget, Taken};
use super::context::{Context, ToldAddress};
use super::guard::codes_of;
use super::receive::{Arrival, NotReceived};

pub(super) use query::{Asked, Page};

/// The largest change that is read.
const BODY_BYTES_MAX: usize = 1 << 20;
/// A request is authorized before its body is read, so this bounds how long a revoked right lasts.
const BODY_TIME: Duration = Duration::from_secs(5);

/// The routes. Those of gRPC are added to them.
pub(super) fn routes(context: Arc<Context>) -> Router {
    let guard = middleware::from_fn_with_state(Arc::clone(&context), check_change);
    Router::new()
        .route("/v1/cluster", get(cluster))
        .route("/v1/cluster/damage", post(damage))
        .route("/v1/cluster/health", get(health::health))
        .route("/v1/cluster/losses/clear", post(health::clear_losses))
        .route("/v1/cluster/recover", post(health::recover))
        .route("/v1/cluster/partitions", get(cluster_partitions))
        .route("/v1/cluster/rebalance", post(rebalance))
        .route("/v1/cluster/remove", post(remove_node))
        .route("/v1/cluster/transfer", post(transfer))
        .route("/v1/topics", get(topics).post(create_topic))
        .route("/v1/topics/{name}", get(topic).patch(change_topic).delete(delete_topic))
        .route("/v1/topics/{name}/trim", post(trim))
        .route("/v1/topics/{name}/explain", get(explain))
        .route("/v1/topic-settings", get(topic_settings::list))
        .route("/v1/groups", get(groups::list))
        .route("/v1/groups/{name}", get(groups::describe).patch(groups::set_offsets).delete(groups::delete))
        .route("/v1/groups/{name}/reset", post(groups::reset))
        .route("/v1/groups/{name}/delete-offsets", post(groups::delete_offsets))
        .route("/v1/groups/{name}/settings", get(group_settings::show).patch(group_settings::alter))
        .route("/v1/tables", get(tables::list))
        .route("/v1/tables/{name}", get(tables::describe))
        .route("/v1/tables/{name}/misfits", get(tables::misfits))
        .route("/v1/tables/{name}/rebuild", post(tables::rebuild))
        .route("/v1/tables/{name}/sync", post(tables::sync))
        .route("/v1/transactions", get(transactions::list))
        .route("/v1/transactions/{name}", get(transactions::describe))
        .route("/v1/transactions/{name}/abort", post(transactions::abort))
        .route("/v1/observers", get(observers::list))
        .route(
            "/v1/observers/{name}",
            get(observers::describe).patch(observers::replay).delete(observers::remove),
        )
        .route("/v1/users", get(access::users).post(access::add_secret))
        .route("/v1/users/{name}", delete(access::remove_user))
        .route("/v1/users/{name}/older", delete(access::remove_older_secrets))
        // No GET: like a change, it waits for the rules of this moment.
        .route("/v1/users/{name}/s3-key", post(access::s3_key))
        .route("/v1/acls", get(access::rules).patch(access::change_rules))
        .route("/v1/quotas", get(quotas::list).patch(quotas::alter))
        // Outside `/v1`, where each change waits for the metadata log's leader.
        .route("/console/session", post(sessions::create))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(health::ready))
        .layer(guard)
        .with_state(context)
}

/// An answer that is an error.
pub(super) struct Failed(pub(super) StatusCode, pub(super) String);

impl Failed {
    /// One that may pass.
    pub(super) fn unavailable(reason: impl ToString) -> Failed {
        Failed(StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
    }
}

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        (self.0, Json(ApiError { error: self.1 })).into_response()
    }
}

impl From<JsonRejection> for Failed {
    fn from(rejection: JsonRejection) -> Self {
        Failed(rejection.status(), rejection.body_text())
    }
}

impl From<Denied> for Failed {
    fn from(denied: Denied) -> Self {
        Failed(codes_of(&denied).0, denied.to_string())
    }
}

impl From<MetaError> for Failed {
    fn from(error: MetaError) -> Self {
        let status = match &error {
            MetaError::Refused(
                Refused::NoTopic(_)
                | Refused::NoGroup(_)
                | Refused::NoNode(_)
                | Refused::Access(AccessRefused::NoUser(_) | AccessRefused::NoRule(_)),
            ) => StatusCode::NOT_FOUND,
            MetaError::Refused(
                Refused::TopicExists(_) | Refused::GroupInUse(_) | Refused::Generation { .. },
            ) => StatusCode::CONFLICT,
            MetaError::Refused(_) => StatusCode::BAD_REQUEST,
            MetaError::NoLeader | MetaError::Write(_) | MetaError::Full | MetaError::EventsWait => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Failed(status, error.to_string())
    }
}

impl From<TopicFault> for Failed {
    fn from(fault: TopicFault) -> Self {
        let status = match fault {
            TopicFault::Meta(error) => return error.into(),
            TopicFault::OutOfRange { .. } | TopicFault::TooMany { .. } => StatusCode::BAD_REQUEST,
            TopicFault::Needed { .. } | TopicFault::Back { .. } | TopicFault::NoMajority { .. } => {
                StatusCode::CONFLICT
            }
            TopicFault::DiskFull { .. } => StatusCode::INSUFFICIENT_STORAGE,
            TopicFault::Partition(PartitionFault::NoTopic(_) | PartitionFault::NoPartition { .. }) => {
                StatusCode::NOT_FOUND
            }
            TopicFault::Partition(_) | TopicFault::Write(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failed(status, fault.to_string())
    }
}

pub(super) type Answer<T> = Result<Json<T>, Failed>;
type Shared = State<Arc<Context>>;
pub(super) type Called = Extension<Arc<Caller>>;

/// The topics that a caller may see.
pub(super) fn topics_for(context: &Context, caller: &Caller) -> Vec<(String, Topic)> {
    let mut topics = context.node.replicas().topics();
    topics.retain(|(name, _)| {
        context.node.authorizer().permits(caller, Action::Describe, Resource::topic(name))
    });
    topics
}

/// A change is JSON. No form can send that, and no script of another site without asking first.
pub(super) async fn check_change(State(context): Shared, request: Request, next: Next) -> Response {
    if request.method() == Method::GET || request.method() == Method::HEAD {
        return next.run(request).await;
    }
    let headers = request.headers();
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if text(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim() != "application/json" {
        let has_body =
            !text(header::CONTENT_LENGTH).is_empty() || headers.contains_key(header::TRANSFER_ENCODING);
        let hint = if has_body { "" } else { ", also without a body" };
        let reason = format!("a change needs Content-Type: application/json{hint}");
        return Failed(StatusCode::UNSUPPORTED_MEDIA_TYPE, reason).into_response();
    }
    with_body(&context.budget, BODY_BYTES_MAX, request, next).await.into_response()
}

/// Passes a change on when all of it is there. A caller must not keep one half sent until it has lost its right.
pub(super) async fn with_body(
    budget: &Budget,
    bytes_max: usize,
    request: Request,
    next: Next,
) -> Result<Response, Failed> {
    let (head, body) = request.into_parts();
    let (body, _taken) = read_body_in_time(budget, bytes_max, body).await?;
    Ok(next.run(Request::from_parts(head, body.into())).await)
}

async fn read_body_in_time(
    budget: &Budget,
    bytes_max: usize,
    body: Body,
) -> Result<(Vec<u8>, Taken), Failed> {
    let read = tokio::time::timeout(BODY_TIME, read_body(budget, bytes_max, body)).await;
    read.map_err(|_| Failed(StatusCode::REQUEST_TIMEOUT, "the rest of the request did not come".to_string()))?
}

/// A large body takes memory as large requests of other doors do, and so holds up no small ones.
async fn read_body(budget: &Budget, bytes_max: usize, body: Body) -> Result<(Vec<u8>, Taken), Failed> {
    let late = |cause: NotReceived| {
        Failed(StatusCode::REQUEST_TIMEOUT, format!("the rest of the request did not come: {cause}"))
    };
    let length_max =
        HttpBody::size_hint(&body).upper().map_or(bytes_max, |length| bytes_max.min(length as usize));
    let (mut parts, mut whole) = (body.into_data_stream(), Vec::new());
    let mut arrival = Arrival::new(budget, length_max).await;
    while let Some(part) = arrival.read(parts.next()).await.map_err(late)? {
        let part = part.map_err(|error| Failed(StatusCode::BAD_REQUEST, error.to_string()))?;
        if whole.len() + part.len() > bytes_max {
            return Err(Failed(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("a change has at most {bytes_max} bytes"),
            ));
        }
        arrival.reserve(whole.len() + part.len()).await.map_err(late)?;
        whole.extend_from_slice(&part);
    }
    Ok((whole, arrival.taken))
}

async fn cluster(State(context): Shared, Extension(address): Extension<ToldAddress>) -> Answer<Cluster> {
    let identity = context.node.identity();
    if context.node.has_left() {
        let reason = format!("{} has left the cluster: ask another node", identity.name);
        return Err(Failed(StatusCode::SERVICE_UNAVAILABLE, reason));
    }
    Ok(Json(Cluster {
        cluster_id: identity.cluster_id.clone(),
        version: env!("CARGO_PKG_VERSION").to_string(),
        level: context.node.meta().read(MetaState::level),
        nodes: address.nodes(&context.node),
    }))
}

async fn cluster_partitions(State(context): Shared) -> Json<ReplicaReport> {
    Json(context.node.admin().replica_report().await)
}

/// Answers 200 if the node has left, and 202 if it gives up what it has.
async fn remove_node(
    State(context): Shared,
    node: Result<Json<RemoveNode>, JsonRejection>,
) -> Result<StatusCode, Failed> {
    let Json(RemoveNode { node }) = node?;
    let has_left = context.node.remove_node(&node).await?;
    Ok(if has_left { StatusCode::OK } else { StatusCode::ACCEPTED })
}

async fn damage(
    State(context): Shared,
    findings: Result<Json<Findings>, JsonRejection>,
) -> Result<(), Failed> {
    let Json(findings) = findings?;
    if !findings.damage.is_empty() {
        context.node.tables().scrub_soon(None);
    }
    context.node.replicas().take_findings(findings).await;
    Ok(())
}

async fn rebalance(State(context): Shared) -> Answer<Rebalanced> {
    Ok(Json(Rebalanced { copies: context.node.rebalance().await? }))
}

async fn transfer(
    State(context): Shared,
    transfer: Result<Json<Transfer>, JsonRejection>,
) -> Result<StatusCode, Failed> {
    let Json(Transfer { topic, partition, node }) = transfer?;
    context.node.transfer(&topic, partition, &node).await?;
    Ok(StatusCode::OK)
}

/// A record that somebody asks for.
#[derive(serde::Deserialize)]
struct Wanted {
    #[serde(default)]
    partition: i32,
    offset: i64,
}

async fn explain(
    State(context): Shared,
    Path(name): Path<String>,
    Query(Wanted { partition, offset }): Query<Wanted>,
) -> Answer<Explained> {
    let explained = context.node.explain(&name, partition, offset).await;
    Ok(Json(explained.map_err(TopicFault::from)?))
}

/// The partitions of a topic, also those that cannot be used.
async fn partitions(context: &Context, name: &str, topic: &Topic, page: &Page) -> Vec<PartitionInfo> {
    let (_, numbers) = page.of((0..topic.partitions).collect(), |_| "", usize::MAX);
    let partitions = stream::iter(numbers).map(|number| async move {
        let nodes = topic.replicas[number as usize]
            .iter()
            .map(|node| context.node.membership().name_of(*node))
            .collect();
        match context.node.router().describe(topic, number).await {
            Ok(info) => PartitionInfo { nodes, ..info },
            // Without a leader, what is here is better than nothing.
            Err(fault) => {
                let here = match context.node.replicas().awaits_log((topic.id, number)) {
                    true => Err(fault.clone()),
                    false => context.node.partition(name, number as i32).await,
                };
                let known =
                    here.map_or_else(|_| PartitionInfo::default(), |partition| info(&partition, number));
                PartitionInfo {
                    partition: number,
                    fault: known.fault.or(Some(fault.to_string())),
                    nodes,
                    ..known
                }
            }
        }
    });
    partitions.buffered(ENDS_AT_ONCE).collect().await
}

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Details {
    usage: bool,
}

async fn topics(
    State(context): Shared,
    Extension(caller): Called,
    Asked(page): Asked<Page>,
    Asked(details): Asked<Details>,
) -> Json<Topics> {
    let ((total, wanted), mut topics) =
        (page.of(topics_for(&context, &caller), |(name, _)| name, usize::MAX), Vec::new());
    let deadline = tokio::time::Instant::now() + LAG_REQUEST_TIME;
    for (name, topic) in wanted {
        let partitions = partitions(&context, &name, &topic, &Page::default()).await;
        let (mut records, mut ranges) = (0_u64, Vec::new());
        for info in &partitions {
            if details.usage && info.fault.is_none() {
                ranges.push((info.partition, info.start_offset..info.next_offset));
            } else {
                records += (info.next_offset - info.start_offset) as u64;
            }
        }
        let time = deadline.saturating_duration_since(tokio::time::Instant::now());
        records += context.node.admin().count_records(topic.id, ranges, time).await;
        topics.push(TopicSummary {
            name,
            partitions: topic.partitions,
            records,
            stored_bytes: partitions.iter().map(|info| info.stored_bytes).sum(),
            fault: partitions
                .iter()
                .find_map(|info| Some(format!("partition {}: {}", info.partition, info.fault.as_ref()?))),
            usage: if details.usage {
                Some(context.node.admin().usage(topic.id, &partitions).await)
            } else {
                None
            },
        });
    }
    Json(Topics { topics, total })
}

async fn describe(context: &Context, name: String, page: &Page) -> Answer<TopicDescription> {
    let topic = context.node.meta().read(|state| state.topic(&name).cloned());
    let topic = topic.ok_or_else(|| MetaError::Refused(Refused::NoTopic(name.clone())))?;
    let settings = topic.settings.explicit().map(|(name, value)| (name.to_string(), value.to_string()));
    let settings: BTreeMap<String, String> = settings.collect();
    let defaults = SETTINGS.iter().filter(|setting| !settings.contains_key(setting.name));
    let defaults = defaults.map(|setting| (setting.name.to_string(), setting.default.to_string())).collect();
    let partitions = partitions(context, &name, &topic, page).await;
    let (router, name_of) = (context.node.router(), |node: u64| context.node.membership().name_of(node));
    let partitions = partitions.into_iter().map(|info| {
        let leader = router.leader_of(topic.id, info.partition).map(|(node, _)| node);
        let in_sync = router.in_sync(&topic, info.partition, leader).into_iter().map(name_of);
        PartitionDescription { info, leader: leader.map(name_of), in_sync_replicas: Some(in_sync.collect()) }
    });
    Ok(Json(TopicDescription { name, id: topic.id, partitions: partitions.collect(), settings, defaults }))
}

async fn topic(
    State(context): Shared,
    Path(name): Path<String>,
    Asked(page): Asked<Page>,
) -> Answer<TopicDescription> {
    describe(&context, name, &page).await
}

async fn create_topic(
    State(context): Shared,
    Extension(caller): Called,
    new: Result<Json<NewTopic>, JsonRejection>,
) -> Result<(StatusCode, Json<TopicDescription>), Failed> {
    let Json(NewTopic { name, partitions, settings }) = new?;
    context.node.authorizer().authorize(&caller, Action::Create, Resource::topic(&name))?;
    context.node.create_topic(&name, partitions, settings.into_iter().collect(), false).await?;
    Ok((StatusCode::CREATED, describe(&context, name, &Page::default()).await?))
}

async fn change_topic(
    State(context): Shared,
    Path(name): Path<String>,
    change: Result<Json<TopicChange>, JsonRejection>,
) -> Answer<TopicDescription> {
    let Json(TopicChange { partitions, settings }) = change?;
    let settings: Vec<_> = settings.into_iter().collect();
    let has = context.node.meta().read(|state| state.topic(&name).map(|topic| topic.partitions));
    let partitions = partitions.filter(|partitions| Some(*partitions) != has || settings.is_empty());
    // If one of them is refused, nothing is changed.
    if let Some(partitions) = partitions {
        context.node.add_partitions(&name, partitions, true).await?;
    }
    if !settings.is_empty() {
        context.node.set_topic(&name, settings, false).await?;
    }
    if let Some(partitions) = partitions {
        context.node.add_partitions(&name, partitions, false).await?;
    }
    describe(&context, name, &Page::default()).await
}

async fn delete_topic(State(context): Shared, Path(name): Path<String>) -> Result<StatusCode, Failed> {
    context.node.delete_topic(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn trim(
    State(context): Shared,
    Path(name): Path<String>,
    trim: Result<Json<Trim>, JsonRejection>,
) -> Answer<Trimmed> {
    let Json(Trim { partition, before }) = trim?;
    let number = i32::try_from(partition).unwrap_or(i32::MAX);
    let start_offset = context.node.trim(&name, number, before.unwrap_or(-1)).await?;
    Ok(Json(Trimmed { partition, start_offset }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_late_body_is_refused_although_memory_is_free() {
        for (pause, expected) in [(BODY_TIME / 2, None), (BODY_TIME * 2, Some(StatusCode::REQUEST_TIMEOUT))] {
            let body = Body::from_stream(stream::once(async move {
                tokio::time::sleep(pause).await;
                Ok::<_, std::io::Error>("{}")
            }));
            let budget = Budget::new(8 << 20);
            let read = read_body_in_time(&budget, BODY_BYTES_MAX, body).await;
            assert_eq!(read.err().map(|failed| failed.0), expected);
        }
    }
}
