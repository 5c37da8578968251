//! `GET /v1/topics/NAME/export`: all matching records, whole, in the JSON lines of `consume --json`.
//!
//! Each partition comes in offset order, so that `produce` can load the file without reordering a key's records.

use std::io;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use super::reader::{Chunk, Extent, RecordVisitor, SearchReader, Span, VisitError};
use super::{STALL_TIME, Scope, SearchQuery};
use crate::doors::console::Shared;
use crate::doors::console::scan::{CANDIDATE_HEADERS_MAX, Sieve, Untested};
use crate::doors::http::{Asked, Called, Failed};
use crate::filter::Candidate;
use crate::json_line::write_json_line;

/// Lines are sent once they have this many bytes.
const FLUSH_BYTES: usize = 256 << 10;
/// The offsets that open transactions hide, as `undecided` in a search.
const UNDECIDED_HEADER: &str = "lsfs-undecided";

type Output = mpsc::Sender<Result<Vec<u8>, Failed>>;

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
    let sieve = Sieve::new(&caller, &name, query.filter.as_deref())?;
    let scope = Scope::new(watcher.clone(), caller.0, name, &query)?;
    let headers = [
        (header::CONTENT_TYPE, "application/x-ndjson".to_string()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff".to_string()),
        (header::CACHE_CONTROL, "no-store".to_string()),
        // A topic's name has only letters, digits, dots, dashes and underscores.
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{}.jsonl\"", scope.name)),
    ];
    let (begin, begun) = oneshot::channel();
    let parts = watcher.searches.channel(move |output| run(scope, sieve, query.partial, begin, output))?;
    let undecided = begun.await.map_err(|_| Failed::unavailable("the node is stopping"))??;
    // The last part is empty. Without it the response is aborted, so that no client takes it for complete.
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
    Ok((headers, [(UNDECIDED_HEADER, undecided.to_string())], Body::from_stream(body)).into_response())
}

/// `begin` gets the number of undecided offsets, or why there is no export.
async fn run(
    scope: Scope,
    sieve: Sieve,
    accepts_partial: bool,
    begin: oneshot::Sender<Result<u64, Failed>>,
    output: Output,
) {
    let reader = SearchReader::new(&scope);
    let Extent { mut spans, faults, undecided } = reader.extent().await;
    let incomplete = |fault| Err(Failed::unavailable(format!("the export would be incomplete: {fault}")));
    let _client_has_left = begin.send(faults.first().map_or(Ok(undecided), incomplete));
    if !faults.is_empty() {
        return;
    }
    spans.sort_by_key(|span| span.partition);
    let exporter = Exporter { scope: &scope, sieve, accepts_partial, lines: Vec::new(), output: &output };
    let result = exporter.run(reader, spans).await;
    let _client_has_left = output.send_timeout(result.map(|()| Vec::new()), STALL_TIME).await;
}

struct Exporter<'a> {
    scope: &'a Scope,
    sieve: Sieve,
    accepts_partial: bool,
    lines: Vec<u8>,
    output: &'a Output,
}

impl Exporter<'_> {
    async fn run(mut self, reader: SearchReader<'_>, spans: Vec<Span>) -> Result<(), Failed> {
        let scope = self.scope;
        let (sender, chunks) = mpsc::channel(1);
        let reading = async move {
            for span in spans {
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
        let mut deleted = 0;
        while let Some(chunk) = chunks.recv().await {
            self.scope.check_access()?;
            let visited = chunk.visit(self).await;
            self.flush().await?;
            match visited {
                Ok(()) => {}
                Err(VisitError::Deleted) => deleted += chunk.span.offset_count(),
                Err(VisitError::Unreadable(fault)) => {
                    return Err(Failed::unavailable(format!("the export is incomplete: {fault}")));
                }
                Err(VisitError::Fatal(failed)) => return Err(failed),
            }
        }
        let reason = match &self.sieve.untested {
            // A mistyped field must not look like one without matches.
            Untested { count, hint: Some(hint), .. } if *count == self.sieve.records => {
                format!("the filter applies to no record: {hint}")
            }
            Untested { count, tombstones, hint: Some(hint) }
                if count > tombstones && !self.accepts_partial =>
            {
                format!(
                    "the filter cannot be applied to {count} of {} records, so matches may be missing; \
                 partial=true accepts that. For the first, {hint}",
                    self.sieve.records
                )
            }
            _ if deleted > 0 && !self.accepts_partial => format!(
                "retention or a trim deleted {deleted} offsets before the export had read them; partial=true accepts that"
            ),
            _ => return Ok(()),
        };
        Err(Failed(StatusCode::UNPROCESSABLE_ENTITY, reason))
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
            write_json_line(&self.scope.name, &record.stored, record.with_schema_ids(), &mut self.lines)
                .map_err(|error| Failed(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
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
