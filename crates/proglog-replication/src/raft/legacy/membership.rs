//! Who has a log, who leads it, and how that changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::alias::InstantOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::EmptyNode;
use openraft::{ChangeMembers, Instant};
use proglog_wire::threads::lock;

use super::entry::Types;
use super::group::Group;
use super::lead::stand;
use super::lease::HEARD_WITHIN;
use super::machine::State;
use crate::raft::membership::{GroupStatus, LAG_MAX};
use crate::raft::written::WriteError;

/// A hand-over is given up after this time. It takes some milliseconds.
const HAND_OVER_TIME: Duration = Duration::from_millis(300);

impl<S: State> Group<S> {
    /// What this node knows of the log now.
    pub(crate) fn status(&self) -> GroupStatus {
        let metrics = self.consensus.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let next = metrics.last_log_index.map_or(0, |last| last + 1);
        let answered = metrics.replication.iter().flatten();
        let lags = answered.filter_map(|(node, matched)| {
            matched.as_ref().map(|matched| (*node, next.saturating_sub(matched.index + 1)))
        });
        GroupStatus {
            leader: metrics.current_leader,
            term: metrics.current_term,
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            is_changing: membership.get_joint_config().len() > 1,
            lags: lags.collect(),
        }
    }

    /// The node that leads the log, as far as this one knows, and the term.
    pub(crate) fn leader(&self) -> Option<(u64, u64)> {
        // Metrics must not be borrowed twice at the same time: a writer between the two would wait for ever.
        let (leader, term) = {
            let metrics = self.consensus.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_leader, metrics.current_term)
        };
        let (leader, term) = self.gate.leader_after(term).or(leader.zip(Some(term)))?;
        // If this one leads, and most others are silent, they may have another leader.
        let is_known = leader != self.consensus.node || self.is_heard();
        is_known.then_some((leader, term))
    }

    /// All members. `None` until their last change is committed: the former ones may still be needed.
    pub(crate) fn members(&self) -> Option<BTreeSet<u64>> {
        let metrics = self.consensus.metrics();
        let metrics = metrics.borrow_watched();
        let changed_at = metrics.membership_config.log_id().map(|id| id.index);
        let is_committed = changed_at <= metrics.last_applied.map(|id| id.index);
        let membership = metrics.membership_config.membership();
        is_committed.then(|| membership.voter_ids().chain(membership.learner_ids()).collect())
    }

    /// Whether this node is the only member, and may lead.
    pub(crate) fn is_alone(&self) -> bool {
        let GroupStatus { voters, learners, .. } = self.status();
        learners.is_empty() && voters.iter().eq([&self.consensus.node]) && self.gate.may_stand()
    }

    /// Whether most members have answered this leader lately.
    pub(crate) fn is_heard(&self) -> bool {
        self.is_heard_within(HEARD_WITHIN)
    }

    fn heard(&self) -> BTreeSet<u64> {
        self.gate.liveness.heard(&self.consensus.metrics().borrow_watched())
    }

    /// Whether this node leads the log, and can write to it.
    #[doc(hidden)]
    pub(crate) fn works(&self) -> bool {
        let has_written =
            self.leading_term().is_ok_and(|term| self.with_state_of_term(term, |_| ()).is_some());
        has_written && self.is_heard() && self.fault().is_none()
    }

    /// Whether most members have answered this leader no longer ago.
    #[doc(hidden)]
    pub(crate) fn is_heard_within(&self, time: Duration) -> bool {
        self.gate.liveness.is_heard_within(&self.consensus.metrics().borrow_watched(), time)
    }

    /// Whether the word of this node counts.
    pub(crate) fn is_voter(&self) -> bool {
        let metrics = self.consensus.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().voter_ids().any(|node| node == self.consensus.node)
            && self.gate.may_stand()
    }

    /// Takes a step towards these members, if this node leads the log. A new one gets the log first, and votes when it is in
    /// sync; who is to go, goes when all others are there. Returns whether nothing is left to do.
    ///
    /// # Errors
    /// If the change was not written. It can be tried again.
    pub(crate) async fn step_to(
        &self,
        voters: &BTreeSet<u64>,
        learners: &BTreeSet<u64>,
    ) -> Result<bool, WriteError> {
        let here = self.consensus.node;
        let _turn = self.changing.lock().await;
        let now = self.status();
        if now.leader != Some(here) || voters.is_empty() {
            return Ok(true);
        }
        if !now.is_changing && now.voters == *voters && now.learners == *learners && self.is_heard() {
            return Ok(true);
        }
        let wanted: BTreeSet<u64> = voters | learners;
        let present: BTreeSet<u64> = &now.voters | &now.learners;
        let missing: BTreeMap<_, _> =
            wanted.difference(&present).map(|node| (*node, EmptyNode::new())).collect();
        // A change whose leader went away has begun, and not ended. Until it does, nobody can be added.
        if !missing.is_empty() && !now.is_changing {
            self.change(ChangeMembers::AddNodes(missing)).await?;
            return Ok(false);
        }
        let heard = self.heard();
        let in_sync = &self.members_in_sync().unwrap_or_default() & &heard;
        // A member that lacks the entry which made it one may lack others that it must have to vote.
        let (next, members_at) = {
            let metrics = self.consensus.metrics();
            let metrics = metrics.borrow_watched();
            let members_at = metrics.membership_config.log_id().map_or(0, |id| id.index);
            (metrics.last_log_index.map_or(0, |last| last + 1), members_at)
        };
        let has_log = |node: &u64| {
            let lag = now.lag(node);
            let has_news = next.saturating_sub(lag) > members_at;
            now.voters.contains(node) || in_sync.contains(node) && has_news
        };
        let ready: BTreeSet<u64> = voters.iter().copied().filter(has_log).collect();
        let next = if ready == *voters { ready } else { &now.voters | &ready };
        let is_there = |node: &&u64| **node == here || in_sync.contains(node);
        if !now.is_changing && next.iter().filter(is_there).count() <= next.len() / 2 {
            // Without those that go, nothing could be written, nor the change undone.
            return Ok(false);
        }
        if next != now.voters || now.is_changing {
            // A leader that is to go hands over first: nobody waits for an election then.
            if !next.contains(&here) && self.hand_over(Some(&next)).await {
                return Ok(false);
            }
            // One that was heard a moment ago may have lost its log since. It comes back only with the help of a leader.
            if now.is_changing || next.is_superset(&now.voters) || self.most_answer_now(&next).await {
                self.change(ChangeMembers::ReplaceAllVoters(next)).await?;
            }
            return Ok(false);
        }
        let gone: BTreeSet<u64> = now.learners.difference(&wanted).copied().collect();
        if !gone.is_empty() {
            self.change(ChangeMembers::RemoveNodes(gone)).await?;
            return Ok(false);
        }
        // For one that is away nothing can be done.
        Ok(voters.iter().all(|node| now.voters.contains(node) || !heard.contains(node)))
    }

    /// Whether most of these members answer a new heartbeat.
    async fn most_answer_now(&self, members: &BTreeSet<u64>) -> bool {
        let (here, asked_at) = (self.consensus.node, InstantOf::<Types>::now());
        let have_answered = |metrics: &openraft::RaftMetrics<Types>| {
            let heartbeats = metrics.heartbeat.iter().flatten().filter(|(node, _)| members.contains(node));
            let fresh =
                heartbeats.filter(|(node, at)| **node != here && at.is_some_and(|at| *at >= asked_at));
            fresh.count() + usize::from(members.contains(&here)) > members.len() / 2
        };
        let Some(raft) = self.consensus.running() else { return false };
        raft.trigger().heartbeat().await.is_ok()
            && raft.wait(Some(HEARD_WITHIN)).metrics(have_answered, "most answer").await.is_ok()
    }

    /// Changes the members. Voters that are left out still follow.
    async fn change(&self, change: ChangeMembers<u64, EmptyNode>) -> Result<(), WriteError> {
        let raft = self.consensus.raft().await.map_err(|fatal| WriteError::stopped(&fatal))?;
        match raft.change_membership(change, true).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(WriteError::stopped(&fatal)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(WriteError::NotLeader { leader: forward.leader_id })
            }
            // Another change is under way.
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_))) => {
                Err(WriteError::NotLeader { leader: None })
            }
            Err(RaftError::APIError(_)) => Err(WriteError::Unknown),
        }
    }

    /// Hands the lead over to the voter that has most of the log, of these if some are named. Returns whether somebody else leads then.
    pub(crate) async fn hand_over(&self, of: Option<&BTreeSet<u64>>) -> bool {
        let here = self.consensus.node;
        let now = self.status();
        if now.leader != Some(here) {
            return true;
        }
        let (heard, in_sync) = (self.heard(), self.members_in_sync());
        // Nothing is written until the successor has the whole log.
        let can_lead = |node: &u64| {
            *node != here
                && heard.contains(node)
                && in_sync.as_ref().is_none_or(|in_sync| in_sync.contains(node))
                && now.lag(node) <= LAG_MAX
                && of.is_none_or(|of| of.contains(node))
        };
        let Some(successor) = now.voters.iter().copied().filter(can_lead).min_by_key(|node| now.lag(node))
        else {
            return false;
        };
        let Some(raft) = self.consensus.running() else { return false };
        self.gate.liveness.alert(|notes| notes.left_term = Some(now.term));
        if raft.trigger().transfer_leader(successor).await.is_err() {
            return false;
        }
        let led = raft.wait(Some(HAND_OVER_TIME));
        let is_other = move |metrics: &openraft::RaftMetrics<Types>| {
            metrics.current_leader.is_some_and(|leader| leader != here)
        };
        // If none does yet, this one takes no writes any more, nor sends heartbeats. So another one leads soon.
        led.metrics(is_other, "another node leads").await.is_ok()
    }

    /// Stops waiting for a leader that sends no pings and is known to be gone: with slow heartbeats that would take many seconds. If this
    /// node `stands`, it asks at once whether the others would elect it. They agree only if they have given up that leader, too.
    pub(crate) async fn give_up_leader(&self, is_gone: impl Fn(u64) -> bool, stands: bool) {
        let liveness = &self.gate.liveness;
        let Some((leader, _)) = self.gate.leader_after(0) else { return };
        if is_gone(leader) && liveness.forget_call(leader) {
            liveness.timer.notify_one();
            if let Some(raft) = self.consensus.running().filter(|_| stands && self.gate.may_stand()) {
                let _stopped = stand(raft).await;
            }
        }
    }

    /// Makes sure that this node leads the log at this moment, and has applied everything that was acknowledged before.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub(crate) async fn confirm_lead(&self) -> Result<(), WriteError> {
        self.consensus.confirm_lead().await
    }
}

impl<S: State> Group<S> {
    /// The voters that are in sync, if this node leads and knows what is committed. It must be asked about once a second.
    /// `incarnation` identifies the process of a node, and is `None` while the node is down.
    #[doc(hidden)]
    pub(crate) fn isr(&self, incarnation: impl Fn(u64) -> Option<u64>) -> Option<Vec<u64>> {
        self.leading_term().ok()?;
        let forget_restarted =
            || lock(&self.followers).known.retain(|node, it| it.note_incarnation(incarnation(*node)));
        forget_restarted();
        let in_sync = self.members_in_sync()?;
        // For those that it has just added.
        forget_restarted();
        let mut voters: Vec<u64> =
            self.consensus.metrics().borrow_watched().membership_config.voter_ids().collect();
        voters.retain(|node| in_sync.contains(node) && incarnation(*node).is_some());
        Some(voters)
    }

    /// The released form of [`Group::isr`], which does not notice that a follower has restarted.
    #[doc(hidden)]
    pub(crate) fn in_sync(&self, is_alive: impl Fn(u64) -> bool) -> Option<Vec<u64>> {
        let in_sync = self.members_in_sync()?;
        let mut voters: Vec<u64> =
            self.consensus.metrics().borrow_watched().membership_config.voter_ids().collect();
        voters.retain(|node| in_sync.contains(node) && is_alive(*node));
        Some(voters)
    }

    /// The learners that are out of sync with this leader, each with a number that changes when it receives entries or a part of a snapshot.
    #[doc(hidden)]
    pub(crate) fn lagging_learners(&self) -> Vec<(u64, Option<u64>)> {
        let in_sync = self.members_in_sync().unwrap_or_default();
        let metrics = self.consensus.metrics();
        let metrics = metrics.borrow_watched();
        let last_index = |node: u64| metrics.replication.as_ref()?.get(&node)?.as_ref().map(|id| id.index);
        let learners = metrics.membership_config.membership().learner_ids();
        let progress = |node: u64| {
            let bytes = lock(&self.gate.snapshots_sent).get(&node).map(|(_, bytes)| *bytes);
            last_index(node).into_iter().chain(bytes).reduce(u64::wrapping_add)
        };
        learners.filter(|node| !in_sync.contains(node)).map(|node| (node, progress(node))).collect()
    }

    /// The voters and learners that are in sync.
    fn members_in_sync(&self) -> Option<BTreeSet<u64>> {
        let (term, heard) = (self.leading_term().ok()?, self.heard());
        let (committed, mut members, matched) = {
            let metrics = self.consensus.metrics();
            let metrics = metrics.borrow_watched();
            let committed = metrics.last_applied.filter(|last| *last.leader_id == term)?.index;
            let members: BTreeSet<u64> = metrics.membership_config.nodes().map(|(node, _)| *node).collect();
            (committed, members, metrics.replication.clone()?)
        };
        let mut followers = lock(&self.followers);
        let is_same_term = std::mem::replace(&mut followers.term, term) == term;
        followers.known.retain(|node, _| is_same_term && members.contains(node));
        members.retain(|node| {
            let matched = matched.get(node).copied().flatten().filter(|_| heard.contains(node));
            *node == self.consensus.node
                || followers.known.entry(*node).or_default().note(
                    matched.map(|id| id.index),
                    committed,
                    tokio::time::Instant::now(),
                )
        });
        Some(members)
    }

    /// How many members have an entry when it is committed.
    #[doc(hidden)]
    pub(crate) fn majority(&self) -> usize {
        self.consensus.metrics().borrow_watched().membership_config.voter_ids().count() / 2 + 1
    }
}
