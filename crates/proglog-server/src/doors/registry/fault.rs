//! Errors with Confluent's codes. The first three digits of a code are the HTTP status.

use axum::body::to_bytes;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proglog_node::access::Denied;
use proglog_node::api::ApiError;
use proglog_node::meta::MetaError;
use proglog_schema::SCHEMA_BYTES_MAX;
use serde_json::json;

const MEDIA_TYPE: HeaderValue = HeaderValue::from_static("application/vnd.schemaregistry.v1+json");

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Code {
    BadRequest = 400,
    Unauthorized = 401,
    Unprocessable = 422,
    Forbidden = 40301,
    NoSubject = 40401,
    NoVersion = 40402,
    NoSchema = 40403,
    SubjectDeleted = 40404,
    SubjectNotDeleted = 40405,
    VersionDeleted = 40406,
    VersionNotDeleted = 40407,
    NoLevel = 40408,
    NoMode = 40409,
    Incompatible = 409,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidLevel = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    InvalidSubject = 42208,
    TooLarge = 42209,
    InvalidRuleSet = 42210,
    ContextNotEmpty = 42211,
    Store = 50001,
    Timeout = 50002,
    NoLeader = 50004,
}

#[derive(Clone)]
pub(super) struct Fault(pub(super) Code, pub(super) String);

pub(super) type Outcome<T> = Result<T, Fault>;

macro_rules! refuse {
    ($code:ident, $($message:tt)+) => {
        return Err(super::fault::Fault(super::fault::Code::$code, format!($($message)+)))
    };
}
pub(super) use refuse;

impl Fault {
    pub(super) fn invalid(reason: String) -> Fault {
        Fault(Code::InvalidSchema, format!("invalid schema: {reason}"))
    }

    pub(super) fn damaged(reason: String) -> Fault {
        Fault(Code::Store, reason)
    }

    pub(super) fn invalid_rules(reason: String) -> Fault {
        Fault(Code::InvalidRuleSet, format!("invalid rule set: {reason}"))
    }

    pub(super) fn too_large() -> Fault {
        Fault(
            Code::TooLarge,
            format!("a schema has at most {SCHEMA_BYTES_MAX} bytes: split it, and use references"),
        )
    }

    pub(super) fn status(&self) -> StatusCode {
        let code = self.0 as u16;
        StatusCode::from_u16(if code > 999 { code / 100 } else { code }).expect("it has three digits")
    }
}

fn body(code: u16, message: &str) -> String {
    json!({"error_code": code, "message": message}).to_string()
}

impl IntoResponse for Fault {
    fn into_response(self) -> Response {
        (self.status(), [(header::CONTENT_TYPE, MEDIA_TYPE)], body(self.0 as u16, &self.1)).into_response()
    }
}

impl From<Denied> for Fault {
    fn from(denied: Denied) -> Fault {
        Fault(
            if matches!(denied, Denied::Forbidden { .. }) { Code::Forbidden } else { Code::Unauthorized },
            denied.to_string(),
        )
    }
}

impl From<MetaError> for Fault {
    fn from(error: MetaError) -> Fault {
        let code = match error {
            MetaError::Refused(_) => Code::NotPermitted,
            MetaError::NoLeader => Code::NoLeader,
            MetaError::Full | MetaError::EventsWait | MetaError::Write(_) => Code::Store,
        };
        Fault(code, error.to_string())
    }
}

/// Gives each answer Confluent's media type, and the refusals of other layers the form of its errors.
pub(in crate::doors) async fn reword(mut response: Response) -> Response {
    let is_own = response.headers_mut().insert(header::CONTENT_TYPE, MEDIA_TYPE) == Some(MEDIA_TYPE);
    match response.status() {
        status if is_own || status.is_success() => response,
        StatusCode::PAYLOAD_TOO_LARGE => Fault::too_large().into_response(),
        status => {
            let (mut head, said) = response.into_parts();
            let said = to_bytes(said, 64 << 10).await.unwrap_or_default();
            let message =
                serde_json::from_slice(&said).map_or(status.to_string(), |ApiError { error }| error);
            head.headers.remove(header::CONTENT_LENGTH);
            Response::from_parts(head, body(status.as_u16(), &message).into())
        }
    }
}
