//! The files of a version, in pages.

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use seekfs::manifest::File;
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
pub(super) fn page<'a>(
    view: &'a View,
    paths: &Paths,
    ns: &str,
    prefix: &str,
    after: Option<String>,
    limit: usize,
) -> (Vec<&'a File>, Option<String>) {
    // The first path that is greater.
    let after = after.map(|after| after + "\0");
    let from = after.as_deref().unwrap_or_default().max(prefix);
    let found = view.tree().files_from(from).take_while(|file| file.path.starts_with(prefix));
    let mut found = found.filter(|file| paths.shows(ns, &file.path));
    let files: Vec<&File> = found.by_ref().take(limit).collect();
    let next = found.next().and(files.last()).map(|last| last.path.to_string());
    (files, next)
}

pub(super) async fn list(
    State(fs): State<SeekFs>,
    paths: Paths,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Json<Listed>, Failed> {
    let Query(query) = query?;
    let view = view(&fs, &query.ns, query.v.as_deref()).await?;
    let limit = query.limit.and_then(|limit| limit.parse().ok()).unwrap_or(LIMIT).clamp(1, LIMIT_MAX);
    let (files, next) = page(&view, &paths, &query.ns, &query.prefix, query.after, limit);
    let files = files
        .into_iter()
        .map(|file| ListedFile {
            path: file.path.to_string(),
            size: file.size,
            hash: format!("{:?}", file.hash),
            mtime: file.mtime_ms,
        })
        .collect();
    Ok(Json(Listed { version: view.version().0, files, next }))
}
