//! What will be read soon, and for what readers had to wait.

use std::cmp::Reverse;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use seekfs::{FileUse, Hint, SeekFs};
use serde::{Deserialize, Serialize};

use super::usage::first_shown;
use super::{Failed, admit, view};
use crate::config::duration;
use crate::paths::Paths;

const RANGES_MAX: usize = 10_000;
const TTL: Duration = Duration::from_secs(60);
/// What is hinted at takes room that others cannot have.
const TTL_MAX: Duration = Duration::from_secs(3600);
/// Files that the advisor names.
const NAMED_MAX: usize = 20;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HintQuery {
    ns: String,
    v: Option<String>,
    priority: Option<String>,
    ttl: Option<String>,
}

/// A range that will be read. Without a length, up to the end.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HintedRange {
    path: String,
    #[serde(default)]
    off: u64,
    len: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Hinted {
    /// Bytes that will be there, if they are not yet.
    bytes: u64,
    /// Paths that the version does not have.
    missing: Vec<String>,
}

pub(super) async fn hint(
    State(fs): State<SeekFs>,
    paths: Paths,
    query: Result<Query<HintQuery>, QueryRejection>,
    ranges: Result<Json<Vec<HintedRange>>, JsonRejection>,
) -> Result<(StatusCode, Json<Hinted>), Failed> {
    let wrong = |reason: String| Failed(StatusCode::BAD_REQUEST, reason);
    let Query(query) = query?;
    let Json(ranges) = ranges.map_err(|rejection| Failed(rejection.status(), rejection.body_text()))?;
    if ranges.len() > RANGES_MAX {
        let reason = format!("{} ranges; at most {RANGES_MAX} are possible", ranges.len());
        return Err(Failed(StatusCode::PAYLOAD_TOO_LARGE, reason));
    }
    let priority = query.priority.as_deref().map_or(Ok(0), str::parse::<u8>);
    let priority = priority.map_err(|_| wrong("priority is no number from 0 to 255".to_string()))?;
    let ttl =
        query.ttl.as_deref().map_or(Ok(TTL), duration).map_err(|reason| wrong(format!("ttl: {reason}")))?;
    ranges.iter().try_for_each(|range| admit(&paths, &query.ns, &range.path))?;
    let view = view(&fs, &query.ns, query.v.as_deref()).await?;
    let mut hinted = Hinted { bytes: 0, missing: Vec::new() };
    let mut found = Vec::with_capacity(ranges.len());
    for HintedRange { path, off, len } in ranges {
        let opened = paths.open(&query.ns, &view, &path).await;
        match opened {
            Ok(file) => {
                let size = file.about().size;
                let range = off.min(size)..len.map_or(size, |len| off.saturating_add(len).min(size));
                hinted.bytes += range.end.saturating_sub(range.start);
                found.push((file, range));
            }
            Err(seekfs::Error::NotFound(_)) => hinted.missing.push(path),
            Err(error) => return Err(error.into()),
        }
    }
    fs.hint(Hint { ranges: found, priority, ttl: ttl.min(TTL_MAX) })?;
    Ok((StatusCode::ACCEPTED, Json(hinted)))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AdvisorQuery {
    ns: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Advice {
    /// The files that were read most of late.
    hot: Vec<FileLine>,
    /// The files for which readers waited longest: hints would have saved that.
    waited: Vec<FileLine>,
}

#[derive(Debug, Serialize)]
struct FileLine {
    path: String,
    reads: u64,
    waited_ms: u64,
}

impl From<&FileUse> for FileLine {
    fn from(file: &FileUse) -> Self {
        let waited_ms = file.waited.as_millis() as u64;
        FileLine { path: file.path.clone(), reads: file.reads, waited_ms }
    }
}

pub(super) async fn advisor(
    State(fs): State<SeekFs>,
    paths: Paths,
    Query(query): Query<AdvisorQuery>,
) -> Result<Json<Advice>, Failed> {
    let mut files = fs.hashed_files_in_use();
    files.retain(|(file, _)| file.namespace == query.ns);
    files.sort_by_key(|(file, _)| Reverse(file.reads));
    let hot = first_shown(&fs, &paths, &files, NAMED_MAX).await;
    files.retain(|(file, _)| file.waited >= Duration::from_millis(1));
    files.sort_by_key(|(file, _)| Reverse(file.waited));
    let waited = first_shown(&fs, &paths, &files, NAMED_MAX).await;
    let [hot, waited] = [hot, waited].map(|files| files.iter().map(FileLine::from).collect());
    Ok(Json(Advice { hot, waited }))
}
