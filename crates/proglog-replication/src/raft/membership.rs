//! Who has a log, who leads it, and how that changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::configuration::Configuration;
use super::entry::index_after;
use super::group::Group;
use super::liveness::lease::HEARD_WITHIN;
use super::replica::Replica;
use super::state::machine::State;
use super::written::WriteError;

/// A successor must be in sync, and lack no more entries than these: writes wait until it has them.
pub const LAG_MAX: u64 = 256;
/// A hand-over is given up after this time. It takes some milliseconds.
const HAND_OVER_TIME: Duration = Duration::from_millis(300);

/// What a node knows of a log that it has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupStatus {
    /// The node that leads the log, as far as this one knows.
    pub leader: Option<u64>,
    /// The term.
    pub term: u64,
    /// Members whose word counts.
    pub voters: BTreeSet<u64>,
    /// Members that only follow.
    pub learners: BTreeSet<u64>,
    /// The voters are about to change: most of the former ones are needed, and most of the new ones.
    pub is_changing: bool,
    /// Entries that each other member lacks, if it has answered. Only the leader knows.
    pub lags: BTreeMap<u64, u64>,
}

impl GroupStatus {
    /// Entries that a member lacks. One that has not answered lacks all.
    fn lag(&self, node: &u64) -> u64 {
        self.lags.get(node).copied().unwrap_or(u64::MAX)
    }
}

impl<S: State> Group<S> {
    /// What this node knows of the log now.
    pub fn status(&self) -> GroupStatus {
        self.consensus.read(|replica| {
            let members = replica.members();
            // The only member lacks nothing that is committed.
            let end = if replica.is_only_member() { 0 } else { replica.log().end() };
            let lags = members
                .nodes
                .iter()
                .filter_map(|node| Some((*node, end.saturating_sub(replica.matched(*node)?))));
            GroupStatus {
                leader: replica.leader(),
                term: replica.term(),
                voters: members.voters().collect(),
                learners: members.learners().collect(),
                is_changing: members.is_joint(),
                lags: lags.collect(),
            }
        })
    }

    /// The node that leads the log, as far as this one knows, and the term.
    pub fn leader(&self) -> Option<(u64, u64)> {
        let (leader, term) = self.consensus.read(|replica| (replica.leader(), replica.term()));
        let (leader, term) = self.gate.leader_after(term).or(leader.zip(Some(term)))?;
        // If this one leads, and most others are silent, they may have another leader.
        let is_known = leader != self.consensus.node || self.is_heard();
        is_known.then_some((leader, term))
    }

    /// The leader and its term, if this replica is a sound voter that follows another node and still hears it.
    #[doc(hidden)]
    pub fn followed_leader(&self) -> Option<(u64, u64)> {
        let liveness = &self.gate.liveness;
        let leader = lock(&liveness.notes).follows.filter(|(node, _)| *node != self.consensus.node)?;
        let patience = liveness.patience_with(leader)?;
        let follows = (patience.is_pinged || patience.since.elapsed() < patience.time)
            && self.consensus.read(Replica::term) == leader.1
            && self.is_voter()
            && self.fault().is_none();
        follows.then_some(leader)
    }

    /// Has this leader tell its followers of each commit at once, for the rest of its term: consumers wait there.
    #[doc(hidden)]
    pub fn share_commits_promptly(&self) {
        self.consensus.share_commits_promptly();
    }

    /// All members. `None` until their last change is committed: the former ones may still be needed.
    pub fn members(&self) -> Option<BTreeSet<u64>> {
        self.consensus
            .read(|replica| replica.is_configuration_committed().then(|| replica.members().nodes.clone()))
    }

    /// Whether this node is the only member, and may lead.
    pub fn is_alone(&self) -> bool {
        self.consensus.read(Replica::is_only_member) && self.gate.may_stand()
    }

    /// Whether most members have answered this leader lately.
    pub fn is_heard(&self) -> bool {
        self.is_heard_within(HEARD_WITHIN)
    }

    fn heard(&self) -> BTreeSet<u64> {
        self.consensus.read(|replica| self.gate.liveness.heard(replica))
    }

    /// Whether this node leads the log, and can write to it.
    #[doc(hidden)]
    pub fn works(&self) -> bool {
        let has_written =
            self.leading_term().is_ok_and(|term| self.with_state_of_term(term, |_| ()).is_some());
        has_written && self.is_heard() && self.fault().is_none()
    }

    /// Whether most members have answered this leader no longer ago.
    #[doc(hidden)]
    pub fn is_heard_within(&self, time: Duration) -> bool {
        self.consensus.read(|replica| self.gate.liveness.is_heard_within(replica, time))
    }

    /// Whether the word of this node counts.
    pub fn is_voter(&self) -> bool {
        self.consensus.read(|replica| replica.members().is_voter(replica.node())) && self.gate.may_stand()
    }

    /// Takes a step towards these members, if this node leads the log. A new one gets the log first, and votes when it is in
    /// sync; who is to go, goes when all others are there. Returns whether nothing is left to do.
    ///
    /// # Errors
    /// If the change was not written. It can be tried again.
    pub async fn step_to(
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
        // A change whose leader went away has begun, and not ended. Until it does, nobody can be added.
        if !wanted.is_subset(&present) && !now.is_changing {
            self.consensus.reconfigure(|_, nodes| nodes.extend(&wanted)).await?;
            return Ok(false);
        }
        let heard = self.heard();
        let in_sync = &self.members_in_sync().unwrap_or_default() & &heard;
        // A member that lacks the entry which made it one may lack others that it must have to vote.
        let has_news = |node: u64| {
            self.consensus
                .read(|replica| replica.matched(node) >= Some(index_after(replica.log().configuration().id)))
        };
        let has_log = |node: &u64| now.voters.contains(node) || in_sync.contains(node) && has_news(*node);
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
            if now.is_changing
                || next.is_superset(&now.voters)
                || self
                    .consensus
                    .confirm_quorum(now.term, Some(&Configuration::of_voters(next.clone())))
                    .await
                    .is_ok()
            {
                self.consensus.reconfigure(|voters, _| *voters = next).await?;
            }
            return Ok(false);
        }
        let gone: BTreeSet<u64> = now.learners.difference(&wanted).copied().collect();
        if !gone.is_empty() {
            self.consensus.reconfigure(|_, nodes| nodes.retain(|node| !gone.contains(node))).await?;
            return Ok(false);
        }
        // For one that is away nothing can be done.
        Ok(voters.iter().all(|node| now.voters.contains(node) || !heard.contains(node)))
    }

    /// The voter that [`Group::hand_over`] would choose.
    #[doc(hidden)]
    pub fn successor(&self, of: Option<&BTreeSet<u64>>) -> Option<u64> {
        let (here, now) = (self.consensus.node, self.status());
        let (heard, in_sync) = (self.heard(), self.members_in_sync());
        // Nothing is written until the successor has the whole log.
        let can_lead = |node: &u64| {
            *node != here
                && heard.contains(node)
                && in_sync.as_ref().is_none_or(|in_sync| in_sync.contains(node))
                && now.lag(node) <= LAG_MAX
                && !self.consensus.read(|replica| replica.is_unreachable(*node))
                && of.is_none_or(|of| of.contains(node))
        };
        now.voters.iter().copied().filter(can_lead).min_by_key(|node| now.lag(node))
    }

    /// Hands the lead over to the voter that has most of the log, of these if some are named. Returns whether somebody else leads then.
    pub async fn hand_over(&self, of: Option<&BTreeSet<u64>>) -> bool {
        let here = self.consensus.node;
        if self.consensus.leading_term().is_err() {
            return true;
        }
        let Some(successor) = self.successor(of) else { return false };
        let _stopped = self.consensus.step(|replica| replica.transfer_to(successor));
        let led = self.consensus.wait_for(|replica| replica.leader().filter(|leader| *leader != here));
        // If none does yet, this one takes no writes for a while, nor sends heartbeats. So another one leads soon.
        matches!(timeout(HAND_OVER_TIME, led).await, Ok(Ok(_)))
    }

    /// Stops waiting for a leader that sends no pings and is known to be gone: with slow heartbeats that would take many seconds. If this
    /// node `stands`, it asks at once whether the others would elect it. They agree only if they have given up that leader, too.
    pub async fn give_up_leader(&self, is_gone: impl Fn(u64) -> bool, stands: bool) {
        let liveness = &self.gate.liveness;
        let Some((leader, _)) = self.gate.leader_after(0) else { return };
        if is_gone(leader) && liveness.forget_call(leader) {
            liveness.timer.wake_by_ref();
            if stands && self.gate.may_stand() {
                let _stopped = self.consensus.step(Replica::pre_campaign);
            }
        }
    }

    /// Makes sure that this node leads the log at this moment, and has applied everything that was acknowledged before.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn confirm_lead(&self) -> Result<(), WriteError> {
        self.consensus.confirm_lead().await
    }
}

impl<S: State> Group<S> {
    /// The voters that are in sync, if this node leads and knows what is committed. It must be asked about once a second.
    /// `incarnation` identifies the process of a node, and is `None` while the node is down.
    #[doc(hidden)]
    pub fn isr(&self, incarnation: impl Fn(u64) -> Option<u64>) -> Option<Vec<u64>> {
        self.leading_term().ok()?;
        let nodes = self.consensus.read(|replica| replica.members().nodes.clone());
        // The caller's code must not run under a lock that the loop waits for.
        let incarnations =
            BTreeMap::from_iter(nodes.into_iter().filter_map(|node| Some((node, incarnation(node)?))));
        let incarnation = |node: u64| incarnations.get(&node).copied();
        let forget_restarted =
            || lock(&self.followers).known.retain(|node, it| it.note_incarnation(incarnation(*node)));
        forget_restarted();
        let in_sync = self.members_in_sync()?;
        // For those that it has just added.
        forget_restarted();
        let mut voters: Vec<u64> = self.consensus.read(|replica| replica.members().voters().collect());
        voters.retain(|node| in_sync.contains(node) && incarnation(*node).is_some());
        Some(voters)
    }

    /// The released form of [`Group::isr`], which does not notice that a follower has restarted.
    #[doc(hidden)]
    pub fn in_sync(&self, is_alive: impl Fn(u64) -> bool) -> Option<Vec<u64>> {
        let in_sync = self.members_in_sync()?;
        let mut voters: Vec<u64> = self.consensus.read(|replica| replica.members().voters().collect());
        voters.retain(|node| in_sync.contains(node) && is_alive(*node));
        Some(voters)
    }

    /// The learners that are out of sync with this leader, each with a number that changes when it receives entries or a part of a snapshot.
    /// Those that only wait for a throttle are left out.
    #[doc(hidden)]
    pub fn lagging_learners(&self) -> Vec<(u64, Option<u64>)> {
        let in_sync = self.members_in_sync().unwrap_or_default();
        let sent = lock(&self.consensus.snapshots_sent).clone();
        let throttled = self.consensus.throttled_followers();
        self.consensus.read(|replica| {
            let progress = |node: u64| {
                replica
                    .matched(node)
                    .into_iter()
                    .chain(sent.get(&node).map(|(_, bytes)| *bytes))
                    .reduce(u64::wrapping_add)
            };
            let lagging = replica
                .members()
                .learners()
                .filter(|node| !in_sync.contains(node) && !throttled.contains(node));
            lagging.map(|node| (node, progress(node))).collect()
        })
    }

    /// The voters and learners that are in sync.
    fn members_in_sync(&self) -> Option<BTreeSet<u64>> {
        let (term, now) = (self.leading_term().ok()?, tokio::time::Instant::now());
        self.consensus.read(|replica| {
            let mut members = replica.is_established().then(|| replica.members().nodes.clone())?;
            let (heard, mut followers) = (self.gate.liveness.heard(replica), lock(&self.followers));
            let is_same_term = std::mem::replace(&mut followers.term, term) == term;
            followers.known.retain(|node, _| is_same_term && members.contains(node));
            members.retain(|node| {
                let matched = replica.matched(*node).filter(|_| heard.contains(node));
                *node == replica.node()
                    || followers.known.entry(*node).or_default().note(matched, replica.log().applied(), now)
            });
            Some(members)
        })
    }

    /// How many members have an entry when it is committed.
    #[doc(hidden)]
    pub fn majority(&self) -> usize {
        self.consensus.read(|replica| replica.members().voters().count() / 2 + 1)
    }
}
