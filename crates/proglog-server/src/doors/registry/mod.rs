//! The schema registry, with Confluent's REST API below `/v1/registry`: docs/schemas.md.
//!
//! `asking` gives each request a `view` of the registry with its caller's rights. `reads` and `lists` answer from it; `registering`, `deleting`
//! and `settings` plan edits for it.

mod asking;
mod body;
mod capacity;
mod compatibility;
mod deleting;
mod described;
mod fault;
mod lists;
mod named;
mod offered;
mod reads;
mod registering;
mod settings;
mod view;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use proglog_schema::SCHEMA_BYTES_MAX;

use super::context::Context;
use super::guard::unknown;
use super::http::{Failed, with_body};
use asking::Registry;

pub(super) use capacity::Capacity;
pub(super) use fault::reword;
pub(super) use view::View;

/// A schema is a string in JSON, so its quotes are escaped.
const BODY_BYTES_MAX: usize = 3 * SCHEMA_BYTES_MAX;

pub(super) fn routes(context: Arc<Context>) -> Router {
    let config = get(settings::config).put(settings::set_config).delete(settings::reset_config);
    let mode = get(settings::mode).put(settings::set_mode).delete(settings::reset_mode);
    let routes = [
        ("/contexts", get(lists::contexts)),
        ("/schemas", get(lists::schemas)),
        ("/schemas/types", get(async || r#"["JSON","PROTOBUF","AVRO"]"#)),
        ("/schemas/ids", get(lists::ids)),
        ("/schemas/ids/{id}", get(reads::by_id)),
        ("/schemas/ids/{id}/schema", get(reads::text_by_id)),
        ("/schemas/ids/{id}/subjects", get(lists::subjects_of_id)),
        ("/schemas/ids/{id}/versions", get(lists::versions_of_id)),
        ("/schemas/guids/{guid}", get(reads::by_id)),
        ("/schemas/guids/{guid}/ids", get(lists::ids_of_guid)),
        ("/subjects", get(lists::subjects)),
        ("/subjects/{subject}", post(reads::look_up).delete(deleting::subject)),
        ("/subjects/{subject}/metadata", get(reads::by_metadata)),
        ("/subjects/{subject}/versions", get(lists::versions).post(registering::register)),
        ("/subjects/{subject}/versions/{version}", get(reads::version).delete(deleting::version)),
        ("/subjects/{subject}/versions/{version}/schema", get(reads::text)),
        ("/subjects/{subject}/versions/{version}/referencedby", get(lists::referenced_by)),
        ("/compatibility/subjects/{subject}/versions", post(compatibility::check)),
        ("/compatibility/subjects/{subject}/versions/{version}", post(compatibility::check)),
        ("/config", config.clone()),
        ("/config/{scope}", config),
        ("/mode", mode.clone()),
        ("/mode/{scope}", mode),
        ("/v1/metadata/id", get(reads::cluster_id)),
    ];
    let root = get(async || "{}");
    let in_context = routes.clone().map(|(path, methods)| (format!("/contexts/{{context}}{path}"), methods));
    let roots = [("", root.clone()), ("/contexts/{context}", root.delete(deleting::context))];
    let mut router = Router::new().route("/v1/registry/{*other}", any(unknown));
    for (path, methods) in
        roots.into_iter().chain(routes).map(|(path, methods)| (path.to_string(), methods)).chain(in_context)
    {
        router = router
            .route(&format!("/v1/registry{path}"), methods.clone())
            .route(&format!("/v1/registry{path}/"), methods);
    }
    router
        .route_layer(DefaultBodyLimit::disable())
        .route_layer(from_fn_with_state(Arc::clone(&context), check_body))
        .with_state(Registry {
            node: Arc::clone(&context.node),
            turn: Arc::default(),
            list_turn: Arc::default(),
        })
}

/// Takes the media types of Confluent's clients. No form can send one of them.
async fn check_body(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    if !matches!(*request.method(), Method::POST | Method::PUT) {
        return next.run(request).await;
    }
    let kind =
        request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok()?.split(';').next());
    match kind.and_then(|kind| kind.trim().strip_prefix("application/")) {
        Some("json" | "octet-stream" | "vnd.schemaregistry+json" | "vnd.schemaregistry.v1+json") => {
            with_body(&context.budget, BODY_BYTES_MAX, request, next).await.into_response()
        }
        _ => Failed(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "a request needs Content-Type: application/json".to_string(),
        )
        .into_response(),
    }
}
