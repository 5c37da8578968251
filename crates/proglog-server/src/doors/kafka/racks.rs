//! Decides which replica serves a consumer that names its rack (KIP-392).
//!
//! The leader redirects it to an in-sync follower in that rack. A follower serves what it has applied, which is committed. Its only
//! error is `NOT_LEADER_OR_FOLLOWER`: that sends all clients back, and only the leader can tell that an offset is out of range.

use proglog_kafka::protocol::records::FetchPartition;
use proglog_node::meta::Place;
use proglog_partition::partition::Partition;
use tokio::time::Instant;

use super::Context;
use crate::doors::redirects::Redirects;

/// How this node answers for a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// With records if it leads, and with an error otherwise.
    Leader,
    Follower {
        leader_epoch: i32,
    },
    /// It leads, and names this follower.
    Redirect {
        node: u64,
    },
}

impl Role {
    /// Whether this node sends records of the partition.
    pub(super) fn serves(self, partition: &Partition) -> bool {
        match self {
            Role::Leader => partition.leader_epoch().is_ok(),
            Role::Follower { .. } => true,
            Role::Redirect { .. } => false,
        }
    }
}

/// Where a consumer is.
pub(super) enum ClientRack {
    Local,
    /// With the nodes there that could serve it.
    Remote(Vec<u64>),
}

impl ClientRack {
    /// `None` if only leaders serve this consumer.
    pub(super) fn find(context: &Context, rack: &str) -> Option<ClientRack> {
        if rack.is_empty() || !context.node.admin().defaults().fetch_from_follower {
            return None;
        }
        if rack == context.node.membership().rack() {
            return Some(ClientRack::Local);
        }
        let mut nodes = context.node.router().serving_nodes_in(rack);
        nodes.retain(|node| context.has_listener(*node));
        (!nodes.is_empty()).then_some(ClientRack::Remote(nodes))
    }

    pub(super) fn role(
        &self,
        context: &Context,
        place: Place,
        partition: &Partition,
        asked: &FetchPartition,
        redirects: &mut Redirects,
    ) -> Role {
        let (router, offset) = (context.node.router(), asked.fetch_offset);
        let role = match self {
            // A client with an older epoch must check its position with the new leader.
            ClientRack::Local => router
                .follower_epoch(place, partition)
                .filter(|epoch| asked.current_leader_epoch <= 0 || asked.current_leader_epoch == *epoch)
                .map(|leader_epoch| Role::Follower { leader_epoch }),
            ClientRack::Remote(nodes) => router
                .read_replica(place, partition, nodes)
                .filter(|_| partition.is_in_range(offset))
                .filter(|_| redirects.allows(place, offset, Instant::now()))
                .map(|node| Role::Redirect { node }),
        };
        role.unwrap_or(Role::Leader)
    }
}

/// The leader as the preferred replica, for a client that has come here although it knows that leader. After an error alone,
/// franz-go would stay with this node until the leader changes.
pub(super) fn way_back(context: &Context, place: Place, asked: &FetchPartition) -> Option<u64> {
    let (leader, epoch) = context.node.router().last_leader(place)?;
    (epoch == asked.current_leader_epoch && context.has_listener(leader)).then_some(leader)
}
