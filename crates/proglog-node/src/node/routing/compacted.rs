//! Finds out how far all copies of a partition are compacted.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::Router;
use crate::node::layout::group_of;
use crate::node::rpc::{CleanEverywhereRpc, CleanRpc};

impl Router {
    /// How far this node's copy is compacted, if it has one. Records that only the store has never are.
    pub(crate) fn clean_here(&self, (topic, number): (u32, u32)) -> Option<i64> {
        match self.replicas.partition_of(topic, number) {
            Ok(partition) if partition.only_stored().is_none() => Some(partition.compacted().offset),
            _ => self.replicas.partitions.has((topic, number)).then_some(0),
        }
    }

    /// How far all copies are compacted, as the leader says.
    pub(crate) async fn ask_clean_everywhere(&self, place: (u32, u32)) -> Option<i64> {
        match self.leader_of(place.0, place.1)? {
            (leader, _) if leader == self.membership.identity.id => self.clean_everywhere(place).await,
            (leader, _) => {
                self.membership.rpc.call::<CleanEverywhereRpc>(leader, group_of(place), ()).await.ok()
            }
        }
    }

    /// The same, if this node leads. All nodes are asked: one that has left the partition may come back with its copy.
    pub(crate) async fn clean_everywhere(&self, place: (u32, u32)) -> Option<i64> {
        let (here, partition) =
            (self.membership.identity.id, self.replicas.partition_of(place.0, place.1).ok()?);
        let term = partition.group().leading_term().ok()?;
        let others: Vec<u64> =
            self.meta.read(|state| state.nodes().keys().copied().filter(|id| *id != here).collect());
        if !others.iter().all(|node| self.membership.is_alive(*node)) {
            return None;
        }
        let asked = others.into_iter().map(async |node| {
            Some((node, self.membership.rpc.call::<CleanRpc>(node, group_of(place), ()).await.ok()?))
        });
        let mut copies: BTreeMap<u64, Option<i64>> =
            join_all(asked).await.into_iter().collect::<Option<_>>()?;
        copies.insert(here, self.clean_here(place));
        // Only now: who becomes a member later gets the log from those that were asked.
        let members = self.members_here(place.0, place.1).await?;
        let have_all = members.iter().all(|member| matches!(copies.get(member), Some(Some(_))));
        // Also if the topic is not tiered any more: its files stay.
        let has_files = partition.group().with_state(|state| state.tiered().offset > state.start_offset());
        let in_store = has_files.then(|| partition.reupload(term).done.offset);
        copies.into_values().chain([in_store]).flatten().min().filter(|_| have_all)
    }
}
