//! Records as JSON: those from a moment on, those that arrive, a single one, and one that is sent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::JsonRejection;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use bytes::BytesMut;
use console::Shown;
use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_node::access::{Action, Caller, Resource};
use proglog_node::meta::Topic;
use proglog_node::node::{AppendError, ENDS_AT_ONCE, Glance, TopicFault};
use proglog_partition::partition::Home;
use proglog_wire::batch::{BatchBuilder, Compression, NewRecord, Producer, RecordHeader};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep, timeout};

use super::decoded::Decoded;
use super::guest::{GLANCE_BYTES, SEARCH_BYTES};
use super::scan::{Record, Scan, Sieve};
use super::{Shared, Watcher, chosen};
use crate::doors::http::{Answer, Asked, Called, Failed};

/// Records of one answer, and of a tail in a second.
const RECORDS_MAX: usize = 100;
/// One answer looks through no more, and for no longer. It says where the next one goes on.
const ANSWER_BYTES: u64 = 8 << 20;
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// What is read of a partition at once: at first, and where a filter has found too little.
const FIRST_STEP_BYTES: usize = 32 << 10;
const STEP_BYTES: usize = 1 << 20;
/// What is shown of a record that was opened.
const OPENED_BYTES: usize = 256 << 10;
/// A tail looks for news this many times a second.
const TICKS: usize = 5;
/// A filter that does not keep up looks at this many of the newest records of a partition.
const FILTERED_MAX: i64 = 10_000;
/// A tail that passes over records shows at least this many of a partition in one go, and then those of another.
const RUN_MIN: usize = 25;
/// How long a leader may take to confirm the end of its partition.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

/// Why a partition may not end where this node sees it end.
enum Stale {
    /// No leader answers.
    Unconfirmed(String),
    /// The leader has more.
    Behind(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordsQuery {
    partition: Option<String>,
    #[serde(rename = "where")]
    filter: Option<String>,
    /// Where to begin: at a time, at an offset, or where an earlier answer has ended.
    time: Option<i64>,
    offset: Option<i64>,
    next: Option<String>,
    limit: Option<usize>,
}

fn wrong(reason: impl ToString) -> Failed {
    Failed(StatusCode::BAD_REQUEST, reason.to_string())
}

impl Watcher {
    /// Waits briefly until this node can read all that is committed. It takes a quorum read.
    async fn catch_up(&self, topic: &Topic, number: u32) -> Result<(), Stale> {
        let router = self.context.node.router();
        let Ok(Ok(known)) = timeout(CONFIRM_TIME, router.describe(topic, number)).await else {
            return Err(Stale::Unconfirmed(format!(
                "partition {number} may have later records: no leader confirms its end"
            )));
        };
        let reached = router.wait_for_replica((topic.id, number), known.next_offset).await;
        reached.map_err(|reason| Stale::Behind(format!("partition {number}: {reason}")))
    }

    async fn ends(&self, topic: &Topic, number: u32) -> Result<(i64, i64), Failed> {
        self.guest.charge(GLANCE_BYTES / 4, Duration::ZERO);
        self.glance(topic, number, Glance::Ends).await
    }

    /// The offset of a partition that a time or an offset stands for, and the one after its last record.
    async fn start_of(&self, topic: &Topic, number: u32, query: &RecordsQuery) -> Result<(i64, i64), Failed> {
        self.guest.wait().await;
        let offset = match query.time {
            Some(time_ms) => {
                self.guest.charge(SEARCH_BYTES, Duration::ZERO);
                self.glance(topic, number, Glance::OffsetAt { time_ms }).await?
            }
            None => query.offset.unwrap_or(0),
        };
        let (start, next) = self.ends(topic, number).await?;
        Ok((offset.min(next).max(start), next))
    }
}

/// `GET /v1/topics/NAME/offsets`
#[derive(Serialize)]
pub(super) struct Offsets {
    offsets: Vec<PartitionOffset>,
}

#[derive(Serialize)]
struct PartitionOffset {
    partition: u32,
    offset: i64,
    next_offset: i64,
}

pub(super) async fn offsets(
    State(watcher): Shared,
    Path(name): Path<String>,
    Asked(query): Asked<RecordsQuery>,
) -> Answer<Offsets> {
    let (topic, mut offsets) = (watcher.topic(&name)?, Vec::new());
    let numbers = chosen(&name, &topic, query.partition.as_deref())?;
    // Consumer groups are reset to these offsets, so they must not be stale.
    let checks = stream::iter(numbers.clone()).map(|number| watcher.catch_up(&topic, number));
    let caught_up: Result<(), Stale> = checks.buffered(ENDS_AT_ONCE).try_collect().await;
    if let Err(Stale::Unconfirmed(reason) | Stale::Behind(reason)) = caught_up {
        return Err(Failed::unavailable(reason));
    }
    for partition in numbers {
        let (offset, next_offset) = watcher.start_of(&topic, partition, &query).await?;
        offsets.push(PartitionOffset { partition, offset, next_offset });
    }
    Ok(Json(Offsets { offsets }))
}

/// `GET /v1/topics/NAME/records`
#[derive(Serialize)]
pub(super) struct Records {
    /// Those of each partition in their order, and mixed by time.
    records: Vec<Record>,
    /// What the next request goes on with.
    next: String,
    is_at_end: bool,
    /// Records that were looked at, and the time up to which all were.
    scanned: u64,
    reached_ms: Option<i64>,
    hint: Option<String>,
    fault: Option<String>,
}

/// Parses `PARTITION:OFFSET,…`, the positions at which a listing continues.
pub(super) fn parse_positions(text: &str) -> Option<BTreeMap<u32, i64>> {
    let position = |pair: &str| -> Option<(u32, i64)> {
        let (partition, offset) = pair.split_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    text.split(',').map(position).collect()
}

pub(super) async fn records(
    State(watcher): Shared,
    caller: Called,
    Path(name): Path<String>,
    Asked(query): Asked<RecordsQuery>,
) -> Answer<Records> {
    let (topic, mut sieve) = (watcher.topic(&name)?, Sieve::new(&caller, query.filter.as_deref())?);
    let limit = query.limit.unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX);
    let known = query.next.as_deref().map_or(Some(BTreeMap::new()), parse_positions);
    let known = known.ok_or_else(|| wrong("next is what an earlier answer has said: PARTITION:OFFSET,…"))?;
    let take = |found: &mut VecDeque<Record>, record: &Decoded<'_>| {
        found.push_back(Record::listed(record));
        found.len() < limit
    };
    let numbers = chosen(&name, &topic, query.partition.as_deref())?;
    let checks = stream::iter(numbers.clone()).map(|number| watcher.catch_up(&topic, number));
    let caught_up: Result<(), Stale> = checks.buffered(ENDS_AT_ONCE).try_collect().await;
    let mut scans = Vec::new();
    for number in numbers {
        let next = match known.get(&number) {
            Some(next) => *next,
            None => watcher.start_of(&topic, number, &query).await?.0,
        };
        // Each once, whatever it costs: until then nobody knows which record is the first.
        let mut scan = Scan::new(&name, number, next);
        scan.step(&watcher, &mut sieve, FIRST_STEP_BYTES, take).await?;
        scans.push(scan);
    }
    // No record that is still unread comes before this time.
    let horizon =
        |scans: &[Scan]| scans.iter().filter(|scan| !scan.is_at_end).map(|scan| scan.reached_ms).min();
    let (begun, step_bytes) =
        (Instant::now(), if sieve.filter.is_some() { STEP_BYTES } else { FIRST_STEP_BYTES * 4 });
    while let Some(until) = horizon(&scans)
        && scans.iter().flat_map(|scan| &scan.found).filter(|record| record.time_ms <= until).count() < limit
        && sieve.bytes < ANSWER_BYTES
        && begun.elapsed() < ANSWER_TIME
        && let Some(slowest) = scans.iter_mut().find(|scan| !scan.is_at_end && scan.reached_ms == until)
    {
        slowest.step(&watcher, &mut sieve, step_bytes, take).await?;
    }
    let (reached_ms, mut records) = (horizon(&scans), Vec::new());
    let first_ms = |scan: &Scan| {
        scan.found
            .front()
            .map(|record| record.time_ms)
            .filter(|time| reached_ms.is_none_or(|until| *time <= until))
    };
    while records.len() < limit
        && let Some(oldest) =
            scans.iter_mut().filter(|scan| first_ms(scan).is_some()).min_by_key(|scan| first_ms(scan))
    {
        records.extend(oldest.found.pop_front());
    }
    let is_exhausted = scans.iter().all(|scan| scan.is_at_end && scan.found.is_empty());
    let (is_at_end, warning) = match caught_up {
        Ok(()) => (is_exhausted, None),
        // As with damage, the listing ends and says why: clients repeat the request until it does.
        Err(Stale::Unconfirmed(reason)) => (is_exhausted, Some(reason)),
        Err(Stale::Behind(reason)) if is_exhausted && records.is_empty() => {
            return Err(Failed::unavailable(reason));
        }
        Err(Stale::Behind(reason)) => (false, Some(reason)),
    };
    // The next request looks at them once more.
    let again: i64 = scans.iter().filter_map(|scan| Some(scan.next - scan.found.front()?.offset)).sum();
    let next = scans.iter().map(|scan| {
        format!("{}:{}", scan.partition, scan.found.front().map_or(scan.next, |record| record.offset))
    });
    Ok(Json(Records {
        records,
        next: next.collect::<Vec<_>>().join(","),
        is_at_end,
        scanned: sieve.records.saturating_sub(again as u64),
        reached_ms: reached_ms.filter(|time| *time != i64::MIN),
        hint: sieve.hint(),
        fault: sieve.damage.or(warning),
    }))
}

/// An event of `GET /v1/topics/NAME/tail`.
#[derive(Default, Serialize)]
struct News {
    records: Vec<Record>,
    /// Records since the last event that were not shown, or not looked at, because there were too many.
    passed: u64,
    /// All records that the partitions ever got.
    written: i64,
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
    /// In the order of their turns. Each has a scan once it has answered.
    partitions: VecDeque<(u32, Option<Scan>)>,
}

pub(super) async fn tail(
    State(watcher): Shared,
    caller: Called,
    Path(name): Path<String>,
    Asked(query): Asked<RecordsQuery>,
) -> Result<Response, Failed> {
    let (topic, sieve) = (watcher.topic(&name)?, Sieve::new(&caller, query.filter.as_deref())?);
    let partitions =
        chosen(&name, &topic, query.partition.as_deref())?.map(|number| (number, None)).collect();
    let tail = Tail { watcher: Arc::clone(&watcher), caller: caller.0, name, topic, sieve, partitions };
    watcher.guest.stream(|events| tail.send(events))
}

impl Tail {
    async fn send(mut self, events: mpsc::Sender<News>) {
        // What the other ticks of the last second have shown.
        let mut shown = VecDeque::from([0; TICKS - 1]);
        for tick in 0.. {
            let allowed = RECORDS_MAX - shown.iter().sum::<usize>();
            let news = self.look(allowed, tick == 0).await;
            let news = news.unwrap_or_else(|Failed(status, error)| News {
                error: Some(error),
                status: Some(status.as_u16()),
                ..News::default()
            });
            shown.pop_front();
            // What was there before does not hold up what comes.
            shown.push_back(if tick == 0 { 0 } else { news.records.len() });
            let is_last = news.error.is_some();
            let is_due = is_last || !news.records.is_empty() || news.passed > 0 || tick % TICKS == 0;
            if is_due && events.send(news).await.is_err() || is_last {
                return;
            }
            sleep(Duration::from_secs(1) / TICKS as u32).await;
        }
    }

    /// Up to `allowed` of the records that have come.
    async fn look(&mut self, allowed: usize, is_first: bool) -> Result<News, Failed> {
        let Tail { watcher, caller, name, topic, sieve, partitions } = self;
        watcher.context.node.authorizer().authorize(caller, Action::Consume, Resource::topic(name))?;
        if watcher.topic(name)?.id != topic.id {
            return Err(Failed(StatusCode::GONE, format!("{name} was deleted and created again")));
        }
        let (mut news, mut waiting) = (News::default(), Vec::new());
        for (at, (number, scan)) in partitions.iter().enumerate() {
            match watcher.ends(topic, *number).await {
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

/// `GET /v1/topics/NAME/records/PARTITION/OFFSET`
#[derive(Serialize)]
pub(super) struct Opened {
    #[serde(flatten)]
    record: Record,
    home: Option<Home>,
    /// The file that has it.
    segment: Option<String>,
}

type RecordPath = Path<(String, u32, i64)>;

impl Watcher {
    async fn one<T>(
        &self,
        caller: &Arc<Caller>,
        (name, partition, offset): &(String, u32, i64),
        look: impl Fn(&Decoded<'_>) -> T,
    ) -> Result<T, Failed> {
        let (mut scan, mut seen) = (Scan::new(name, *partition, *offset), None);
        self.guest.charge(SEARCH_BYTES, Duration::ZERO);
        let mut take = |_: &mut VecDeque<Record>, record: &Decoded<'_>| {
            seen = (record.stored.offset == *offset).then(|| look(record));
            false
        };
        let mut sieve = Sieve::new(caller, None)?;
        scan.step(self, &mut sieve, 1, &mut take).await?;
        if scan.is_at_end && sieve.damage.is_none() {
            let topic = self.topic(name)?;
            if let Err(Stale::Unconfirmed(reason) | Stale::Behind(reason)) =
                self.catch_up(&topic, *partition).await
            {
                return Err(Failed::unavailable(reason));
            }
            scan.step(self, &mut sieve, 1, take).await?;
        }
        sieve.damage.map_or(Ok(()), |damage| Err(Failed::unavailable(damage)))?;
        seen.ok_or_else(|| {
            Failed(
                StatusCode::NOT_FOUND,
                format!("partition {partition} of {name} has no record {offset} that is committed"),
            )
        })
    }
}

pub(super) async fn record(
    State(watcher): Shared,
    caller: Called,
    Path(place): RecordPath,
) -> Answer<Opened> {
    // Before it is read, and so cached.
    let home: Option<(Home, String)> = watcher
        .glance(&watcher.topic(&place.0)?, place.1, Glance::Home { offset: place.2 })
        .await
        .unwrap_or_default();
    let (home, segment) = home.unzip();
    Ok(Json(Opened {
        record: watcher.one(&caller, &place, |record| Record::opened(record, OPENED_BYTES)).await?,
        home,
        segment,
    }))
}

pub(super) async fn value(
    State(watcher): Shared,
    caller: Called,
    Path(place): RecordPath,
) -> Result<Response, Failed> {
    let value =
        watcher.one(&caller, &place, |record| record.stored.value.unwrap_or_default().to_vec()).await?;
    let taken = watcher.guest.hold(value.len())?;
    let (name, partition, offset) = place;
    Ok(console::download(
        &format!("{name}-{partition}-{offset}"),
        bytes::Bytes::from_owner(Held { value, _taken: taken }),
    ))
}

/// A value that waits in memory for its client.
struct Held {
    value: Vec<u8>,
    _taken: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// `POST /v1/topics/NAME/records`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sent {
    #[serde(default)]
    partition: i32,
    key: Option<Shown>,
    value: Option<Shown>,
    #[serde(default)]
    headers: Vec<(Shown, Option<Shown>)>,
}

pub(super) async fn send(
    State(watcher): Shared,
    Path(name): Path<String>,
    sent: Result<Json<Sent>, JsonRejection>,
) -> Result<(StatusCode, Json<serde_json::Value>), Failed> {
    let (Json(Sent { partition, key, value, headers }), node) = (sent?, &watcher.context.node);
    let bytes = |shown: Option<Shown>| shown.map(Shown::into_bytes).transpose().map_err(wrong);
    let headers =
        headers.into_iter().map(|(name, value)| Ok((name.into_bytes().map_err(wrong)?, bytes(value)?)));
    let (key, value, headers) = (bytes(key)?, bytes(value)?, headers.collect::<Result<Vec<_>, Failed>>()?);
    let headers: Vec<_> =
        headers.iter().map(|(key, value)| RecordHeader { key, value: value.as_deref() }).collect();
    chosen(&name, &watcher.topic(&name)?, Some(&partition.to_string()))?;
    node.replicas().check_clock(&name).map_err(Failed::unavailable)?;
    let mut builder = BatchBuilder::new(Compression::None, node.replicas().batch_bytes_max(&name));
    let record = NewRecord {
        timestamp: node.now_ms(),
        key: key.as_deref(),
        value: value.as_deref(),
        headers: &headers,
    };
    builder.push(&record).map_err(|full| Failed(StatusCode::PAYLOAD_TOO_LARGE, full.to_string()))?;
    let batch = BytesMut::from(builder.finish(Producer::NONE).unwrap_or_default());
    // First the event: a record that is there must not be missing in the audit log.
    node.meta().write_event(json!({"event": "record.send", "topic": name, "partition": partition})).await?;
    match node.router().append_at_leader(&name, partition, batch).await {
        Ok(offset) => Ok((StatusCode::CREATED, Json(json!({"partition": partition, "offset": offset})))),
        Err(AppendError::Partition(fault)) => Err(TopicFault::from(fault).into()),
        Err(fault @ AppendError::DiskFull) => {
            Err(Failed(StatusCode::INSUFFICIENT_STORAGE, fault.to_string()))
        }
        Err(fault) => Err(Failed::unavailable(fault)),
    }
}
