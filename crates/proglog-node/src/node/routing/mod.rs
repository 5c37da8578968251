//! Partitions that other nodes lead or have: who it is, and what they are asked.

mod compacted;
mod followers;
mod forwarding;
pub(super) mod reader;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proglog_partition::partition::Partition;
use tokio::time::Instant;

use super::layout::group_of;
use super::membership::Membership;
use super::replicas::Replicas;
use super::replicas::fault::PartitionFault;
use super::rpc::{DescribeRpc, MembersRpc};
use crate::api::PartitionInfo;
use crate::meta::{MetaAnswer, MetaCommand, MetaError, MetaLog, PRODUCER_IDS_IN_BLOCK, Place, Topic};

/// Partitions that are asked for their ends at the same time. Each answer takes a round of heartbeats.
pub const ENDS_AT_ONCE: usize = 64;
/// A partition gets a leader within this time, if its nodes are there.
const LEADER_TIME: Duration = Duration::from_secs(5);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

pub struct Router {
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    meta: Arc<MetaLog>,
    /// Ids for idempotent producers that the meta log has given to this node.
    producer_ids: tokio::sync::Mutex<std::ops::Range<i64>>,
}

/// What a partition looks like on the node that has it.
pub fn info(partition: &Partition, number: u32) -> PartitionInfo {
    let (local_start_offset, tiered) =
        partition.group().with_state(|state| (state.local_start_offset(), state.tiered()));
    PartitionInfo {
        partition: number,
        local_start_offset,
        tiered_offset: tiered.offset,
        start_offset: partition.start_offset(),
        next_offset: partition.next_offset(),
        newest_timestamp: partition.log_time(),
        fault: partition.fault(),
        stored_bytes: partition.stored_bytes().unwrap_or_default(),
        nodes: Vec::new(),
    }
}

impl Router {
    pub(super) fn new(replicas: &Arc<Replicas>) -> Router {
        Router {
            membership: Arc::clone(&replicas.membership),
            replicas: Arc::clone(replicas),
            meta: Arc::clone(&replicas.meta),
            producer_ids: tokio::sync::Mutex::new(0..0),
        }
    }

    /// What the leader of a partition has last said of its replicas.
    pub(super) fn said_in_sync(&self, place: Place) -> Option<Vec<u64>> {
        let here = self
            .replicas
            .partition_of(place.0, place.1)
            .ok()
            .and_then(|partition| self.replicas.in_sync_here(&partition));
        here.or_else(|| self.membership.last_in_sync(group_of(place)))
    }

    /// The replicas of a partition that are in sync, as far as this node knows.
    pub fn in_sync(&self, topic: &Topic, number: u32, leader: Option<u64>) -> Vec<u64> {
        let known = self.said_in_sync((topic.id, number));
        // A leader that says nothing of it has just begun the partition.
        let is_new = || {
            leader.is_some_and(|leader| self.membership.peer_states.has_greeted(leader))
                || self.replicas.is_dormant((topic.id, number))
        };
        let has_records = |node: &u64| {
            Some(*node) == leader || known.as_ref().map_or_else(is_new, |known| known.contains(node))
        };
        topic.replicas[number as usize]
            .iter()
            .copied()
            .filter(|node| self.membership.is_alive(*node) && has_records(node))
            .collect()
    }

    /// A new id for an idempotent producer.
    pub(crate) async fn producer_id(&self) -> Result<i64, MetaError> {
        self.meta.wait_for_safe_ids().await?;
        let mut ids = self.producer_ids.lock().await;
        if (ids.is_empty() || self.meta.read(|state| state.is_stale_producer_id(ids.start)))
            && let MetaAnswer::ProducerIds(first) = self.meta.write(&MetaCommand::TakeProducerIds).await?
        {
            *ids = first..first + PRODUCER_IDS_IN_BLOCK;
        }
        Ok(ids.next().unwrap_or_default())
    }

    /// The node that leads a partition and the term, as far as this one knows. `None` if that node is not there any more.
    pub fn leader_of(&self, topic: u32, number: u32) -> Option<(u64, u64)> {
        self.elected(topic, number).or_else(|| Some((self.first_leader((topic, number))?, 0)))
    }

    /// The node that takes the first record of a deferred partition, if enough are there for that.
    pub(super) fn first_leader(&self, place: Place) -> Option<u64> {
        let nodes = self.meta.read(|state| {
            (state.deferred().contains_key(&place) && self.membership.has_caught_up(state))
                .then(|| state.nodes_of(place).to_vec())
        })?;
        let mut alive = nodes.iter().copied().filter(|node| self.membership.is_alive(*node));
        alive.next().filter(|_| alive.count() >= nodes.len() / 2)
    }

    /// Whether this node answers for a partition that awaits its log.
    pub fn stands_in(&self, place: Place) -> bool {
        self.replicas.awaits_log(place)
            && self.leader_of(place.0, place.1) == Some((self.membership.identity.id, 0))
    }

    /// The leader of a partition's log, and its term.
    pub(super) fn elected(&self, topic: u32, number: u32) -> Option<(u64, u64)> {
        let here = self
            .replicas
            .partitions
            .opened(topic, number)
            .ok()
            .and_then(|partition| partition.group().leader());
        // A copy that is not needed any more may remember an earlier one.
        let leader = here
            .into_iter()
            .chain(self.membership.peer_states.leader(group_of((topic, number))))
            .max_by_key(|(_, term)| *term);
        leader.filter(|(node, _)| self.membership.is_alive(*node))
    }

    /// This node and its term, if it leads a partition whose followers are late, but alive. Writes can wait for them here.
    pub fn waiting_leader(&self, topic: u32, number: u32) -> Option<(u64, u64)> {
        let partition = self.replicas.partition_of(topic, number).ok()?;
        let (group, term) = (partition.group(), partition.group().leading_term().ok()?);
        let alive = group.status().voters.into_iter().filter(|node| self.membership.is_alive(*node)).count();
        (alive >= group.majority()).then_some((self.membership.identity.id, term))
    }

    /// Returns when a partition has a leader, or is gone. A client that is sent away earlier would use up its attempts.
    pub async fn wait_for_leader(&self, topic: &str, partition: i32) {
        while self
            .replicas
            .find(topic, partition, |topic| topic.id)
            .is_ok_and(|(id, number)| self.leader_of(id, number).is_none())
        {
            tokio::time::sleep(LOOK_AGAIN_AFTER).await;
        }
    }

    /// Removes the copy of a partition that others should have, once its leader does without this node.
    pub(super) async fn leave(&self, place: (u32, u32)) {
        let here = self.membership.identity.id;
        let leader = self.leader_of(place.0, place.1).filter(|(leader, _)| *leader != here);
        let Some((leader, _)) = leader else { return };
        let members = self.membership.rpc.call::<MembersRpc>(leader, group_of(place), ()).await;
        if members.is_ok_and(|members| !members.contains(&here)) {
            tracing::info!(
                topic = place.0,
                partition = place.1,
                "other nodes have it, and its files here are removed"
            );
            self.replicas.partitions.remove_copy(place).await;
        }
    }

    /// Who has a partition, if this node leads it at this moment.
    pub(super) async fn members_here(&self, topic: u32, number: u32) -> Option<BTreeSet<u64>> {
        let partition = self.replicas.partition_of(topic, number).ok()?;
        partition.group().confirm_lead().await.ok()?;
        partition.group().members()
    }

    /// What a partition looks like on this node, if it leads it at this moment.
    pub(super) async fn describe_here(
        &self,
        topic: u32,
        number: u32,
    ) -> Result<PartitionInfo, PartitionFault> {
        let partition = self.replicas.partition_here(topic, number).await?;
        partition.group().confirm_lead().await.map_err(|_| PartitionFault::NoLeader)?;
        Ok(info(&partition, number))
    }

    /// What a partition looks like, as its leader says.
    ///
    /// # Errors
    /// If it has no leader, or that one does not answer.
    pub async fn describe(&self, topic: &Topic, number: u32) -> Result<PartitionInfo, PartitionFault> {
        if self.replicas.is_dormant_now((topic.id, number)).await? {
            return Ok(PartitionInfo { partition: number, ..PartitionInfo::default() });
        }
        match self.leader_of(topic.id, number) {
            Some((leader, _)) if leader != self.membership.identity.id => {
                let asked = self.membership.rpc.call::<DescribeRpc>(leader, group_of((topic.id, number)), ());
                asked.await.map_err(|_| PartitionFault::NoLeader)
            }
            _ => self.describe_here(topic.id, number).await,
        }
    }

    /// Returns when all partitions of a new topic have leaders, or that takes too long.
    pub(super) async fn wait_for_leaders(&self, topic: &Topic) {
        let deadline = Instant::now() + LEADER_TIME;
        for number in (0..topic.partitions).filter(|number| !self.replicas.is_dormant((topic.id, *number))) {
            while self.describe(topic, number).await.is_err() && Instant::now() < deadline {
                tokio::time::sleep(LOOK_AGAIN_AFTER).await;
            }
        }
    }
}
