//! Partitions that other nodes lead or have: who it is, and what they are asked.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::partitions::group_of;
use super::questions::{CHANGES, DESCRIBE, MEMBERS, PRODUCE};
use super::requests::ForwardedAppend;
use super::{AppendFault, META_GROUP, Node, PartitionFault};
use crate::api::PartitionInfo;
use crate::cluster::Lane;
use crate::meta::{MetaState, Topic};
use crate::partition::{Control, Partition, ProduceError};
use crate::raft::{WriteError, write_at};

/// Partitions that are asked for their ends at the same time. Each answer takes a round of heartbeats.
pub(crate) const ENDS_AT_ONCE: usize = 64;
/// A new topic has leaders within this time, if its nodes are there.
const LEADER_TIME: Duration = Duration::from_secs(5);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);
/// A question that is answered from memory.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// What a partition looks like on the node that has it.
pub(crate) fn info(partition: &Partition, number: u32) -> PartitionInfo {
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

impl Node {
    /// Whether the meta log gives a partition to this node.
    pub(super) fn should_have(&self, topic: u32, number: u32) -> bool {
        let has = |nodes: &Vec<u64>| nodes.contains(&self.identity.id);
        self.meta.read(|state| {
            let found = state.name_of(topic).and_then(|name| state.topic(name));
            found.is_some_and(|topic| topic.replicas.get(number as usize).is_some_and(has))
        })
    }

    /// The node that leads a partition and the term, as far as this one knows. `None` if that node is not there any more.
    pub(crate) fn leader_of(&self, topic: u32, number: u32) -> Option<(u64, u64)> {
        let here =
            self.partitions.opened(topic, number).ok().and_then(|partition| partition.group().leader());
        // A copy that is not needed any more may remember an earlier one.
        let leader = here
            .into_iter()
            .chain(self.peer_states.leader(group_of((topic, number))))
            .max_by_key(|(_, term)| *term);
        leader.filter(|(node, _)| self.is_alive(*node))
    }

    /// This node and its term, if it leads a partition whose followers are late, but alive. Writes can wait for them here.
    pub(crate) fn waiting_leader(&self, topic: u32, number: u32) -> Option<(u64, u64)> {
        let partition = self.partition_of(topic, number).ok()?;
        let (group, term) = (partition.group(), partition.group().leading_term().ok()?);
        let alive = group.status().voters.into_iter().filter(|node| self.is_alive(*node)).count();
        (alive >= group.majority()).then_some((self.identity.id, term))
    }

    /// Returns when a partition has a leader, or is gone. A client that is sent away earlier would use up its attempts.
    pub(crate) async fn wait_for_leader(&self, topic: &str, partition: i32) {
        while self
            .find(topic, partition, |topic| topic.id)
            .is_ok_and(|(id, number)| self.leader_of(id, number).is_none())
        {
            tokio::time::sleep(LOOK_AGAIN_AFTER).await;
        }
    }

    /// Removes the copy of a partition that others should have, once its leader does without this node.
    pub(super) async fn leave(&self, place: (u32, u32)) {
        let here = self.identity.id;
        let leader = self.leader_of(place.0, place.1).filter(|(leader, _)| *leader != here);
        let Some((leader, _)) = leader else { return };
        let members = self.ask::<BTreeSet<u64>>(leader, MEMBERS, group_of(place), Bytes::new()).await;
        if members.is_some_and(|members| !members.contains(&here)) {
            tracing::info!(
                topic = place.0,
                partition = place.1,
                "other nodes have it, and its files here are removed"
            );
            self.partitions.remove_copy(place).await;
        }
    }

    /// Who has a partition, if this node leads it at this moment.
    pub(super) async fn members_here(&self, topic: u32, number: u32) -> Option<BTreeSet<u64>> {
        let partition = self.partition_of(topic, number).ok()?;
        partition.group().confirm_lead().await.ok()?;
        partition.group().members()
    }

    /// What a partition looks like on this node, if it leads it at this moment.
    pub(super) async fn describe_here(
        &self,
        topic: u32,
        number: u32,
    ) -> Result<PartitionInfo, PartitionFault> {
        let partition = self.partition_here(topic, number).await?;
        partition.group().confirm_lead().await.map_err(|_| PartitionFault::NoLeader)?;
        Ok(info(&partition, number))
    }

    /// How many changes of topics and nodes there are, if this node leads the meta log.
    pub(super) async fn changes_here(&self) -> Option<u64> {
        self.meta.group().confirm_lead().await.ok()?;
        Some(self.meta.read(MetaState::changes))
    }

    /// The same, whichever node leads. `None` if that one does not answer.
    pub(crate) async fn changes_now(&self) -> Option<u64> {
        match self.meta.group().leader() {
            Some((leader, _)) if leader != self.identity.id => {
                self.ask(leader, CHANGES, META_GROUP, Bytes::new()).await
            }
            _ => self.changes_here().await,
        }
    }

    /// Waits until this node knows of all topics, nodes, users and rules that there are now. `false` if that takes too long.
    pub(super) async fn hear_all(&self) -> bool {
        let Some(changes) = self.changes_now().await else { return false };
        let mut progress = self.meta.group().progress();
        let heard = progress.wait_for(|_| self.meta.read(MetaState::changes) >= changes);
        timeout(ANSWER_TIME, heard).await.is_ok_and(|heard| heard.is_ok())
    }

    /// What a partition looks like, as its leader says.
    ///
    /// # Errors
    /// If it has no leader, or that one does not answer.
    pub(crate) async fn describe(&self, topic: &Topic, number: u32) -> Result<PartitionInfo, PartitionFault> {
        match self.leader_of(topic.id, number) {
            Some((leader, _)) if leader != self.identity.id => {
                let asked = self.ask(leader, DESCRIBE, group_of((topic.id, number)), Bytes::new());
                asked.await.ok_or(PartitionFault::NoLeader)
            }
            _ => self.describe_here(topic.id, number).await,
        }
    }

    /// Has another node delete the records of a partition before an offset.
    pub(super) async fn trim_at(
        &self,
        leader: u64,
        topic: &Topic,
        number: u32,
        offset: i64,
    ) -> Result<(), WriteError> {
        let nobody = WriteError::NotLeader { leader: None };
        let peers = self.peers.as_ref().ok_or(nobody)?;
        let command = Control::Trim { start_offset: offset }.encode();
        write_at(peers, leader, group_of((topic.id, number)), Bytes::copy_from_slice(&command))
            .await
            .map(drop)
    }

    /// Returns when all partitions of a new topic have leaders, or that takes too long.
    pub(super) async fn wait_for_leaders(&self, topic: &Topic) {
        let deadline = Instant::now() + LEADER_TIME;
        for number in 0..topic.partitions {
            while self.describe(topic, number).await.is_err() && Instant::now() < deadline {
                tokio::time::sleep(LOOK_AGAIN_AFTER).await;
            }
        }
    }

    /// Appends a batch, whichever node leads its partition, and returns the offset of its first record.
    ///
    /// # Errors
    /// See [`AppendFault`].
    pub async fn append_at_leader(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<i64, AppendFault> {
        let (id, number) = self.find(topic, partition, |topic| topic.id)?;
        let leader = match self.leader_of(id, number) {
            Some((leader, _)) if leader != self.identity.id => leader,
            _ => return Ok(self.append(topic, partition, batch).await?.offset().await?),
        };
        let unknown = || AppendFault::Produce(ProduceError::Write(WriteError::Unknown));
        let answer = self.ask_bytes(leader, PRODUCE, group_of((id, number)), batch.freeze()).await;
        let answer = answer.and_then(|answer| serde_json::from_slice(&answer).ok());
        match answer.ok_or_else(unknown)? {
            ForwardedAppend::Appended(offset) => Ok(offset),
            ForwardedAppend::NotNow => Err(PartitionFault::NoLeader.into()),
            ForwardedAppend::Unknown => Err(unknown()),
            ForwardedAppend::DiskFull => Err(AppendFault::DiskFull),
            ForwardedAppend::Refused(reason) => Err(AppendFault::Refused(reason)),
        }
    }

    /// Asks another node. `None` if it does not answer soon.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        node: u64,
        kind: u8,
        group: u64,
        body: Bytes,
    ) -> Option<T> {
        let answer = timeout(ANSWER_TIME, self.ask_bytes(node, kind, group, body)).await.ok()??;
        serde_json::from_slice(&answer).ok()
    }

    /// As `ask`, for answers that are not JSON, or take longer.
    pub(super) async fn ask_bytes(&self, node: u64, kind: u8, group: u64, body: Bytes) -> Option<Bytes> {
        let link = self.peers.as_ref()?.link(node, Lane::Entries)?;
        link.ask(kind, group, body.into()).await.ok()?.wait().await.ok()
    }
}
