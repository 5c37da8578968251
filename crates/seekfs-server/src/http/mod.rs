//! Files of a version over HTTP.

mod blob;
mod development;
mod files;
mod hints;
mod list;
mod peer;
mod readv;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use axum::body::to_bytes;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use seekfs::{Error, SeekFs, View};
use serde_json::json;
use tokio::time::timeout;

use crate::paths::Paths;
use crate::tokens::Tokens;

pub(crate) use development::development_router;
pub(crate) use files::{Shows, files_router};
pub use peer::peer_router;

/// What a request brings, at most, and how long that may take.
const BODY_BYTES_MAX: usize = 2 << 20;
const BODY_TIME: Duration = Duration::from_secs(30);

/// The routes. Another server may take them into its own.
pub fn router(fs: SeekFs, tokens: Tokens) -> Router {
    let routes = Router::new()
        .route("/blob", get(blob::blob))
        .route("/readv", post(readv::readv))
        .route("/list", get(list::list))
        .route("/hints", post(hints::hint))
        .route("/advisor", get(hints::advisor))
        .route_layer(middleware::from_fn(receive))
        .with_state(fs);
    with_tokens(routes, tokens)
}

fn with_tokens(routes: Router, tokens: Tokens) -> Router {
    match tokens.is_open() {
        true => routes,
        false => routes.route_layer(middleware::from_fn_with_state(Arc::new(tokens), check_token)),
    }
}

/// All routes of a server of its own, with the console, and `buckets` for the paths that are left. No page of another site gets through.
pub fn with_console(routes: Router, buckets: Router, fs: SeekFs, tokens: Tokens) -> Router {
    let now_ms = || jiff::Timestamp::now().as_millisecond();
    let names = tokens.is_open().then(Vec::new);
    let sites = Arc::new(console::Sites { names, advice: "use its address, or set api.tokens" });
    let (started_ms, tokens) = (now_ms(), Arc::new(tokens));
    let known = Arc::clone(&tokens);
    let check_any_token = move |request: Request, next: Next| {
        let opens = |given: String| known.by_name.keys().any(|name| known.opens(name, &given));
        let is_known = known.is_open() || console::token(&request).is_some_and(opens);
        async move { if is_known { next.run(request).await } else { needs_token() } }
    };
    let parts = async move || {
        let (program, version) = ("seekfs", env!("CARGO_PKG_VERSION"));
        Json(console::Parts {
            program,
            version,
            node: None,
            user: None,
            started_ms,
            time_ms: now_ms(),
            parts: vec!["files"],
        })
    };
    let shows: Shows = Arc::new(move |request, name| {
        tokens.is_open() || console::token(request).is_some_and(|given| tokens.opens(name, &given))
    });
    let own = files_router(fs, shows)
        .route("/v1/parts", get(parts))
        .route_layer(middleware::from_fn(check_any_token));
    let admit = move |request: Request, next: Next| {
        let admitted = sites.admit(&request);
        async move {
            match admitted {
                Ok(()) => next.run(request).await,
                Err(reason) => Failed(StatusCode::FORBIDDEN, reason).into_response(),
            }
        }
    };
    let (admit, buckets) = (middleware::from_fn(admit.clone()), buckets.layer(middleware::from_fn(admit)));
    routes.merge(own).layer(admit).merge(console::router(buckets.clone())).fallback_service(buckets)
}

/// What a server says about itself.
pub fn state_router(fs: SeekFs) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .with_state(fs)
}

/// Reads what a request brings. Who sends half of it is not waited for without end.
async fn receive(request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    match timeout(BODY_TIME, to_bytes(body, BODY_BYTES_MAX)).await {
        Ok(Ok(body)) => next.run(Request::from_parts(head, body.into())).await,
        Ok(Err(error)) => Failed(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()).into_response(),
        Err(_) => Failed(StatusCode::REQUEST_TIMEOUT, "the rest of the request did not come".to_string())
            .into_response(),
    }
}

/// Lets nobody read a namespace without its token.
async fn check_token(State(tokens): State<Arc<Tokens>>, request: Request, next: Next) -> Response {
    let given = console::token(&request);
    let is_token = |name: &str| given.as_ref().is_some_and(|given| tokens.opens(name, given));
    let namespaces = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).map(|Query(pairs)| pairs);
    let mut namespaces = namespaces.unwrap_or_default();
    namespaces.retain(|(name, _)| name == "ns");
    if !namespaces.is_empty() && namespaces.iter().all(|(_, name)| is_token(name)) {
        return next.run(request).await;
    }
    needs_token()
}

fn needs_token() -> Response {
    let reason = "the namespace needs its token, as in Authorization: Bearer TOKEN";
    ([(header::WWW_AUTHENTICATE, "Bearer")], Failed(StatusCode::UNAUTHORIZED, reason.to_string()))
        .into_response()
}

/// The version that a request asks for with `ns` and `v`: its number, or a pin.
async fn view(fs: &SeekFs, ns: &str, v: Option<&str>) -> Result<View, Failed> {
    let version = match v {
        None => None,
        Some(named) => Some(fs.version_named(ns, named).await?),
    };
    Ok(fs.view(ns, version).await?)
}

/// Checks that the caller may read a file, whether there is one or not.
fn admit(paths: &Paths, ns: &str, path: &str) -> Result<(), Failed> {
    paths.admit(ns, path).map_err(|reason| Failed(StatusCode::FORBIDDEN, reason))
}

/// An answer that is an error.
struct Failed(StatusCode, String);

impl IntoResponse for Failed {
    fn into_response(self) -> Response {
        let retry_after = (self.0 == StatusCode::SERVICE_UNAVAILABLE).then_some([(header::RETRY_AFTER, "1")]);
        (self.0, retry_after, Json(json!({"error": self.1}))).into_response()
    }
}

impl From<QueryRejection> for Failed {
    fn from(rejection: QueryRejection) -> Self {
        Failed(rejection.status(), rejection.body_text())
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        let status = match &error {
            Error::Name(_) => StatusCode::BAD_REQUEST,
            Error::NotFound(_) => StatusCode::NOT_FOUND,
            Error::Busy(_) | Error::Hints => StatusCode::SERVICE_UNAVAILABLE,
            Error::Store { source, .. } => match **source {
                // It is published, and gone from the store.
                object_store::Error::NotFound { .. } => StatusCode::NOT_FOUND,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            },
            _ => StatusCode::BAD_GATEWAY,
        };
        Failed(status, error.to_string())
    }
}

/// Whether the store answers. Without it, only what is in the cache can be read.
async fn ready(State(fs): State<SeekFs>) -> Result<&'static str, Failed> {
    fs.check_store().await?;
    Ok("ok\n")
}

/// Counters, as Prometheus reads them.
async fn metrics(State(fs): State<SeekFs>) -> String {
    let (mut registry, mut text) = (Registry::with_prefix("seekfs"), String::new());
    for (name, help, value) in fs.metrics() {
        match name.strip_suffix("_total") {
            Some(name) => registry.register(name, help, ConstCounter::new(value)),
            None => registry.register(name, help, ConstGauge::new(value)),
        }
    }
    prometheus_text::encode(&mut text, &registry).expect("a string takes all text");
    text
}
