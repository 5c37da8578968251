//! `GET /v1/topics/NAME/export`: all matching records, whole, in the JSON lines of `consume --json`.
//!
//! Each partition comes in offset order, so that `produce` can load the file without reordering a key's records.

use std::borrow::Cow;
use std::io;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use futures_util::stream;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::sync::mpsc;

use super::reader::{Chunk, RecordVisitor, SearchReader, Span, VisitError};
use super::{STALL_TIME, Scope, SearchQuery};
use crate::doors::console::Shared;
use crate::doors::console::decoded::Decoded;
use crate::doors::console::scan::{CANDIDATE_HEADERS_MAX, Sieve};
use crate::doors::http::{Asked, Called, Failed};
use crate::filter::Candidate;

/// Lines are sent once they have this many bytes.
const FLUSH_BYTES: usize = 256 << 10;

type Output = mpsc::Sender<Result<Vec<u8>, Failed>>;

#[derive(Serialize)]
struct Line<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// A tombstone has `null` here.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<&'a str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_json: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_json: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(Cow<'a, str>, Option<Cow<'a, str>>)>,
    /// The positions of the headers whose value is in base64.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    base64_headers: Vec<usize>,
}

/// The bytes as text, or else in base64.
fn text_or_base64(bytes: Option<&[u8]>) -> (Option<&str>, Option<String>) {
    let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok());
    (text, bytes.filter(|_| text.is_none()).map(|bytes| BASE64_STANDARD.encode(bytes)))
}

impl<'a> Line<'a> {
    fn new(topic: &'a str, record: &'a Decoded<'a>) -> Line<'a> {
        let stored = &record.stored;
        let ((key, key_base64), (value, value_base64)) =
            (text_or_base64(stored.key), text_or_base64(stored.value));
        let [(key_schema_id, key_json), (value_schema_id, value_json)] = record
            .with_schema_ids()
            .map(|part| part.and_then(|(id, json)| Some((id, serde_json::from_str(json).ok()?))).unzip());
        let (mut headers, mut base64_headers) = (Vec::new(), Vec::new());
        for (position, (name, value)) in stored.headers.iter().enumerate() {
            let (text, base64) = text_or_base64(*value);
            base64_headers.extend(base64.is_some().then_some(position));
            headers.push((String::from_utf8_lossy(name), text.map(Cow::Borrowed).or(base64.map(Cow::Owned))));
        }
        Line {
            topic,
            partition: stored.partition,
            offset: stored.offset,
            timestamp: stored.timestamp,
            key,
            key_base64,
            value: value_base64.is_none().then_some(value),
            value_base64,
            key_schema_id,
            key_json,
            value_schema_id,
            value_json,
            headers,
            base64_headers,
        }
    }
}

pub(in crate::doors::console) async fn export(
    State(watcher): Shared,
    caller: Called,
    Path(name): Path<String>,
    Asked(query): Asked<SearchQuery>,
) -> Result<Response, Failed> {
    if query.next.is_some() || query.limit.is_some() {
        let reason = "an export has all matches, and takes neither next nor limit";
        return Err(Failed(StatusCode::BAD_REQUEST, reason.to_string()));
    }
    let sieve = Sieve::new(&caller, query.filter.as_deref())?;
    let scope = Scope::new(watcher.clone(), caller.0, name, &query)?;
    let headers = [
        (header::CONTENT_TYPE, "application/x-ndjson".to_string()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_string()),
        (header::CACHE_CONTROL, "no-store".to_string()),
        // A topic's name has only letters, digits, dots, dashes and underscores.
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{}.jsonl\"", scope.name)),
    ];
    let mut parts = watcher.searches.channel(move |output| run(scope, sieve, output))?;
    // The first part is empty. It says that the export has begun.
    parts.recv().await.ok_or_else(|| Failed::unavailable("the node is stopping"))??;
    // The last part is empty too. Without it the response is aborted, so that no client takes it for complete.
    let body = stream::unfold(Some(parts), |parts| async move {
        let mut parts = parts?;
        match parts.recv().await {
            Some(Ok(lines)) if lines.is_empty() => None,
            Some(Ok(lines)) => Some((Ok(lines), Some(parts))),
            Some(Err(Failed(_, error))) => {
                Some((Ok(format!("{}\n", json!({"error": error})).into_bytes()), Some(parts)))
            }
            None => {
                // The connection first writes what it has.
                tokio::task::yield_now().await;
                Some((Err(io::Error::other("the export is incomplete")), None))
            }
        }
    });
    Ok((headers, Body::from_stream(body)).into_response())
}

async fn run(scope: Scope, sieve: Sieve, output: Output) {
    let exporter = Exporter { scope: &scope, sieve, lines: Vec::new(), output: &output };
    let result = exporter.run().await;
    let _client_has_left = output.send_timeout(result.map(|()| Vec::new()), STALL_TIME).await;
}

struct Exporter<'a> {
    scope: &'a Scope,
    sieve: Sieve,
    lines: Vec<u8>,
    output: &'a Output,
}

impl Exporter<'_> {
    async fn run(mut self) -> Result<(), Failed> {
        let (scope, reader) = (self.scope, SearchReader::new(self.scope));
        let mut extent = reader.extent().await;
        if let Some(fault) = extent.faults.first() {
            return Err(Failed::unavailable(format!("the export would be incomplete: {fault}")));
        }
        extent.spans.sort_by_key(|span| span.partition);
        let _client_has_left = self.output.send(Ok(Vec::new())).await;
        let (sender, chunks) = mpsc::channel(1);
        let reading = async move {
            for span in extent.spans {
                let start = reader.first_offset_at(&span, *scope.times.start()).await;
                reader.read(Span { offsets: start..span.offsets.end, ..span }, &sender).await;
            }
            drop(sender);
            std::future::pending().await
        };
        // The reader must be polled while the client is slow: it may hold a turn that consumers need.
        tokio::select! {
            result = reading => result,
            result = self.write(chunks) => result,
        }
    }

    async fn write(&mut self, mut chunks: mpsc::Receiver<Chunk>) -> Result<(), Failed> {
        while let Some(chunk) = chunks.recv().await {
            self.scope.check_access()?;
            let visited = chunk.visit(self).await;
            self.flush().await?;
            visited.map_err(|error| match error {
                VisitError::Unreadable(fault) => {
                    Failed::unavailable(format!("the export is incomplete: {fault}"))
                }
                VisitError::Fatal(failed) => failed,
            })?;
        }
        // A mistyped field must not look like one without matches.
        self.sieve.hint().map_or(Ok(()), |hint| {
            Err(Failed(StatusCode::UNPROCESSABLE_ENTITY, format!("the filter applies to no record: {hint}")))
        })
    }
}

impl RecordVisitor for Exporter<'_> {
    fn oldest_wanted_ms(&self) -> i64 {
        *self.scope.times.start()
    }

    fn visit(&mut self, record: Candidate<'_>) -> Result<bool, Failed> {
        if self.scope.times.contains(&record.timestamp)
            && let Some(record) = self.sieve.apply(&self.scope.watcher.context.node, record)?
        {
            let Candidate { partition, offset, headers, .. } = &record.stored;
            if headers.len() == CANDIDATE_HEADERS_MAX {
                let reason = format!(
                    "record {partition}/{offset} has too many headers to export: use `lsfs consume --json`"
                );
                return Err(Failed(StatusCode::UNPROCESSABLE_ENTITY, reason));
            }
            serde_json::to_writer(&mut self.lines, &Line::new(&self.scope.name, &record))
                .map_err(|error| Failed(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
            self.lines.push(b'\n');
        }
        Ok(self.lines.len() >= FLUSH_BYTES)
    }

    async fn flush(&mut self) -> Result<(), Failed> {
        if self.lines.is_empty() {
            return Ok(());
        }
        let sent = self.output.send_timeout(Ok(std::mem::take(&mut self.lines)), STALL_TIME).await;
        sent.map_err(|_| {
            let reason =
                format!("the export is incomplete: the client read nothing for {} s", STALL_TIME.as_secs());
            Failed(StatusCode::REQUEST_TIMEOUT, reason)
        })
    }
}
