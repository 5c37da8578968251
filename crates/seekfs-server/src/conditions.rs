//! The conditions of a request that reads, as RFC 9110 has them.

use axum::http::{HeaderMap, HeaderName};

/// Whether a header's list of entity tags has this one; `None` without the header. S3 clients may leave the quotes out.
pub(crate) fn names(headers: &HeaderMap, name: HeaderName, etag: &str) -> Option<bool> {
    let mut lists = headers.get_all(name).into_iter().filter(|list| !list.is_empty()).peekable();
    lists.peek()?;
    let mut tags = lists.filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(','));
    Some(tags.any(|tag| tag.trim() == "*" || bare(tag) == bare(etag)))
}

fn bare(tag: &str) -> &str {
    tag.trim().trim_start_matches("W/").trim_matches('"')
}
