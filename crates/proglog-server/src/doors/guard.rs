//! Stands before all paths of HTTP and gRPC: finds out who calls, and whether it may.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{Extension, Query, RawPathParams, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use console::Sites;
use proglog_node::access::{Action, Caller, Denied, Operation, Resource, ResourceKind};
use proglog_node::api::ApiError;
use proglog_node::meta::on_behalf_of;
use proglog_node::node::{DEFAULT_TOPIC, Node};
use tonic::Code;

use super::credentials::parse_basic;
use super::lobby::Seat;
use super::oidc::{Oidc, log_in_by_bearer};
use super::routing::has_logins;

/// A wrong password is answered after this time, as in Kafka.
pub(super) const WRONG_PAUSE: Duration = Duration::from_millis(100);

/// What a path needs. `name` is the topic or group in it. A denial comes with its message.
fn authorize(
    node: &Node,
    caller: &Caller,
    method: &Method,
    uri: &Uri,
    name: &str,
) -> Result<(), (Denied, String)> {
    use Action::{Admin, Alter, Consume, Delete, Describe, Produce};

    let needs = |operation: Operation, resource: Resource<'_>| {
        node.authorizer().authorize(caller, operation, resource).map_err(|denied| {
            let message = match &denied {
                // It has only an action, and those of groups and of the cluster do not include their settings.
                Denied::Forbidden { principal, resource, .. } => {
                    format!("{principal} is not allowed `{operation}` on {resource}")
                }
                other => other.to_string(),
            };
            (denied, message)
        })
    };
    let may = |action: Action, resource: Resource<'_>| needs(action.into(), resource);
    let (topic, group, default) =
        (Resource::topic(name), Resource::group(name), Resource::topic(DEFAULT_TOPIC));
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    match (method, &uri.path().split('/').skip(1).collect::<Vec<_>>()[..]) {
        (_, ["log.v1.Log", "Produce" | "ProduceStream"]) => may(Produce, default),
        (_, ["log.v1.Log", "Consume" | "ConsumeStream"]) => may(Consume, default),
        (_, ["log.v1.Log", _]) => may(Describe, default),
        // Health and reflection.
        (_, [service, _]) if service.starts_with("grpc.") => Ok(()),
        // Lists leave out what the caller may not see, and the name of a new topic is in the body.
        (_, ["v1", "topics" | "groups" | "tables" | "transactions"]) => Ok(()),
        // An id has its subjects in the state, and a reference in the body.
        (_, ["v1", "registry", ..]) => Ok(()),
        // The name of a topic can be spread over the namespace and the table.
        (_, ["v1", "iceberg", ..]) => Ok(()),
        ("GET", ["v1", "parts" | "status" | "live" | "lags" | "storage" | "files"]) => Ok(()),
        (
            "GET",
            ["v1", "topics", _] | ["v1", "topics", _, "explain" | "storage" | "timeline" | "offsets"],
        ) => may(Describe, topic),
        ("GET", ["v1", "topics", _, "records" | "tail" | "search" | "export", ..]) => may(Consume, topic),
        ("POST", ["v1", "topics", _, "records" | "webhook"]) => may(Produce, topic),
        ("GET", ["v1", "tables", _]) | ("POST", ["v1", "tables", _, "sync"]) => may(Consume, topic),
        ("PATCH", ["v1", "topics", _]) | ("POST", ["v1", "tables", _, "rebuild"]) => {
            may(Alter, topic).and_then(|()| needs(Operation::AlterConfigs, topic))
        }
        ("DELETE", ["v1", "topics", _]) | ("POST", ["v1", "topics", _, "trim"]) => may(Delete, topic),
        ("GET", ["v1", "tables", _, "misfits"]) => may(Consume, topic),
        ("GET", ["v1", "topic-settings"]) | ("POST", ["console", "session"]) => Ok(()),
        ("GET", ["v1", "groups", _]) => may(Describe, group),
        ("PATCH", ["v1", "groups", _]) => may(Consume, group),
        // The body says whether it is a dry run, so the handler checks the rest.
        ("POST", ["v1", "groups", _, "reset" | "delete-offsets"]) => may(Describe, group),
        ("GET", ["v1", "groups", _, "settings"]) => needs(Operation::DescribeConfigs, group),
        ("PATCH", ["v1", "groups", _, "settings"]) => needs(Operation::AlterConfigs, group),
        ("DELETE", ["v1", "groups", _]) => may(Delete, group),
        ("GET", ["v1", "transactions", _]) => may(Describe, Resource::transactional_id(name)),
        ("POST", ["v1", "transactions", _, "abort"]) => may(Produce, Resource::transactional_id(name)),
        ("GET", ["metrics"] | ["v1", "metrics" | "history"] | ["v1", "cluster" | "observers", ..]) => {
            may(Describe, Resource::CLUSTER)
        }
        ("GET", ["v1", "quotas"]) => needs(Operation::DescribeConfigs, Resource::CLUSTER),
        ("PATCH", ["v1", "quotas"]) => needs(Operation::AlterConfigs, Resource::CLUSTER),
        ("POST", ["v1", "cluster", ..]) => may(Alter, Resource::CLUSTER),
        // The files of `lsfs up`.
        ("GET", ["v1", "files", _]) => may(Consume, Resource(ResourceKind::Namespace, name)),
        (_, ["blob" | "readv" | "list" | "hints" | "advisor"]) => {
            let Query(mut named) = Query::<Vec<(String, String)>>::try_from_uri(uri).unwrap_or_default();
            named.retain(|(key, _)| key == "ns");
            named.resize(named.len().max(1), Default::default());
            named
                .iter()
                .try_for_each(|(_, namespace)| may(Consume, Resource(ResourceKind::Namespace, namespace)))
        }
        _ => may(Admin, Resource::CLUSTER),
    }
}

/// Who has sent a request: the user that it names, else the caller of its connection.
async fn identify(
    node: &Node,
    oidc: Option<&Oidc>,
    connected: Arc<Caller>,
    headers: &HeaderMap,
    token: Option<String>,
) -> Result<Arc<Caller>, String> {
    if let Some(token) = token {
        if node.authorizer().is_session(&token) {
            return node.authorizer().log_in_by_session(&connected, &token);
        }
        return log_in_by_bearer(node, oidc, &connected, &token).await;
    }
    let authorizer = node.authorizer();
    let Some(shown) = headers.get(header::AUTHORIZATION) else {
        authorizer.verify(&connected).map_err(|denied| authorizer.deny(&connected, denied).to_string())?;
        return Ok(connected);
    };
    let is_private = connected.has_tls
        || connected.allows_plain_passwords
        || connected.address.ip().to_canonical().is_loopback();
    match shown.to_str().ok().and_then(parse_basic) {
        None => Err(authorizer.deny(&connected, Denied::Wrong).to_string()),
        Some(_) if !connected.logins.plain => {
            Err(authorizer.deny_login(&connected, "this listener does not accept passwords over HTTP"))
        }
        Some(_) if !is_private => {
            let reason = "a password over HTTP needs TLS, a listener with tls=proxy, or --insecure";
            Err(authorizer.deny_login(&connected, reason))
        }
        Some((user, password)) => authorizer
            .log_in_by_password(&connected, &user, &password)
            .await
            .map_err(|denied| denied.to_string()),
    }
}

/// Passes a request on with its caller, or refuses it before its body is read.
pub(super) async fn guard(
    State((node, sites)): State<(Arc<Node>, Arc<Sites>)>,
    Extension(connected): Extension<Arc<Caller>>,
    Extension(seat): Extension<Arc<Seat>>,
    names: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let has_streams = request.version() == Version::HTTP_2;
    let name = names.iter().flatten().next().map_or("", |(_, name)| name);
    let response = match sites.admit(&request) {
        Ok(()) => pass(&node, connected, &seat, name, request, next).await,
        Err(reason) => of_other_site(reason),
    };
    if has_streams {
        seat.count_stream();
    }
    response
}

async fn pass(
    node: &Node,
    connected: Arc<Caller>,
    seat: &Seat,
    name: &str,
    mut request: Request,
    next: Next,
) -> Response {
    // With another method there is a body, which no stranger may send.
    let path =
        if matches!(*request.method(), Method::GET | Method::HEAD) { request.uri().path() } else { "" };
    // That of a probe is tiny. One that logs in is a client like others, and may keep its connection.
    let is_probe = is_grpc(request.headers())
        && !request.headers().contains_key(header::AUTHORIZATION)
        && matches!(request.uri().path(), "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/Watch");
    let (is_alive, is_ready) = (path == "/healthz" || is_probe, path == "/readyz");
    let unavailable = (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable);
    if !is_alive && !node.authorizer().knows_rules(&connected).await {
        return rules_unknown(request.headers());
    }
    if is_alive || is_ready {
        if node.authorizer().verify(&connected).is_ok() {
            seat.admit();
        }
        return next.run(request).await;
    }
    // As in Confluent's registry, a login means nothing where nobody can log in. Its clients are often configured with one,
    // and so are those of an Iceberg catalog.
    if ["/v1/registry/", "/v1/iceberg/"].iter().any(|root| request.uri().path().starts_with(root))
        && !has_logins(node, request.extensions().get::<Arc<Oidc>>().is_some())
    {
        request.headers_mut().remove(header::AUTHORIZATION);
    }
    // A password takes long, and each request that waits for its turn holds memory.
    let shown = request.headers().get(header::AUTHORIZATION).map_or(&[][..], |shown| shown.as_bytes());
    let has_password = shown.get(..5).is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"basic"));
    let turn = match has_password.then(|| seat.guessing.try_lock()) {
        Some(Err(_)) if seat.is_stranger() => {
            let reason =
                "the first password of this connection is still being checked; try again, or use a token";
            let codes = (StatusCode::TOO_MANY_REQUESTS, Code::Unavailable);
            return refusal(request.headers(), codes, reason.to_string());
        }
        Some(Err(_)) => Some(seat.guessing.lock().await),
        turn => turn.and_then(Result::ok),
    };
    // Any form can post to a webhook, so the console's cookie must not count there, even if the browser hides the form's origin.
    if request.method() == Method::POST && topic_route(request.uri().path()) == Some("webhook") {
        request.headers_mut().remove(header::COOKIE);
    }
    let token = console::token(&request);
    let oidc = request.extensions().get::<Arc<Oidc>>().cloned();
    let identified = identify(node, oidc.as_deref(), connected, request.headers(), token).await;
    match identified {
        Ok(_) => seat.admit(),
        Err(_) if has_password => tokio::time::sleep(WRONG_PAUSE).await,
        Err(_) => {}
    }
    drop(turn);
    let caller = match identified {
        Ok(caller) => caller,
        Err(reason) => return refusal(request.headers(), codes_of(&Denied::Wrong), reason),
    };
    let is_change = !request.method().is_safe() && request.uri().path().starts_with("/v1/");
    if is_change && let Err(error) = node.authorizer().hear_present_rules().await {
        let reason = match topic_route(request.uri().path()) {
            Some("records" | "webhook") => needs_metadata_log(&error.to_string()),
            _ => error.to_string(),
        };
        return refusal(request.headers(), unavailable, reason);
    }
    match authorize(node, &caller, request.method(), request.uri(), name) {
        Ok(()) => {
            request.extensions_mut().insert(Arc::clone(&caller));
            on_behalf_of(caller, next.run(request)).await
        }
        Err((denied, message)) => refusal(request.headers(), codes_of(&denied), message),
    }
}

/// The error for a produce request that has failed before its first write, since its ACLs cannot be confirmed or its audit event written.
pub(super) fn needs_metadata_log(cause: &str) -> String {
    format!("no record was stored, because producing over HTTP needs the metadata log: {cause}")
}

/// The segment of a path that follows a topic's name.
fn topic_route(path: &str) -> Option<&str> {
    path.strip_prefix("/v1/topics/")?.split('/').nth(1)
}

/// What HTTP and gRPC call a denial.
pub(super) fn codes_of(denied: &Denied) -> (StatusCode, Code) {
    match denied {
        Denied::Forbidden { .. } => (StatusCode::FORBIDDEN, Code::PermissionDenied),
        Denied::Nameless | Denied::Wrong | Denied::Expired => {
            (StatusCode::UNAUTHORIZED, Code::Unauthenticated)
        }
    }
}

pub(super) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

pub(super) fn rules_unknown(headers: &HeaderMap) -> Response {
    let reason = "this node does not know yet who may do what: it waits for most nodes of its cluster";
    refusal(headers, (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable), reason.to_string())
}

/// The answer for a page that is not this server's.
pub(super) fn of_other_site(error: String) -> Response {
    (StatusCode::FORBIDDEN, Json(ApiError { error })).into_response()
}

/// The answer for a path that no door has.
pub(super) async fn unknown(request: Request) -> Response {
    let error = format!("there is no {}", request.uri().path());
    refusal(request.headers(), (StatusCode::NOT_FOUND, Code::Unimplemented), error)
}

/// An error in the protocol of the request that has these headers.
pub(super) fn refusal(headers: &HeaderMap, (status, code): (StatusCode, Code), error: String) -> Response {
    if is_grpc(headers) {
        return tonic::Status::new(code, error).into_http();
    }
    let wanted = (status == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
    (status, wanted, Json(ApiError { error })).into_response()
}
