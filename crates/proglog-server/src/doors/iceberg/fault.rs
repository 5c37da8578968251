//! Errors in the form of Iceberg's REST API.

use axum::Json;
use axum::body::to_bytes;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proglog_node::access::Denied;
use proglog_node::api::ApiError;
use serde_json::{Value, json};

use super::{TOPICS, UNIT_SEPARATOR};
use crate::doors::guard::codes_of;

#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("there is no namespace {0}: all tables are in {TOPICS}")]
    NoNamespace(String),
    #[error("there is no table {0}: a topic has one from the first update after table.enable=true")]
    NoTable(String),
    #[error("this catalog is read-only: a table is written from its topic, so produce to that")]
    ReadOnly,
    #[error(
        "this catalog issues no tokens: give the client one as `token`, or the address of your OIDC issuer"
    )]
    NoTokens,
    #[error("{0}")]
    Denied(Denied),
    #[error("{0}")]
    Invalid(String),
    #[error("the tables cannot be read now: {0}")]
    Unavailable(String),
}

impl Fault {
    pub(super) fn no_namespace(namespace: &str) -> Fault {
        Fault::NoNamespace(namespace.replace(UNIT_SEPARATOR, "."))
    }

    pub(super) fn unavailable(cause: impl ToString) -> Fault {
        Fault::Unavailable(cause.to_string())
    }
}

impl From<Denied> for Fault {
    fn from(denied: Denied) -> Fault {
        Fault::Denied(denied)
    }
}

impl From<PathRejection> for Fault {
    fn from(rejection: PathRejection) -> Fault {
        Fault::Invalid(rejection.body_text())
    }
}

impl From<QueryRejection> for Fault {
    fn from(rejection: QueryRejection) -> Fault {
        Fault::Invalid(rejection.body_text())
    }
}

/// Marks a response that has Iceberg's form already.
#[derive(Clone)]
struct Worded;

impl IntoResponse for Fault {
    fn into_response(self) -> Response {
        let (status, exception) = match &self {
            Fault::NoNamespace(_) => (StatusCode::NOT_FOUND, Some("NoSuchNamespaceException")),
            Fault::NoTable(_) => (StatusCode::NOT_FOUND, Some("NoSuchTableException")),
            Fault::ReadOnly | Fault::NoTokens => (StatusCode::NOT_ACCEPTABLE, None),
            Fault::Denied(denied) => (codes_of(denied).0, None),
            Fault::Invalid(_) => (StatusCode::BAD_REQUEST, None),
            Fault::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, None),
        };
        let body = body(status, exception.unwrap_or(exception_of(status)), &self.to_string());
        (status, axum::Extension(Worded), Json(body)).into_response()
    }
}

fn exception_of(status: StatusCode) -> &'static str {
    match status {
        StatusCode::BAD_REQUEST => "BadRequestException",
        StatusCode::UNAUTHORIZED => "NotAuthorizedException",
        StatusCode::FORBIDDEN => "ForbiddenException",
        StatusCode::NOT_FOUND => "NotFoundException",
        StatusCode::NOT_ACCEPTABLE => "UnsupportedOperationException",
        StatusCode::SERVICE_UNAVAILABLE => "ServiceUnavailableException",
        _ => "RESTException",
    }
}

fn body(status: StatusCode, exception: &str, message: &str) -> Value {
    json!({"error": {"message": message, "type": exception, "code": status.as_u16()}})
}

/// Gives the errors of the guard and the router Iceberg's form.
pub(in crate::doors) async fn reword(response: Response) -> Response {
    let status = response.status();
    if status.is_success() || response.extensions().get::<Worded>().is_some() {
        return response;
    }
    let (mut head, said) = response.into_parts();
    let said = to_bytes(said, 64 << 10).await.unwrap_or_default();
    let message = serde_json::from_slice(&said).map_or(status.to_string(), |ApiError { error }| error);
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Response::from_parts(head, body(status, exception_of(status), &message).to_string().into())
}
