//! `GET /v1/topics/NAME/search`: the newest matching records, as events that show the progress.
//!
//! Logs are read forwards, so a search takes windows of offsets from each partition's end backwards, and keeps the best matches so far.
//! Once it has enough of them, it skips all that is older than the oldest. The result is exact even if timestamps are out of order.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{StreamExt, stream};
use proglog_wire::threads::lock;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::reader::{Chunk, RecordVisitor, SearchReader, Span, VisitError};
use super::{STALL_TIME, Scope, SearchQuery};
use crate::doors::console::Shared;
use crate::doors::console::scan::{Record, Sieve, Untested};
use crate::doors::http::{Asked, Called, Failed};
use crate::filter::Candidate;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1000;
/// The offsets of a partition's first window. Each further window is twice as long, since finding its start reads up to 4 MiB.
const FIRST_WINDOW: i64 = 1 << 14;
/// Partitions that are read at the same time, to hide the latency of other nodes and of the object store.
const CONCURRENT_READS: usize = 4;
const EVENT_INTERVAL: Duration = Duration::from_millis(250);
const LISTED_FAULTS_MAX: usize = 10;

/// A record's place in the order of results, which is that of the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    time_ms: i64,
    partition: i32,
    offset: i64,
}

impl Cursor {
    fn parse(text: &str) -> Option<Cursor> {
        let (time_ms, rest) = text.split_once(':')?;
        let (partition, offset) = rest.split_once(':')?;
        Some(Cursor {
            time_ms: time_ms.parse().ok()?,
            partition: partition.parse().ok()?,
            offset: offset.parse().ok()?,
        })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:{}", self.time_ms, self.partition, self.offset)
    }
}

#[derive(Default, Serialize)]
struct Progress {
    partitions: usize,
    /// The offsets to cover, and those that have been read or ruled out.
    total: u64,
    covered: u64,
    /// The records that the filter was applied to.
    scanned: u64,
    #[serde(flatten)]
    untested: Untested,
    undecided: u64,
    /// The offsets that were deleted before the search had read them.
    deleted: u64,
    /// The first reasons why records were not searched, and the number of all.
    faults: Vec<String>,
    fault_count: usize,
    is_done: bool,
}

/// What the reader, the filter and the sender of events share.
struct SearchState {
    limit: usize,
    /// The newest matches. One more than `limit` shows that there is a next page.
    matches: BTreeMap<Cursor, Record>,
    has_unsent_matches: bool,
    /// No older record can be part of the result.
    oldest_wanted_ms: i64,
    progress: Progress,
}

impl SearchState {
    fn add_match(&mut self, cursor: Cursor, record: Record) {
        self.matches.insert(cursor, record);
        self.has_unsent_matches = true;
        if self.matches.len() > self.limit + 1 {
            self.matches.pop_first();
        }
    }

    /// A record must come after this one to be part of the result.
    fn threshold(&self) -> Option<Cursor> {
        self.matches.keys().next().copied().filter(|_| self.matches.len() > self.limit)
    }

    fn add_fault(&mut self, fault: String) {
        self.progress.fault_count += 1;
        if self.progress.faults.len() < LISTED_FAULTS_MAX {
            self.progress.faults.push(fault);
        }
    }

    fn next_event(&mut self) -> Value {
        let mut event = json!(self.progress);
        if std::mem::take(&mut self.has_unsent_matches) || self.progress.is_done {
            event["records"] = json!(self.matches.values().rev().take(self.limit).collect::<Vec<_>>());
        }
        if self.progress.is_done {
            let oldest_shown = self.threshold().and_then(|_| self.matches.keys().nth(1));
            event["next"] = json!(oldest_shown.map(Cursor::to_string));
        }
        event
    }
}

pub(in crate::doors::console) async fn search(
    State(watcher): Shared,
    caller: Called,
    Path(name): Path<String>,
    Asked(query): Asked<SearchQuery>,
) -> Result<Response, Failed> {
    let invalid = |reason: String| Failed(StatusCode::BAD_REQUEST, reason);
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=LIMIT_MAX).contains(&limit) {
        return Err(invalid(format!(
            "invalid limit {limit}: expected 1 to {LIMIT_MAX}; an export has all matches"
        )));
    }
    let before = query.next.as_deref().map(|text| {
        Cursor::parse(text)
            .ok_or_else(|| invalid("invalid next: expected that of an earlier search".to_string()))
    });
    let (before, sieve) = (before.transpose()?, Sieve::new(&caller, &name, query.filter.as_deref())?);
    let scope = Scope::new(watcher.clone(), caller.0, name, &query)?;
    watcher.searches.stream(move |events| run(scope, sieve, before, limit, events))
}

async fn run(scope: Scope, sieve: Sieve, before: Option<Cursor>, limit: usize, events: mpsc::Sender<Value>) {
    let state = Mutex::new(SearchState {
        limit,
        matches: BTreeMap::new(),
        has_unsent_matches: false,
        oldest_wanted_ms: *scope.times.start(),
        progress: Progress { partitions: scope.partitions.len(), ..Progress::default() },
    });
    let (sender, chunks) = mpsc::channel(1);
    let matcher = Matcher { scope: &scope, state: &state, sieve, before, threshold: None };
    let reading = async {
        read_backwards(&scope, &state, sender).await;
        std::future::pending().await
    };
    // The reader must be polled while the others wait: it may hold a turn that consumers need.
    let result: Result<(), Failed> = tokio::select! {
        result = reading => result,
        result = matcher.run(chunks) => result,
        result = send_progress(&scope, &state, &events) => result,
    };
    let last = match result.and_then(|()| scope.check_access()) {
        Ok(()) => {
            let mut state = lock(&state);
            state.progress.is_done = true;
            state.next_event()
        }
        Err(Failed(status, error)) => json!({"error": error, "status": status.as_u16()}),
    };
    let _client_has_left = events.send_timeout(last, STALL_TIME).await;
}

async fn send_progress(
    scope: &Scope,
    state: &Mutex<SearchState>,
    events: &mpsc::Sender<Value>,
) -> Result<(), Failed> {
    loop {
        sleep(EVENT_INTERVAL).await;
        let Ok(slot) = events.reserve().await else { return Ok(()) };
        scope.check_access()?;
        slot.send(lock(state).next_event());
    }
}

/// Reads the last window of each partition, then the one before it, and so on.
async fn read_backwards(scope: &Scope, state: &Mutex<SearchState>, chunks: mpsc::Sender<Chunk>) {
    let reader = &SearchReader::new(scope);
    let extent = reader.extent().await;
    {
        let mut state = lock(state);
        state.progress.total = extent.spans.iter().map(Span::offset_count).sum();
        state.progress.undecided = extent.undecided;
        extent.faults.into_iter().for_each(|fault| state.add_fault(fault));
    }
    let (mut unread, mut window, chunks) = (extent.spans, FIRST_WINDOW, &chunks);
    while !unread.is_empty() {
        let read_window = |span: Span| async move {
            let oldest_wanted_ms = lock(state).oldest_wanted_ms;
            let start = reader.first_offset_at(&span, oldest_wanted_ms).await;
            lock(state).progress.covered += (start - span.offsets.start) as u64;
            let (partition, end) = (span.partition, span.offsets.end);
            let middle = start.max(end.saturating_sub(window));
            reader.read(Span { partition, offsets: middle..end }, chunks).await;
            Span { partition, offsets: start..middle }
        };
        unread = stream::iter(unread).map(read_window).buffer_unordered(CONCURRENT_READS).collect().await;
        unread.retain(|span| !span.offsets.is_empty());
        window = window.saturating_mul(2);
    }
}

/// Applies the filter to the records that can still be part of the result.
struct Matcher<'a> {
    scope: &'a Scope,
    state: &'a Mutex<SearchState>,
    sieve: Sieve,
    before: Option<Cursor>,
    threshold: Option<Cursor>,
}

impl Matcher<'_> {
    async fn run(mut self, mut chunks: mpsc::Receiver<Chunk>) -> Result<(), Failed> {
        while let Some(chunk) = chunks.recv().await {
            let visited = chunk.visit(&mut self).await;
            let mut state = lock(self.state);
            match visited {
                Ok(()) => {}
                Err(VisitError::Unreadable(fault)) => state.add_fault(fault),
                Err(VisitError::Deleted) => state.progress.deleted += chunk.span.offset_count(),
                Err(VisitError::Fatal(failed)) => return Err(failed),
            }
            state.oldest_wanted_ms = self.oldest_wanted_ms();
            state.progress.covered += chunk.span.offset_count();
            state.progress.scanned = self.sieve.records;
            state.progress.untested.clone_from(&self.sieve.untested);
        }
        Ok(())
    }
}

impl RecordVisitor for Matcher<'_> {
    fn oldest_wanted_ms(&self) -> i64 {
        self.threshold.map_or(*self.scope.times.start(), |threshold| threshold.time_ms)
    }

    fn visit(&mut self, record: Candidate<'_>) -> Result<bool, Failed> {
        let cursor = Cursor { time_ms: record.timestamp, partition: record.partition, offset: record.offset };
        let is_in_range = self.scope.times.contains(&cursor.time_ms)
            && self.before.is_none_or(|before| cursor < before)
            && self.threshold.is_none_or(|threshold| cursor > threshold);
        if is_in_range && let Some(record) = self.sieve.apply(&self.scope.watcher.context.node, record)? {
            let mut state = lock(self.state);
            state.add_match(cursor, Record::listed(&record));
            self.threshold = state.threshold();
        }
        Ok(false)
    }

    async fn flush(&mut self) -> Result<(), Failed> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_cursors() {
        lsfs_proof::fuzz_target(&["1790000000000:7:12", "-1:0:9223372036854775807"], |input| {
            if let Some(cursor) = Cursor::parse(&String::from_utf8_lossy(input)) {
                assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
            }
        });
    }
}
