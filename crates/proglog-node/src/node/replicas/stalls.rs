//! Whether writes stall, and who leads then.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};

use super::Replicas;

/// A write has stalled when more looks than these have seen it.
const STALL_LOOKS: u32 = 4;
/// After so many, the disk hangs, and the logs that this node still leads do not work.
const HANG_LOOKS: u32 = 20;
/// The disk is named as slow after so many looks at stalled writes, and trusted again after so many without.
const SLOW_LOOKS: u32 = 8;
const CALM_LOOKS: u32 = 60;

#[derive(Clone, Copy, Default)]
pub(crate) struct Stalls {
    count: u32,
    calm_looks: u32,
    pub(crate) is_hanging: bool,
}

impl Stalls {
    /// Notes how many looks have seen the oldest write.
    pub(crate) fn note(&mut self, looks: u32) {
        self.is_hanging = looks > HANG_LOOKS;
        (self.count, self.calm_looks) = match self.calm_looks {
            _ if looks > STALL_LOOKS => (self.count.saturating_add(1), 0),
            CALM_LOOKS.. => (0, 0),
            calm_looks => (self.count, calm_looks + 1),
        };
    }

    pub(crate) fn are_recent(self) -> bool {
        self.count > 0
    }

    pub(crate) fn are_many(self) -> bool {
        self.count >= SLOW_LOOKS
    }
}

impl Replicas {
    pub(crate) async fn hand_over_to_sound_disks(&self) {
        let others = self.membership.peers.iter().flat_map(|peers| peers.others());
        let sound: BTreeSet<u64> =
            others.filter(|node| self.membership.peer_states.should_lead(*node)).collect();
        let partitions = self.partitions.all();
        let handed = partitions.iter().map(|(_, partition)| partition.group().hand_over(Some(&sound)));
        join(join_all(handed), self.meta.group().hand_over(Some(&sound))).await;
    }
}
