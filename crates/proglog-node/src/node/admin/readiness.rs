//! Whether this node should get clients: it reaches a quorum, and has caught up.
//!
//! A node catches up after its start, and after it was paused or cut off. It then stays ready if a replica falls behind or is newly
//! assigned. Load and reassignments do that to all nodes at once, and a load balancer would have none left.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Admin;
use super::health::GRACE;
use super::report::{Reports, leader_report};
use crate::meta::MetaError;
use crate::node::layout::{META_GROUP, group_of, partition_of};
use crate::node::membership::META_VOTERS;
use crate::node::replicas::fault::PartitionFault;

/// A probe waits this long for an election or for the end of a catch-up. Kubernetes gives it a second by default.
const PROBE_WAIT: Duration = Duration::from_millis(500);
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_millis(320);
/// Nodes report on all their partitions, so they are asked more rarely if they have many.
const RETRY_PER_PARTITION: Duration = Duration::from_micros(200);
/// The health task notes contact each second. After a gap of this length, the process was paused.
const PAUSE_MIN: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct Readiness {
    state: Mutex<ReadinessState>,
    rejoined: Notify,
}

#[derive(Clone, Copy, Default)]
struct ReadinessState {
    /// When the node last saw a majority alive. `None` if it has seen none since.
    contact_at: Option<Instant>,
    /// How often the node has gained contact, and after which of those times it last caught up.
    joins: u64,
    caught_up_after: Option<u64>,
}

/// How far one local replica has caught up.
#[derive(Default)]
struct CatchUp {
    /// How far the leader was when it was first asked.
    target: Option<u64>,
    leaderless_since: Option<Instant>,
    is_done: bool,
}

impl Admin {
    /// Why a probe should find this node not ready. Anybody may ask, so the reason names no topic.
    pub async fn readiness(&self) -> Result<(), String> {
        let deadline = Instant::now() + PROBE_WAIT;
        loop {
            let reason = if self.membership.changes_now().await.is_none() {
                MetaError::NoLeader.to_string()
            } else if lock(&self.replicas.stalls).is_hanging {
                "the disk of this node does not answer".to_string()
            } else if !self.is_current() {
                "this node is catching up: see `lsfs cluster status`".to_string()
            } else {
                return Ok(());
            };
            if Instant::now() >= deadline && !self.health.has_just_begun() {
                return Err(reason);
            }
            sleep(RETRY_MIN).await;
        }
    }

    /// Whether the node has yet to catch up since it last gained contact to a majority.
    pub(super) fn is_catching_up(&self) -> bool {
        let state = self.note_contact();
        state.caught_up_after != Some(state.joins)
    }

    /// Whether it has caught up, and has contact. After a pause, a leader may answer before any greeting shows the others alive.
    fn is_current(&self) -> bool {
        let state = self.note_contact();
        state.contact_at.is_some() && state.caught_up_after == Some(state.joins)
    }

    fn note_contact(&self) -> ReadinessState {
        let voters = self.meta.group().status().voters;
        let has_contact =
            voters.iter().filter(|node| self.membership.is_alive(**node)).count() > voters.len() / 2;
        let mut state = lock(&self.readiness.state);
        if has_contact && state.contact_at.is_none_or(|at| at.elapsed() >= PAUSE_MIN) {
            state.joins += 1;
            self.readiness.rejoined.notify_one();
        }
        state.contact_at = has_contact.then(Instant::now);
        *state
    }

    /// Waits until the node has to catch up, and then until it has, or has to begin again.
    pub(crate) async fn follow_catch_up(&self) {
        while !self.is_catching_up() {
            self.readiness.rejoined.notified().await;
        }
        let joins = lock(&self.readiness.state).joins;
        let (mut replicas, mut pause, mut open) = (BTreeMap::new(), RETRY_MIN, 0);
        while lock(&self.readiness.state).joins == joins {
            // Reports are work for every partition of every node, and would delay those that are being opened.
            let before = std::mem::replace(&mut open, self.replicas.partitions.all().len());
            let is_starting = open > before && self.replicas.partitions.is_opening();
            if !is_starting && self.have_caught_up(&mut replicas).await {
                lock(&self.readiness.state).caught_up_after = Some(joins);
                self.membership.greets_early.notify_one();
                return;
            }
            sleep(pause + RETRY_PER_PARTITION * self.replicas.partitions.count() as u32).await;
            pause = RETRY_MAX.min(2 * pause);
        }
    }

    /// Asks the leaders, since their last greetings may be from before the node has missed records.
    async fn have_caught_up(&self, replicas: &mut BTreeMap<u64, CatchUp>) -> bool {
        let here = self.membership.identity.id;
        // A new node is assigned its replicas when the metadata says that it is up.
        let is_up = || self.meta.read(|state| state.nodes().get(&here).is_some_and(|node| !node.is_away));
        if !(self.membership.hear_all().await && (self.membership.is_only_one() || is_up())) {
            return false;
        }
        let others = self.membership.peers.iter().flat_map(|peers| peers.others());
        let live: Vec<u64> = others.filter(|node| self.membership.is_alive(*node)).collect();
        let reports = self.reports_with(&live).await;
        let have_all_answered = live.iter().all(|node| reports.contains_key(&(META_GROUP, *node)));
        let mut groups = vec![META_GROUP];
        for (_, topic) in self.replicas.topics() {
            let assigned = (0..).zip(&topic.replicas).filter(|(_, nodes)| nodes.contains(&here));
            let partitions = assigned.map(|(number, _)| (topic.id, number));
            groups.extend(partitions.filter(|partition| !self.replicas.is_dormant(*partition)).map(group_of));
        }
        let mut are_done = true;
        for group in groups {
            let replica = replicas.entry(group).or_default();
            replica.is_done =
                replica.is_done || self.has_caught_up(group, replica, &reports, have_all_answered);
            are_done &= replica.is_done;
        }
        are_done
    }

    fn has_caught_up(
        &self,
        group: u64,
        replica: &mut CatchUp,
        reports: &Reports,
        have_all_answered: bool,
    ) -> bool {
        let here = self.membership.identity.id;
        let Some(leader) = leader_report(reports, group) else {
            // There is nobody to catch up with, and a dead partition must not keep the node from serving the others.
            let is_opening = partition_of(group).is_some_and(|(topic, number)| {
                matches!(self.replicas.partition_of(topic, number), Err(PartitionFault::Opening))
            });
            let since = *replica.leaderless_since.get_or_insert_with(Instant::now);
            return have_all_answered && !is_opening && since.elapsed() >= GRACE;
        };
        replica.leaderless_since = None;
        let Some(own) = reports.get(&(group, here)) else { return false };
        let Some(current) = leader.catch_up_target(here, own) else { return false };
        // A recovery may have shortened the log since, or the first target was too high.
        let target = current.min(*replica.target.get_or_insert(current));
        let voters = &leader.status.voters;
        let is_observer = group == META_GROUP && voters.len() >= META_VOTERS && !voters.contains(&here);
        (is_observer || leader.finds_in_sync(here)) && own.is_usable() && own.applied >= Some(target)
    }
}
