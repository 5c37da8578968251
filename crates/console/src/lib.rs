//! The console: a page that shows what a server knows. docs/design/0020-console.md has the reasons, docs/http.md what it reads.
//!
//! The page is the files in `page/`, as a browser runs them. [`router`] serves them. The crate knows no product: each serves its own
//! JSON, says in [`Parts`] what it has, and sends what moves with [`events`]. [`Sites`] and [`token`] are what a server needs once
//! browsers call it.
//!
//! **Invariants.** The files hold no secret, so anybody gets them. The page loads nothing from elsewhere, and makes no markup of text.

mod browser;
mod files;
mod shown;

use std::convert::Infallible;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt};
use serde::Serialize;

pub use browser::{Sites, keep_session, token};
pub use files::router;
pub use shown::Shown;

/// `GET /v1/parts`: what a server is, and which pages it has for this caller.
#[derive(Clone, Debug, Serialize)]
pub struct Parts {
    /// The command that runs it.
    pub program: &'static str,
    /// Its version.
    pub version: &'static str,
    /// The name of its node, if it is one.
    pub node: Option<String>,
    /// Who the caller is, if it has said so.
    pub user: Option<String>,
    /// When it has started, in milliseconds since 1970.
    pub started_ms: i64,
    /// Its clock.
    pub time_ms: i64,
    /// Some of `topics`, `groups`, `cluster`, `access`, `quotas`, `files` and `keys`.
    pub parts: Vec<&'static str>,
}

/// An answer that is server-sent events, each one JSON object. The next one is asked for when the client has taken the last.
pub fn events<T: Serialize>(events: impl Stream<Item = T> + Send + 'static) -> Response {
    let text = |event| {
        Ok::<_, Infallible>(format!("data: {}\n\n", serde_json::to_string(&event).unwrap_or_default()))
    };
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        // Else nginx would keep them until its buffer is full.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::from_stream(events.map(text))).into_response()
}

/// An answer that a browser saves as a file, and never shows.
pub fn download(name: &str, bytes: axum::body::Bytes) -> Response {
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric() && !"._-".contains(letter), "_");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_string()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_string()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    (headers, bytes).into_response()
}
