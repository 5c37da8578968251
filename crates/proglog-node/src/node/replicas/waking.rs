//! Gives dormant partitions their logs.
//!
//! **Invariants.** No log is made before the meta log says that its partition wakes. So one that is dormant in a present state has no
//! records. Files count for more than a state that has lost that entry, or was copied before it.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use proglog_replication::raft::deadline_after;
use proglog_wire::threads::lock;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use super::Replicas;
use super::fault::PartitionFault;
use crate::meta::{PartitionChange, Place};

/// A request that names no time waits this long for a new log.
const WAKING_TIME: Duration = Duration::from_secs(10);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);

/// The partitions that the next entry wakes.
#[derive(Default)]
pub(super) struct Wanted {
    places: Mutex<BTreeSet<Place>>,
    added: Notify,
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
        if self.is_dormant(place) && lock(&self.wanted.places).insert(place) {
            self.wanted.added.notify_one();
        }
    }

    /// Returns when a partition does not await its log any more.
    pub async fn wake(&self, place: Place) -> Result<(), PartitionFault> {
        let deadline = deadline_after(WAKING_TIME);
        while self.awaits_log(place) {
            if Instant::now() >= deadline || self.lacks_room(place) {
                return Err(PartitionFault::NoLeader);
            }
            self.want_log(place);
            sleep(LOOK_AGAIN_AFTER).await;
        }
        Ok(())
    }

    /// Waits until partitions are wanted, and wakes as many as the disk has room for. Those who wait ask again for the rest.
    pub(crate) async fn wake_wanted(&self) {
        self.wanted.added.notified().await;
        let mut places = std::mem::take(&mut *lock(&self.wanted.places));
        places.retain(|place| self.is_dormant(*place));
        while !self.room.has_partitions(places.len(), self.partitions.count()) && places.pop_last().is_some()
        {
        }
        if !places.is_empty() && self.meta.change_partitions(&PartitionChange::Wake { places }).await.is_ok()
        {
            self.open_partitions();
        }
    }
}
