//! What a leader does for its logs: it brings their members in line with the meta log, and hands over to who should lead.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;

use super::Node;
use crate::meta::{ClusterNode, MetaCommand, MetaState, Topic};
use crate::raft::{CHANGE_TIME, Group, State, WriteError};

/// How often members are looked at, if nothing has changed.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// While they change, the next step follows after this time.
const STEP_EVERY: Duration = Duration::from_millis(50);
/// So many nodes vote in the meta log. The others follow it.
pub const META_VOTERS: usize = 5;
/// Logs that are handed over in one turn to nodes that should lead them.
const HAND_OVERS: usize = 16;

/// Who has the meta log: voters, and nodes that only follow it.
fn meta_members(state: &MetaState) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let staying = state.nodes().iter().filter(|(_, node)| !node.is_leaving).map(|(id, _)| *id);
    let voters: BTreeSet<u64> = staying.take(META_VOTERS).collect();
    let learners = state.nodes().keys().copied().filter(|id| !voters.contains(id)).collect();
    (voters, learners)
}

/// Brings the members of a log a step closer to these. One that waits for nodes that have gone must not hold up the others.
async fn step<S: State>(
    group: &Group<S>,
    is_current: bool,
    voters: &BTreeSet<u64>,
    learners: &BTreeSet<u64>,
) -> Result<bool, WriteError> {
    if !group.is_heard() || !is_current {
        // Most of its nodes are away, or it has just begun to lead. Or this node has just started, and would remove newer members.
        return Ok(true);
    }
    timeout(CHANGE_TIME, group.step_to(voters, learners)).await.unwrap_or(Err(WriteError::Unknown))
}

impl Node {
    /// Takes a step for each log that this node leads. Returns whether nothing is left to do.
    async fn lead(&self) -> bool {
        let is_current = self.meta.read(|state| self.has_caught_up(state));
        let (voters, learners) = self.meta.read(meta_members);
        let mut is_done = match step(self.meta.group(), is_current, &voters, &learners).await {
            Ok(is_done) => is_done,
            Err(error) => {
                tracing::debug!(%error, "the members of the meta log were not changed");
                false
            }
        };
        let is_full = self.is_nearly_full();
        let mut hand_overs = 0;
        for (name, topic) in self.topics() {
            for (number, nodes) in (0u32..).zip(&topic.replicas) {
                let Ok(partition) = self.partitions.opened(topic.id, number) else { continue };
                let group = partition.group();
                if group.leading_term().is_err() {
                    // One of them, so that the votes are not split.
                    let stands = nodes.iter().find(|node| self.is_alive(**node)) == Some(&self.identity.id);
                    let _busy = timeout(
                        STEP_EVERY,
                        group.give_up_leader(|node| self.peer_states.is_gone(node), stands),
                    )
                    .await;
                    continue;
                }
                let wanted = nodes.iter().copied().collect();
                match step(group, is_current, &wanted, &BTreeSet::new()).await {
                    Ok(true) if (nodes[0] != self.identity.id || is_full) && hand_overs < HAND_OVERS => {
                        // With a full disk, anybody else is better.
                        let better = if is_full { &nodes[..] } else { &nodes[..1] };
                        let ready = better.iter().copied().filter(|node| self.peer_states.should_lead(*node));
                        let ready: BTreeSet<u64> = ready.collect();
                        if !ready.is_empty() {
                            hand_overs += 1;
                            // More may wait for their turn.
                            is_done &= !group.hand_over(Some(&ready)).await;
                        }
                    }
                    Ok(step) => is_done &= step,
                    Err(error) => {
                        tracing::debug!(topic = name, partition = number, %error, "its members were not changed");
                        is_done = false;
                    }
                }
            }
        }
        if self.meta.leading_term().is_some() {
            // Before new nodes get copies: a partition has to be begun for that.
            self.note_begun().await;
            self.note_nodes().await;
        }
        is_done
    }

    /// Writes down what was heard of nodes: those that start next find them.
    async fn note_nodes(&self) {
        let Some(peers) = &self.peers else { return };
        let known = self.meta.read(|state| state.nodes().clone());
        let contacts = peers.contacts();
        for (id, node) in &known {
            let contact = contacts.get(id).unwrap_or(&node.contact).clone();
            let heard = ClusterNode { contact, is_away: !self.is_alive(*id), ..node.clone() };
            if heard != *node
                && let Err(error) = self.meta.write(&MetaCommand::SetNode { id: *id, node: heard }).await
            {
                tracing::warn!(node = id, %error, "what is new about it was not written down");
            }
        }
        for (id, _) in known.into_iter().filter(|(_, node)| node.is_leaving) {
            if self.is_spare(id) && self.meta.write(&MetaCommand::RemoveNode { id }).await.is_ok() {
                tracing::info!(node = id, "it has left the cluster, and can be stopped");
            }
        }
    }

    /// Writes down which topics have logs: a node that loses its files must not begin them once more.
    async fn note_begun(&self) {
        for (_, Topic { id: topic, partitions, begun, .. }) in self.topics() {
            let is_new = |number: &u32| !begun.contains(number) && self.leader_of(topic, *number).is_some();
            let partitions: Vec<u32> = (0..partitions).filter(is_new).collect();
            if !partitions.is_empty() {
                let noted = self.meta.write(&MetaCommand::NoteBegun { topic, partitions }).await;
                noted.map_or_else(|error| tracing::debug!(%error, "a topic was not noted"), drop);
            }
        }
    }

    /// Whether this node has everything that it should have, and room for more: it can take another one's place.
    pub(super) fn is_ready(&self) -> bool {
        let here = self.identity.id;
        let has = |topic: u32, number: u32| {
            self.partitions.opened(topic, number).is_ok_and(|partition| partition.group().is_voter())
        };
        let has_all = self.topics().into_iter().all(|(_, topic)| {
            let placed = (0u32..).zip(&topic.replicas).filter(|(_, nodes)| nodes.contains(&here));
            placed.into_iter().all(|(number, _)| has(topic.id, number))
        });
        // Before the meta log says that it is there, it is given nothing, and knows of no topics.
        let is_there = |state: &MetaState| {
            self.peers.is_none() || state.nodes().get(&here).is_some_and(|node| !node.is_away)
        };
        has_all
            && self.meta.group().promised().is_kept()
            && self.meta.read(is_there)
            && !self.is_nearly_full()
    }

    /// Whether others should take what is written, since the disk here has hardly any room.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.room.is_nearly_full(self.partitions.count())
    }

    /// Hands all logs over that this node leads, so that nobody waits for an election when it stops.
    pub async fn hand_over(&self) {
        let partitions = self.partitions.all();
        let handed = partitions.iter().map(|(_, partition)| partition.group().hand_over(None));
        let _elections = futures_util::future::join_all(handed).await;
        self.meta.group().hand_over(None).await;
    }
}

/// Hears how much there is to know. When the node knows it, it makes the logs that it lacks.
pub(super) async fn hear_of_changes(node: Weak<Node>) {
    while let Some(node) = node.upgrade() {
        if let Some(changes) = node.changes_now().await {
            node.changes_at_start.store(changes, Ordering::Relaxed);
            return node.open_partitions();
        }
        drop(node);
        tokio::time::sleep(STEP_EVERY).await;
    }
}

/// Follows the meta log as long as the node is open: opens partitions, and leads logs to their members.
pub(super) async fn follow(node: Weak<Node>) {
    let mut seen = None;
    let Some(meta) = node.upgrade().map(|node| Arc::clone(&node.meta)) else { return };
    let mut progress = meta.group().progress();
    loop {
        let is_done = {
            let Some(node) = node.upgrade() else { return };
            let changes = meta.read(MetaState::changes);
            if seen.replace(changes) != Some(changes) {
                node.learn_nodes();
                node.forget_in_sync_of_deleted();
                node.open_partitions();
                node.note_contacts().await;
            }
            node.lead().await
        };
        let pause = if is_done { LOOK_EVERY } else { STEP_EVERY };
        tokio::select! {
            biased;
            () = tokio::time::sleep(pause) => {}
            _news = progress.wait_for(|_| Some(meta.read(MetaState::changes)) != seen) => {}
        }
    }
}
