//! Where the records of topics lie, and when they came.

use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use proglog_node::access::Resource;
use proglog_node::meta::Topic;
use proglog_node::node::Glance;
use proglog_partition::partition::{Block, Home, Moment, Outline, merge_blocks};
use serde::{Deserialize, Serialize};

use super::guest::{GLANCE_BYTES, SEARCH_BYTES};
use super::{Shared, Watcher, chosen, omitted_partitions};
use crate::doors::http::{Answer, Asked, Called, Page, topics_for};

const ROWS: usize = 20;
const BARS: usize = 240;
/// What is read for one timeline.
const TIMELINE_BYTES: u64 = 16 << 20;
/// The shortest life that a timeline shows.
const SPAN_MS_MIN: i64 = 30_000;

/// `GET /v1/storage`, and `GET /v1/topics/NAME/storage`
#[derive(Serialize)]
pub(super) struct Storage {
    total: usize,
    rows: Vec<Row>,
}

/// A topic, or one of its partitions. Sizes are those of one copy.
#[derive(Serialize)]
struct Row {
    topic: String,
    partition: Option<u32>,
    partitions: u32,
    copies: usize,
    #[serde(flatten)]
    outline: Outline,
    /// Why a partition is left out.
    fault: Option<String>,
    retention: Retention,
}

/// The settings that decide what happens next. Limits on bytes are for each partition.
#[derive(Serialize)]
struct Retention {
    ms: Option<i64>,
    bytes: Option<u64>,
    is_tiered: bool,
    upload_after_ms: u64,
    local_ms: Option<i64>,
    local_bytes: Option<u64>,
}

impl Watcher {
    async fn row(&self, name: &str, topic: &Topic, partition: Option<u32>) -> Row {
        let (mut sum, mut fault) = (Outline::default(), None);
        for number in partition.map_or(0..topic.partitions, |number| number..number + 1) {
            self.guest.wait().await;
            match self.context.node.admin().glance::<Outline>((topic.id, number), Glance::Outline).await {
                Ok(mut outline) => {
                    let segments: u64 = outline.blocks.iter().map(|block| block.segments).sum();
                    self.guest.charge(GLANCE_BYTES + 256 * segments, Duration::ZERO);
                    (sum.records, sum.local_records) =
                        (sum.records + outline.records, sum.local_records + outline.local_records);
                    sum.blocks.append(&mut outline.blocks);
                }
                Err(reason) => fault = Some(format!("partition {number}: {reason}")),
            }
        }
        if partition.is_none() {
            sum.blocks.sort_by_key(|block: &Block| (block.home.max(Home::Cached), block.newest_ms));
            sum.blocks = merge_blocks(sum.blocks);
        }
        let (settings, deletes) = (&topic.settings, topic.settings.deletes());
        let retention = Retention {
            ms: settings.retention_ms().filter(|_| deletes),
            bytes: settings.retention_bytes().filter(|_| deletes),
            is_tiered: settings.is_tiered(),
            upload_after_ms: settings.remote_delay(self.context.node.replicas().has_own_store()).as_millis()
                as u64,
            local_ms: settings.local_retention_ms(),
            local_bytes: settings.local_retention_bytes(),
        };
        let copies = topic.replicas.iter().map(Vec::len).min().unwrap_or(0).max(1);
        Row {
            topic: name.to_string(),
            partition,
            partitions: topic.partitions,
            copies,
            outline: sum,
            fault,
            retention,
        }
    }
}

#[derive(Deserialize)]
pub(super) struct NamedTopics {
    /// With commas between them.
    topic: Option<String>,
}

pub(super) async fn of_topics(
    State(watcher): Shared,
    caller: Called,
    Asked(page): Asked<Page>,
    Asked(only): Asked<NamedTopics>,
) -> Json<Storage> {
    let topics = match only.topic {
        Some(names) => names
            .split(',')
            .filter(|name| watcher.sees(&caller, Resource::topic(name)))
            .take(ROWS)
            .filter_map(|name| Some((name.to_string(), watcher.topic(name).ok()?)))
            .collect(),
        None => topics_for(&watcher.context, &caller),
    };
    let (total, topics) = page.of(topics, |(name, _)| name, ROWS);
    let mut rows = Vec::new();
    for (name, topic) in topics {
        rows.push(watcher.row(&name, &topic, None).await);
    }
    Json(Storage { total, rows })
}

pub(super) async fn of_partitions(
    State(watcher): Shared,
    Path(name): Path<String>,
    Asked(page): Asked<Page>,
) -> Answer<Storage> {
    let (topic, mut rows) = (watcher.topic(&name)?, Vec::new());
    let (total, numbers) = page.of((0..topic.partitions).collect(), |_| "", ROWS);
    for number in numbers {
        rows.push(watcher.row(&name, &topic, Some(number)).await);
    }
    Ok(Json(Storage { total, rows }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TimelineQuery {
    partition: Option<String>,
}

/// `GET /v1/topics/NAME/timeline`: the records in equal steps of time, from the first one until now.
#[derive(Debug, Serialize)]
pub(super) struct Timeline {
    from_ms: i64,
    to_ms: i64,
    /// The time of the oldest record.
    first_ms: Option<i64>,
    bars: Vec<Bar>,
    omitted_partitions: u32,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Bar {
    records: f32,
    /// The coldest of their places.
    home: Option<Home>,
}

fn bars(partitions: &[Vec<Moment>], now_ms: i64) -> Timeline {
    let times = || partitions.iter().flatten().map(|moment| moment.time_ms.min(now_ms).max(0));
    let (first_ms, to_ms) = (times().min(), now_ms);
    let from_ms = first_ms.unwrap_or(to_ms).min(to_ms - SPAN_MS_MIN);
    let place = |moment: &Moment| {
        (moment.time_ms.clamp(from_ms, to_ms) - from_ms) as f64 / (to_ms - from_ms + 1) as f64 * BARS as f64
    };
    let mut bars = vec![Bar::default(); BARS];
    for pair in partitions
        .iter()
        .flat_map(|moments| moments.windows(2))
        .filter(|pair| pair[1].offset > pair[0].offset)
    {
        let (from, to, records) =
            (place(&pair[0]), place(&pair[1]), (pair[1].offset - pair[0].offset) as f64);
        for (at, bar) in bars.iter_mut().enumerate().take(to as usize + 1).skip(from as usize) {
            let share =
                if to > from { (to.min(at as f64 + 1.0) - from.max(at as f64)) / (to - from) } else { 1.0 };
            bar.records += (records * share) as f32;
            bar.home = Some(bar.home.map_or(pair[1].home, |home| home.min(pair[1].home)));
        }
    }
    Timeline { from_ms, to_ms, first_ms, bars, omitted_partitions: 0 }
}

pub(super) async fn timeline(
    State(watcher): Shared,
    Path(name): Path<String>,
    Asked(query): Asked<TimelineQuery>,
) -> Answer<Timeline> {
    let (topic, node) = (watcher.topic(&name)?, &watcher.context.node);
    let (mut partitions, mut left) = (Vec::new(), TIMELINE_BYTES);
    for number in chosen(&name, &topic, query.partition.as_deref(), u32::MAX)? {
        watcher.guest.wait().await;
        // One that does not answer is left out, and the list of records says so.
        let (moments, read_bytes): (_, u64) = node
            .admin()
            .glance((topic.id, number), Glance::Timeline { read_bytes: left })
            .await
            .unwrap_or_default();
        let overhead = if read_bytes > 0 { SEARCH_BYTES / 4 } else { GLANCE_BYTES };
        watcher.guest.charge(read_bytes + overhead, Duration::ZERO);
        left = left.saturating_sub(read_bytes);
        partitions.push(moments);
    }
    let omitted_partitions = omitted_partitions(&topic, query.partition.as_deref());
    Ok(Json(Timeline { omitted_partitions, ..bars(&partitions, node.now_ms()) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_have_all_records_where_they_came() {
        let moment = |offset, time_ms, home| Moment { offset, time_ms, home };
        let steady = vec![
            moment(0, 0, Home::Store),
            moment(1200, 120_000, Home::Store),
            moment(2400, 239_999, Home::Disk),
        ];
        let burst = vec![moment(7, 200_500, Home::Store), moment(507, 200_500, Home::Writing)];
        let found = bars(&[steady, burst, Vec::new()], 239_999).bars;
        let seen = |at: usize| (found[at].records.round(), found[at].home.unwrap());
        assert_eq!([0, 199, 200].map(seen), [(10.0, Home::Store), (10.0, Home::Disk), (510.0, Home::Disk)]);
        assert_eq!(found.iter().map(|bar| bar.records).sum::<f32>().round(), 2900.0);
        let odd = bars(&[vec![moment(0, i64::MIN, Home::Disk), moment(9, i64::MAX, Home::Disk)]], 5);
        assert_eq!(odd.bars.iter().map(|bar| bar.records).sum::<f32>().round(), 9.0);
    }
}
