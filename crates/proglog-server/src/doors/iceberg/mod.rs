//! A read-only catalog of the tables, with Iceberg's REST API below `/v1/iceberg`: docs/catalog.md.
//!
//! `guard` has found out who calls. A table needs the rights that its files need at the S3 endpoint, and they are checked before
//! anything is looked up. `storage` tells a client how to reach those files.

mod fault;
mod storage;

use std::sync::Arc;

use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use axum::{Extension, Json, Router};
use proglog_node::access::{Action, Caller, Resource, ResourceKind};
use proglog_node::node::Node;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::context::ToldAddress;
use super::guard::unknown;
use super::http::Called;
use fault::Fault;

pub(super) use fault::reword;

/// The one namespace.
const TOPICS: &str = "topics";
/// It separates the levels of a namespace in a URL.
const UNIT_SEPARATOR: char = '\u{1f}';
/// Tables that are loaded at a time. Each has its state and its metadata file in memory.
const LOADS_MAX: usize = 16;
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

struct Catalog {
    node: Arc<Node>,
    loads: Semaphore,
}

type Shared = State<Arc<Catalog>>;
type Answer<T> = Result<T, Fault>;

pub(super) fn routes(node: Arc<Node>) -> Router {
    let router = Router::new()
        .route("/v1/iceberg/v1/config", get(config))
        .route("/v1/iceberg/v1/namespaces", get(list_namespaces))
        .route("/v1/iceberg/v1/namespaces/{namespace}", get(load_namespace))
        .route("/v1/iceberg/v1/namespaces/{namespace}/tables", get(list_tables))
        .route("/v1/iceberg/v1/namespaces/{namespace}/tables/{table}", get(load_table))
        .route("/v1/iceberg/{*other}", any(unknown));
    ["/v1/iceberg", "/v1/iceberg/"]
        .into_iter()
        .fold(router, |router, root| router.route(root, any(unknown)))
        .route_layer(from_fn(refuse_writes))
        .with_state(Arc::new(Catalog { node, loads: Semaphore::new(LOADS_MAX) }))
}

async fn refuse_writes(request: Request, next: Next) -> Response {
    match *request.method() {
        Method::GET | Method::HEAD => next.run(request).await,
        _ if request.uri().path().ends_with("/v1/oauth/tokens") => Fault::NoTokens.into_response(),
        _ => Fault::ReadOnly.into_response(),
    }
}

/// What the names of the topics in a namespace begin with.
///
/// ClickHouse and Spark split a name at its dots, and ask for `db.public.orders` as `orders` in `topics␟db␟public`.
fn prefix_of(namespace: &str) -> Answer<String> {
    let dotted = namespace.replace(UNIT_SEPARATOR, ".") + ".";
    match dotted.split_once('.') {
        Some((TOPICS, prefix)) => Ok(prefix.to_string()),
        _ => Err(Fault::no_namespace(namespace)),
    }
}

impl Catalog {
    fn files(&self) -> Resource<'_> {
        Resource(ResourceKind::Namespace, self.node.tables().bucket())
    }

    /// The sorted tables below a namespace that the caller may read, without the namespace's prefix.
    async fn tables_below(&self, caller: &Caller, namespace: &str) -> Answer<Vec<String>> {
        let prefix = prefix_of(namespace)?;
        let may = |resource: Resource<'_>| self.node.authorizer().permits(caller, Action::Consume, resource);
        let wanted =
            |name: &str| name.starts_with(&prefix) && may(self.files()) && may(Resource::topic(name));
        let names = self.node.tables().published(&wanted).await.map_err(Fault::unavailable)?;
        if names.is_empty() && !prefix.is_empty() {
            return Err(Fault::no_namespace(namespace));
        }
        Ok(names.iter().map(|name| name[prefix.len()..].to_string()).collect())
    }

    async fn check_namespace(&self, caller: &Caller, namespace: &str) -> Answer<()> {
        if namespace != TOPICS {
            self.tables_below(caller, namespace).await?;
        }
        Ok(())
    }
}

async fn config() -> Json<Value> {
    Json(json!({"defaults": {}, "overrides": {}, "endpoints": ENDPOINTS}))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    parent: Option<String>,
    /// The last name of the previous page, and empty for the first page. Without it, a list is whole.
    page_token: Option<String>,
    page_size: Option<std::num::NonZeroUsize>,
}

impl Listing {
    /// Cuts sorted names to the page, and returns the token of the next one.
    fn cut(&self, names: &mut Vec<String>) -> Option<String> {
        let after = self.page_token.as_ref()?;
        names.retain(|name| name > after);
        let size = self.page_size?.get();
        let next = (names.len() > size).then(|| names[size - 1].clone());
        names.truncate(size);
        next
    }
}

/// Namespaces below `topics` are not listed, since their tables would appear twice.
async fn list_namespaces(
    State(catalog): Shared,
    Extension(caller): Called,
    listing: Result<Query<Listing>, QueryRejection>,
) -> Answer<Json<Value>> {
    let Query(listing) = listing?;
    let mut names = vec![TOPICS.to_string()];
    if let Some(parent) = listing.parent.as_deref().filter(|parent| !parent.is_empty()) {
        catalog.check_namespace(&caller, parent).await?;
        names.clear();
    }
    let next = listing.cut(&mut names);
    Ok(Json(json!({"namespaces": Vec::from_iter(names.chunks(1)), "next-page-token": next})))
}

async fn load_namespace(
    State(catalog): Shared,
    Extension(caller): Called,
    method: Method,
    namespace: Result<Path<String>, PathRejection>,
) -> Answer<Response> {
    let Path(namespace) = namespace?;
    catalog.check_namespace(&caller, &namespace).await?;
    if method == Method::HEAD {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let levels = Vec::from_iter(namespace.split(UNIT_SEPARATOR));
    Ok(Json(json!({"namespace": levels, "properties": {}})).into_response())
}

async fn list_tables(
    State(catalog): Shared,
    Extension(caller): Called,
    namespace: Result<Path<String>, PathRejection>,
    listing: Result<Query<Listing>, QueryRejection>,
) -> Answer<Json<Value>> {
    let (Path(namespace), Query(listing)) = (namespace?, listing?);
    let mut names = catalog.tables_below(&caller, &namespace).await?;
    let (next, levels) = (listing.cut(&mut names), Vec::from_iter(namespace.split(UNIT_SEPARATOR)));
    let identifiers = Vec::from_iter(names.iter().map(|name| json!({"namespace": levels, "name": name})));
    Ok(Json(json!({"identifiers": identifiers, "next-page-token": next})))
}

async fn load_table(
    State(catalog): Shared,
    Extension(caller): Called,
    Extension(address): Extension<ToldAddress>,
    names: Result<Path<(String, String)>, PathRejection>,
    request: Parts,
) -> Answer<Response> {
    let (Path((namespace, table)), node) = (names?, &catalog.node);
    let topic = prefix_of(&namespace)? + &table;
    for resource in [catalog.files(), Resource::topic(&topic)] {
        node.authorizer().authorize(&caller, Action::Consume, resource)?;
    }
    let _turn = catalog.loads.acquire().await;
    let metadata = node.tables().metadata(&topic).await.map_err(Fault::unavailable)?;
    let metadata = metadata.ok_or(Fault::NoTable(topic))?;
    if request.method == Method::HEAD {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    let (location, config) = (json!(metadata.location), storage::config(node, &caller, &address, &request));
    // The file can have a megabyte, and is passed on without being parsed.
    let head = format!(r#"{{"metadata-location":{location},"config":{config},"metadata":"#);
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    Ok((headers, [head.as_bytes(), &metadata.json[..], b"}"].concat()).into_response())
}
