//! What a node knows of the others: where they are, who lives, and which logs they lead.
//!
//! Each node greets every other one each second. It says where nodes are, as far as it knows, and hears the same. So a node that comes
//! back under another address is found as soon as it reaches one of them, or one of them reaches it.
//!
//! Pings decide whether a node is alive, as they do for elections. Greetings stand in only for a process that has exchanged none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proglog_replication::cluster::Contact;
use proglog_replication::raft::{LocalGroups, Loss, Ticks};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::in_sync::InSync;
use crate::api::StatusFinding;
use crate::node::layout::META_GROUP;

/// A node that was not heard of for this long is away, and a greeting of this age is stale.
const AWAY_AFTER: Duration = Duration::from_secs(5);
/// Clients are told of a dead node for this long after it was heard of last. Some stumble when the leader that they wait for vanishes.
const GONE_AFTER: Duration = Duration::from_secs(3);

/// What a node tells the others about its health.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    /// The logs that it leads and can write to.
    pub(crate) works: BTreeSet<u64>,
    /// Its disk has stalled lately, so it should not lead.
    pub(crate) has_stalled: bool,
    pub(crate) is_slow: bool,
    pub(crate) differing: Vec<String>,
    pub(crate) losses: Vec<Loss>,
    pub(crate) findings: Vec<StatusFinding>,
    /// It has not caught up since it started, or was cut off.
    pub(crate) is_catching_up: bool,
    /// The replicas that are out of sync with the logs that it leads.
    pub(crate) lagging: Vec<(ReplicaId, Lagging)>,
}

/// A node and a log.
pub(crate) type ReplicaId = (u64, u64);

/// The role of a replica that is out of sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lagging {
    Voter,
    /// With a number that changes while it makes progress, if it has answered this leader.
    Learner(Option<u64>),
}

impl Condition {
    /// That of a node which tells only what it leads.
    pub(super) fn of_older_node(works: impl Iterator<Item = u64>) -> Condition {
        Condition { works: works.collect(), ..Condition::default() }
    }
}

/// What nodes say when they greet each other.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Greeting {
    /// Who says it.
    pub(crate) node: u64,
    /// Where nodes are, as far as it knows.
    pub(crate) contacts: BTreeMap<u64, Contact>,
    /// The logs that it leads, and in which terms.
    pub(crate) leads: BTreeMap<u64, u64>,
    /// Who has their records. Nodes of level 3 do not say it.
    pub(crate) in_sync: Option<InSync>,
    /// Whether it has everything that it should have, so that it can take another one's place.
    pub(crate) is_ready: bool,
    /// Whether its disk is nearly full.
    pub(crate) is_full: bool,
    pub(crate) free_bytes: Option<u64>,
    /// The nodes that the logs need which it leads.
    pub(crate) needs: BTreeSet<u64>,
    /// How many changes of topics and nodes it knows.
    pub(crate) changes: u64,
    /// The node that hears this was taken out of the cluster.
    pub(crate) has_left: bool,
    /// What it remembers of each other node. Nodes below level 5 say neither this nor their condition.
    #[serde(default)]
    pub(crate) ticks: BTreeMap<u64, Ticks>,
    pub(crate) condition: Option<Condition>,
    /// The node's system clock, in a response. Nodes below level 10 send neither this nor the next field.
    pub(crate) system_ms: Option<u64>,
    /// What its journal and its own object store take on its disk.
    #[serde(default)]
    pub(crate) shared_bytes: u64,
    /// The advertised addresses of its named listeners. Nodes below level 11 have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) listeners: BTreeMap<String, String>,
    /// Whether it serves consumers as a follower. Older nodes do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) serves_as_follower: bool,
}

/// What was heard of the other nodes.
#[derive(Default)]
pub(crate) struct PeerStates {
    states: Mutex<BTreeMap<u64, PeerState>>,
    /// For its pings.
    local_groups: Arc<LocalGroups>,
}

#[derive(Default)]
struct PeerState {
    /// The number that its process has chosen.
    incarnation: u64,
    /// When that process first connected. Earlier pings were of another, which may have been of another release.
    incarnation_at: Option<Instant>,
    /// Connections that it has to this node. A process that ends loses them at once.
    connections: usize,
    /// The last that it has said, and when.
    said: Greeting,
    at: Option<Instant>,
    /// When it last said something by itself.
    called_at: Option<Instant>,
}

impl PeerState {
    fn is_fresh(&self) -> bool {
        self.at.is_some_and(|at| at.elapsed() < AWAY_AFTER)
    }
}

impl PeerStates {
    pub(super) fn new(local_groups: Arc<LocalGroups>) -> PeerStates {
        PeerStates { states: Mutex::default(), local_groups }
    }

    fn is_heard_within(&self, node: u64, state: &PeerState, time: Duration) -> bool {
        let pinged_at = self.local_groups.pings.heard_at(node, state.incarnation_at);
        pinged_at.or(state.at).is_some_and(|at| at.elapsed() < time)
    }

    fn is_up(&self, node: u64, state: &PeerState) -> bool {
        state.connections > 0 && self.is_heard_within(node, state, AWAY_AFTER)
    }

    fn heard(&self) -> MutexGuard<'_, BTreeMap<u64, PeerState>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The node that leads a log, and the term, if one says so.
    pub(crate) fn leader(&self, group: u64) -> Option<(u64, u64)> {
        let heard = self.heard();
        let leaders = heard.iter().filter_map(|(node, heard)| Some((*node, *heard.said.leads.get(&group)?)));
        leaders.max_by_key(|(_, term)| *term)
    }

    /// Notes a new connection of a node, until that is dropped.
    ///
    /// # Errors
    /// If another process is this node already.
    pub(crate) fn connected(
        self: &Arc<Self>,
        node: u64,
        incarnation: u64,
    ) -> Result<ConnectionGuard, String> {
        let mut heard = self.heard();
        let heard = heard.entry(node).or_default();
        // What it answers says nothing about the connections that it had: its machine may have lost its power.
        let has_called = heard.called_at.is_some_and(|at| at.elapsed() < AWAY_AFTER);
        if heard.connections > 0 && has_called && heard.incarnation != incarnation {
            return Err(format!(
                "two processes are node {node}: one has a copy of the other's directory. Stop it, and let it join with an empty one"
            ));
        }
        if heard.incarnation != incarnation
            && let Some(condition) = &mut heard.said.condition
        {
            // Its earlier process may have said otherwise.
            condition.is_catching_up = true;
        }
        let now = Some(Instant::now());
        if heard.incarnation != incarnation {
            heard.incarnation_at = now;
        }
        (heard.incarnation, heard.connections, heard.at, heard.called_at) =
            (incarnation, heard.connections + 1, now, now);
        Ok(ConnectionGuard { peer_states: Arc::clone(self), node })
    }

    /// Whether a node is alive, and something is so of what it has said lately.
    fn is(&self, node: u64, so: impl FnOnce(&PeerState) -> bool) -> bool {
        self.heard().get(&node).filter(|heard| heard.is_fresh() && self.is_up(node, heard)).is_some_and(so)
    }

    /// Whether a node is there, or was a moment ago.
    pub(crate) fn is_known(&self, node: u64) -> bool {
        let is_recent = |heard: &PeerState| self.is_heard_within(node, heard, GONE_AFTER);
        self.heard().get(&node).is_some_and(|heard| self.is_up(node, heard) || is_recent(heard))
    }

    /// Whether a living node has said anything yet.
    pub(crate) fn has_greeted(&self, node: u64) -> bool {
        self.is(node, |heard| heard.said.node == node)
    }

    /// Whether a node is there and was heard of lately.
    pub(crate) fn is_alive(&self, node: u64) -> bool {
        self.incarnation(node).is_some()
    }

    /// Whether a node has called this process, and is not there any more. One that has not called yet may well be there.
    pub(crate) fn is_gone(&self, node: u64) -> bool {
        self.heard().get(&node).is_some_and(|heard| heard.called_at.is_some() && !self.is_up(node, heard))
    }

    /// Whether [`PeerStates::is_gone`] holds for any node.
    pub(crate) fn is_any_gone(&self) -> bool {
        let nodes: Vec<u64> = self.heard().keys().copied().collect();
        nodes.into_iter().any(|node| self.is_gone(node))
    }

    /// Whether a living node says that it leads this log in this term, and knows at least so many changes.
    pub(crate) fn has_said(&self, (node, term): (u64, u64), group: u64, changes: u64) -> bool {
        self.is(node, |heard| heard.said.leads.get(&group) == Some(&term) && heard.said.changes >= changes)
    }

    /// Whether a node is alive and can take another one's place.
    pub(crate) fn is_ready(&self, node: u64) -> bool {
        self.is(node, |heard| {
            heard.said.is_ready && !heard.said.condition.as_ref().is_some_and(|it| it.is_catching_up)
        })
    }

    /// Whether a living node serves consumers as a follower.
    pub(crate) fn serves_as_follower(&self, node: u64) -> bool {
        self.is(node, |heard| heard.said.serves_as_follower)
    }

    /// Whether a living node has said lately that it leads a log, and can write to it.
    pub(crate) fn can_write(&self, node: u64, group: u64) -> bool {
        self.is(node, |heard| heard.said.condition.as_ref().is_some_and(|it| it.works.contains(&group)))
    }

    /// The number that the process of a live node has chosen.
    pub(crate) fn incarnation(&self, node: u64) -> Option<u64> {
        self.heard().get(&node).filter(|heard| self.is_up(node, heard)).map(|heard| heard.incarnation)
    }

    /// Whether a node can lead the logs with which it is in sync, and its disk keeps up.
    pub(crate) fn should_lead(&self, node: u64) -> bool {
        self.is(node, |heard| {
            heard.said.is_ready && !heard.said.condition.as_ref().is_some_and(|it| it.has_stalled)
        })
    }

    /// The last that each node has said of its health. A stale greeting does not show that any log works.
    pub(crate) fn conditions(&self, meta_leader: Option<u64>) -> Vec<(u64, Condition)> {
        let of_node = |(node, state): (&u64, &PeerState)| {
            let said = &state.said;
            let leads = said.leads.keys().copied().chain((meta_leader == Some(*node)).then_some(META_GROUP));
            let mut condition = said.condition.clone().unwrap_or_else(|| Condition::of_older_node(leads));
            if !state.is_fresh() {
                condition.works.clear();
            }
            (*node, condition)
        };
        self.heard().iter().map(of_node).collect()
    }

    /// Whether the last greeting of any node listed a salvage of the metadata log.
    pub(crate) fn has_salvage(&self) -> bool {
        let heard = self.heard();
        heard
            .values()
            .filter_map(|peer| peer.said.condition.as_ref())
            .any(|it| it.losses.iter().any(Loss::is_salvage))
    }

    /// The sum of [`Greeting::shared_bytes`] over the living nodes.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.heard()
            .iter()
            .filter(|(node, heard)| self.is_up(**node, heard))
            .map(|(_, heard)| heard.said.shared_bytes)
            .fold(0, u64::saturating_add)
    }

    /// Whether a living node leads a log that needs this one.
    pub(crate) fn is_needed(&self, node: u64) -> bool {
        self.heard()
            .iter()
            .any(|(leader, heard)| self.is_up(*leader, heard) && heard.said.needs.contains(&node))
    }

    pub(super) fn listener_address(&self, node: u64, name: &str) -> Option<String> {
        self.heard().get(&node)?.said.listeners.get(name).cloned()
    }

    pub(super) fn lacks_listener(&self, node: u64, name: &str) -> bool {
        self.is(node, |heard| heard.said.node == node && !heard.said.listeners.contains_key(name))
    }

    pub(crate) fn note(&self, greeting: Greeting) {
        let mut heard = self.heard();
        let state = heard.entry(greeting.node).or_default();
        (state.said, state.at) = (greeting, Some(Instant::now()));
    }

    /// Notes that a node has said something by itself.
    pub(crate) fn note_call(&self, node: u64) {
        self.heard().entry(node).or_default().called_at = Some(Instant::now());
    }

    /// Forgets what a node has said that is no member any more.
    pub(crate) fn forget(&self, node: u64) {
        self.heard().entry(node).and_modify(|heard| heard.said = Greeting::default());
    }

    /// Whether the disk of a node that is alive is nearly full, and how much is free.
    pub(crate) fn room(&self, node: u64) -> (bool, Option<u64>) {
        let heard = self.heard();
        let alive = heard.get(&node).filter(|heard| self.is_up(node, heard));
        alive.map_or((false, None), |heard| (heard.said.is_full, heard.said.free_bytes))
    }
}

/// A connection of another node.
pub(crate) struct ConnectionGuard {
    peer_states: Arc<PeerStates>,
    node: u64,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        if let Some(heard) = self.peer_states.heard().get_mut(&self.node) {
            heard.connections -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_without_pings_lives_by_its_greetings_and_a_stale_one_shows_no_working_log() {
        let others = Arc::<PeerStates>::default();
        let _connection = others.connected(2, 7).unwrap();
        let seen = || (others.is_alive(2), others.conditions(None)[0].1.works.len());
        for _ in 0..2 {
            others.note(Greeting { node: 2, leads: [(9, 1)].into(), ..Greeting::default() });
            assert_eq!(seen(), (true, 1));
            tokio::time::advance(AWAY_AFTER).await;
            assert_eq!(seen(), (false, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_live_node_that_has_greeted_lacks_a_listener() {
        let others = Arc::<PeerStates>::default();
        let connection = others.connected(2, 7).unwrap();
        assert!(!others.lacks_listener(2, "out"));
        let of_older_node = serde_json::to_string(&Greeting { node: 2, ..Greeting::default() }).unwrap();
        assert!(!of_older_node.contains("listeners"));
        others.note(serde_json::from_str(&of_older_node).unwrap());
        assert!(others.lacks_listener(2, "out"));
        drop(connection);
        assert!(!others.lacks_listener(2, "out"));
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_process_is_a_node() {
        let others = Arc::<PeerStates>::default();
        assert!(!others.is_gone(2), "nothing is known of it yet");
        let first = others.connected(2, 7).unwrap();
        let again = others.connected(2, 7).unwrap();
        assert!(others.connected(2, 8).err().unwrap().contains("two processes are node 2"));
        drop(first);
        assert!(others.connected(2, 8).is_err(), "it has another connection");
        drop(again);
        assert!(others.is_gone(2));
        let restarted = others.connected(2, 8).unwrap();
        // Its machine has lost its power, and its connection does not know that yet.
        tokio::time::advance(AWAY_AFTER).await;
        assert!(others.connected(2, 9).is_ok());
        drop(restarted);
    }
}
