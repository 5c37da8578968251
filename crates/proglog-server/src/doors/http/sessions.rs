//! Sign-in by password for the console. The password is sent once, and the browser keeps only a session cookie.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::response::Response;
use tokio::time::timeout;

use super::{Called, Failed, Shared};
use crate::doors::credentials::parse_basic;
use crate::doors::request_audit::AuditedRequest;

const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// Operators need the console most when the cluster has no quorum, so a sign-in waits no longer for its audit event.
const AUDIT_TIME: Duration = Duration::from_secs(2);

/// `POST /console/session`. The guard has checked the password.
pub(super) async fn create(
    State(context): Shared,
    Extension(caller): Called,
    request: Request,
) -> Result<Response, Failed> {
    // Without this check, a session could renew itself for ever.
    let login =
        request.headers().get(header::AUTHORIZATION).and_then(|login| parse_basic(login.to_str().ok()?));
    let Some(token) = login.and_then(|_| context.node.authorizer().create_session(&caller, LIFETIME)) else {
        let reason = "a session needs a user and its password in Authorization: Basic";
        return Err(Failed(StatusCode::BAD_REQUEST, reason.to_string()));
    };
    let response = console::keep_session(&request, &token, LIFETIME);
    let auditing = context.audit.record(&context.node, &caller, AuditedRequest::SignIn, 0, None);
    let error = match timeout(AUDIT_TIME, auditing).await {
        Ok(Ok(())) => return Ok(response),
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    let (user, address) = (&caller.principal, caller.address.ip());
    tracing::warn!(user, %address, error, "a console sign-in may be missing from the audit log");
    Ok(response)
}
