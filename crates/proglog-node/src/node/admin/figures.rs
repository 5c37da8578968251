//! The figures of a node at one moment. They come from its memory: no leader is asked, so they are there without a quorum.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use proglog_partition::partition::Partition;
use proglog_replication::metrics::{BOUNDS_US, Door, Kind};
use proglog_wire::threads::blocking;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::Admin;
use super::consumer_lag::{Backlogs, TopicLag, unmeasured_lags};
use super::report::is_damaged;
use crate::api::{ClusterFigures, DoorFigures, LogFigures, NodeFigures};
use crate::meta::Place;
use crate::node::clock::now_ms;
use crate::node::layout::META_GROUP;
use crate::node::rpc::FiguresRpc;

/// The most consumer groups that are named: clients choose how many there are.
const GROUPS_MAX: usize = 100;
/// The most characters that are shown of a group's name.
const NAME_CHARS_MAX: usize = 128;
/// How long one scrape reads logs for exact consumer lags. The next one continues from there.
const LAG_COUNT_TIME: Duration = Duration::from_millis(100);

/// A partition that is open on this node.
pub struct PartitionFigures {
    pub topic: String,
    pub number: u32,
    pub start_offset: i64,
    pub next_offset: i64,
    pub log: LogFigures,
    /// Entries that other nodes lack, by their names. Empty unless this node leads.
    pub replica_lags: BTreeMap<String, u64>,
    /// Records that consumer groups have not read. Empty unless this node leads, so that each counts once in a cluster.
    pub group_lags: BTreeMap<Arc<str>, u64>,
}

impl Admin {
    /// The figures of all nodes that answer soon.
    pub(crate) fn cluster_figures(self: &Arc<Self>) -> BoxFuture<'_, ClusterFigures> {
        Box::pin(async move {
            let others = self.membership.peers.iter().flat_map(|peers| peers.others());
            let asked = others.map(async |node| match self.membership.is_alive(node) {
                true => self.membership.rpc.call::<FiguresRpc>(node, META_GROUP, ()).await.map_err(|_| node),
                false => Err(node),
            });
            let (mut nodes, mut silent) = (vec![self.with_figures(|node, _| node).await], Vec::new());
            for answer in join_all(asked).await {
                match answer {
                    Ok(figures) => nodes.push(figures),
                    Err(node) => silent.push(self.membership.name_of(node)),
                }
            }
            nodes.sort_by_key(|node| node.id);
            ClusterFigures { bounds_ms: BOUNDS_US.map(|us| us as f64 / 1e3).to_vec(), nodes, silent }
        })
    }

    /// Looks at the figures of this node, on another thread: thousands of partitions would hold up requests.
    pub async fn with_figures<T: Send + 'static>(
        self: &Arc<Self>,
        look: impl FnOnce(NodeFigures, Vec<PartitionFigures>) -> T + Send + 'static,
    ) -> T {
        static TURNS: Semaphore = Semaphore::const_new(2);

        let (turn, node) = (TURNS.acquire().await, Arc::clone(self));
        let (lags, backlogs) = self.local_lags().await;
        blocking(move || {
            // Also if who asked has gone.
            let _turn = turn;
            let partitions = node.partition_figures(&lags, &backlogs);
            look(node.sum_up(&partitions), partitions)
        })
        .await
    }

    /// The partitions that all groups read, and the backlogs of those that this node leads.
    fn local_lags(self: &Arc<Self>) -> BoxFuture<'_, (Vec<TopicLag>, Backlogs)> {
        Box::pin(async move {
            let meta = Arc::clone(&self.meta);
            let (lags, positions) = blocking(move || {
                let lags = meta.read(|state| unmeasured_lags(state, None));
                let positions = BTreeSet::from_iter(lags.iter().flat_map(TopicLag::positions));
                (lags, Vec::from_iter(positions))
            })
            .await;
            (lags, self.local_backlogs(&positions, Instant::now() + LAG_COUNT_TIME).await)
        })
    }

    /// By group, the partitions that are missing from `group_lags` on all nodes but the `silent` ones. Call it off the async threads.
    pub fn unknown_group_lags(&self, silent: &[String]) -> BTreeMap<String, u64> {
        let mut unknown = BTreeMap::<String, u64>::new();
        for (name, partitions) in self.unknown_by_group(silent).into_iter().take(GROUPS_MAX) {
            *unknown.entry(shown(&name)).or_default() += partitions;
        }
        unknown
    }

    /// By share group, the records that this node has locked to workers. Call it off the async threads.
    pub fn records_in_flight(&self) -> BTreeMap<String, u64> {
        let mut all = BTreeMap::<String, u64>::new();
        for (place, _) in self.replicas.partitions.all() {
            for (group, usage) in self.share_partitions.usage(place) {
                *all.entry(shown(&group)).or_default() += usage.in_flight;
            }
        }
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(_, records)| Reverse(*records));
        all.into_iter().take(GROUPS_MAX).collect()
    }

    fn sum_up(&self, partitions: &[PartitionFigures]) -> NodeFigures {
        let metrics = &self.metrics;
        let door = |door: Door| {
            let counted = metrics.door(door);
            let requests = |kind: &Kind| (kind.name().to_string(), counted.requests(*kind).read());
            let figures = DoorFigures {
                received_bytes: counted.received_bytes.get(),
                sent_bytes: counted.sent_bytes.get(),
                requests: door.kinds().iter().map(requests).collect(),
            };
            (door.name().to_string(), figures)
        };
        let mut node = NodeFigures {
            id: self.membership.identity.id,
            name: self.membership.identity.name.clone(),
            time_ms: now_ms(&self.env),
            connections: metrics.connections.get() as u64,
            elections: metrics.elections.get(),
            stopped_logs: self.replicas.partitions.failed() as u64 + u64::from(self.meta.fault().is_some()),
            doors: Door::ALL.map(door).into(),
            sync: metrics.sync.read(),
            commit: metrics.commit.read(),
            end_to_end: metrics.end_to_end.read(),
            store: self.replicas.store_figures(),
            ..NodeFigures::default()
        };
        for partition in partitions {
            node.topics.entry(partition.topic.clone()).or_default().add(&partition.log);
            for (replica, lag) in &partition.replica_lags {
                *node.replica_lags.entry(replica.clone()).or_default() += lag;
            }
            for (group, lag) in &partition.group_lags {
                *node.group_lags.entry(group.to_string()).or_default() += lag;
            }
        }
        node
    }

    fn partition_figures(&self, lags: &[TopicLag], backlogs: &Backlogs) -> Vec<PartitionFigures> {
        let names: BTreeMap<u32, String> = self
            .meta
            .read(|state| state.topics().map(|(name, topic)| (topic.id, name.to_string())).collect());
        let open = self.replicas.partitions.all().into_iter().filter_map(|(place, partition)| {
            Some((place, self.figures_of(names.get(&place.0)?, place, &partition)))
        });
        let mut partitions: BTreeMap<Place, PartitionFigures> = open.collect();
        let mut groups = BTreeMap::<&str, Vec<(Place, u64)>>::new();
        for lag in lags {
            for (one, position) in lag.partitions.iter().zip(lag.positions()) {
                let is_led = partitions.get(&position.place()).is_some_and(|partition| partition.log.led > 0);
                if let Some(backlog) = backlogs.get(&position).filter(|_| is_led) {
                    groups
                        .entry(lag.group.as_str())
                        .or_default()
                        .push((position.place(), one.unfinished(*backlog).records));
                }
            }
        }
        let mut groups = Vec::from_iter(groups);
        groups.sort_by_cached_key(|(_, lags)| Reverse(lags.iter().map(|(_, lag)| lag).sum::<u64>()));
        for (name, lags) in groups.into_iter().take(GROUPS_MAX) {
            let name: Arc<str> = shown(name).into();
            for (place, lag) in lags {
                // Two names may look the same.
                partitions.entry(place).and_modify(|partition| {
                    *partition.group_lags.entry(Arc::clone(&name)).or_default() += lag;
                });
            }
        }
        partitions.into_values().collect()
    }

    fn figures_of(&self, topic: &str, (id, number): (u32, u32), partition: &Partition) -> PartitionFigures {
        let (here, group, traffic) = (self.membership.identity.id, partition.group(), partition.traffic());
        let leader = self.router.leader_of(id, number).map(|(leader, _)| leader);
        let led = (leader == Some(here)).then(|| group.status());
        let is_short = led.as_ref().is_some_and(|led| {
            let members = led.voters.len() + led.learners.len();
            self.replicas.in_sync_here(partition).map_or(1, |isr| isr.len()) < members
        });
        let others = led.iter().flat_map(|led| &led.lags).filter(|(node, _)| **node != here);
        let (stored_bytes, segments) =
            group.log().stream_stats().map_or((0, 0), |stats| (stats.live_bytes, stats.segments));
        let (start_offset, next_offset, places) =
            group.with_state(|state| (state.start_offset(), state.next_offset(), state.places().count()));
        PartitionFigures {
            topic: topic.to_string(),
            number,
            start_offset,
            next_offset,
            log: LogFigures {
                partitions: 1,
                led: led.is_some().into(),
                leaderless: leader.is_none().into(),
                under_replicated: is_short.into(),
                damaged: is_damaged(group).into(),
                stored_bytes,
                segments,
                places: places as u64,
                produced_records: traffic.produced_records.get(),
                produced_bytes: traffic.produced_bytes.get(),
                consumed_bytes: traffic.consumed_bytes.get(),
            },
            replica_lags: others.map(|(node, lag)| (shown(&self.membership.name_of(*node)), *lag)).collect(),
            group_lags: BTreeMap::new(),
        }
    }
}

/// A name that somebody else has chosen: short, and without codes for terminals.
fn shown(name: &str) -> String {
    let harmless = |letter: char| if letter.is_control() { char::REPLACEMENT_CHARACTER } else { letter };
    name.chars().take(NAME_CHARS_MAX).map(harmless).collect()
}
