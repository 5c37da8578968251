//! The clients, timers and faults of one run. Uniform faults rarely hit Raft's narrow windows, so some are aimed at them.

use std::collections::BTreeSet;

use lsfs_proof::Choices;

use super::cluster::{Cluster, NODES, Node};
use super::history::Verdict;
use crate::raft::configuration::Configuration;
use crate::raft::entry::NOBODY;
use crate::raft::replica::Replica;

const FAULTY_TICKS: u64 = 1000;
const CONVERGENCE_TICKS: u64 = 3000;

/// Panics if the cluster does not converge.
pub(super) fn run(seed: u64) -> Verdict {
    let mut cluster = Cluster::new(Choices::new(seed), &Configuration::of_voters(1..=3 + seed % 3));
    cluster.loss_percent = cluster.pick(&[0, 1, 5]);
    let (change_percent, forgets_votes) = (cluster.pick(&[1, 10, 80, 80]), cluster.chance(50));
    while cluster.now < FAULTY_TICKS {
        let committed = cluster.history.committed.len();
        cluster.tick()?;
        for node in NODES {
            if cluster.replica(node).is_leader() {
                cluster.use_leader(node, change_percent)?;
            } else if forgets_votes {
                cluster.forget_fresh_vote(node);
            }
        }
        if cluster.history.committed.len() > committed {
            cluster.elect_stale_node()?;
        }
        cluster.inject_fault()?;
    }
    cluster.converge()
}

impl Cluster {
    fn pick(&mut self, values: &[u64]) -> u64 {
        values[self.choices.below(values.len() as u64) as usize]
    }

    fn any_node(&mut self) -> u64 {
        1 + self.choices.below(*NODES.end())
    }

    /// At least one.
    fn some_nodes(&mut self) -> BTreeSet<u64> {
        let (first, percent) = (self.any_node(), self.pick(&[0, 50, 70]));
        NODES.filter(|node| *node == first || self.chance(percent)).collect()
    }

    fn use_leader(&mut self, node: u64, change_percent: u64) -> Verdict {
        if self.chance(change_percent) && self.replica(node).can_reconfigure() {
            return self.reconfigure(node);
        }
        let (choice, target, now) = (self.choices.below(200), self.any_node(), self.now);
        let replica = self.replica(node);
        match choice {
            0..10 if !replica.takes_proposals() => replica.abort_transfer(),
            0..12 if replica.takes_proposals() => _ = replica.propose(now.to_string().into()),
            12..26 => self.begin_read(node),
            26 if target != node => replica.transfer_to(target),
            _ => return Ok(()),
        }
        self.turn(node)
    }

    /// Begins, completes, reverts or redirects a change, and sometimes cuts the leader off before it has sent that.
    fn reconfigure(&mut self, node: u64) -> Verdict {
        let present = self.replica(node).members().clone();
        let voters = match present.is_joint() && self.chance(85) {
            true => present.voter_sets[self.choices.below(2) as usize].clone(),
            false => self.some_nodes(),
        };
        let mut next = present.toward(&voters);
        next.nodes = next.voters().chain(self.some_nodes()).collect();
        if present.is_joint() && self.chance(40) {
            // The next leader can then take another step from the same configuration.
            self.replica(node).send_commit();
            self.turn(node)?;
            (0..2).try_for_each(|_| self.tick())?;
            self.partition = [node].into();
        }
        let replica = self.replica(node);
        if replica.can_reconfigure() && *replica.members() == present {
            replica.propose_configuration(&next);
        }
        self.turn(node)
    }

    /// During an election, a voter restarts with only its term, as after the loss of its vote's file.
    fn forget_fresh_vote(&mut self, node: u64) {
        let Node { replica, disk, .. } = self.node(node);
        if replica.vote() == disk.vote
            && !disk.vote.is_committed
            && ![NOBODY, node].contains(&disk.vote.candidate)
        {
            disk.vote.candidate = NOBODY;
            self.crash(node);
        }
    }

    fn inject_fault(&mut self) -> Verdict {
        let node = self.any_node();
        match self.choices.below(300) {
            0..2 => self.partition = self.some_nodes(),
            2..8 => self.partition.clear(),
            8..11 => self.crash(node),
            11..14 => self.node(node).latency = self.pick(&[1, 2, 2, 20]),
            14 => {
                let term = self.replica(node).term() + self.choices.below(2);
                self.replica(node).abstain(term);
            }
            15..23 => self.purge(node),
            23 => self.replica(node).pre_campaign(),
            24..50 => {
                for node in if self.chance(50) { NODES.collect() } else { self.some_nodes() } {
                    if !self.hears_leader(node) {
                        // A slow candidate asks for votes after another has won the term.
                        self.node(node).latency = self.pick(&[1, 1, 15]);
                        self.replica(node).pre_campaign();
                        self.turn(node)?;
                    }
                }
            }
            _ => return Ok(()),
        }
        self.turn(node)
    }

    fn hears_leader(&mut self, node: u64) -> bool {
        self.replica(node).leader().is_some_and(|leader| {
            self.partition.contains(&leader) == self.partition.contains(&node)
                && self.replica(leader).takes_proposals()
                && self.replica(leader).members().nodes.contains(&node)
        })
    }

    fn purge(&mut self, node: u64) {
        let kept = self.choices.below(4);
        let Node { replica, disk, .. } = self.node(node);
        if let Some(last) = replica.log().id_before(replica.log().applied().saturating_sub(kept)) {
            disk.snapshot = disk.snapshot.max(Some(last));
            replica.purge(last);
        }
    }

    /// Looks for a node that lacks a committed entry and would win if its voters crashed now, and arranges that election.
    fn elect_stale_node(&mut self) -> Verdict {
        for node in NODES {
            let replica = &self.nodes[node as usize - 1].replica;
            let last = replica.log().last_id();
            let grants =
                |voter: u64| voter == node || self.nodes[voter as usize - 1].disk.last_durable() <= last;
            if self.history.shares_prefix(replica, self.history.committed.len() as u64)
                || !replica.members().is_quorum(grants)
            {
                continue;
            }
            self.partition = NODES.filter(|voter| grants(*voter)).collect();
            self.partition
                .clone()
                .into_iter()
                .filter(|voter| *voter != node)
                .for_each(|voter| self.crash(voter));
            for _ in 0..4 {
                self.replica(node).pre_campaign();
                self.turn(node)?;
                (0..30).try_for_each(|_| self.tick())?;
            }
        }
        Ok(())
    }

    /// Without faults, some leader must add all nodes, bring them up to date and confirm a read.
    fn converge(&mut self) -> Verdict {
        (self.loss_percent, self.confirmed_reads) = (0, 0);
        self.partition.clear();
        self.nodes.iter_mut().for_each(|node| node.latency = 2);
        let (all, deadline) = (Configuration::of_voters(NODES), self.now + CONVERGENCE_TICKS);
        loop {
            let end = self.history.committed.len() as u64;
            let is_done = |replica: &Replica| {
                (replica.log().applied(), replica.log().end()) == (end, end) && *replica.members() == all
            };
            if self.confirmed_reads > 0 && self.nodes.iter().all(|node| is_done(&node.replica)) {
                return Ok(());
            }
            assert!(self.now < deadline, "the cluster does not converge");
            // No election begins while there is a leader, since it would hide replication that is stuck.
            let has_leader = self.nodes.iter().any(|node| node.replica.is_leader());
            for node in NODES {
                let campaigns = !has_leader && self.chance(30);
                let replica = self.replica(node);
                if replica.is_leader() {
                    replica.abort_transfer();
                    if replica.can_reconfigure() && *replica.members() != all {
                        replica.propose_configuration(&replica.members().toward(&all.nodes));
                    }
                    self.begin_read(node);
                } else if campaigns {
                    replica.pre_campaign();
                }
                self.turn(node)?;
            }
            (0..20).try_for_each(|_| self.tick())?;
        }
    }
}
