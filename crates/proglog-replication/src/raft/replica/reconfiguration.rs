//! Changes of members. A configuration counts from its append, as in Raft's paper and in released nodes.
//!
//! raft-rs's own changes count only once they are applied. Beside a node with the other rule, that elects a leader which lacks committed
//! entries. So it never sees a change, and gets a new tracker after each.

use std::collections::BTreeSet;

use lsfs_raft::EntryKind;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType};
use raft::{Changer, ProgressTracker};

use super::{IN_FLIGHT, Peer, Replica, raft_id};
use crate::raft::configuration::Configuration;
use crate::raft::entry::{LogId, index_after};
use crate::raft::planted::Bug;

impl Replica {
    pub(crate) fn members(&self) -> &Configuration {
        &self.log().configuration().members
    }

    pub(crate) fn is_only_member(&self) -> bool {
        self.members().nodes.len() == 1 && self.members().is_voter(self.node())
    }

    pub(crate) fn is_configuration_committed(&self) -> bool {
        self.log().configurations().iter().all(|logged| index_after(logged.id) <= self.committed())
    }

    /// Members change one step at a time, and only after a commit in this term has ruled out the steps of earlier leaders.
    pub(crate) fn can_reconfigure(&self) -> bool {
        self.takes_proposals()
            && self.is_configuration_committed()
            && (self.raft.commit_to_current_term() || Bug::ReconfiguresBeforeCommit.is_planted())
    }

    pub(crate) fn propose_configuration(&mut self, next: &Configuration) -> LogId {
        assert!(self.can_reconfigure() && next.is_valid());
        let shares_voters = next.voter_sets.iter().any(|voters| self.members().voter_sets.contains(voters));
        assert!(shares_voters, "the quorums of {:?} and {next:?} may not intersect", self.members());
        self.append(EntryKind::Configuration, next.encode().into())
    }

    /// Notes that the entries before `end`, or a snapshot of them, are applied.
    pub(crate) fn on_applied(&mut self, end: u64) {
        assert!(end <= self.committed(), "{end} entries are applied, and {} committed", self.committed());
        self.log_mut().set_applied(end);
        if Bug::UsesAppliedMembers.is_planted() {
            self.track_members();
        }
    }

    /// Gives raft-rs the last configuration in the log.
    pub(super) fn track_members(&mut self) {
        let mut tracker = tracker_of(self.members(), self.node(), self.log().end())
            .expect("raft-rs takes every valid configuration");
        for (node, progress) in tracker.iter_mut() {
            if let Some(known) = self.raft.prs().get(*node) {
                progress.clone_from(known);
            }
        }
        *self.raft.mut_prs() = tracker;
        if self.is_leader() {
            self.track_peers();
            self.raft.maybe_commit();
        }
    }

    pub(super) fn track_peers(&mut self) {
        let (here, members) = (self.node(), &self.raft.store().configuration().members);
        self.peers.retain(|node, _| members.nodes.contains(node));
        for node in members.nodes.iter().filter(|node| **node != here) {
            self.peers.entry(*node).or_insert(Peer { stream_start: self.next_request, ..Peer::default() });
        }
    }
}

/// New members are probed with the last entry. raft-rs panics if a leader lacks its own progress, so `here` is at least a learner.
fn tracker_of(members: &Configuration, here: u64, log_end: u64) -> raft::Result<ProgressTracker> {
    let mut tracker = ProgressTracker::new(IN_FLIGHT);
    let Some(old) = members.voter_sets.first() else { return Ok(tracker) };
    let role = |voters: &BTreeSet<u64>, node: u64| ConfChangeSingle {
        change_type: if voters.contains(&node) {
            ConfChangeType::AddNode
        } else {
            ConfChangeType::AddLearnerNode
        },
        node_id: raft_id(node),
        ..ConfChangeSingle::default()
    };
    for node in old.iter().chain(members.nodes.difference(old)).chain([&here]) {
        let (configuration, changes) = Changer::new(&tracker).simple(&[role(old, *node)])?;
        tracker.apply_conf(configuration, changes, log_end);
    }
    if let Some(new) = members.voter_sets.get(1) {
        let roles = Vec::from_iter(members.nodes.iter().map(|node| role(new, *node)));
        let (configuration, changes) = Changer::new(&tracker).enter_joint(false, &roles)?;
        tracker.apply_conf(configuration, changes, log_end);
    }
    Ok(tracker)
}
