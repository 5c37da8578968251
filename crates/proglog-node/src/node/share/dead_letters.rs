//! Appends rejected and exhausted records to the dead-letter topic of their group (KIP-1191), at least once.
//!
//! A dead letter that its topic does not take is never dropped. It waits in the window, and the node's health says why.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proglog_partition::partition::{Isolation, look_into};
use proglog_replication::metrics::ShareEvent;
use proglog_wire::batch::{
    Batch, BatchBuilder, Compression, DECOMPRESSED_BYTES_MAX, NewRecord, Producer, Record, RecordHeader,
    each_verified,
};
use proglog_wire::threads::lock;

use super::partition::SharePartition;
use crate::meta::{DEAD_LETTERS_ENABLE, MetaState, RecordState, StateRange};
use crate::node::clock::now_ms;
use crate::node::replicas::Replicas;
use crate::node::routing::Router;

const LETTERS_AT_ONCE: usize = 1000;
const BYTES_AT_ONCE: usize = 1 << 20;
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// An election is no reason for a warning.
const QUIET_FAILURES: u32 = 10;

/// Where the letters of a share partition come from and go to.
struct Route {
    group: Arc<str>,
    source: (String, u32),
    target: (String, u32),
    copies: bool,
    batch_bytes_max: usize,
}

/// Starts a task for the dead letters of a share partition, unless it has none or the task runs.
pub(super) fn start_moving(partition: &Arc<SharePartition>, replicas: &Arc<Replicas>, router: &Arc<Router>) {
    let has_letters = lock(&partition.window).dead_letters().next().is_some();
    if has_letters && !partition.is_moving_dead_letters.swap(true, Ordering::AcqRel) {
        tokio::spawn(keep_moving(Arc::clone(partition), Arc::clone(replicas), Arc::clone(router)));
    }
}

async fn keep_moving(partition: Arc<SharePartition>, replicas: Arc<Replicas>, router: Arc<Router>) {
    let mut failures = 0;
    while partition.is_open() {
        let each = |range: StateRange| (range.first..range.end).map(move |offset| (offset, range));
        let letters: BTreeMap<_, _> =
            lock(&partition.window).dead_letters().flat_map(each).take(LETTERS_AT_ONCE).collect();
        if letters.is_empty() {
            break;
        }
        let Err(cause) = move_some(&partition, &replicas, &router, letters).await else {
            (failures, *lock(&partition.trouble)) = (0, None);
            continue;
        };
        failures += 1;
        let trouble = format!("dead letters wait ({cause}), and hold up share group {}", partition.key.1);
        if failures == QUIET_FAILURES {
            tracing::warn!("{trouble}");
        }
        *lock(&partition.trouble) = (failures >= QUIET_FAILURES).then_some(trouble);
        tokio::time::sleep(RETRY_AFTER).await;
    }
    *lock(&partition.trouble) = None;
    // The next sweep finds what was saved since the last look.
    partition.is_moving_dead_letters.store(false, Ordering::Release);
}

/// `None` if the group has no dead-letter topic any more.
fn route(state: &MetaState, partition: &SharePartition) -> Result<Option<Route>, String> {
    let ((topic, number), group) = &partition.key;
    let settings = state.group_settings(group);
    let Some(name) = settings.dead_letter_topic() else { return Ok(None) };
    let enable = format!("{DEAD_LETTERS_ENABLE}=true");
    let target = state.topic(name).ok_or_else(|| format!("create topic {name} with {enable}"))?;
    if !target.settings.takes_dead_letters() {
        return Err(format!("set {enable} for topic {name}"));
    }
    if target.id == *topic {
        return Err(format!("the group reads its own dead-letter topic {name}"));
    }
    Ok(Some(Route {
        group: Arc::clone(group),
        source: (state.name_of(*topic).ok_or("its topic was deleted")?.to_string(), *number),
        target: (name.to_string(), number % target.partitions),
        copies: settings.dead_letters_copy_record(),
        batch_bytes_max: target.settings.max_message_bytes(),
    }))
}

/// Appends the first of the letters, and finishes them.
async fn move_some(
    partition: &SharePartition,
    replicas: &Replicas,
    router: &Router,
    mut letters: BTreeMap<i64, StateRange>,
) -> Result<(), String> {
    let mut moved: Vec<i64> = letters.keys().copied().collect();
    if let Some(route) = replicas.meta.read(|state| route(state, partition))? {
        let mut batches = Bytes::new();
        if route.copies {
            let read =
                partition.log.fetch_from_leader(moved[0], BYTES_AT_ONCE, true, Isolation::Uncommitted).await;
            batches = read.map_err(|error| error.to_string())?.batches;
            let end = each_verified(&batches).last().map_or(i64::MAX, |(header, _)| header.next_offset());
            letters.retain(|offset, _| *offset < end);
        }
        let ((topic, number), now) = (route.target.clone(), now_ms(&replicas.env));
        let (batch, count) = look_into(move || encode(&route, &letters, &batches, now)).await;
        let batch = batch.ok_or_else(|| format!("max.message.bytes of topic {topic} is too small"))?;
        router
            .append_at_leader(&topic, number as i32, batch)
            .await
            .map_err(|error| format!("topic {topic}: {error}"))?;
        moved.truncate(count);
        replicas.metrics.share_records[ShareEvent::DeadLettered as usize].inc_by(count as u64);
    }
    let runs = moved.chunk_by(|one, next| one + 1 == *next).map(|run| run[0]..run[run.len() - 1] + 1);
    partition.change(|window| window.finish_dead_letters(runs));
    Ok(())
}

/// A batch with the first of the letters, and how many they are. A record that is gone, unreadable or too large has a letter without
/// a copy.
fn encode(
    route: &Route,
    letters: &BTreeMap<i64, StateRange>,
    batches: &[u8],
    now: i64,
) -> (Option<BytesMut>, usize) {
    let mut builder = BatchBuilder::new(Compression::None, route.batch_bytes_max);
    let (mut letters, mut buffer) = (letters.iter().peekable(), Vec::new());
    let mut add = |offset: i64, range: &StateRange, original: Option<&Record<'_>>| {
        push(&mut builder, route, (offset, range), original, now)
            || builder.record_count() == 0 && push(&mut builder, route, (offset, range), None, now)
    };
    'full: {
        for (header, batch) in each_verified(batches) {
            if letters.peek().is_none_or(|(offset, _)| **offset >= header.next_offset()) {
                continue;
            }
            let Ok(batch) = Batch::decode(batch, usize::MAX) else { continue };
            let Ok(records) = batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer) else { continue };
            for record in records.map_while(Result::ok) {
                let at = header.offset_of(&record);
                while let Some((offset, range)) = letters.next_if(|(offset, _)| **offset <= at) {
                    if !add(*offset, range, (*offset == at).then_some(&record)) {
                        break 'full;
                    }
                }
            }
        }
        letters.all(|(offset, range)| add(*offset, range, None));
    }
    let count = builder.record_count() as usize;
    (builder.finish(Producer::NONE).map(BytesMut::from), count)
}

/// Returns whether the letter fits.
fn push(
    builder: &mut BatchBuilder,
    route: &Route,
    (offset, range): (i64, &StateRange),
    original: Option<&Record<'_>>,
    timestamp: i64,
) -> bool {
    let message = match range.state {
        RecordState::Rejected => "Offset rejected by client.",
        _ => "Offset delivery count exceeded the threshold.",
    };
    let origin = [
        ("__dlq.errors.topic", route.source.0.clone()),
        ("__dlq.errors.partition", route.source.1.to_string()),
        ("__dlq.errors.offset", offset.to_string()),
        ("__dlq.errors.group", route.group.to_string()),
        ("__dlq.errors.delivery.count", range.deliveries.to_string()),
        ("__dlq.errors.message", message.to_string()),
    ];
    let origin =
        origin.iter().map(|(key, value)| RecordHeader { key: key.as_bytes(), value: Some(value.as_bytes()) });
    // The origin comes last, which is where clients look if the record is a dead letter already.
    let headers: Vec<_> =
        original.into_iter().flat_map(|record| record.headers.clone()).chain(origin).collect();
    let (key, value) = original.map_or((None, None), |record| (record.key, record.value));
    builder.push(&NewRecord { timestamp, key, value, headers: &headers }).is_ok()
}
