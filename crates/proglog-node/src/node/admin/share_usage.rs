//! Asks the leaders of partitions for the records in flight and the redeliveries of share groups.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::Admin;
use crate::api::ShareUsage;
use crate::meta::Place;
use crate::node::layout::META_GROUP;
use crate::node::rpc::ShareUsageRpc;

const PARTITIONS_PER_REQUEST: usize = 1000;

/// By partition and group. A partition is missing if no leader has answered.
pub(super) type ShareUsages = BTreeMap<Place, BTreeMap<String, ShareUsage>>;

impl Admin {
    pub(super) async fn share_usages(&self, places: BTreeSet<Place>) -> ShareUsages {
        let mut by_leader = BTreeMap::<u64, Vec<Place>>::new();
        for place in places {
            if let Some((leader, _)) = self.router.leader_of(place.0, place.1) {
                by_leader.entry(leader).or_default().push(place);
            }
        }
        let asked = by_leader.into_iter().map(|(leader, places)| self.share_usages_at(leader, places));
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn share_usages_at(&self, node: u64, places: Vec<Place>) -> ShareUsages {
        let mut usages = ShareUsages::new();
        for chunk in places.chunks(PARTITIONS_PER_REQUEST) {
            let answers = match node == self.membership.identity.id {
                true => Ok(self.share_usages_here(chunk)),
                false => self.membership.rpc.call::<ShareUsageRpc>(node, META_GROUP, chunk.to_vec()).await,
            };
            // The RPC client has counted and logged the cause.
            let Ok(answers) = answers else { break };
            usages.extend(chunk.iter().zip(answers).filter_map(|(place, answer)| Some((*place, answer?))));
        }
        usages
    }

    /// `None` for a partition that this node does not lead.
    pub(crate) fn share_usages_here(&self, places: &[Place]) -> Vec<Option<BTreeMap<String, ShareUsage>>> {
        let leads = |(topic, number): Place| {
            self.router
                .leader_of(topic, number)
                .is_some_and(|(leader, _)| leader == self.membership.identity.id)
        };
        places.iter().map(|place| leads(*place).then(|| self.share_partitions.usage(*place))).collect()
    }
}
