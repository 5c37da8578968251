//! Which followers may serve consumers (KIP-392). Leader and follower both go by the ISR in the leader's last greeting.

use proglog_partition::partition::Partition;

use super::Router;
use crate::meta::Place;
use crate::node::layout::group_of;

impl Router {
    /// The other nodes in a rack that are healthy, and serve consumers as followers.
    pub fn serving_nodes_in(&self, rack: &str) -> Vec<u64> {
        let (here, peer_states) = (self.membership.identity.id, &self.membership.peer_states);
        let in_rack = self.membership.others_known().into_iter().filter(|(_, contact)| contact.rack == rack);
        let serves = |node: &u64| peer_states.serves_as_follower(*node) && peer_states.is_ready(*node);
        in_rack.map(|(node, _)| node).filter(|node| *node != here && serves(node)).collect()
    }

    /// The one of `nodes` that should serve a partition which this node leads. Partitions are spread over those that are in sync.
    pub fn read_replica(&self, place: Place, partition: &Partition, nodes: &[u64]) -> Option<u64> {
        let term = partition.group().leading_term().ok()?;
        let in_sync = Vec::from_iter(nodes.iter().filter(|node| self.stays_in_sync(place, term, **node)));
        Some(*in_sync[(place.0 as usize + place.1 as usize).checked_rem(in_sync.len())?])
    }

    /// The leader epoch, if this node is an in-sync follower of a leader that can commit.
    pub fn follower_epoch(&self, place: Place, partition: &Partition) -> Option<i32> {
        let (leader, term) = partition.group().followed_leader()?;
        let is_current = self.membership.peer_states.can_write(leader, group_of(place))
            && self.stays_in_sync(place, term, self.membership.identity.id);
        is_current.then_some(term as i32)
    }

    /// The last other node that has said that it leads a partition, and its epoch. Clients may reach it although this node does not.
    pub fn last_leader(&self, place: Place) -> Option<(u64, i32)> {
        self.membership.peer_states.leader(group_of(place)).map(|(node, term)| (node, term as i32))
    }

    /// Whether a replica is in the ISR of a term, and is not being removed.
    fn stays_in_sync(&self, place: Place, term: u64, node: u64) -> bool {
        self.membership.is_in_sync(group_of(place), term, node)
            && self.meta.read(|state| state.nodes_of(place).contains(&node))
    }
}
