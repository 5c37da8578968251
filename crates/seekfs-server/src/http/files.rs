//! What the console shows of files: namespaces, versions, and where the parts of each file lie. docs/http.md has the fields.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use seekfs::{Residence, SeekFs, View};
use serde::{Deserialize, Serialize};

use super::usage::first_shown;
use super::{Failed, view};
use crate::paths::Paths;

/// The parts into which a file is cut.
const PARTS: usize = 40;
const READING_MAX: usize = 20;
const FILES_MAX: usize = 50;
const VERSIONS_MAX: usize = 10;

/// Whether the caller of a request may read a namespace.
pub(crate) type Shows = Arc<dyn Fn(&Request<()>, &str) -> bool + Send + Sync>;

type Shared = State<(SeekFs, Shows)>;

/// The routes below `/v1/files`.
pub(crate) fn files_router(fs: SeekFs, shows: Shows) -> Router {
    Router::new()
        .route("/v1/files", get(overview))
        .route("/v1/files/{name}", get(namespace))
        .with_state((fs, shows))
}

#[derive(Serialize)]
struct FileRow {
    namespace: String,
    path: String,
    bytes: u64,
    mtime_ms: Option<i64>,
    /// A letter for each part: `m` in memory, `d` on the disk, `s` only in the store.
    heat: String,
    /// How often it was read of late.
    #[serde(skip_serializing_if = "Option::is_none")]
    reads: Option<u64>,
}

fn row(namespace: &str, view: &View, path: &str, reads: Option<u64>) -> Option<FileRow> {
    let file = view.file(path).ok()?;
    let letter = |part: Residence| match part {
        Residence::Memory => 'm',
        Residence::Disk => 'd',
        Residence::Store => 's',
    };
    let (about, heat) = (file.about(), file.residences(PARTS).into_iter().map(letter).collect());
    Some(FileRow {
        namespace: namespace.to_string(),
        path: path.to_string(),
        bytes: about.size,
        mtime_ms: about.mtime_ms,
        heat,
        reads,
    })
}

#[derive(Serialize)]
struct Overview {
    /// Since the start: what readers have asked for, and what the store was asked for.
    reads: u64,
    read_bytes: u64,
    store_requests: u64,
    store_bytes: u64,
    /// Extents that were in a cache, and that were not.
    hits: u64,
    misses: u64,
    /// The files that were read most of late.
    reading: Vec<FileRow>,
    /// `None` unless it was asked for: a listing of the store has a price.
    namespaces: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OverviewQuery {
    #[serde(default)]
    namespaces: bool,
}

async fn overview(
    State((fs, shows)): Shared,
    paths: Paths,
    query: Result<Query<OverviewQuery>, QueryRejection>,
    request: Request,
) -> Result<Json<Overview>, Failed> {
    let (Query(query), request) = (query?, request.map(drop));
    let mut used = fs.hashed_files_in_use();
    used.retain(|(file, _)| shows(&request, &file.namespace));
    used.sort_by(|(one, _), (other, _)| {
        (Reverse(one.reads), &one.path).cmp(&(Reverse(other.reads), &other.path))
    });
    // The counters are of use while the store is down, too.
    let (used, mut reading) = (first_shown(&fs, &paths, &used, READING_MAX).await, Vec::new());
    for file in used {
        let Ok(view) = fs.view(&file.namespace, None).await else { continue };
        if paths.open(&file.namespace, &view, &file.path).await.is_ok() {
            reading.extend(row(&file.namespace, &view, &file.path, Some(file.reads)));
        }
    }
    let namespaces = if query.namespaces { Some(fs.namespaces().await?) } else { None };
    let stats = fs.stats();
    Ok(Json(Overview {
        reads: stats.reads,
        read_bytes: stats.read_bytes,
        store_requests: stats.requests,
        store_bytes: stats.requested_bytes,
        hits: stats.memory_hits + stats.disk_hits,
        misses: stats.misses,
        reading,
        namespaces: namespaces.map(|names| names.into_iter().filter(|name| shows(&request, name)).collect()),
    }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NamespaceQuery {
    v: Option<String>,
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    #[serde(default)]
    versions: bool,
}

#[derive(Serialize)]
struct Listing {
    version: u64,
    created_at: Option<String>,
    files: Vec<FileRow>,
    /// What the next page comes after.
    next: Option<String>,
    /// The newest versions, and those that are pinned, with their pins. `None` unless they were asked for.
    versions: Option<Vec<(u64, Vec<String>)>>,
}

async fn namespace(
    State((fs, shows)): Shared,
    Path(name): Path<String>,
    paths: Paths,
    query: Result<Query<NamespaceQuery>, QueryRejection>,
    request: Request,
) -> Result<Json<Listing>, Failed> {
    if !shows(&request.map(drop), &name) {
        return Err(Failed(StatusCode::FORBIDDEN, format!("this token does not open the namespace {name}")));
    }
    let Query(query) = query?;
    let view = view(&fs, &name, query.v.as_deref()).await?;
    let mut versions = None;
    if query.versions {
        let namespace = fs.namespace(&name)?;
        let newest =
            namespace.versions(VERSIONS_MAX).await?.into_iter().map(|version| (version.0, Vec::new()));
        let mut all: std::collections::BTreeMap<_, _> = newest.collect();
        namespace
            .pins()
            .await?
            .into_iter()
            .for_each(|(pin, version)| all.entry(version.0).or_default().push(pin));
        versions = Some(all.into_iter().rev().collect());
    }
    let (files, next) =
        super::list::page(&view, &paths, &name, &query.prefix, query.after.as_deref(), FILES_MAX).await?;
    let files = files.into_iter().filter_map(|file| row(&name, &view, file.name, None)).collect();
    Ok(Json(Listing {
        version: view.version().0,
        created_at: view.tree().manifest().created_at.clone(),
        files,
        next,
        versions,
    }))
}
