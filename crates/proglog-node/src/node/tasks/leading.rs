//! What a leader does for its logs: it brings their members in line with the meta log, and hands over to who should lead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use proglog_replication::raft::{CHANGE_TIME, Group, State, WriteError};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::throttles::{self, Leadership};
use crate::meta::{ClusterNode, MetaCommand, MetaLog, MetaState, Place, ThrottleTable, Topic};
use crate::node::admin::Admin;
use crate::node::admin::reassigning::Arrivals;
use crate::node::membership::{META_VOTERS, Membership};
use crate::node::replicas::Replicas;
use crate::node::routing::Router;

/// How often members are looked at, if nothing has changed.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// While they change, the next step follows after this time.
pub(super) const STEP_EVERY: Duration = Duration::from_millis(50);
/// A round looks at all partitions, and the metadata changes all the time while many wake. So rounds are at least this far apart.
const REST_PER_PARTITION: Duration = Duration::from_micros(200);
/// Topics whose new logs are noted with one sync of the metadata log.
const NOTES_AT_ONCE: usize = 64;
/// Logs that are handed over in one turn to nodes that should lead them.
const HAND_OVERS: usize = 16;

pub(super) struct Leader {
    pub(super) membership: Arc<Membership>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    pub(super) admin: Arc<Admin>,
    pub(super) meta: Arc<MetaLog>,
}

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

impl Leader {
    /// Follows the meta log as long as the node is open: opens partitions, and leads logs to their members.
    pub(super) async fn run(self) {
        // An election waits for the replicas to open, so they must not wait for a round of hand-overs.
        let changed = Notify::new();
        join(self.keep_following(&changed), self.keep_leading(&changed)).await;
    }

    async fn keep_following(&self, changed: &Notify) {
        let (mut seen, mut progress) = (None, self.meta.group().progress());
        loop {
            let changes = self.meta.read(MetaState::changes);
            if seen.replace(changes) != Some(changes) {
                self.membership.learn_nodes();
                self.membership.forget_in_sync_of_deleted();
                self.replicas.open_partitions();
                changed.notify_one();
            }
            progress.changed().await.expect("the metadata log outlives this task");
        }
    }

    async fn keep_leading(&self, changed: &Notify) {
        let (mut arrivals, mut was_done) = (Arrivals::new(), true);
        loop {
            self.membership.note_contacts().await;
            let is_done = self.lead(&mut arrivals).await;
            if !std::mem::replace(&mut was_done, is_done) && is_done {
                // The others would still report the new replicas as missing.
                self.membership.greets_early.notify_one();
            }
            let pause = if is_done { LOOK_EVERY } else { STEP_EVERY };
            let rest = pause.min(REST_PER_PARTITION * self.replicas.partitions.count() as u32);
            let _unchanged = join(sleep(rest), timeout(pause, changed.notified())).await;
        }
    }

    /// Takes a step for each log that this node leads. Returns whether nothing is left to do.
    async fn lead(&self, arrivals: &mut Arrivals) -> bool {
        let is_current = self.meta.read(|state| self.membership.has_caught_up(state));
        let (voters, learners) = self.meta.read(meta_members);
        let mut is_done = match step(self.meta.group(), is_current, &voters, &learners).await {
            Ok(is_done) => is_done,
            Err(error) => {
                tracing::debug!(%error, "the members of the metadata log were not changed");
                false
            }
        };
        let is_full = self.replicas.is_nearly_full();
        let is_any_gone = self.membership.peer_states.is_any_gone();
        let mut hand_overs = 0;
        let topics = self.replicas.topics();
        // Before any step, since a new replica starts copying at once.
        self.update_throttles(&topics).await;
        for (name, topic) in topics {
            for (number, nodes) in (0u32..).zip(&topic.replicas) {
                let Ok(partition) = self.replicas.partitions.opened(topic.id, number) else { continue };
                let group = partition.group();
                // Requests get their turns meanwhile.
                tokio::task::coop::consume_budget().await;
                if group.leading_term().is_err() {
                    if !is_any_gone {
                        continue;
                    }
                    // One of them, so that the votes are not split.
                    let stands = nodes.iter().find(|node| self.membership.is_alive(**node))
                        == Some(&self.membership.identity.id);
                    let _busy = timeout(
                        STEP_EVERY,
                        group.give_up_leader(|node| self.membership.peer_states.is_gone(node), stands),
                    )
                    .await;
                    continue;
                }
                let wanted = nodes.iter().copied().collect();
                match step(group, is_current, &wanted, &BTreeSet::new()).await {
                    Ok(true)
                        if (nodes[0] != self.membership.identity.id || is_full)
                            && hand_overs < HAND_OVERS =>
                    {
                        // With a full disk, or as a node that is to go, anybody else is better.
                        let better = if is_full || !nodes.contains(&self.membership.identity.id) {
                            &nodes[..]
                        } else {
                            &nodes[..1]
                        };
                        let ready = better
                            .iter()
                            .copied()
                            .filter(|node| self.membership.peer_states.should_lead(*node));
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
            self.admin.end_reassignments(arrivals).await;
        }
        is_done
    }

    async fn update_throttles(&self, topics: &[(String, Topic)]) {
        let rates = ThrottleTable::of(&self.meta);
        let topics = if rates.is_empty() { &[] } else { topics };
        let leadership = |place: Place| Leadership {
            leader: self.router.elected(place.0, place.1).map(|(node, _)| node),
            isr: self.router.said_in_sync(place).unwrap_or_default(),
        };
        let limits = throttles::limits(self.membership.identity.id, &rates, topics, leadership).await;
        self.replicas.local_groups.throttles.set(limits);
    }

    /// Writes down what was heard of nodes: those that start next find them.
    async fn note_nodes(&self) {
        let Some(peers) = &self.membership.peers else { return };
        let known = self.meta.read(|state| state.nodes().clone());
        let contacts = peers.contacts();
        for (id, node) in &known {
            let contact = contacts.get(id).unwrap_or(&node.contact).clone();
            let heard = ClusterNode { contact, is_away: !self.membership.is_alive(*id), ..node.clone() };
            if heard != *node
                && let Err(error) = self.meta.write(&MetaCommand::SetNode { id: *id, node: heard }).await
            {
                tracing::warn!(node = id, %error, "what is new about it was not written down");
            }
        }
        for (id, _) in known.into_iter().filter(|(_, node)| node.is_leaving) {
            if self.admin.is_spare(id) && self.meta.write(&MetaCommand::RemoveNode { id }).await.is_ok() {
                tracing::info!(node = id, "it has left the cluster, and can be stopped");
            }
        }
    }

    /// Writes down which topics have logs: a node that loses its files must not begin them once more.
    async fn note_begun(&self) {
        let pending: Vec<(u32, Vec<u32>)> = self.meta.read(|state| {
            let topics = state.topics().map(|(_, topic)| topic);
            let without_log = |topic: &Topic| {
                (topic.id, (0..topic.partitions).filter(|number| !topic.begun.contains(number)).collect())
            };
            topics
                .filter(|topic| !topic.begun.iter().copied().eq(0..topic.partitions))
                .map(without_log)
                .collect()
        });
        let mut commands = Vec::new();
        for (topic, mut partitions) in pending {
            partitions.retain(|number| self.router.elected(topic, *number).is_some());
            if !partitions.is_empty() {
                commands.push(MetaCommand::NoteBegun { topic, partitions });
            }
        }
        // Each concurrent write would skip ids for a suspected rollback.
        let at_once = if self.meta.rollback.suspected().is_some() { 1 } else { NOTES_AT_ONCE };
        for commands in commands.chunks(at_once) {
            for noted in join_all(commands.iter().map(|command| self.meta.write(command))).await {
                noted.map_or_else(|error| tracing::debug!(%error, "a topic was not noted"), drop);
            }
        }
    }
}
