//! How the nodes that users name for partitions come into the table of topics.

use std::collections::BTreeSet;

use super::catalog::REPLICATION_FACTOR;
use super::nodes::Nodes;
use super::partitions::Reassignment;
use super::topic::Place;
use super::topics::Topics;

impl Topics {
    /// The nodes of a partition, and whether they can be others now.
    fn nodes_mut(&mut self, (id, number): Place) -> Option<(&mut Vec<u64>, bool)> {
        let topic = self.by_name.get_mut(self.names.get(&id)?)?;
        let can_move = self.notes.can_move(topic, number);
        Some((topic.replicas.get_mut(number as usize)?, can_move))
    }

    pub(super) fn pin(&mut self, place: Place, to: Vec<u64>) {
        let count = to.len() as u32;
        if let Some((nodes, _)) = self.nodes_mut(place).filter(|_| count > 0) {
            *nodes = to;
            self.notes.pinned.insert(place, count);
        }
    }

    /// Without a target, the partition goes back to the nodes that it had before the first reassignment that has not ended.
    pub(super) fn reassign(&mut self, place: Place, target: Option<Vec<u64>>) {
        let before = self.notes.reassignments.remove(&place);
        let Some((nodes, can_move)) = self.nodes_mut(place) else { return };
        let from = before.map_or_else(|| nodes.clone(), |before| before.from);
        if can_move {
            nodes.clone_from(&from);
        }
        match target {
            Some(to) if BTreeSet::from_iter(&to) == BTreeSet::from_iter(&*nodes) => self.pin(place, to),
            Some(to) => drop(self.notes.reassignments.insert(place, Reassignment { from, to })),
            None => {}
        }
    }

    pub(super) fn arrive(&mut self, place: Place, to: Vec<u64>) {
        let is_meant = self.notes.reassignments.get(&place).is_some_and(|moving| moving.to == to);
        if is_meant && self.nodes_mut(place).is_some_and(|(_, can_move)| can_move) {
            self.notes.reassignments.remove(&place);
            self.pin(place, to);
        }
    }

    /// Where all partitions were given the same number of nodes, later ones get it, too.
    pub(super) fn adopt_counts(&mut self) {
        for topic in self.by_name.values_mut() {
            let count_of = |number| self.notes.pinned.get(&(topic.id, number));
            if let Some(count) = count_of(0)
                .filter(|first| (1..topic.partitions).all(|number| count_of(number) == Some(first)))
            {
                let _in_range = topic.settings.change(REPLICATION_FACTOR, Some(&count.to_string()));
            }
        }
    }

    /// Gives reassigned partitions their new nodes beside the old ones. A reassignment to a node that leaves is cancelled.
    pub(super) fn follow_reassignments(&mut self, cluster: &Nodes) {
        for (place, mut moving) in std::mem::take(&mut self.notes.reassignments) {
            moving.from.retain(|node| cluster.stays(*node));
            let is_deferred = self.notes.deferred.contains_key(&place);
            match self.nodes_mut(place) {
                Some((nodes, true)) if !moving.to.iter().all(|node| cluster.stays(*node)) => {
                    *nodes = moving.from;
                    continue;
                }
                // A new log would need the votes of new nodes that may be down.
                Some((nodes, true)) if !is_deferred => *nodes = moving.nodes(),
                _ => {}
            }
            self.notes.reassignments.insert(place, moving);
        }
    }
}
