//! The files of a version, in pages.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use seekfs::manifest::Entry;
use seekfs::{SeekFs, View};
use serde::{Deserialize, Serialize};

use super::{Failed, view};
use crate::paths::Paths;

/// Files of one page.
const LIMIT: usize = 1000;
const LIMIT_MAX: usize = 10_000;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    ns: String,
    v: Option<String>,
    #[serde(default)]
    prefix: String,
    /// The last path of the page before.
    after: Option<String>,
    limit: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Listed {
    version: u64,
    files: Vec<ListedFile>,
    /// What the next page comes after, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

#[derive(Debug, Serialize)]
struct ListedFile {
    path: String,
    size: u64,
    hash: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    mtime: Option<i64>,
}

/// Files that the caller may see, and the path that the next page comes after.
pub(super) async fn page<'a>(
    view: &'a View,
    paths: &'a Paths,
    ns: &'a str,
    prefix: &'a str,
    after: Option<&'a str>,
    limit: usize,
) -> seekfs::Result<(Vec<Entry<'a>>, Option<String>)> {
    let all = view.tree().list(prefix, "", after.unwrap_or_default());
    let mut entries = paths.first_shown(ns, view, all, limit + 1).await?;
    let next = entries.get(limit).map(|_| entries[limit - 1].name.to_string());
    entries.truncate(limit);
    Ok((entries, next))
}

pub(super) async fn list(
    State(fs): State<SeekFs>,
    paths: Paths,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Json<Listed>, Failed> {
    let Query(query) = query?;
    let view = view(&fs, &query.ns, query.v.as_deref()).await?;
    let limit = query.limit.and_then(|limit| limit.parse().ok()).unwrap_or(LIMIT).clamp(1, LIMIT_MAX);
    let (files, next) = page(&view, &paths, &query.ns, &query.prefix, query.after.as_deref(), limit).await?;
    let files = files
        .into_iter()
        .map(|Entry { file, .. }| ListedFile {
            path: file.path.to_string(),
            size: file.size,
            hash: format!("{:?}", file.hash),
            mtime: file.mtime_ms,
        })
        .collect();
    Ok(Json(Listed { version: view.version().0, files, next }))
}
