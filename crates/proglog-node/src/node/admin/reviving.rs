//! What an operator decides about a partition that cannot heal: that it goes on without some records, and that this is known.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use proglog_replication::raft::{HEALING_LEVEL, Order, Standings, Trust, leap_from};
use proglog_wire::threads::blocking;
use serde_json::json;

use super::Admin;
use super::topics::TopicFault;
use crate::api::{PartitionRecovery, RecoverPartition};
use crate::meta::{MetaState, Topic};
use crate::node::layout::{META_GROUP, group_of};
use crate::node::rpc::{ClearLossesRpc, RecoverRpc};

const TRIES: usize = 3;

#[derive(Debug, thiserror::Error)]
pub enum NotRecovered {
    #[error(transparent)]
    Topic(#[from] TopicFault),
    #[error("{0}")]
    Refused(String),
}

impl Admin {
    /// What the replicas of a partition hold. `None` while the cluster has nodes that are too old to tell.
    pub(crate) async fn standings(&self, place: (u32, u32)) -> Option<Standings> {
        let peers =
            self.membership.peers.as_ref().filter(|_| self.meta.read(MetaState::level) >= HEALING_LEVEL)?;
        Some(self.local_groups.standings(peers, group_of(place)).await)
    }

    /// Says what a partition loses if it goes on from its newest replica, and has it do so if that is asked for.
    pub async fn recover_partition(
        &self,
        asked: RecoverPartition,
    ) -> Result<PartitionRecovery, NotRecovered> {
        let RecoverPartition { topic: name, partition, apply } = asked;
        let refused = |why: &str| NotRecovered::Refused(format!("{name}/{partition} {why}"));
        let found = self.replicas.find(&name, partition.try_into().unwrap_or(i32::MAX), Topic::clone);
        let (topic, _) = found.map_err(TopicFault::from)?;
        let (place, replicas) = ((topic.id, partition), &topic.replicas[partition as usize]);
        let heard = self.standings(place).await.ok_or_else(|| {
            refused("cannot be recovered with nodes of an older release: upgrade all nodes first")
        })?;
        let group = group_of(place);
        let (node, best) = if self.health().await.down.contains(&format!("{name}/{partition}")) {
            heard.best().ok_or_else(|| refused("is on no node that answers: start them"))?
        } else {
            // Only the leader has all that is being acknowledged.
            let leader = heard.0.iter().filter(|(_, one)| one.leads).max_by_key(|(_, one)| one.promised.term);
            let with_holes = leader.filter(|(_, one)| one.has_holes()).map(|(node, one)| (*node, one));
            with_holes.ok_or_else(|| {
                refused("has a leader, or had one a moment ago, so there is nothing to recover")
            })?
        };
        let remembers = |node| heard.0.get(node).is_some_and(|one| one.promised.trust != Trust::Blind);
        let is_exact =
            heard.remember_without(0) || heard.silent().is_empty() && replicas.iter().all(remembers);
        let given = heard
            .0
            .values()
            .map(|one| one.promised.next_offset)
            .filter(|_| !is_exact || best.has_open_hole || best.promised.held < heard.needed());
        // A group that has read further would pass over new records.
        let read = self.meta.read(|state| {
            state.groups().filter_map(|(_, group)| Some(group.offsets.get(&place)?.offset)).max()
        });
        let read = read
            .and_then(|read| u64::try_from(read).ok())
            .filter(|read| !is_exact && read.saturating_sub(best.next_offset) <= u32::MAX.into());
        let next_offset = given.chain(read).fold(best.next_offset, u64::max);
        let lost_end =
            (best.next_offset < next_offset && !best.needs_repair).then_some((best.next_offset, next_offset));
        // A later leader may have put other records in place of those that were not committed.
        let may_be_replaced = best.committed_offset < best.next_offset
            && (!is_exact || best.promised.held.term < heard.needed().term);
        let may_lose_from =
            may_be_replaced.then_some(best.committed_offset).or((!is_exact).then_some(next_offset));
        let silent: BTreeSet<u64> =
            replicas.iter().copied().filter(|node| !heard.0.contains_key(node)).collect();
        let name_of = |node: &u64| match self.meta.read(|state| state.nodes().contains_key(node)) {
            true => self.membership.name_of(*node),
            false => format!("the former node {node}"),
        };
        let recovery = PartitionRecovery {
            topic: name.clone(),
            partition,
            node: self.membership.name_of(node),
            next_offset: best.next_offset,
            lost: best.holes.iter().copied().chain(lost_end).collect(),
            needs_repair: best.needs_repair,
            may_lose_from: best.needs_repair.then_some(0).or(may_lose_from),
            // Even if no loss is known yet: the recovery scans the log for damage, and repairs it from any replica.
            deleted_keys_may_return: topic.settings.compacts(),
            silent: silent.union(&heard.silent()).map(name_of).collect(),
            is_applied: apply,
        };
        if apply {
            let event = json!({"event": "partition.recover", "topic": name, "partition": partition});
            self.meta.write_event(event).await.map_err(TopicFault::from)?;
            let order = Order { term: leap_from(heard.term(), &self.env), next_offset, may_lose_from };
            let done = match node == self.membership.identity.id {
                true => Ok(self.recover_here(place, order).await),
                false => self.membership.rpc.call::<RecoverRpc>(node, group, order).await,
            };
            let done = done.unwrap_or_else(|error| {
                Err(format!("it does not answer, and may still be at work ({error})"))
            });
            done.map_err(|why| refused(&format!("does not run on {} yet: {why}", recovery.node)))?;
        }
        Ok(recovery)
    }

    /// Opens the replica of this node again, as the only member. The others are added like new ones.
    pub(crate) fn recover_here(
        &self,
        place @ (topic, number): (u32, u32),
        order: Order,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            // An open that is under way does not see the order.
            for _ in 0..TRIES {
                if let Ok(partition) = self.replicas.partition_of(topic, number) {
                    let _shows_at_open = partition.stop().await;
                }
                self.local_groups.order(group_of(place), order);
                self.replicas.open_again().await;
                let opened = self.replicas.partitions.get(topic, number).await;
                if self.local_groups.take_order(group_of(place)).is_none() {
                    return opened.map(drop).map_err(|fault| fault.to_string());
                }
            }
            Err("it was being opened; try again".to_string())
        })
    }

    /// Clears the lists of losses of all nodes that are there.
    pub async fn clear_losses(&self) -> Result<(), String> {
        self.meta.write_event(json!({"event": "losses.clear"})).await.map_err(|error| error.to_string())?;
        for node in self.membership.peers.iter().flat_map(|peers| peers.others()) {
            self.membership.rpc.call::<ClearLossesRpc>(node, META_GROUP, ()).await.ok().transpose()?;
        }
        self.clear_losses_here().await?;
        let greeting = self.greeting();
        self.membership.greet_with(|| greeting, &[]).await;
        Ok(())
    }

    pub(crate) async fn clear_losses_here(&self) -> Result<(), String> {
        let groups = Arc::clone(&self.local_groups);
        blocking(move || groups.losses.change(Vec::clear)).await.map_err(|error| error.to_string())
    }
}
