//! Moves partitions to the nodes that a user names. Their leaders change the members, as for a rebalance.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::Admin;
use super::topics::TopicFault;
use crate::meta::{PartitionChange, Place};
use crate::node::membership::greeting::GREET_EVERY;

/// Since when the targets of reassignments are in sync.
pub(crate) type Arrivals = BTreeMap<(Place, Vec<u64>), Instant>;

impl Admin {
    /// Begins or replaces reassignments, and cancels those without a target.
    pub async fn reassign(&self, targets: BTreeMap<Place, Option<Vec<u64>>>) -> Result<(), TopicFault> {
        if targets.is_empty() || self.membership.is_only_one() {
            return Ok(());
        }
        Ok(self.meta.change_partitions(&PartitionChange::Reassign { targets }).await?)
    }

    /// Ends the reassignments whose new nodes have the records, once all nodes have heard that: they would show too few in sync.
    pub(crate) async fn end_reassignments(&self, arrivals: &mut Arrivals) {
        let before = std::mem::take(arrivals);
        let (moving, mut targets) = (self.meta.read(|state| state.reassignments().clone()), BTreeMap::new());
        if moving.is_empty() {
            return;
        }
        for (_, topic) in self.replicas.topics() {
            for (&place, one) in moving.range((topic.id, 0)..(topic.id, topic.partitions)) {
                let in_sync = match self.replicas.is_dormant(place) {
                    true => Some(one.to.clone()),
                    false => self.router.said_in_sync(place).filter(|_| topic.begun.contains(&place.1)),
                };
                let alive = in_sync.into_iter().flatten().filter(|node| self.membership.is_alive(*node));
                if one.is_done(&Vec::from_iter(alive)) {
                    let key = (place, one.to.clone());
                    let since = before.get(&key).copied().unwrap_or_else(Instant::now);
                    arrivals.insert(key, since);
                    if since.elapsed() > GREET_EVERY {
                        targets.insert(place, one.to.clone());
                    }
                }
            }
        }
        if !targets.is_empty() {
            let _next_time = self.meta.change_partitions(&PartitionChange::Arrive { targets }).await;
        }
    }
}
