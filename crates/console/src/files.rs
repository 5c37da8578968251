//! Serves the files of the page.

use axum::Router;
use axum::extract::{Path, Request};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{any_service, get, put};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

use crate::browser::{keep_token, text};

/// Nothing comes from elsewhere or goes there, no text becomes markup, and no other page frames this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// A debug build reads them from the disk, so a change needs only a reload.
#[derive(rust_embed::Embed)]
#[folder = "page"]
struct Page;

/// The page at `/`, for who asks for HTML, and its files below `/console/`. `others` answers all other requests for `/`.
pub fn router(others: Router) -> Router {
    let to_front = get(async || Redirect::to("/"));
    Router::new()
        .route("/", any_service(others).layer(from_fn(front)))
        .route("/console", to_front.clone())
        .route("/console/", to_front)
        .route("/console/token", put(keep_token).delete(keep_token))
        .route(
            "/console/{*name}",
            get(async |Path(name): Path<String>, headers: HeaderMap| file(&name, &headers)),
        )
}

async fn front(request: Request, next: Next) -> Response {
    let headers = request.headers();
    // Java asks for HTML unless it is told otherwise.
    let is_signed = text(headers, header::AUTHORIZATION).starts_with("AWS")
        || request.uri().query().is_some_and(|query| query.contains("Signature="));
    match request.method().is_safe() && text(headers, header::ACCEPT).contains("text/html") && !is_signed {
        true => ([(header::VARY, "Accept")], file("index.html", headers)).into_response(),
        false => next.run(request).await,
    }
}

fn file(name: &str, headers: &HeaderMap) -> Response {
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "image/svg+xml",
    };
    let Some(file) = Page::iter().find(|known| known == name).and_then(|name| Page::get(&name)) else {
        return (StatusCode::NOT_FOUND, "the console has no such file\n").into_response();
    };
    let tag = format!("\"{}\"", BASE64_URL_SAFE_NO_PAD.encode(&file.metadata.sha256_hash()[..12]));
    let is_known = text(headers, header::IF_NONE_MATCH).contains(&tag);
    let about = [
        (header::CONTENT_TYPE, kind),
        (header::ETAG, &tag),
        // It is kept, and asked for again: the next version of the server has other files.
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    if is_known {
        (StatusCode::NOT_MODIFIED, about).into_response()
    } else {
        (about, file.data).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources() -> impl Iterator<Item = (String, String)> {
        Page::iter()
            .map(|name| (name.to_string(), String::from_utf8(Page::get(&name).unwrap().data.into()).unwrap()))
    }

    #[test]
    fn the_page_is_small_and_makes_no_markup_of_text() {
        assert!(sources().map(|(_, text)| text.len()).sum::<usize>() < 250_000);
        for (name, text) in sources() {
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
                assert!(!text.contains(word), "{name} has {word}");
            }
        }
    }

    #[test]
    fn all_modules_are_asked_for_at_once() {
        let (_, front) = sources().find(|(name, _)| name == "index.html").unwrap();
        for (name, _) in sources().filter(|(name, _)| name != "index.html") {
            assert!(front.contains(&format!("\"/console/{name}\"")), "index.html does not name {name}");
        }
    }

    #[test]
    fn a_file_that_is_known_is_not_sent_again() {
        let first = file("style.css", &HeaderMap::new());
        let known = HeaderMap::from_iter([(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone())]);
        assert_eq!(file("style.css", &known).status(), StatusCode::NOT_MODIFIED);
        assert_eq!(file("app.js", &known).status(), StatusCode::OK);
        assert_eq!(file("../Cargo.toml", &known).status(), StatusCode::NOT_FOUND);
    }
}
