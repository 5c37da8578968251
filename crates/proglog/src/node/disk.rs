//! What a node does about its disk by itself: it saves its promises, and hands its logs over when writes stall.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::{sleep, timeout};

use super::Node;
use super::partitions::partition_of;
use crate::threads::{blocking, lock};

const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Time is counted in looks, so that a process which was paused does not blame its disk.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A write has stalled when more looks than these have seen it.
const STALL_LOOKS: u32 = 4;
/// After so many, the disk hangs, and the logs that this node still leads do not work.
const HANG_LOOKS: u32 = 20;
/// The disk is named as slow after so many looks at stalled writes, and trusted again after so many without.
const SLOW_LOOKS: u32 = 8;
const CALM_LOOKS: u32 = 60;

#[derive(Clone, Copy, Default)]
pub(super) struct Stalls {
    count: u32,
    calm_looks: u32,
    pub(super) is_hanging: bool,
}

impl Stalls {
    /// Notes how many looks have seen the oldest write.
    fn note(&mut self, looks: u32) {
        self.is_hanging = looks > HANG_LOOKS;
        (self.count, self.calm_looks) = match self.calm_looks {
            _ if looks > STALL_LOOKS => (self.count.saturating_add(1), 0),
            CALM_LOOKS.. => (0, 0),
            calm_looks => (self.count, calm_looks + 1),
        };
    }

    pub(super) fn are_recent(self) -> bool {
        self.count > 0
    }

    pub(super) fn are_many(self) -> bool {
        self.count >= SLOW_LOOKS
    }
}

pub(super) async fn watch_writes(node: Weak<Node>) {
    let mut looks = BTreeMap::new();
    loop {
        let Some(node) = node.upgrade() else { return };
        let waiting = node.local_groups.ledger.waiting_writes().into_iter();
        looks = waiting.map(|write| (write, looks.get(&write).map_or(1, |looks| looks + 1))).collect();
        let (was_slow, stalls) = {
            let mut stalls = lock(&node.stalls);
            let was_slow = stalls.are_many();
            stalls.note(looks.values().copied().max().unwrap_or(0));
            (was_slow, *stalls)
        };
        if stalls.are_many() && !was_slow {
            tracing::warn!(dir = %node.dir.display(), "the disk is slow: writes take over a second");
        }
        let handing_over = async move {
            if stalls.are_recent() {
                let _next_time = timeout(LOOK_EVERY, node.hand_over_to_sound_disks()).await;
            }
        };
        join(handing_over, sleep(LOOK_EVERY)).await;
    }
}

impl Node {
    #[cfg(test)]
    pub(crate) fn save_promises(&self) -> lsfs::Result<()> {
        self.local_groups.ledger.save()
    }

    async fn hand_over_to_sound_disks(&self) {
        let others = self.peers.iter().flat_map(|peers| peers.others());
        let sound: BTreeSet<u64> = others.filter(|node| self.peer_states.should_lead(*node)).collect();
        let partitions = self.partitions.all();
        let handed = partitions.iter().map(|(_, partition)| partition.group().hand_over(Some(&sound)));
        join(join_all(handed), self.meta.group().hand_over(Some(&sound))).await;
    }
}

pub(super) async fn keep_saving(node: Weak<Node>) {
    let mut has_failed = false;
    loop {
        sleep(SAVE_EVERY).await;
        let Some((groups, meta)) =
            node.upgrade().map(|node| (Arc::clone(&node.local_groups), Arc::clone(&node.meta)))
        else {
            return;
        };
        let save = move || {
            groups.forget(|group| {
                partition_of(group).is_some_and(|(topic, _)| meta.read(|state| state.has_deleted(topic)))
            });
            groups.ledger.save()
        };
        let saved = blocking(save).await;
        if let Some(error) = saved.as_ref().err().filter(|_| !has_failed) {
            tracing::warn!(%error, "what the replicas have acknowledged is not noted, so damage to them could go unnoticed");
        }
        has_failed = saved.is_err();
    }
}
