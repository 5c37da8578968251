//! Records as JSON: those from a moment on, and a single one.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{StreamExt, TryStreamExt, stream};
use proglog_node::access::Caller;
use proglog_node::api::PartitionInfo;
use proglog_node::meta::Topic;
use proglog_node::node::{ENDS_AT_ONCE, Glance};
use proglog_partition::partition::Home;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use super::decoded::Decoded;
use super::guest::{GLANCE_BYTES, SEARCH_BYTES};
use super::scan::{Record, Scan, Sieve};
use super::{PARTITIONS_MAX, Shared, Watcher, chosen, omitted_partitions};
use crate::doors::http::{Answer, Asked, Called, Failed};

/// Records of one answer, and of a tail in a second.
pub(super) const RECORDS_MAX: usize = 100;
/// One answer looks through no more, and for no longer. It says where the next one goes on.
const ANSWER_BYTES: u64 = 8 << 20;
pub(super) const ANSWER_TIME: Duration = Duration::from_millis(500);
/// What is read of a partition at once: at first, and where a filter has found too little.
const FIRST_STEP_BYTES: usize = 32 << 10;
pub(super) const STEP_BYTES: usize = 1 << 20;
/// What is shown of a record that was opened.
const OPENED_BYTES: usize = 256 << 10;
/// How long a leader may take to confirm the end of its partition.
const CONFIRM_TIME: Duration = Duration::from_secs(2);

/// Why a partition may not end where this node sees it end.
pub(super) enum Stale {
    /// No leader answers.
    Unconfirmed(String),
    /// The leader has more.
    Behind(String),
}

impl Stale {
    pub(super) fn into_reason(self) -> String {
        let (Stale::Unconfirmed(reason) | Stale::Behind(reason)) = self;
        reason
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordsQuery {
    pub(super) partition: Option<String>,
    #[serde(rename = "where")]
    pub(super) filter: Option<String>,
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
    /// Waits briefly until this node can read all that is committed, and returns the leader's view. It takes a quorum read.
    pub(super) async fn catch_up(&self, topic: &Topic, number: u32) -> Result<PartitionInfo, Stale> {
        let router = self.context.node.router();
        let Ok(Ok(known)) = timeout(CONFIRM_TIME, router.describe(topic, number)).await else {
            return Err(Stale::Unconfirmed(format!(
                "partition {number} may have later records: no leader confirms its end"
            )));
        };
        let reached = router.wait_for_replica((topic.id, number), known.next_offset).await;
        reached.map(|()| known).map_err(|reason| Stale::Behind(format!("partition {number}: {reason}")))
    }

    async fn catch_up_all(&self, topic: &Topic, numbers: Range<u32>) -> Result<(), Stale> {
        let checks = stream::iter(numbers).map(|number| self.catch_up(topic, number));
        checks.buffered(ENDS_AT_ONCE).map_ok(drop).try_collect().await
    }

    pub(super) async fn ends(&self, topic: &Topic, number: u32) -> Result<(i64, i64), Failed> {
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
    omitted_partitions: u32,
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
    let numbers = chosen(&name, &topic, query.partition.as_deref(), u32::MAX)?;
    // Consumer groups are reset to these offsets, so they must not be stale.
    let caught_up = watcher.catch_up_all(&topic, numbers.clone()).await;
    caught_up.map_err(|stale| Failed::unavailable(stale.into_reason()))?;
    for partition in numbers {
        let (offset, next_offset) = watcher.start_of(&topic, partition, &query).await?;
        offsets.push(PartitionOffset { partition, offset, next_offset });
    }
    Ok(Json(Offsets { offsets, omitted_partitions: omitted_partitions(&topic, query.partition.as_deref()) }))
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
    omitted_partitions: u32,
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
    let (topic, mut sieve) = (watcher.topic(&name)?, Sieve::new(&caller, &name, query.filter.as_deref())?);
    let limit = query.limit.unwrap_or(RECORDS_MAX).clamp(1, RECORDS_MAX);
    let known = query.next.as_deref().map_or(Some(BTreeMap::new()), parse_positions);
    let known =
        known.ok_or_else(|| wrong("invalid next: expected PARTITION:OFFSET,… from an earlier response"))?;
    let take = |found: &mut VecDeque<Record>, record: &Decoded<'_>| {
        found.push_back(Record::listed(record));
        found.len() < limit
    };
    let numbers = chosen(&name, &topic, query.partition.as_deref(), PARTITIONS_MAX)?;
    let caught_up = watcher.catch_up_all(&topic, numbers.clone()).await;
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
    let omitted_partitions = omitted_partitions(&topic, query.partition.as_deref());
    let omission = (omitted_partitions > 0).then(|| {
        format!("only the first {PARTITIONS_MAX} partitions were read; /v1/topics/{name}/search covers all")
    });
    Ok(Json(Records {
        omitted_partitions,
        records,
        next: next.collect::<Vec<_>>().join(","),
        is_at_end,
        scanned: sieve.records.saturating_sub(again as u64),
        reached_ms: reached_ms.filter(|time| *time != i64::MIN),
        hint: sieve.hint().or(omission),
        fault: sieve.damage.or(warning),
    }))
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
        let mut sieve = Sieve::new(caller, name, None)?;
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
