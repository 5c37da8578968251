//! Which replicas have the records of a partition. Its leader knows, and tells the other nodes when it greets them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::Node;
use super::partitions::{group_of, partition_of};
use crate::meta::Topic;
use crate::partition::Partition;
use crate::threads::lock;

/// The term of a leader and the replicas that it finds in sync, by log.
pub(super) type InSync = BTreeMap<u64, (u64, Vec<u64>)>;

/// The last that was said of each log. It holds until a new leader says something.
#[derive(Default)]
pub(super) struct HeardInSync(Mutex<InSync>);

impl Node {
    /// The replicas of a partition that are in sync, as far as this node knows.
    pub(crate) fn in_sync(&self, topic: &Topic, number: u32, leader: Option<u64>) -> Vec<u64> {
        let here =
            self.partition_of(topic.id, number).ok().and_then(|partition| self.in_sync_here(&partition));
        let heard =
            || lock(&self.heard_in_sync.0).get(&group_of((topic.id, number))).map(|(_, nodes)| nodes.clone());
        let known = here.or_else(heard);
        // A leader that says nothing of it has just begun the partition.
        let is_new = || leader.is_some_and(|leader| self.peer_states.has_greeted(leader));
        let has_records = |node: &u64| {
            Some(*node) == leader || known.as_ref().map_or_else(is_new, |known| known.contains(node))
        };
        topic.replicas[number as usize]
            .iter()
            .copied()
            .filter(|node| self.is_alive(*node) && has_records(node))
            .collect()
    }

    /// The same, if this node leads the partition.
    pub(super) fn in_sync_here(&self, partition: &Partition) -> Option<Vec<u64>> {
        let in_sync = partition.group().in_sync(|node| self.is_alive(node))?;
        Some(match partition.next_offset() {
            // Nobody lacks a record.
            0 => partition.group().status().voters.into_iter().filter(|node| self.is_alive(*node)).collect(),
            _ => in_sync,
        })
    }

    /// Keeps what a leader has said.
    pub(super) fn hear_in_sync(&self, said: InSync) {
        let mut heard = lock(&self.heard_in_sync.0);
        for (group, said) in said {
            if heard.get(&group).is_none_or(|(term, _)| *term <= said.0) {
                heard.insert(group, said);
            }
        }
    }

    pub(super) fn forget_in_sync_of_deleted(&self) {
        self.meta.read(|state| {
            lock(&self.heard_in_sync.0)
                .retain(|group, _| partition_of(*group).is_some_and(|(topic, _)| !state.has_deleted(topic)));
        });
    }
}
