//! Prepares an HTTP request for the router, so that harmless headers do not send it to the wrong protocol.

use axum::http::{HeaderName, Request, Uri, header};
use proglog_node::node::Node;

use super::context::Context;
use super::credentials::is_empty_login;

/// The first segments of the schema registry's paths. They are valid names of S3 buckets, too.
const REGISTRY_ROOTS: [&str; 6] = ["compatibility", "config", "contexts", "mode", "schemas", "subjects"];

/// Drops an empty login, and moves a request for the schema registry from the root to `/v1/registry`.
pub(super) fn normalize<B>(context: &Context, request: &mut Request<B>) {
    let login = request.headers().get(header::AUTHORIZATION);
    if login.is_some_and(|login| login.to_str().is_ok_and(is_empty_login)) {
        request.headers_mut().remove(header::AUTHORIZATION);
    }
    if is_for_registry(context, request)
        && let Some(uri) = below_registry(request.uri())
    {
        *request.uri_mut() = uri;
    }
}

/// Whether anybody can log in by a password or a token.
pub(super) fn has_logins(node: &Node, has_oidc: bool) -> bool {
    has_oidc || node.meta().read(|state| !state.access().users().is_empty())
}

/// Whether a request has one of the registry's paths, and cannot be meant for a bucket of that name.
fn is_for_registry<B>(context: &Context, request: &Request<B>) -> bool {
    if !request.uri().path().split('/').nth(1).is_some_and(|root| REGISTRY_ROOTS.contains(&root)) {
        return false;
    }
    let lowercase = |name: HeaderName| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_ascii_lowercase()
    };
    let login = lowercase(header::AUTHORIZATION);
    if login.starts_with("aws") || request.uri().query().is_some_and(|query| query.contains("Signature=")) {
        return false;
    }
    // Where nobody can log in, the S3 endpoint ignores the header.
    let media_types = lowercase(header::ACCEPT) + &lowercase(header::CONTENT_TYPE);
    media_types.contains("vnd.schemaregistry")
        || (has_logins(&context.node, context.oidc.is_some())
            && (login.starts_with("bearer ") || login.starts_with("basic ")))
}

fn below_registry(uri: &Uri) -> Option<Uri> {
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(format!("/v1/registry{}", uri.path_and_query()?).parse().ok()?);
    Uri::from_parts(parts).ok()
}
