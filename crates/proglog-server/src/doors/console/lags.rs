//! How far consumer groups lag: the age of the oldest record that each has not committed, and where that goes.

mod rebalances;

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use proglog_node::api::ShareUsage;
use proglog_node::meta::Place;
use proglog_node::node::{Glance, Node, PartitionBacklog, TopicLag};
use proglog_partition::partition::Age;
use serde::Serialize;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::guest::{GLANCE_BYTES, Guest, SEARCH_BYTES};
use rebalances::Rebalances;

/// The status reports a lag from here on.
pub(super) const LAG_MS: i64 = 30_000;
/// Lags are looked up this often while somebody watches, and this often for their history.
const WATCHED_EVERY: Duration = Duration::from_millis(700);
const STEP: Duration = Duration::from_secs(10);
const HOUR_MS: i64 = 3_600_000;
/// Who asks waits this long for a new survey, and then takes the last one.
const SURVEY_TIME: Duration = Duration::from_millis(300);
/// Records that one survey reads for their timestamps. For the others, the places of the log give a lower bound.
const READS_MAX: usize = 8;
/// Only this many of the worst have a history.
const HISTORIES_MAX: usize = 1000;
/// How long one survey reads logs for exact counts. The next one continues from there.
const COUNT_TIME: Duration = Duration::from_millis(100);

/// A group on one topic.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Lag {
    pub(super) group: String,
    pub(super) topic: String,
    #[serde(skip)]
    pub(super) topic_id: u32,
    pub(super) members: usize,
    /// The group has members, but none subscribes to this topic any more.
    #[serde(skip)]
    pub(super) is_unsubscribed: bool,
    /// That of its worst partition.
    pub(super) lag_ms: i64,
    /// The part of `lag_ms` that is due to records which the members may have skipped on purpose: see `rebalances`.
    #[serde(skip)]
    pub(super) unconfirmed_ms: i64,
    /// Whether the status reports it as an alarm.
    pub(super) is_alarm: bool,
    pub(super) records: u64,
    pub(super) trend: Trend,
    /// Partitions whose lag is unknown.
    pub(super) unknown: usize,
    /// Partitions that have records, but no committed offset.
    pub(super) uncommitted: usize,
    /// Only for a share group.
    #[serde(flatten)]
    pub(super) usage: Option<ShareUsage>,
    /// Times and lags in milliseconds, one a minute once there are many.
    #[serde(skip)]
    pub(super) hour: Vec<(i64, i64)>,
    #[serde(skip)]
    pub(super) partitions: Vec<PartitionLag>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct PartitionLag {
    partition: u32,
    /// -1 if none is committed, as in Kafka.
    offset: i64,
    lag_ms: Option<i64>,
    records: Option<u64>,
    #[serde(flatten)]
    usage: Option<ShareUsage>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Trend {
    Growing,
    Steady,
    Shrinking,
}

/// Compares a lag with that of a minute ago. Commits come every few seconds, so small changes mean nothing.
fn trend(hour: &VecDeque<(i64, i64)>, now_ms: i64, lag_ms: i64) -> Trend {
    // A lag cannot outgrow the clock. If it has, old records have just become readable, and the consumer is not to blame.
    let is_comparable = |(time_ms, was_ms): &&(i64, i64)| lag_ms - was_ms <= now_ms - time_ms + LAG_MS / 3;
    let earlier =
        hour.iter().rev().take_while(|sample| now_ms - sample.0 <= 70_000 && is_comparable(sample)).last();
    match earlier.map(|(time_ms, was_ms)| (lag_ms - was_ms, ((now_ms - time_ms) / 10).max(6000))) {
        Some((change, least)) if change > least => Trend::Growing,
        Some((change, least)) if change < -least && lag_ms > 0 => Trend::Shrinking,
        _ => Trend::Steady,
    }
}

/// The last survey, the worst first.
#[derive(Default)]
pub(super) struct Lags {
    surveyed: watch::Sender<Option<(Instant, Arc<Vec<Lag>>)>>,
    wanted: Notify,
    rebalances: Rebalances,
}

type RecordTimes = HashMap<(u32, u32, i64), (i64, Option<i64>)>;

/// The progress of one survey through the ages of all partitions.
struct AgeRound<'a> {
    node: &'a Node,
    guest: &'a Guest,
    /// What the survey before has left.
    known: RecordTimes,
    first_read: usize,
    asked: usize,
    reads: usize,
}

/// What a survey keeps for the next.
#[derive(Default)]
struct Surveyor {
    /// How far the search for the next record has come, and that record's timestamp if it was found, by topic, partition and committed
    /// offset. A group that stands still costs one read.
    times: RecordTimes,
    /// By group and partition without a commit, the time of the first record that was seen to arrive after a rebalance.
    arrivals: HashMap<(String, Place), i64>,
    /// By group and topic id: a later topic of the same name has a history of its own.
    hours: HashMap<(String, u32), VecDeque<(i64, i64)>>,
    /// Reading begins with this one of all offsets, so that each gets its turn.
    first_read: usize,
}

impl Lags {
    pub(super) async fn now(&self) -> Arc<Vec<Lag>> {
        self.wanted.notify_one();
        let mut surveyed = self.surveyed.subscribe();
        let is_new =
            |last: &Option<(Instant, _)>| last.as_ref().is_some_and(|(at, _)| at.elapsed() < WATCHED_EVERY);
        let _late = timeout(SURVEY_TIME, surveyed.wait_for(is_new)).await.is_err();
        surveyed.borrow().as_ref().map(|(_, lags)| Arc::clone(lags)).unwrap_or_default()
    }

    pub(super) async fn keep_surveying(&self, node: &Node, guest: &Guest) {
        tokio::join!(self.rebalances.keep_watching(node), self.repeat_surveys(node, guest));
    }

    async fn repeat_surveys(&self, node: &Node, guest: &Guest) {
        let mut surveyor = Surveyor::default();
        loop {
            let begun = Instant::now();
            let lags = surveyor.survey(node, guest, &self.rebalances).await;
            self.surveyed.send_replace(Some((Instant::now(), Arc::new(lags))));
            // Thousands of partitions are looked at more rarely.
            sleep(WATCHED_EVERY.max(begun.elapsed() * 4).min(STEP)).await;
            let _nobody = timeout(STEP.saturating_sub(begun.elapsed()), self.wanted.notified()).await;
        }
    }
}

impl Surveyor {
    async fn survey(&mut self, node: &Node, guest: &Guest, rebalances: &Rebalances) -> Vec<Lag> {
        let (known, first_read) = (std::mem::take(&mut self.times), std::mem::take(&mut self.first_read));
        let mut round = AgeRound { node, guest, known, first_read, asked: 0, reads: 0 };
        let (mut arrivals, mut lags) = (std::mem::take(&mut self.arrivals), Vec::new());
        for measured in node.admin().consumer_lags(None, COUNT_TIME).await {
            let TopicLag {
                group,
                topic,
                topic_id,
                members,
                is_share_group,
                is_unsubscribed,
                partitions,
                omitted,
            } = measured;
            let usage = is_share_group.then(ShareUsage::default);
            let mut lag = Lag {
                topic_id,
                is_unsubscribed,
                unknown: omitted,
                usage,
                ..Lag::new(&group, &topic, members)
            };
            // A group without any commit may keep its offsets elsewhere, as Spark does, so no record is certain to be unread.
            let has_commits =
                node.meta().read(|state| state.group(&group).is_some_and(|it| !it.offsets.is_empty()));
            let rebalanced_ms = rebalances.last_ms(&group).filter(|_| has_commits);
            let mut confirmed_ms = 0;
            for one in partitions {
                let PartitionBacklog { partition, committed, backlog, usage, .. } = one;
                if let Some((total, usage)) = lag.usage.as_mut().zip(usage) {
                    total.add(usage);
                }
                let (place, records) = ((topic_id, partition), backlog.map(|backlog| backlog.records));
                let age = match one.first_waiting() {
                    None => records.map(|_| Some(0)),
                    Some(offset) => {
                        let is_late = lag.lag_ms >= LAG_MS;
                        self.age_ms(&mut round, place, offset, is_late).await.ok()
                    }
                };
                let (lag_ms, is_uncommitted) = (age.flatten(), committed.is_none() && records > Some(0));
                let mut partition_confirmed_ms = lag_ms.unwrap_or(0);
                if is_uncommitted && members > 0 {
                    let (key, now_ms) = ((group.clone(), place), node.now_ms());
                    let newest_ms = backlog.and_then(|backlog| backlog.newest_ms);
                    let new_ms =
                        newest_ms.filter(|newest| rebalanced_ms.is_some_and(|since| *newest >= since));
                    let arrived_ms = arrivals.remove(&key).or(new_ms).map(|arrived| arrived.min(now_ms));
                    self.arrivals.extend(arrived_ms.map(|arrived| (key, arrived)));
                    partition_confirmed_ms =
                        partition_confirmed_ms.min(now_ms - arrived_ms.unwrap_or(now_ms));
                }
                confirmed_ms = partition_confirmed_ms.max(confirmed_ms);
                lag.lag_ms = lag.lag_ms.max(lag_ms.unwrap_or(0));
                lag.records += records.unwrap_or(0);
                lag.unknown += usize::from(age.is_none());
                lag.uncommitted += usize::from(is_uncommitted);
                lag.partitions.push(PartitionLag {
                    partition,
                    offset: committed.unwrap_or(-1),
                    lag_ms,
                    records,
                    usage,
                });
            }
            lags.push(Lag { unconfirmed_ms: lag.lag_ms - confirmed_ms, ..lag });
        }
        lags.sort_by_key(|lag| Reverse((lag.lag_ms, lag.records)));
        self.follow(&mut lags, node.now_ms());
        lags
    }

    /// The age of the first record from an offset on, or `None` if it has no timestamp. An estimate will do if the group `is_late` anyway.
    async fn age_ms(
        &mut self,
        round: &mut AgeRound<'_>,
        place: Place,
        committed: i64,
        is_late: bool,
    ) -> Result<Option<i64>, String> {
        let (node, guest, key) = (round.node, round.guest, (place.0, place.1, committed));
        let (from, read_ms) =
            round.known.get(&key).or(self.times.get(&key)).copied().unwrap_or((committed, None));
        let may_read = read_ms.is_none() && round.asked >= round.first_read && round.reads < READS_MAX;
        round.asked += 1;
        // Searches must not make lags old, so it waits for them only now and then.
        if round.asked.is_multiple_of(256) {
            guest.wait().await;
        }
        let ask = |may_read| node.admin().glance::<Age>(place, Glance::Age { offset: from, may_read });
        let mut age = ask(may_read).await?;
        // Retention may have deleted the record that was read.
        let read_ms = read_ms.filter(|_| age.offset == from);
        // No group is reported on an estimate alone, which may be that of a transaction marker.
        let seems_late = !age.is_read && age.time_ms.is_some_and(|ms| ms <= node.now_ms() - LAG_MS + 1000);
        if !is_late && read_ms.is_none() && seems_late {
            guest.wait().await;
            age = ask(true).await?;
        }
        let Age { offset, records, time_ms, is_read, is_exact } = age;
        guest.charge(if is_read { SEARCH_BYTES } else { GLANCE_BYTES }, Duration::ZERO);
        round.reads += usize::from(is_read);
        if is_read && round.reads == READS_MAX {
            self.first_read = round.asked;
        }
        let read_ms = read_ms.or(time_ms.filter(|_| is_exact));
        // A replica that is behind answers with an earlier offset.
        self.times.extend((offset >= committed).then_some((key, (offset, read_ms))));
        // A record without a time has -1.
        let time_ms = read_ms.or(time_ms).filter(|time_ms| *time_ms >= 0);
        Ok(match records {
            0 => Some(0),
            _ => time_ms.map(|time_ms| node.now_ms().saturating_sub(time_ms).max(0)),
        })
    }

    /// Adds to the histories, and gives each lag its own.
    fn follow(&mut self, lags: &mut [Lag], now_ms: i64) {
        let mut known = std::mem::take(&mut self.hours);
        for lag in lags.iter_mut().take(HISTORIES_MAX) {
            let key = (lag.group.clone(), lag.topic_id);
            let mut hour = known.remove(&key).unwrap_or_default();
            hour.retain(|(time_ms, _)| (now_ms - HOUR_MS..=now_ms).contains(time_ms));
            lag.trend = trend(&hour, now_ms, lag.confirmed_ms());
            lag.is_alarm = lag.falls_behind();
            if lag.unknown == 0
                && hour.back().is_none_or(|(time_ms, _)| now_ms - time_ms >= STEP.as_millis() as i64 - 1000)
            {
                hour.push_back((now_ms, lag.confirmed_ms()));
            }
            lag.hour = hour
                .iter()
                .copied()
                .step_by(hour.len().div_ceil(60).max(1))
                .chain([(now_ms, lag.confirmed_ms())])
                .collect();
            self.hours.insert(key, hour);
        }
    }
}

impl Lag {
    /// The age of the oldest record that the group is certain to owe.
    pub(super) fn confirmed_ms(&self) -> i64 {
        self.lag_ms - self.unconfirmed_ms
    }

    /// Whether running members are late and getting later.
    pub(super) fn falls_behind(&self) -> bool {
        self.members > 0
            && !self.is_unsubscribed
            && self.trend == Trend::Growing
            && self.confirmed_ms() >= LAG_MS
    }

    /// Without its history and its partitions.
    pub(super) fn in_short(&self) -> Lag {
        Lag {
            lag_ms: self.lag_ms,
            unconfirmed_ms: self.unconfirmed_ms,
            trend: self.trend,
            is_unsubscribed: self.is_unsubscribed,
            ..Lag::new(&self.group, &self.topic, self.members)
        }
    }

    pub(super) fn new(group: &str, topic: &str, members: usize) -> Lag {
        let (group, topic) = (group.to_string(), topic.to_string());
        Lag {
            group,
            topic,
            topic_id: 0,
            members,
            is_unsubscribed: false,
            lag_ms: 0,
            unconfirmed_ms: 0,
            is_alarm: false,
            records: 0,
            trend: Trend::Steady,
            unknown: 0,
            uncommitted: 0,
            usage: None,
            hour: Vec::new(),
            partitions: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_that_commits_late_does_not_make_its_consumer_lose_ground() {
        let mut hour: VecDeque<_> = (0..8).map(|step| (step * 10_000, 0)).collect();
        assert_eq!(trend(&hour, 75_000, 60_000), Trend::Steady);
        hour.push_back((80_000, 65_000));
        assert_eq!(trend(&hour, 89_000, 74_000), Trend::Growing, "it does not read the records");
    }

    #[test]
    fn a_recreated_topic_does_not_inherit_a_lag_history() {
        let mut surveyor = Surveyor::default();
        surveyor.follow(&mut [Lag { topic_id: 1, lag_ms: 500, ..Lag::new("g", "t", 1) }], 0);
        let mut lags = [Lag { topic_id: 2, ..Lag::new("g", "t", 1) }];
        surveyor.follow(&mut lags, 1000);
        assert!(lags[0].hour.iter().all(|(_, lag_ms)| *lag_ms == 0), "{:?}", lags[0].hour);
    }

    #[test]
    fn a_lag_has_a_direction_and_an_hour() {
        let stands: fn(i64) -> i64 = |now_ms| now_ms;
        let commits_every_five_seconds: fn(i64) -> i64 = |now_ms| now_ms % 5000;
        let catches_up: fn(i64) -> i64 = |now_ms| 10_000_000 - now_ms;
        for (lag_at, expected) in [
            (stands, Trend::Growing),
            (commits_every_five_seconds, Trend::Steady),
            (catches_up, Trend::Shrinking),
        ] {
            let mut surveyor = Surveyor::default();
            for now_ms in (0..2 * HOUR_MS).step_by(1300) {
                let mut lags = [Lag { lag_ms: lag_at(now_ms), ..Lag::new("g", "t", 1) }];
                surveyor.follow(&mut lags, now_ms);
                let [Lag { trend, hour, .. }] = lags;
                assert!(now_ms < 10_000 || trend == expected, "{trend:?} at {now_ms}");
                assert!(hour.len() <= 61 && (now_ms - hour[0].0 - now_ms.min(HOUR_MS)).abs() < 20_000);
            }
        }
    }
}
