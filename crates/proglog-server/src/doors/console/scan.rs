//! Looks through the records of a partition, one part at a time, within the budget of guests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use axum::http::StatusCode;
use console::Shown;
use proglog_node::access::Caller;
use proglog_node::node::{Node, TopicFault};
use proglog_partition::partition::{DECOMPRESSED_BYTES_MAX, FetchError};
use proglog_wire::batch::{self, BatchHeader, Batches};
use serde::Serialize;

use super::Watcher;
use super::decoded::{BySchema, Decoded, Decoding};
use super::guest::GLANCE_BYTES;
use crate::doors::http::Failed;
use crate::filter::{Candidate, Filter, FilterFault};

/// What a list shows of a value. Keys and each header get a quarter.
const LISTED_BYTES: usize = 512;
const HEADERS_MAX: usize = 100;
/// A filter sees no more headers of a record.
pub(super) const CANDIDATE_HEADERS_MAX: usize = 10_000;
/// One step ends after the record with which it has worked this long.
const STEP_MS: u128 = 50;

/// A record in JSON.
#[derive(Debug, Serialize)]
pub(super) struct Record {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) time_ms: i64,
    key: Option<Shown>,
    value: Option<Shown>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_decoded: Option<BySchema>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_decoded: Option<BySchema>,
    /// Lists have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<Vec<(Shown, Option<Shown>)>>,
    header_count: usize,
}

impl Record {
    pub(super) fn listed(decoded: &Decoded<'_>) -> Record {
        let (record, [key_decoded, value_decoded]) =
            (&decoded.stored, decoded.shown([LISTED_BYTES / 4, LISTED_BYTES]));
        Record {
            key_decoded,
            value_decoded,
            partition: record.partition,
            offset: record.offset,
            time_ms: record.timestamp,
            key: record.key.map(|key| Shown::of(key, LISTED_BYTES / 4)),
            value: record.value.map(|value| Shown::of(value, LISTED_BYTES)),
            headers: None,
            header_count: record.headers.len(),
        }
    }

    /// With up to `most_bytes` of its value, and less of its key and headers.
    pub(super) fn opened(decoded: &Decoded<'_>, most_bytes: usize) -> Record {
        let (record, [key_decoded, value_decoded]) =
            (&decoded.stored, decoded.shown([most_bytes / 64, most_bytes]));
        let small = |bytes| Shown::of(bytes, most_bytes / 64);
        let headers =
            record.headers.iter().take(HEADERS_MAX).map(|(name, value)| (small(name), value.map(small)));
        let value = record.value.map(|value| Shown::of(value, most_bytes));
        Record {
            key: record.key.map(small),
            value,
            headers: Some(headers.collect()),
            key_decoded,
            value_decoded,
            ..Record::listed(decoded)
        }
    }
}

pub(super) fn candidate<'a>(
    partition: u32,
    header: &BatchHeader,
    record: batch::Record<'a>,
) -> Candidate<'a> {
    Candidate::in_batch(partition as i32, header, record, CANDIDATE_HEADERS_MAX)
}

/// Records that might have matched, had the filter been able to read them.
#[derive(Clone, Default, Serialize)]
pub(super) struct Untested {
    #[serde(rename = "untested")]
    pub(super) count: u64,
    /// Those of them that have no value, and so no field that could have matched.
    #[serde(skip)]
    pub(super) tombstones: u64,
    /// The reason for the first of them.
    pub(super) hint: Option<String>,
}

impl Untested {
    fn add(&mut self, reason: impl FnOnce() -> String) {
        self.count += 1;
        self.hint.get_or_insert_with(reason);
    }
}

/// The filter of a request, and how it has fared.
pub(super) struct Sieve {
    decoding: Decoding,
    pub(super) filter: Option<Filter>,
    /// Records that were looked at, and their batches' bytes.
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// The damage at which a partition has ended.
    pub(super) damage: Option<String>,
    pub(super) untested: Untested,
}

impl Sieve {
    pub(super) fn new(caller: &Arc<Caller>, topic: &str, text: Option<&str>) -> Result<Sieve, Failed> {
        let filter = text.filter(|text| !text.trim().is_empty()).map(str::parse).transpose();
        Ok(Sieve {
            filter: filter.map_err(|reason| Failed(StatusCode::BAD_REQUEST, reason))?,
            decoding: Decoding::new(caller, topic),
            records: 0,
            bytes: 0,
            damage: None,
            untested: Untested::default(),
        })
    }

    /// Why the filter has fitted no record so far. A wrong name would else look like a rare one.
    pub(super) fn hint(&self) -> Option<String> {
        self.untested.hint.clone().filter(|_| self.untested.count == self.records)
    }

    /// The record, decoded, if it passes the filter.
    pub(super) fn apply<'a>(
        &mut self,
        node: &Arc<Node>,
        stored: Candidate<'a>,
    ) -> Result<Option<Decoded<'a>>, Failed> {
        self.records += 1;
        let mut record = self.decoding.with_key(node, stored);
        let needs_value = self.filter.as_ref().is_some_and(|filter| !filter.reads_only_key());
        if needs_value {
            self.decoding.add_value(node, &mut record);
        }
        let verdict =
            self.filter.as_ref().map_or(Ok(true), |it| it.matches_decoded(&record.stored, record.json()));
        if verdict == Ok(true) {
            if !needs_value {
                self.decoding.add_value(node, &mut record);
            }
            return Ok(Some(record));
        }
        match (verdict, record.failure()) {
            (Err(fault @ FilterFault::TooSlow), _) => {
                return Err(Failed(StatusCode::UNPROCESSABLE_ENTITY, fault.to_string()));
            }
            (_, Some((part, reason))) => {
                self.untested.add(|| format!("the {part} cannot be decoded: {reason}"))
            }
            (Err(FilterFault::Unfit(reason)), None) => {
                self.untested.tombstones += u64::from(record.stored.value.is_none());
                self.untested.add(|| reason);
            }
            (Ok(_), None) => {}
        }
        Ok(None)
    }
}

/// A way through a partition.
pub(super) struct Scan {
    topic: String,
    pub(super) partition: u32,
    /// The next offset to look at.
    pub(super) next: i64,
    /// The greatest timestamp that was looked at.
    pub(super) reached_ms: i64,
    pub(super) is_at_end: bool,
    pub(super) found: VecDeque<Record>,
}

impl Scan {
    pub(super) fn new(topic: &str, partition: u32, next: i64) -> Scan {
        Scan {
            topic: topic.to_string(),
            partition,
            next,
            reached_ms: i64::MIN,
            is_at_end: false,
            found: VecDeque::new(),
        }
    }

    /// Reads about `bytes`, and hands over the records that pass, as long as `take` wants more.
    pub(super) async fn step(
        &mut self,
        watcher: &Watcher,
        sieve: &mut Sieve,
        bytes: usize,
        mut take: impl FnMut(&mut VecDeque<Record>, &Decoded<'_>) -> bool,
    ) -> Result<(), Failed> {
        let partition = self.partition;
        let unreadable = |reason: String| Failed::unavailable(format!("partition {partition}: {reason}"));
        watcher.guest.wait().await;
        let replicas = watcher.context.node.replicas();
        if replicas.id_if_deferring(&self.topic).is_some_and(|id| replicas.is_dormant((id, partition))) {
            self.is_at_end = true;
            return Ok(());
        }
        // Each time: the partition may have moved.
        let reader = watcher
            .context
            .node
            .router()
            .reader(&self.topic, partition as i32)
            .await
            .map_err(TopicFault::from)?;
        let mut read = reader.peek(self.next, bytes).await;
        if matches!(read, Ok(Err(_))) {
            // What lies before the damage is shown.
            read = reader.peek(self.next, 1).await;
        }
        let batches = match read {
            Ok(Ok(batches)) => batches,
            Ok(Err(error)) => {
                sieve.damage = Some(format!(
                    "partition {partition} is damaged at offset {}; start at a later offset: {error}",
                    self.next
                ));
                bytes::Bytes::new()
            }
            Err(FetchError::OutOfRange { start, .. }) if self.next < start => {
                self.next = start;
                return Ok(());
            }
            Err(FetchError::OutOfRange { .. }) => bytes::Bytes::new(),
            Err(error) => return Err(unreadable(error.to_string())),
        };
        self.is_at_end = batches.is_empty();
        let (begun, mut buffer) = (Instant::now(), Vec::new());
        let mut look = || {
            for batch in Batches::new(&batches, usize::MAX) {
                let batch = batch.map_err(|fault| unreadable(fault.to_string()))?;
                let (header, records) = (*batch.header(), batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer));
                for record in
                    records.map_err(|fault| unreadable(fault.to_string()))?.filter(|_| !header.control)
                {
                    let record = record.map_err(|fault| unreadable(fault.to_string()))?;
                    let record = candidate(partition, &header, record);
                    if record.offset < self.next {
                        continue;
                    }
                    (self.next, self.reached_ms) = (record.offset + 1, self.reached_ms.max(record.timestamp));
                    if sieve
                        .apply(&watcher.context.node, record)?
                        .is_some_and(|it| !take(&mut self.found, &it))
                        || begun.elapsed().as_millis() > STEP_MS
                    {
                        return Ok(());
                    }
                }
                self.next = self.next.max(header.next_offset());
            }
            Ok(())
        };
        let looked = look();
        sieve.bytes += batches.len() as u64;
        watcher.guest.charge(GLANCE_BYTES + batches.len() as u64, begun.elapsed());
        looked
    }
}
