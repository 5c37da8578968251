//! Reads the batches of a search, and reports the offsets that it cannot read.

use std::cmp::Reverse;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use proglog_node::node::{ENDS_AT_ONCE, Glance};
use proglog_partition::partition::{DECOMPRESSED_BYTES_MAX, FetchError};
use proglog_wire::batch::{Batches, each_verified};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::Scope;
use crate::doors::console::scan::candidate;
use crate::doors::http::Failed;
use crate::doors::quotas::throttle_reader;
use crate::filter::Candidate;

const READ_BYTES: usize = 1 << 20;
/// A read is repeated for this long, which outlasts a leader election.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A search lets the others on its thread run after this time.
const TIME_SLICE: Duration = Duration::from_millis(20);

/// Offsets of one partition.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Span {
    pub(super) partition: u32,
    pub(super) offsets: Range<i64>,
}

impl Span {
    pub(super) fn offset_count(&self) -> u64 {
        (self.offsets.end - self.offsets.start).max(0) as u64
    }
}

/// The offsets that exist when a search begins.
#[derive(Default)]
pub(super) struct Extent {
    /// The partition with the newest record comes first.
    pub(super) spans: Vec<Span>,
    /// Why partitions are missing, or may have later records.
    pub(super) faults: Vec<String>,
    /// Offsets from the first open transaction of each partition on. Like a `read_committed` consumer, a search ends there.
    pub(super) undecided: u64,
}

/// What became of a span.
pub(super) struct Chunk {
    pub(super) span: Span,
    /// Its batches, which may reach beyond it, or why it could not be read.
    pub(super) batches: Result<Bytes, Unread>,
}

pub(super) enum Unread {
    /// Retention or a trim has deleted the records since the search began.
    Deleted,
    Failed(String),
}

enum ReadFailure {
    Deleted { log_start: i64 },
    Damaged(String),
    Unavailable(String),
}

pub(super) struct SearchReader<'a> {
    scope: &'a Scope,
    /// Retries have been in vain once. A node that is down must not cost `RETRY_TIME` for each of its partitions.
    has_given_up: AtomicBool,
}

impl<'a> SearchReader<'a> {
    pub(super) fn new(scope: &'a Scope) -> SearchReader<'a> {
        SearchReader { scope, has_given_up: AtomicBool::new(false) }
    }

    pub(super) async fn extent(&self) -> Extent {
        let Scope { watcher, topic, partitions, .. } = self.scope;
        let ends_of = |partition: u32| async move {
            let confirmed = watcher.catch_up(topic, partition).await;
            (partition, confirmed, watcher.glance::<(i64, i64)>(topic, partition, Glance::Ends).await)
        };
        let mut answers = stream::iter(partitions.clone()).map(ends_of).buffered(ENDS_AT_ONCE);
        let (mut extent, mut spans) = (Extent::default(), Vec::new());
        while let Some((partition, confirmed, ends)) = answers.next().await {
            let (start, end) = match ends {
                Ok(ends) => ends,
                Err(Failed(_, reason)) => {
                    extent.faults.push(reason);
                    continue;
                }
            };
            let newest_ms = match confirmed {
                Ok(at_leader) => {
                    extent.undecided += (at_leader.next_offset - end.max(start)).max(0) as u64;
                    at_leader.newest_timestamp
                }
                Err(stale) => {
                    extent.faults.push(stale.into_reason());
                    None
                }
            };
            spans.extend((start < end).then_some((newest_ms, Span { partition, offsets: start..end })));
        }
        spans.sort_by_key(|(newest_ms, _)| Reverse(*newest_ms));
        Extent { spans: spans.into_iter().map(|(_, span)| span).collect(), ..extent }
    }

    /// An offset of the span before which all records are older than `time_ms`.
    pub(super) async fn first_offset_at(&self, span: &Span, time_ms: i64) -> i64 {
        let Scope { watcher, topic, .. } = self.scope;
        // Smaller timestamps stand for "none" and for Kafka's special queries.
        if time_ms <= 0 {
            return span.offsets.start;
        }
        // Without an answer the whole span is read, which reports the cause.
        let found = watcher.glance::<i64>(topic, span.partition, Glance::OffsetAt { time_ms }).await;
        let found = found.unwrap_or(span.offsets.start).clamp(span.offsets.start, span.offsets.end);
        // If the log now begins there, the deleted records before it may have been wanted. Reading reports them.
        if found > span.offsets.start
            && let Ok((log_start, _)) =
                watcher.glance::<(i64, i64)>(topic, span.partition, Glance::Ends).await
            && found <= log_start
        {
            return span.offsets.start;
        }
        found
    }

    /// Sends chunks that cover a span exactly, in order.
    pub(super) async fn read(&self, span: Span, chunks: &mpsc::Sender<Chunk>) {
        let Span { partition, offsets: Range { start: mut offset, end } } = span;
        while offset < end {
            let (next, batches) = match self.read_with_retries(partition, offset, end).await {
                Ok((next, batches)) => (next.min(end), Ok(batches)),
                Err(ReadFailure::Deleted { log_start }) => (log_start.min(end), Err(Unread::Deleted)),
                Err(ReadFailure::Damaged(cause)) => {
                    let cause = format!("they are damaged, and no replica has supplied them ({cause})");
                    (self.skip_damage(partition, offset, end).await, Err(Unread::Failed(cause)))
                }
                Err(ReadFailure::Unavailable(cause)) => (end, Err(Unread::Failed(cause))),
            };
            let bytes = batches.as_ref().map_or(0, Bytes::len);
            if chunks.send(Chunk { span: Span { partition, offsets: offset..next }, batches }).await.is_err()
            {
                return;
            }
            throttle_reader(&self.scope.watcher.context, &self.scope.caller, bytes).await;
            offset = next;
        }
    }

    /// An offset after the damage that can be read, or `end`.
    async fn skip_damage(&self, partition: u32, damaged: i64, end: i64) -> i64 {
        let mut distance = 1;
        while damaged + distance < end
            && matches!(
                self.read_once(partition, damaged + distance, end).await,
                Err(ReadFailure::Damaged(_))
            )
        {
            distance *= 2;
        }
        end.min(damaged + distance)
    }

    async fn read_with_retries(
        &self,
        partition: u32,
        offset: i64,
        end: i64,
    ) -> Result<(i64, Bytes), ReadFailure> {
        let deadline = Instant::now() + RETRY_TIME;
        loop {
            let read = self.read_once(partition, offset, end).await;
            if !matches!(read, Err(ReadFailure::Unavailable(_))) || self.has_given_up.load(Ordering::Relaxed)
            {
                return read;
            }
            if Instant::now() >= deadline || self.scope.check_access().is_err() {
                self.has_given_up.store(true, Ordering::Relaxed);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Batches from `offset` on, and the offset after them.
    async fn read_once(&self, partition: u32, offset: i64, end: i64) -> Result<(i64, Bytes), ReadFailure> {
        let Scope { watcher, name, topic, .. } = self.scope;
        let reader = watcher.context.node.router().reader(name, partition as i32).await;
        let reader = reader.map_err(|error| ReadFailure::Unavailable(error.to_string()))?;
        let mut read = reader.peek(offset, READ_BYTES).await;
        if matches!(read, Ok(Err(_))) {
            // The damage may lie after the first batch.
            read = reader.peek(offset, 1).await;
        }
        let batches = match read {
            Ok(batches) => batches.map_err(ReadFailure::Damaged)?,
            Err(FetchError::OutOfRange { start, .. }) if offset < start => {
                return Err(ReadFailure::Deleted { log_start: start });
            }
            Err(error) => return Err(ReadFailure::Unavailable(error.to_string())),
        };
        let next = each_verified(&batches).last().map(|(header, _)| header.next_offset());
        if let Some(next) = next.filter(|next| *next > offset) {
            return Ok((next, batches));
        }
        // Either compaction has removed the rest, or a replica that has taken over is still behind.
        match watcher.glance::<(i64, i64)>(topic, partition, Glance::Ends).await {
            Ok((_, readable_end)) if readable_end >= end => Ok((end, Bytes::new())),
            Ok(_) => Err(ReadFailure::Unavailable("the replica is behind".to_string())),
            Err(Failed(_, cause)) => Err(ReadFailure::Unavailable(cause)),
        }
    }
}

/// Why the records of a chunk were not all visited.
pub(super) enum VisitError {
    /// The search can continue with other chunks.
    Unreadable(String),
    Deleted,
    Fatal(Failed),
}

/// Looks at records. It may wait between them, for example for its client.
pub(super) trait RecordVisitor {
    /// Batches whose records are all older are not decompressed.
    fn oldest_wanted_ms(&self) -> i64;

    /// Returns whether `flush` is due.
    fn visit(&mut self, record: Candidate<'_>) -> Result<bool, Failed>;

    fn flush(&mut self) -> impl Future<Output = Result<(), Failed>> + Send;
}

impl Chunk {
    pub(super) async fn visit(&self, visitor: &mut (impl RecordVisitor + Send)) -> Result<(), VisitError> {
        let Span { partition, offsets } = &self.span;
        let unreadable = |cause: &dyn ToString| {
            let (first, last, cause) = (offsets.start, offsets.end - 1, cause.to_string());
            VisitError::Unreadable(format!(
                "partition {partition}: cannot read offsets {first} to {last}: {cause}"
            ))
        };
        let batches = self.batches.as_ref().map_err(|unread| match unread {
            Unread::Deleted => VisitError::Deleted,
            Unread::Failed(cause) => unreadable(cause),
        })?;
        let (mut buffer, mut yield_at) = (Vec::new(), Instant::now() + TIME_SLICE);
        for batch in Batches::new(batches, usize::MAX) {
            let batch = batch.map_err(|error| unreadable(&error))?;
            let header = *batch.header();
            if header.base_offset >= offsets.end {
                break;
            }
            if header.control || header.max_timestamp < visitor.oldest_wanted_ms() {
                continue;
            }
            let records = batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer);
            for record in records.map_err(|error| unreadable(&error))? {
                let record = candidate(*partition, &header, record.map_err(|error| unreadable(&error))?);
                if offsets.contains(&record.offset) && visitor.visit(record).map_err(VisitError::Fatal)? {
                    visitor.flush().await.map_err(VisitError::Fatal)?;
                }
                if Instant::now() >= yield_at {
                    yield_now().await;
                    yield_at = Instant::now() + TIME_SLICE;
                }
            }
        }
        Ok(())
    }
}
