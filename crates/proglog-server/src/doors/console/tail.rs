//! `GET /v1/topics/NAME/tail`: records as they arrive.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{StreamExt, stream};
use proglog_node::access::{Action, Caller, Resource};
use proglog_node::meta::Topic;
use proglog_node::node::ENDS_AT_ONCE;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::decoded::Decoded;
use super::guest::SEARCH_BYTES;
use super::records::{ANSWER_TIME, RECORDS_MAX, RecordsQuery, STEP_BYTES};
use super::scan::{Record, Scan, Sieve};
use super::{ALL_PARTITIONS, Shared, Watcher, chosen, omitted_partitions};
use crate::doors::http::{Asked, Called, Failed};

/// A tail looks for news this many times a second.
const TICKS: usize = 5;
/// A filter that does not keep up looks at this many of the newest records of a partition.
const FILTERED_MAX: i64 = 10_000;
/// A tail that passes over records shows at least this many of a partition in one go, and then those of another.
const RUN_MIN: usize = 25;
/// Each look asks every partition for its end, so a tail of more partitions looks less often, down to once a second.
const PARTITIONS_PER_TICK: usize = 500;

/// An event of `GET /v1/topics/NAME/tail`.
#[derive(Default, Serialize)]
struct News {
    records: Vec<Record>,
    /// Records since the last event that were not shown, or not looked at, because there were too many.
    passed: u64,
    /// All records that the partitions ever got.
    written: i64,
    /// Partitions that the stream does not follow because the request has named none.
    omitted_partitions: u32,
    /// In the first event: partitions whose last records there was no time to read. Their new ones do come.
    skipped_partitions: u32,
    hint: Option<String>,
    /// Why records are missing for now.
    fault: Option<String>,
    /// Why the stream ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
}

struct Tail {
    watcher: Arc<Watcher>,
    caller: Arc<Caller>,
    name: String,
    topic: Topic,
    sieve: Sieve,
    /// The request's `partition`.
    named: Option<String>,
    /// In the order of their turns. Each has a scan once it has answered.
    partitions: VecDeque<(u32, Option<Scan>)>,
}

pub(super) async fn tail(
    State(watcher): Shared,
    caller: Called,
    Path(name): Path<String>,
    Asked(query): Asked<RecordsQuery>,
) -> Result<Response, Failed> {
    let (topic, sieve) = (watcher.topic(&name)?, Sieve::new(&caller, &name, query.filter.as_deref())?);
    let named = query.partition;
    let partitions =
        chosen(&name, &topic, named.as_deref(), u32::MAX)?.map(|number| (number, None)).collect();
    let tail =
        Tail { watcher: Arc::clone(&watcher), caller: caller.0, name, topic, sieve, named, partitions };
    watcher.guest.stream(|events| tail.send(events))
}

impl Tail {
    async fn send(mut self, events: mpsc::Sender<News>) {
        let ticks = (TICKS * PARTITIONS_PER_TICK / self.partitions.len()).clamp(1, TICKS);
        // What the other ticks of the last second have shown.
        let mut shown = VecDeque::from(vec![0; ticks - 1]);
        for tick in 0.. {
            let allowed = RECORDS_MAX - shown.iter().sum::<usize>();
            let news = self.look(allowed, tick == 0).await;
            // After the look, which can take seconds, and so find records that were written after a deny.
            let news = self.authorize().and(news);
            let news = news.unwrap_or_else(|Failed(status, error)| News {
                error: Some(error),
                status: Some(status.as_u16()),
                ..News::default()
            });
            // What was there before does not hold up what comes.
            shown.push_back(if tick == 0 { 0 } else { news.records.len() });
            shown.pop_front();
            let is_last = news.error.is_some();
            let is_due = is_last || !news.records.is_empty() || news.passed > 0 || tick % ticks == 0;
            if is_due && events.send(news).await.is_err() || is_last {
                return;
            }
            sleep(Duration::from_secs(1) / ticks as u32).await;
        }
    }

    fn authorize(&self) -> Result<(), Failed> {
        let authorizer = self.watcher.context.node.authorizer();
        Ok(authorizer.authorize(&self.caller, Action::Consume, Resource::topic(&self.name))?)
    }

    /// Up to `allowed` of the records that have come.
    async fn look(&mut self, allowed: usize, is_first: bool) -> Result<News, Failed> {
        let Tail { watcher, name, topic, sieve, named, partitions, .. } = self;
        let present = watcher.topic(name)?;
        if present.id != topic.id {
            return Err(Failed(StatusCode::GONE, format!("topic {name} was deleted and recreated")));
        }
        *topic = present;
        if named.as_deref().is_none_or(|named| named == ALL_PARTITIONS) {
            // Partitions may have been added.
            let end = chosen(name, topic, named.as_deref(), u32::MAX)?.end;
            partitions.extend((partitions.len() as u32..end).map(|number| (number, None)));
        }
        let omitted_partitions = omitted_partitions(topic, named.as_deref());
        let (mut news, mut waiting) = (News { omitted_partitions, ..News::default() }, Vec::new());
        let numbers: Vec<u32> = partitions.iter().map(|(number, _)| *number).collect();
        let (watcher, topic) = (&**watcher, &*topic);
        let ends = stream::iter(numbers).map(|number| watcher.ends(topic, number));
        let ends: Vec<_> = ends.buffered(ENDS_AT_ONCE).collect().await;
        for (at, ((_, scan), ends)) in partitions.iter().zip(ends).enumerate() {
            match ends {
                Ok((start, end)) => {
                    news.written += end;
                    waiting.extend(
                        (scan.as_ref().map_or(start, |scan| scan.next) < end).then_some((at, start, end)),
                    );
                }
                Err(Failed(_, fault)) => news.fault = Some(fault),
            }
        }
        // At first each partition shows its last ones, and the newest of all stay.
        let run = (allowed / waiting.len().max(1)).max(RUN_MIN);
        let (mut turns, bytes_before, begun) = (0, sieve.bytes, Instant::now());
        let is_filtered = sieve.filter.is_some();
        for (at, start, end) in waiting {
            let (number, scan) = &mut partitions[at];
            let scan = scan.get_or_insert_with(|| Scan::new(name, *number, start));
            let room = if is_first { run } else { run.min(allowed - news.records.len()) };
            if is_first && begun.elapsed() > ANSWER_TIME {
                // Its last ones would come late, and look new.
                scan.next = end;
                news.skipped_partitions += 1;
                continue;
            }
            if room == 0
                || !is_first
                    && (sieve.bytes - bytes_before > STEP_BYTES as u64 || begun.elapsed() > ANSWER_TIME)
            {
                break;
            }
            turns = at + 1;
            let most = match is_filtered {
                true => FILTERED_MAX,
                // A short burst is shown whole, and a little later if need be.
                false if !is_first && end - scan.next <= RECORDS_MAX as i64 => RECORDS_MAX as i64,
                false => room as i64,
            };
            if end - scan.next > most {
                watcher.guest.charge(SEARCH_BYTES, Duration::ZERO);
                news.passed += (end - most - std::mem::replace(&mut scan.next, end - most)) as u64;
            }
            let take = |found: &mut VecDeque<Record>, record: &Decoded<'_>| {
                news.passed += u64::from(found.len() == room && found.pop_front().is_some());
                found.push_back(Record::listed(record));
                is_filtered || found.len() < room
            };
            let stepped =
                scan.step(watcher, sieve, if is_filtered { STEP_BYTES } else { STEP_BYTES / 4 }, take).await;
            news.records.extend(scan.found.drain(..));
            if let Some(damage) = sieve.damage.take() {
                // What comes is sound.
                news.passed += (end - std::mem::replace(&mut scan.next, end)).max(0) as u64;
                news.fault = Some(damage);
            }
            match stepped {
                Err(Failed(StatusCode::SERVICE_UNAVAILABLE, fault)) => news.fault = Some(fault),
                Ok(()) if scan.is_at_end && scan.next < end => {
                    news.fault = Some(format!("partition {number}: this node is behind the leader"));
                }
                stepped => stepped?,
            }
        }
        partitions.rotate_left(turns);
        if partitions.len() > 1 {
            news.records.sort_by_key(|record| record.time_ms);
        }
        news.records.drain(..news.records.len().saturating_sub(allowed));
        Ok(News { passed: if is_first { 0 } else { news.passed }, hint: sieve.hint(), ..news })
    }
}
