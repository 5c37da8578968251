//! The settings with which a client reads the files of a table from the S3 endpoint.

use axum::http::header;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use proglog_node::access::Caller;
use proglog_node::node::Node;
use serde_json::{Value, json};

use crate::doors::context::ToldAddress;
use crate::doors::signers::own_keys;

/// The endpoint accepts every region, but clients insist on one.
const REGION: &str = "us-east-1";

/// The `config` of a loaded table.
pub(super) fn config(node: &Node, caller: &Caller, address: &ToldAddress, request: &Parts) -> Value {
    let mut config = json!({
        "s3.endpoint": endpoint(caller, address, request),
        "s3.path-style-access": "true",
        "s3.region": REGION,
        "client.region": REGION,
    });
    if let Some((id, secret)) = keys(node, caller, request) {
        config["s3.access-key-id"] = id.into();
        config["s3.secret-access-key"] = secret.into();
    }
    config
}

fn keys(node: &Node, caller: &Caller, request: &Parts) -> Option<(String, String)> {
    // Signatures are ignored then, but a client without keys would search its machine for some.
    if node.meta().read(|state| state.access().users().is_empty()) {
        return Some(("any".to_string(), "any".to_string()));
    }
    // No script can read the console's cookie, so none may trade it for keys.
    own_keys(node, caller).filter(|_| request.headers.contains_key(header::AUTHORIZATION))
}

/// The URL by which the client has reached this node. The headers need no trust: only their sender gets the answer.
fn endpoint(caller: &Caller, address: &ToldAddress, request: &Parts) -> String {
    // Each proxy appends its value, so the first is the client's.
    let first = |name: &str| request.headers.get(name)?.to_str().ok()?.split(',').next().map(str::trim);
    let has_tls =
        caller.has_tls || first("x-forwarded-proto").is_some_and(|it| it.eq_ignore_ascii_case("https"));
    let host = [first("x-forwarded-host"), request.uri.authority().map(Authority::as_str), first("host")]
        .into_iter()
        .flatten()
        .find(|host| !host.contains('@') && host.parse::<Authority>().is_ok());
    format!("{}://{}", if has_tls { "https" } else { "http" }, host.unwrap_or(address.own()))
}
