//! Gives dormant partitions their logs.
//!
//! **Invariants.** No log is made before the meta log says that its partition wakes. So one that is dormant in a present state has no
//! records. Files count for more than a state that has lost that entry, or was copied before it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use proglog_replication::raft::deadline_after;
use proglog_wire::threads::lock;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::Replicas;
use super::fault::PartitionFault;
use super::wake_window::{FirstElection, WakeWindow};
use crate::meta::{PartitionChange, Place};

/// A request that names no time waits this long for a new log.
const WAKING_TIME: Duration = Duration::from_secs(10);
/// A partition without a leader leaves the window after this time, while the requests behind it still wait.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(4);
/// No watch tells of a deleted topic, a full disk or a failed `Wake`, so a waiter also checks this often.
const RECHECK_EVERY: Duration = Duration::from_millis(100);

/// The dormant partitions that requests wait for.
#[derive(Default)]
pub(super) struct Wanted {
    queue: Mutex<WakeQueue>,
    added: Notify,
}

/// Each partition once. Topics take turns, so that one with thousands of partitions does not starve the others.
#[derive(Default)]
struct WakeQueue {
    turns: VecDeque<u32>,
    /// By topic, oldest first: a connection answers its requests in that order.
    partitions: BTreeMap<u32, VecDeque<u32>>,
    members: BTreeSet<Place>,
}

impl WakeQueue {
    /// Returns whether the partition is new in the queue.
    fn push(&mut self, place @ (topic, number): Place) -> bool {
        let is_new = self.members.insert(place);
        if is_new {
            let queued = self.partitions.entry(topic).or_default();
            self.turns.extend(queued.is_empty().then_some(topic));
            queued.push_back(number);
        }
        is_new
    }

    fn pop(&mut self) -> Option<Place> {
        assert_eq!(self.turns.len(), self.partitions.len(), "each queued topic has one turn");
        let topic = self.turns.pop_front()?;
        let mut queued = self.partitions.remove(&topic)?;
        let number = queued.pop_front()?;
        if !queued.is_empty() {
            self.turns.push_back(topic);
            self.partitions.insert(topic, queued);
        }
        self.members.take(&(topic, number))
    }
}

impl Replicas {
    /// Whether a partition has no log, as far as this node knows.
    pub fn is_dormant(&self, place: Place) -> bool {
        self.meta.read(|state| state.is_dormant(place)) && !self.partitions.has(place)
    }

    /// The same at this moment.
    pub async fn is_dormant_now(&self, place: Place) -> Result<bool, PartitionFault> {
        match self.is_dormant(place) && !self.membership.hear_all_together().await {
            true => Err(PartitionFault::NoLeader),
            false => Ok(self.is_dormant(place)),
        }
    }

    /// The id of a topic, if some of its partitions may await their logs.
    pub fn id_if_deferring(&self, topic: &str) -> Option<u32> {
        self.meta.read(|state| {
            let id = state.topic(topic)?.id;
            state.deferred().range((id, 0)..=(id, u32::MAX)).next().map(|_| id)
        })
    }

    /// Whether a partition of this node is dormant, or its new log has no leader yet.
    pub fn awaits_log(&self, place: Place) -> bool {
        self.meta.read(|state| state.deferred().contains_key(&place))
            && self.should_have(place.0, place.1)
            && match self.partition_of(place.0, place.1) {
                Ok(partition) => partition.group().leader().is_none() && partition.fault().is_none(),
                Err(fault) => matches!(fault, PartitionFault::Opening),
            }
    }

    /// It changes when a partition that awaits its log may have got further.
    pub fn news_of_log(&self, place: Place) -> watch::Receiver<u64> {
        let opens = self.partitions.opens(place);
        self.partition_of(place.0, place.1).map_or(opens, |partition| partition.progress())
    }

    /// Whether a partition stays dormant because the disk is nearly full.
    pub(crate) fn lacks_room(&self, place: Place) -> bool {
        self.is_dormant(place) && !self.room.has_partitions(1, self.partitions.count())
    }

    /// Has a partition woken soon, if it is dormant.
    pub fn want_log(&self, place: Place) {
        if self.is_dormant(place) && lock(&self.wanted.queue).push(place) {
            self.wanted.added.notify_one();
        }
    }

    /// Returns when a partition does not await its log any more.
    pub async fn wake(&self, place: Place) -> Result<(), PartitionFault> {
        let deadline = deadline_after(WAKING_TIME);
        let keeps_waiting = || {
            let has_hope = Instant::now() < deadline && !self.lacks_room(place);
            if has_hope {
                self.want_log(place);
            }
            has_hope
        };
        self.wait_for_log(place, keeps_waiting).await
    }

    async fn wait_for_log(
        &self,
        place: Place,
        keeps_waiting: impl Fn() -> bool,
    ) -> Result<(), PartitionFault> {
        loop {
            // Before the check, so that no change is missed.
            let mut news = self.news_of_log(place);
            if !self.awaits_log(place) {
                return Ok(());
            }
            if !keeps_waiting() {
                return Err(PartitionFault::NoLeader);
            }
            tokio::select! {
                biased;
                Ok(()) = news.changed() => {}
                () = sleep(RECHECK_EVERY) => {}
            }
        }
    }

    /// Wakes the wanted partitions, a window at a time, as long as the node is open.
    pub(crate) async fn keep_waking(&self) {
        let (mut waking, mut window) = (FuturesUnordered::new(), WakeWindow::new());
        loop {
            while let Some(Some(election)) = waking.next().now_or_never() {
                window.record(election);
            }
            // The window is refilled by halves, so that one entry wakes many partitions.
            if waking.len() > window.size() / 2 {
                window.record(waking.next().await.expect("some partitions are waking"));
                continue;
            }
            let wanted = std::iter::from_fn(|| lock(&self.wanted.queue).pop());
            let places: BTreeSet<Place> =
                wanted.filter(|place| self.is_dormant(*place)).take(window.size() - waking.len()).collect();
            if places.is_empty() {
                tokio::select! {
                    biased;
                    () = self.wanted.added.notified() => {}
                    Some(election) = waking.next() => window.record(election),
                }
                continue;
            }
            for place in self.write_wake(places).await {
                waking.push(self.first_election(place, Instant::now() + ELECTION_TIME_MAX));
            }
            assert!(waking.len() <= window.size(), "{} partitions wake at once", waking.len());
        }
    }

    /// Wakes as many partitions as the disk has room for, and returns them. Waiting requests ask again for the rest.
    async fn write_wake(&self, mut places: BTreeSet<Place>) -> BTreeSet<Place> {
        while !self.room.has_partitions(places.len(), self.partitions.count()) && places.pop_last().is_some()
        {
        }
        let wake = PartitionChange::Wake { places: places.clone() };
        if places.is_empty() || self.meta.change_partitions(&wake).await.is_err() {
            return BTreeSet::new();
        }
        self.open_partitions();
        places
    }

    /// Returns when a woken partition has a leader, or is unlikely to get one and must not hold up the others.
    async fn first_election(&self, place: Place, deadline: Instant) -> FirstElection {
        let has_quorum = || {
            let nodes = self.meta.read(|state| state.nodes_of(place).to_vec());
            nodes.iter().filter(|node| self.membership.is_alive(**node)).count() > nodes.len() / 2
        };
        let _leaderless = self.wait_for_log(place, || Instant::now() < deadline && has_quorum()).await;
        let preferred = self.meta.read(|state| state.nodes_of(place).first().copied());
        let leader =
            self.partition_of(place.0, place.1).ok().and_then(|partition| partition.group().leader());
        let preferred = preferred.filter(|node| self.membership.is_alive(*node));
        match leader {
            Some((leader, 1)) if preferred.is_none_or(|preferred| preferred == leader) => {
                FirstElection::Clean
            }
            Some(_) => FirstElection::Contested,
            None => FirstElection::Inconclusive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_take_turns_and_each_keeps_its_order() {
        let mut queue = WakeQueue::default();
        let pushed = [(1, 7), (1, 3), (1, 7), (1, 5), (2, 0)].map(|place| queue.push(place));
        assert_eq!(pushed, [true, true, false, true, true]);
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [(1, 7), (2, 0), (1, 3), (1, 5)]);
    }
}
