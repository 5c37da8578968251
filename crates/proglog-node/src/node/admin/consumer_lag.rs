//! Consumer lag, for commands, metrics, the status and the console.
//!
//! `groups/subscriptions.rs` says which partitions a group reads, and each partition's leader counts the backlog. A partition without a
//! committed offset counts from its log start offset. A share group's lag is its backlog: it leaves out the records that are finished.
//!
//! **Invariant.** Only a leader that reaches a majority answers. Otherwise the backlog is `None`, and never 0.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use futures_util::{StreamExt, stream};
use proglog_partition::partition::{Backlog, Partition};
use proglog_replication::cluster::LinkError;
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::api::{GroupPartition, ShareUsage};
use crate::groups::partitions_read;
use crate::meta::{MetaState, Place, RecordState};
use crate::node::layout::{META_GROUP, group_of};
use crate::node::routing::ENDS_AT_ONCE;
use crate::node::rpc::client::RpcError;
use crate::node::rpc::messages::{BacklogRequest, ReadPosition};
use crate::node::rpc::{BacklogRpc, DescribeRpc};

/// How long a request may spend on reading logs and waiting for elections. `BacklogRpc` has a longer timeout.
pub const LAG_REQUEST_TIME: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(50);
const POSITIONS_PER_REQUEST: usize = 10_000;
/// The most uncommitted partitions that are measured for all groups without members together.
const IDLE_UNCOMMITTED_MAX: usize = 100_000;

pub(super) type Backlogs = BTreeMap<ReadPosition, Backlog>;

/// The lag of one group in one topic.
#[derive(Clone, Debug)]
pub struct TopicLag {
    pub group: String,
    pub topic: String,
    pub topic_id: u32,
    pub members: usize,
    pub is_share_group: bool,
    /// The group has members, but none of them reads this topic any more.
    pub is_unsubscribed: bool,
    pub partitions: Vec<PartitionBacklog>,
    /// Further partitions without a commit, of a group without members. They were too many to measure, so their lag is unknown.
    pub omitted: usize,
}

#[derive(Clone, Debug)]
pub struct PartitionBacklog {
    pub partition: u32,
    pub committed: Option<i64>,
    /// `None` if no leader has answered.
    pub backlog: Option<Backlog>,
    /// `None` for a consumer group, and if no leader has answered.
    pub usage: Option<ShareUsage>,
    /// The offsets after its start offset that a share group has finished.
    finished: Vec<Range<i64>>,
    reads_uncommitted: bool,
}

impl PartitionBacklog {
    pub(super) fn position(&self, topic_id: u32) -> ReadPosition {
        let PartitionBacklog { partition, committed, reads_uncommitted, .. } = *self;
        ReadPosition { topic_id, partition, offset: committed.unwrap_or(0), reads_uncommitted }
    }

    /// Where the records begin that no consumer has yet, if there are any. Workers get the oldest first, so those are in flight.
    pub fn first_waiting(&self) -> Option<i64> {
        let in_flight = self.usage.map_or(0, |usage| usage.in_flight);
        let backlog = self.backlog.filter(|backlog| backlog.records > in_flight)?;
        let Some(start) = self.committed.filter(|_| self.usage.is_some()) else {
            return Some(self.committed.unwrap_or(0));
        };
        let start = start.max(backlog.start_offset);
        let pass = |offset: i64, finished: &Range<i64>| match finished.start <= offset {
            true => offset + (finished.end - finished.start.max(start)).max(0),
            false => offset,
        };
        Some(self.finished.iter().fold(start + in_flight as i64, pass))
    }

    /// What is left of the backlog at the committed offset without the finished records.
    pub(super) fn unfinished(&self, backlog: Backlog) -> Backlog {
        let Backlog { start_offset, end_offset: end, records, .. } = backlog;
        let from = self.committed.unwrap_or(0).max(start_offset).min(end);
        let finished: i64 =
            self.finished.iter().map(|it| (it.end.min(end) - it.start.max(from)).max(0)).sum();
        if finished == 0 {
            return backlog;
        }
        // Finished offsets may be markers or gaps, which were not counted. Then both numbers are only upper bounds.
        let left = records.min((end - from - finished) as u64);
        let is_exact = left == 0 || backlog.is_exact && records == (end - from) as u64;
        Backlog { records: left, is_exact, ..backlog }
    }
}

impl TopicLag {
    pub(super) fn positions(&self) -> impl Iterator<Item = ReadPosition> {
        self.partitions.iter().map(|one| one.position(self.topic_id))
    }

    /// The partitions as the HTTP API shows them.
    pub fn rows(&self) -> impl Iterator<Item = GroupPartition> {
        self.partitions.iter().map(|one| GroupPartition {
            topic: self.topic.clone(),
            partition: one.partition,
            offset: one.committed,
            start_offset: one.backlog.map(|backlog| backlog.start_offset),
            end_offset: one.backlog.map(|backlog| backlog.end_offset),
            lag: one.backlog.map(|backlog| backlog.records),
            is_exact: one.backlog.is_some_and(|backlog| backlog.is_exact),
            usage: one.usage,
        })
    }
}

/// Who can count the backlog of a partition.
enum BacklogSource {
    /// The partition has no log yet.
    Unwritten,
    Local(Arc<Partition>),
    Remote(u64),
    NoLeader,
}

/// Whether a group is known to get the records of open and aborted transactions.
pub(super) fn reads_uncommitted(state: &MetaState, group: &str) -> bool {
    state.is_share_group(group) && !state.group_settings(group).reads_committed()
}

/// The partitions that one group or all groups read, without their backlogs, by group and topic id.
pub(super) fn unmeasured_lags(state: &MetaState, only: Option<&str>) -> Vec<TopicLag> {
    let mut lags = Vec::new();
    let mut room = if only.is_some() { usize::MAX } else { IDLE_UNCOMMITTED_MAX };
    for (name, group) in state.groups().filter(|(name, _)| only.is_none_or(|only| only == *name)) {
        let read = partitions_read(state, name, group, &mut room);
        let (offsets, reads_uncommitted) = (Vec::from_iter(read.offsets), reads_uncommitted(state, name));
        for of_topic in offsets.chunk_by(|((one, _), _), ((next, _), _)| one == next) {
            let ((topic_id, _), _) = of_topic[0];
            let Some(topic) = state.name_of(topic_id) else { continue };
            let partitions = of_topic.iter().map(|&(place, committed)| {
                let ranges = state.share_partition(name, place).into_iter().flat_map(|it| &it.ranges);
                let finished =
                    ranges.filter(|it| it.state == RecordState::Finished).map(|it| it.first..it.end);
                PartitionBacklog {
                    partition: place.1,
                    committed,
                    backlog: None,
                    usage: None,
                    finished: finished.collect(),
                    reads_uncommitted,
                }
            });
            lags.push(TopicLag {
                group: name.to_string(),
                topic: topic.to_string(),
                topic_id,
                members: state.members_of(name),
                is_share_group: state.is_share_group(name),
                is_unsubscribed: read.unsubscribed.contains(&topic_id),
                partitions: partitions.collect(),
                omitted: read.omitted.get(&topic_id).copied().unwrap_or(0),
            });
        }
    }
    lags
}

impl Admin {
    /// The lag of one group, or of all. For about `time`, logs are read for exact counts and missing leaders are awaited.
    pub fn consumer_lags<'a>(
        &'a self,
        only: Option<&'a str>,
        time: Duration,
    ) -> BoxFuture<'a, Vec<TopicLag>> {
        Box::pin(async move {
            let mut lags = self.meta.read(|state| unmeasured_lags(state, only));
            let positions = lags.iter().flat_map(TopicLag::positions).collect();
            let shared = lags.iter().filter(|lag| lag.is_share_group).flat_map(TopicLag::positions);
            let shared = BTreeSet::from_iter(shared.map(|position| position.place()));
            let (backlogs, usages) = join(self.backlogs(positions, time), self.share_usages(shared)).await;
            for lag in &mut lags {
                for one in &mut lag.partitions {
                    let position = one.position(lag.topic_id);
                    one.backlog = backlogs.get(&position).map(|backlog| one.unfinished(*backlog));
                    let by_group = usages.get(&position.place()).filter(|_| lag.is_share_group);
                    one.usage =
                        by_group.map(|by_group| by_group.get(&lag.group).copied().unwrap_or_default());
                }
            }
            lags
        })
    }

    /// The backlogs at these positions, as far as their leaders answer.
    pub(super) async fn backlogs(&self, mut missing: BTreeSet<ReadPosition>, time: Duration) -> Backlogs {
        let (deadline, mut backlogs) = (Instant::now() + time, Backlogs::new());
        loop {
            let (mut local, mut remote) =
                (Vec::<ReadPosition>::new(), BTreeMap::<u64, Vec<ReadPosition>>::new());
            for positions in by_partition(&Vec::from_iter(missing.iter().copied())) {
                match self.backlog_source(positions[0].place()) {
                    BacklogSource::Remote(node) => remote.entry(node).or_default().extend(positions),
                    _ => local.extend(positions),
                }
            }
            let remote = remote.into_iter().map(|(node, all)| self.remote_backlogs(node, all, deadline));
            let (local, remote) = join(self.local_backlogs(&local, deadline), join_all(remote)).await;
            backlogs.extend(local.into_iter().chain(remote.into_iter().flatten()));
            missing.retain(|position| !backlogs.contains_key(position));
            if missing.is_empty() || Instant::now() + RETRY_AFTER >= deadline {
                return backlogs;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    fn backlog_source(&self, place: Place) -> BacklogSource {
        let (topic, number) = place;
        match self.router.leader_of(topic, number) {
            None => BacklogSource::NoLeader,
            Some(_) if self.replicas.is_dormant(place) || self.router.stands_in(place) => {
                BacklogSource::Unwritten
            }
            Some((leader, _)) if leader != self.membership.identity.id => BacklogSource::Remote(leader),
            Some(_) => {
                match (self.router.waiting_leader(topic, number), self.replicas.partition_of(topic, number)) {
                    // A new leader knows the end of the log only once it has applied an entry of its own term.
                    (Some((_, term)), Ok(led)) if led.group().with_state_of_term(term, |_| ()).is_some() => {
                        BacklogSource::Local(led)
                    }
                    _ => BacklogSource::NoLeader,
                }
            }
        }
    }

    /// The backlogs in the partitions that this node leads.
    pub(super) async fn local_backlogs(&self, positions: &[ReadPosition], deadline: Instant) -> Backlogs {
        let (mut backlogs, mut to_count) = (Backlogs::new(), Vec::new());
        for positions in by_partition(positions) {
            match self.backlog_source(positions[0].place()) {
                BacklogSource::Unwritten => backlogs.extend(positions.iter().map(|it| (*it, Backlog::EMPTY))),
                BacklogSource::Local(partition) => {
                    let is_compacted = self.meta.read(|state| {
                        let topic = state.name_of(positions[0].topic_id).and_then(|name| state.topic(name));
                        topic.is_some_and(|topic| topic.settings.compacts())
                    });
                    to_count.extend(positions.iter().map(|it| (*it, Arc::clone(&partition), is_compacted)));
                }
                BacklogSource::Remote(_) | BacklogSource::NoLeader => {}
            }
        }
        // Short backlogs go first: if time runs out, a marker matters least in a long one.
        to_count.sort_by_cached_key(|(at, partition, _)| partition.next_offset().saturating_sub(at.offset));
        for (position, partition, is_compacted) in to_count {
            let backlog = match position.reads_uncommitted && partition.has_transactions() {
                true => partition.uncommitted_backlog(position.offset),
                false => partition.backlog(position.offset, is_compacted, deadline).await,
            };
            backlogs.insert(position, backlog);
            tokio::task::coop::consume_budget().await;
        }
        backlogs
    }

    /// Answers another node's request.
    pub(crate) async fn backlogs_for_peer(&self, request: BacklogRequest) -> Vec<Option<Backlog>> {
        let deadline = Instant::now() + Duration::from_millis(request.time_ms).min(LAG_REQUEST_TIME);
        let backlogs = self.local_backlogs(&request.positions, deadline).await;
        request.positions.iter().map(|position| backlogs.get(position).copied()).collect()
    }

    async fn remote_backlogs(&self, node: u64, positions: Vec<ReadPosition>, deadline: Instant) -> Backlogs {
        let mut backlogs = Backlogs::new();
        for chunk in positions.chunks(POSITIONS_PER_REQUEST) {
            let time_ms = deadline.saturating_duration_since(Instant::now()).as_millis() as u64;
            let request = BacklogRequest { positions: chunk.to_vec(), time_ms };
            match self.membership.rpc.call::<BacklogRpc>(node, META_GROUP, request).await {
                Ok(answers) => {
                    backlogs
                        .extend(chunk.iter().zip(answers).filter_map(|(at, answer)| Some((*at, answer?))));
                }
                // Only a node that does not know the request declines it.
                Err(RpcError::Unsupported { .. } | RpcError::Link(LinkError::NoAnswer { .. })) => {
                    return self.backlogs_at_older_node(node, &positions).await;
                }
                // The RPC client has counted and logged the cause.
                Err(_) => break,
            }
        }
        backlogs
    }

    /// A node of an earlier release tells only its offsets. Their difference is an upper bound.
    async fn backlogs_at_older_node(&self, node: u64, positions: &[ReadPosition]) -> Backlogs {
        let places: BTreeSet<Place> = positions.iter().map(ReadPosition::place).collect();
        let described = stream::iter(places).map(|place| async move {
            (place, self.membership.rpc.call::<DescribeRpc>(node, group_of(place), ()).await.ok())
        });
        let described: BTreeMap<_, _> = described.buffered(ENDS_AT_ONCE).collect().await;
        let backlogs = positions.iter().filter_map(|position| {
            let info = described.get(&position.place())?.as_ref()?;
            let (start_offset, end_offset) = (info.start_offset, info.next_offset);
            let records = end_offset.abs_diff(position.offset.max(start_offset).min(end_offset));
            let newest_ms = info.newest_timestamp;
            Some((
                *position,
                Backlog { start_offset, end_offset, records, is_exact: records == 0, newest_ms },
            ))
        });
        backlogs.collect()
    }

    /// By group, the number of partitions that are omitted, or whose leader is missing or among the `silent` nodes. The most come first.
    pub(super) fn unknown_by_group(&self, silent: &[String]) -> Vec<(String, u64)> {
        let (mut is_unknown, mut groups) = (BTreeMap::<Place, bool>::new(), BTreeMap::<String, u64>::new());
        for lag in self.meta.read(|state| unmeasured_lags(state, None)) {
            let unknown = lag.positions().filter(|position| {
                *is_unknown.entry(position.place()).or_insert_with(|| {
                    match self.backlog_source(position.place()) {
                        BacklogSource::NoLeader => true,
                        BacklogSource::Remote(node) => silent.contains(&self.membership.name_of(node)),
                        BacklogSource::Unwritten | BacklogSource::Local(_) => false,
                    }
                })
            });
            let unknown = (unknown.count() + lag.omitted) as u64;
            if unknown > 0 {
                *groups.entry(lag.group).or_default() += unknown;
            }
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_key(|(_, unknown)| Reverse(*unknown));
        groups
    }
}

fn by_partition(positions: &[ReadPosition]) -> impl Iterator<Item = &[ReadPosition]> {
    positions.chunk_by(|one, next| one.place() == next.place())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> PartitionBacklog {
        let (committed, finished) = (Some(10), vec![12..15, 18..25]);
        PartitionBacklog {
            partition: 0,
            committed,
            backlog: None,
            usage: None,
            finished,
            reads_uncommitted: true,
        }
    }

    #[test]
    fn records_in_flight_do_not_wait() {
        let first_waiting = |start_offset, in_flight| {
            let backlog =
                queue().unfinished(Backlog { start_offset, end_offset: 26, records: 16, ..Backlog::EMPTY });
            let usage = Some(ShareUsage { in_flight, redeliveries: 0 });
            PartitionBacklog { backlog: Some(backlog), usage, ..queue() }.first_waiting()
        };
        let all = [0, 1, 2, 4, 5, 6].map(|in_flight| first_waiting(0, in_flight));
        assert_eq!(all, [Some(10), Some(11), Some(15), Some(17), Some(25), None]);
        assert_eq!(first_waiting(13, 1), Some(16), "after a trim");
    }

    #[test]
    fn finished_records_leave_the_backlog_and_markers_do_not_count_twice() {
        let one = queue();
        for (start_offset, records, expected) in [
            (0, 10, (5, true)),
            (13, 7, (3, true)),
            (0, 8, (5, false)),
            (0, 4, (4, false)),
            (18, 1, (0, true)),
        ] {
            let left = one.unfinished(Backlog { start_offset, end_offset: 20, records, ..Backlog::EMPTY });
            assert_eq!((left.records, left.is_exact), expected, "{start_offset} {records}");
        }
    }
}
