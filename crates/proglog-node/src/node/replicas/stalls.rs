//! Whether writes stall, and who leads then.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};

use super::Replicas;
use crate::node::layout::{META_GROUP, partition_of};

/// A write has stalled when more looks than these have seen it.
pub(crate) const STALL_LOOKS: u32 = 4;
/// After so many, the disk hangs, and the logs that this node still leads do not work.
const HANG_LOOKS: u32 = 20;
/// The disk is named as slow after so many looks at stalled writes, and trusted again after so many without.
const SLOW_LOOKS: u32 = 8;
const CALM_LOOKS: u32 = 60;
/// In a backlog, so many logs are handed over at each look. Each election adds writes on all its nodes.
const BACKLOG_HAND_OVERS: usize = 4;

#[derive(Clone, Copy, Default)]
pub(crate) struct Stalls {
    count: u32,
    calm_looks: u32,
    /// During the recent stalls, the disk has stood still. Otherwise they are a backlog.
    pub(crate) has_stood_still: bool,
    pub(crate) is_hanging: bool,
}

impl Stalls {
    /// Notes how many looks have seen the oldest write, and how many there were since any write finished.
    pub(crate) fn note(&mut self, looks: u32, idle_looks: u32) {
        self.is_hanging = looks > HANG_LOOKS;
        (self.count, self.calm_looks) = match self.calm_looks {
            _ if looks > STALL_LOOKS => (self.count.saturating_add(1), 0),
            CALM_LOOKS.. => (0, 0),
            calm_looks => (self.count, calm_looks + 1),
        };
        let stands_still = self.is_hanging || looks.min(idle_looks) > STALL_LOOKS;
        self.has_stood_still = self.are_recent() && (self.has_stood_still || stands_still);
    }

    pub(crate) fn are_recent(self) -> bool {
        self.count > 0
    }

    pub(crate) fn are_many(self) -> bool {
        self.count >= SLOW_LOOKS
    }
}

impl Replicas {
    fn nodes_with_sound_disks(&self) -> BTreeSet<u64> {
        let others = self.membership.peers.iter().flat_map(|peers| peers.others());
        others.filter(|node| self.membership.peer_states.should_lead(*node)).collect()
    }

    pub(crate) async fn hand_over_to_sound_disks(&self) {
        let sound = self.nodes_with_sound_disks();
        if sound.is_empty() {
            return;
        }
        let partitions = self.partitions.all();
        let handed = partitions.iter().map(|(_, partition)| partition.group().hand_over(Some(&sound)));
        join(join_all(handed), self.meta.group().hand_over(Some(&sound))).await;
    }

    /// Hands over a few of the logs whose writes are late. A backlog from opening replicas ends by itself.
    pub(crate) async fn shed_backlog(&self, late_groups: &[u64]) {
        if late_groups.is_empty() || self.partitions.is_opening() {
            return;
        }
        let sound = self.nodes_with_sound_disks();
        let partitions: Vec<_> = late_groups
            .iter()
            .filter_map(|group| partition_of(*group))
            .filter_map(|(topic, number)| self.partition_of(topic, number).ok())
            .filter(|it| it.group().successor(Some(&sound)).is_some())
            .take(BACKLOG_HAND_OVERS)
            .collect();
        let handed = partitions.iter().map(|partition| partition.group().hand_over(Some(&sound)));
        let meta =
            async { late_groups.contains(&META_GROUP) && self.meta.group().hand_over(Some(&sound)).await };
        join(join_all(handed), meta).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_writes_among_finishing_ones_are_a_backlog_until_one_hangs() {
        let mut stalls = Stalls::default();
        (1..=HANG_LOOKS).for_each(|looks| stalls.note(looks, 1));
        assert!(stalls.are_many() && !stalls.has_stood_still);
        stalls.note(HANG_LOOKS + 1, 1);
        assert!(stalls.has_stood_still);
    }

    #[test]
    fn a_disk_that_has_stood_still_is_trusted_again_after_a_calm() {
        let mut stalls = Stalls::default();
        stalls.note(1, u32::MAX);
        assert!(!stalls.has_stood_still, "it had nothing to write");
        stalls.note(STALL_LOOKS + 1, STALL_LOOKS + 1);
        for _ in 0..=CALM_LOOKS {
            assert!(stalls.has_stood_still);
            stalls.note(0, 1);
        }
        assert!(!stalls.has_stood_still);
    }
}
