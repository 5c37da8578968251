//! One file, or a range of it.

use std::ops::Range;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use seekfs::SeekFs;
use seekfs::layout::FileHash;
use serde::Deserialize;

use super::{Failed, admit, view};
use crate::body::body_of;
use crate::conditions::names;
use crate::paths::Paths;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct BlobQuery {
    ns: String,
    v: Option<String>,
    path: String,
    off: Option<String>,
    len: Option<String>,
    /// What the caller expects. It never chooses what is read.
    hash: Option<String>,
}

/// What a request wants of a file.
enum Wanted {
    Whole,
    Part(Range<u64>),
    Impossible,
}

/// `off` and `len`. They may reach beyond the end, but not begin there.
fn by_query(query: &BlobQuery, size: u64) -> Result<Wanted, Failed> {
    let number = |name: &str, text: &Option<String>| match text.as_deref().map(str::parse::<u64>) {
        None => Ok(None),
        Some(Ok(number)) => Ok(Some(number)),
        Some(Err(_)) => Err(Failed(StatusCode::BAD_REQUEST, format!("{name} is no number of bytes"))),
    };
    let (off, len) = (number("off", &query.off)?, number("len", &query.len)?);
    if off.is_none() && len.is_none() {
        return Ok(Wanted::Whole);
    }
    let start = off.unwrap_or(0);
    let end = start.saturating_add(len.unwrap_or(u64::MAX)).min(size);
    Ok(if start > size || start == size && len != Some(0) {
        Wanted::Impossible
    } else {
        Wanted::Part(start..end.max(start))
    })
}

/// The header Range. One that is none is ignored, as HTTP wants it; so are several ranges.
fn by_header(text: &str, size: u64) -> Wanted {
    let Some((first, last)) = text.strip_prefix("bytes=").and_then(|range| range.split_once('-')) else {
        return Wanted::Whole;
    };
    match (first.trim().parse::<u64>(), last.trim().parse::<u64>()) {
        (Ok(first), _) if first >= size => Wanted::Impossible,
        (Ok(first), Ok(last)) if last >= first => Wanted::Part(first..last.saturating_add(1).min(size)),
        (Ok(first), Err(_)) if last.trim().is_empty() => Wanted::Part(first..size),
        (Err(_), Ok(0)) if first.trim().is_empty() => Wanted::Impossible,
        (Err(_), Ok(last)) if first.trim().is_empty() => Wanted::Part(size.saturating_sub(last)..size),
        _ => Wanted::Whole,
    }
}

pub(super) async fn blob(
    State(fs): State<SeekFs>,
    paths: Paths,
    method: Method,
    query: Result<Query<BlobQuery>, QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, Failed> {
    let with_example = |wrong: QueryRejection| {
        Failed(wrong.status(), format!("{}; a file is /blob?ns=NAME&path=FILE", wrong.body_text()))
    };
    let Query(query) = query.map_err(with_example)?;
    admit(&paths, &query.ns, &query.path)?;
    let view = view(&fs, &query.ns, query.v.as_deref()).await?;
    let file = paths.open(&query.ns, &view, &query.path).await?;
    let (size, hash) = (file.about().size, file.about().hash);
    if let Some(expected) = &query.hash {
        let wrong = |reason: &str| Failed(StatusCode::BAD_REQUEST, format!("hash: {reason}"));
        if expected.parse::<FileHash>().map_err(wrong)? != hash {
            let reason = format!("{} has the hash {hash} in {}", query.path, view.version());
            return Err(Failed(StatusCode::CONFLICT, reason));
        }
    }
    let etag = format!("\"{hash}\"");
    let mut response = Response::new(Body::empty());
    let mut tell = |name: HeaderName, value: String| {
        response.headers_mut().insert(name, HeaderValue::try_from(value).expect("it is a number or a hash"));
    };
    tell(header::ETAG, etag.clone());
    tell(HeaderName::from_static("x-seekfs-version"), view.version().to_string());
    if names(&headers, header::IF_MATCH, &etag) == Some(false) {
        let reason = format!("{} has the tag {etag} in {}", query.path, view.version());
        return Err(Failed(StatusCode::PRECONDITION_FAILED, reason));
    }
    if names(&headers, header::IF_NONE_MATCH, &etag) == Some(true) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        return Ok(response);
    }
    let mut wanted = by_query(&query, size)?;
    let range = headers.get(header::RANGE).filter(|_| method == Method::GET);
    let range = range.and_then(|range| range.to_str().ok());
    // A part is of no use to who has the rest of another content.
    let is_same = headers.get(header::IF_RANGE).is_none_or(|expected| expected.as_bytes() == etag.as_bytes());
    if let (Wanted::Whole, Some(range), true) = (&wanted, range, is_same) {
        wanted = by_header(range, size);
    }
    let range = match wanted {
        Wanted::Whole => 0..size,
        // No header can name an empty part.
        Wanted::Part(range) if range.is_empty() => range,
        Wanted::Part(range) => {
            tell(header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1));
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            range
        }
        Wanted::Impossible => {
            let all = [(header::CONTENT_RANGE, format!("bytes */{size}"))];
            let reason = format!("{} has {size} bytes", query.path);
            return Ok((all, Failed(StatusCode::RANGE_NOT_SATISFIABLE, reason)).into_response());
        }
    };
    let about = response.headers_mut();
    about.insert(header::ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    about.insert(header::CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
    about.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    if method != Method::HEAD {
        *response.body_mut() = body_of(&paths, &query.ns, &file, range).await?;
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use axum::http::header::IF_MATCH;
    use axum::http::{HeaderMap, HeaderValue};

    use super::{Wanted, by_header};
    use crate::config::Config;

    #[test]
    fn fuzz_ranges_entity_tags_and_configuration() {
        let config = "[cache]\nl1_memory_gib = 2\nhead_ttl = '500ms'\n[s3]\nbucket = 's3://b/p'\n[[mount]]\npath = '/m'\nns = 'a'";
        // With a region, no AWS profile is read.
        let settings = [("s3.region", "us-east-1".to_string())];
        lsfs_proof::fuzz_target(&["bytes=10-99", "W/\"a\", \"b\"", config], |input| {
            let text = String::from_utf8_lossy(input);
            if let Wanted::Part(range) = by_header(&text, 100) {
                assert!(range.start < range.end && range.end <= 100, "{range:?}");
            }
            if let Ok(value) = HeaderValue::from_bytes(input) {
                let _matches =
                    crate::conditions::names(&HeaderMap::from_iter([(IF_MATCH, value)]), IF_MATCH, "b");
            }
            let _config = Config::read(&text, &settings);
        });
    }
}
