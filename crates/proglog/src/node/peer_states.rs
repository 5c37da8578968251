//! What a node knows of the others: where they are, who lives, and which logs they lead.
//!
//! Each node greets every other one each second. It says where nodes are, as far as it knows, and hears the same. So a node that comes
//! back under another address is found as soon as it reaches one of them, or one of them reaches it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use lsfs::{Env, FinalData, FinalDataOptions};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::health::Condition;
use super::in_sync::InSync;
use super::partitions::group_of;
use super::questions::GREET;
use super::{CONTACTS_DIR, META_GROUP, Node};
use crate::api::NodeInfo;
use crate::cluster::{Contact, Lane, Link, LinkError};
use crate::meta::{ClusterNode, MetaState, Topic};
use crate::raft::Ticks;
use crate::threads::blocking;

/// How often the others are greeted.
const GREET_EVERY: Duration = Duration::from_secs(1);
/// A node that was not heard of for this long is away.
const AWAY_AFTER: Duration = Duration::from_secs(5);
/// Clients are told of a dead node for this long after it was heard of last. Some stumble when the leader that they wait for vanishes.
const GONE_AFTER: Duration = Duration::from_secs(3);

/// What nodes say when they greet each other.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// Who says it.
    node: u64,
    /// Where nodes are, as far as it knows.
    pub(super) contacts: BTreeMap<u64, Contact>,
    /// The logs that it leads, and in which terms.
    leads: BTreeMap<u64, u64>,
    /// Who has their records. Nodes of level 3 do not say it.
    in_sync: Option<InSync>,
    /// Whether it has everything that it should have, so that it can take another one's place.
    is_ready: bool,
    /// Whether its disk is nearly full.
    is_full: bool,
    free_bytes: Option<u64>,
    /// The nodes that the logs need which it leads.
    needs: BTreeSet<u64>,
    /// How many changes of topics and nodes it knows.
    changes: u64,
    /// The node that hears this was taken out of the cluster.
    has_left: bool,
    /// What it remembers of each other node. Nodes below level 5 say neither this nor their condition.
    #[serde(default)]
    ticks: BTreeMap<u64, Ticks>,
    condition: Option<Condition>,
}

/// What was heard of the other nodes.
#[derive(Default)]
pub(super) struct PeerStates(Mutex<BTreeMap<u64, PeerState>>);

#[derive(Default)]
struct PeerState {
    /// The number that its process has chosen.
    incarnation: u64,
    /// Connections that it has to this node. A process that ends loses them at once.
    connections: usize,
    /// The last that it has said, and when.
    said: Greeting,
    at: Option<Instant>,
    /// When it last said something by itself.
    called_at: Option<Instant>,
}

impl PeerState {
    fn is_alive(&self) -> bool {
        self.connections > 0 && self.at.is_some_and(|at| at.elapsed() < AWAY_AFTER)
    }
}

impl PeerStates {
    fn heard(&self) -> MutexGuard<'_, BTreeMap<u64, PeerState>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The node that leads a log, and the term, if one says so.
    pub(super) fn leader(&self, group: u64) -> Option<(u64, u64)> {
        let heard = self.heard();
        let leaders = heard.iter().filter_map(|(node, heard)| Some((*node, *heard.said.leads.get(&group)?)));
        leaders.max_by_key(|(_, term)| *term)
    }

    /// Notes a new connection of a node, until that is dropped.
    ///
    /// # Errors
    /// If another process is this node already.
    pub(super) fn connected(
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
        let now = Some(Instant::now());
        (heard.incarnation, heard.connections, heard.at, heard.called_at) =
            (incarnation, heard.connections + 1, now, now);
        Ok(ConnectionGuard { peer_states: Arc::clone(self), node })
    }

    /// Whether a node is alive, and something is so of what it said.
    fn is(&self, node: u64, so: impl FnOnce(&PeerState) -> bool) -> bool {
        self.heard().get(&node).filter(|heard| heard.is_alive()).is_some_and(so)
    }

    /// Whether a node is there, or was a moment ago.
    fn is_known(&self, node: u64) -> bool {
        let is_recent = |heard: &PeerState| heard.at.is_some_and(|at| at.elapsed() < GONE_AFTER);
        self.heard().get(&node).is_some_and(|heard| heard.is_alive() || is_recent(heard))
    }

    /// Whether a living node has said anything yet.
    pub(super) fn has_greeted(&self, node: u64) -> bool {
        self.is(node, |heard| heard.said.node == node)
    }

    /// Whether a node is there and was heard of lately.
    pub(super) fn is_alive(&self, node: u64) -> bool {
        self.is(node, |_| true)
    }

    /// Whether a node has called this process, and is not there any more. One that has not called yet may well be there.
    pub(super) fn is_gone(&self, node: u64) -> bool {
        self.heard().get(&node).is_some_and(|heard| heard.called_at.is_some() && !heard.is_alive())
    }

    /// Whether a living node says that it leads this log in this term, and knows at least so many changes.
    fn has_said(&self, (node, term): (u64, u64), group: u64, changes: u64) -> bool {
        self.is(node, |heard| heard.said.leads.get(&group) == Some(&term) && heard.said.changes >= changes)
    }

    /// Whether a node is alive and can take another one's place.
    pub(super) fn is_ready(&self, node: u64) -> bool {
        self.is(node, |heard| heard.said.is_ready)
    }

    /// The same, and its disk keeps up.
    pub(super) fn should_lead(&self, node: u64) -> bool {
        self.is(node, |heard| {
            heard.said.is_ready && !heard.said.condition.as_ref().is_some_and(|it| it.has_stalled)
        })
    }

    /// The last that each node has said of its health.
    pub(super) fn conditions(&self, meta_leader: Option<u64>) -> Vec<(u64, Condition)> {
        let of_node = |(node, PeerState { said, .. }): (&u64, &PeerState)| {
            let leads = said.leads.keys().copied().chain((meta_leader == Some(*node)).then_some(META_GROUP));
            (*node, said.condition.clone().unwrap_or_else(|| Condition::of_older_node(leads)))
        };
        self.heard().iter().map(of_node).collect()
    }

    /// Forgets what a node has said that is no member any more.
    pub(super) fn forget(&self, node: u64) {
        self.heard().entry(node).and_modify(|heard| heard.said = Greeting::default());
    }

    /// Whether the disk of a node that is alive is nearly full, and how much is free.
    fn room(&self, node: u64) -> (bool, Option<u64>) {
        let heard = self.heard();
        let alive = heard.get(&node).filter(|heard| heard.is_alive());
        alive.map_or((false, None), |heard| (heard.said.is_full, heard.said.free_bytes))
    }
}

/// Where the nodes of the cluster were last. A node that cannot read it finds them when they call.
pub(super) fn read_contacts(env: &Env, dir: &Path) -> BTreeMap<u64, Contact> {
    let saved = FinalData::read_in(env.clone(), dir.join(CONTACTS_DIR)).ok().flatten();
    saved.and_then(|saved| serde_json::from_slice(&saved.bytes).ok()).unwrap_or_default()
}

fn save_contacts(env: &Env, dir: &Path, contacts: &BTreeMap<u64, Contact>) -> lsfs::Result<()> {
    if read_contacts(env, dir) == *contacts {
        return Ok(());
    }
    let file = FinalData::open_in(env.clone(), dir.join(CONTACTS_DIR), FinalDataOptions::default())?;
    file.set(&serde_json::to_vec(contacts).expect("it has only text and numbers"))?;
    file.close()
}

/// A connection of another node.
pub(super) struct ConnectionGuard {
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

impl Node {
    /// Whether a node can be reached, as far as this one knows.
    pub(crate) fn is_alive(&self, node: u64) -> bool {
        node == self.identity.id || self.peer_states.is_alive(node)
    }

    /// The other nodes, but for those that are dead.
    pub(crate) fn others_known(&self) -> Vec<(u64, Contact)> {
        let contacts = self.peers.as_ref().map(|peers| peers.contacts()).unwrap_or_default();
        contacts.into_iter().filter(|(id, _)| self.peer_states.is_known(*id)).collect()
    }

    /// The rack of this node; empty if it has none.
    pub(crate) fn rack(&self) -> String {
        let own = self.peers.as_ref().and_then(|peers| peers.contacts().remove(&self.identity.id));
        own.unwrap_or_default().rack
    }

    /// All nodes of the cluster. `address` is where the client has reached this one.
    pub fn nodes(&self, address: &str) -> Vec<NodeInfo> {
        let here = self.identity.id;
        let mut nodes = self.meta.read(|state| state.nodes().clone());
        // A node that is always alone is not written down.
        let itself = || ClusterNode { name: self.identity.name.clone(), ..ClusterNode::default() };
        nodes.entry(here).or_insert_with(itself).contact.clients = address.to_string();
        let leader = self.meta.group().leader().map(|(leader, _)| leader);
        let room = |id| match id == here {
            true => (self.is_nearly_full(), self.free_bytes()),
            false => self.peer_states.room(id),
        };
        let info = |(id, node): (u64, ClusterNode)| {
            let (is_full, free_bytes) = room(id);
            NodeInfo {
                id,
                name: node.name,
                address: node.contact.clients,
                nodes_address: node.contact.nodes,
                is_leader: leader == Some(id) && self.is_alive(id),
                is_alive: self.is_alive(id),
                is_ready: if id == here { self.is_ready() } else { self.peer_states.is_ready(id) },
                is_full,
                free_bytes,
                is_leaving: node.is_leaving,
                rack: node.contact.rack,
            }
        };
        nodes.into_iter().map(info).collect()
    }

    /// Notes where the nodes are, for a start with a damaged meta log.
    pub(super) async fn note_contacts(&self) {
        let Some(peers) = &self.peers else { return };
        let (env, dir, contacts) = (self.env.clone(), self.dir.clone(), peers.contacts());
        if let Err(error) = blocking(move || save_contacts(&env, &dir, &contacts)).await {
            tracing::warn!(%error, "the addresses of the other nodes were not written down");
        }
    }

    /// Whether every log has a leader, and none of them needs this node.
    pub(super) fn is_spare(&self, node: u64) -> bool {
        let (here, changes) = (self.identity.id, self.meta.read(MetaState::changes));
        let has_said = |topic: u32, number: u32| {
            let leader = self.leader_of(topic, number);
            let group = group_of((topic, number));
            leader.is_some_and(|leader| leader.0 == here || self.peer_states.has_said(leader, group, changes))
        };
        let all_have = |(_, topic): (String, Topic)| (0..topic.partitions).all(|it| has_said(topic.id, it));
        let meta = self.meta.group();
        // It follows the meta log until it has left.
        let is_voter = meta.members().is_none() || meta.status().voters.contains(&node);
        !is_voter
            && self.topics().into_iter().all(all_have)
            && !self.greeting().needs.contains(&node)
            && !self
                .peer_states
                .heard()
                .values()
                .any(|heard| heard.is_alive() && heard.said.needs.contains(&node))
    }

    /// What this node says to others.
    fn greeting(&self) -> Greeting {
        let here = self.identity.id;
        let (all, changes) = self.meta.read(|state| {
            let all: BTreeSet<u64> = state.nodes().keys().copied().collect();
            (all, state.changes())
        });
        let (mut leads, mut in_sync, mut needs) = (BTreeMap::new(), InSync::new(), BTreeSet::new());
        for (place, partition) in self.partitions.all() {
            if let Ok(term) = partition.group().leading_term() {
                leads.insert(group_of(place), term);
                in_sync.extend(self.in_sync_here(&partition).map(|nodes| (group_of(place), (term, nodes))));
                needs.extend(partition.group().members().unwrap_or_else(|| all.clone()));
            }
        }
        self.hear_in_sync(in_sync.clone());
        Greeting {
            node: here,
            contacts: self.peers.as_ref().map(|peers| peers.contacts()).unwrap_or_default(),
            leads,
            in_sync: Some(in_sync),
            is_ready: self.is_ready(),
            is_full: self.is_nearly_full(),
            free_bytes: self.free_bytes(),
            needs,
            changes,
            has_left: false,
            ticks: self.local_groups.ledger.ticks(),
            condition: Some(self.condition()),
        }
    }

    /// Hears what another node says, and answers the same.
    pub(super) fn greeted(&self, greeting: Greeting) -> Greeting {
        let has_left = self.meta.read(|state| state.has_removed(greeting.node));
        if !has_left {
            let node = greeting.node;
            self.hear(greeting);
            self.peer_states.heard().entry(node).or_default().called_at = Some(Instant::now());
        }
        Greeting { has_left, ..self.greeting() }
    }

    fn hear(&self, mut greeting: Greeting) {
        if greeting.has_left {
            self.has_left.store(true, Ordering::Relaxed);
        }
        let Some(peers) = &self.peers else { return };
        let is_member = |id: &u64| !self.meta.read(|state| state.has_removed(*id));
        // Others may still know nodes that are gone.
        let contacts = std::mem::take(&mut greeting.contacts).into_iter().filter(|(id, _)| is_member(id));
        contacts.for_each(|(id, contact)| peers.learn(id, contact));
        if greeting.node != self.identity.id {
            self.local_groups
                .ledger
                .meet(greeting.node, greeting.ticks.remove(&self.identity.id).unwrap_or_default());
            let all_members = || {
                greeting
                    .leads
                    .iter()
                    .map(|(group, term)| (*group, (*term, greeting.needs.iter().copied().collect())))
                    .collect()
            };
            self.hear_in_sync(greeting.in_sync.take().unwrap_or_else(all_members));
            let mut heard = self.peer_states.heard();
            let state = heard.entry(greeting.node).or_default();
            (state.said, state.at) = (greeting, Some(Instant::now()));
        }
    }

    async fn greet(&self, link: &Link, greeting: &[u8]) -> Result<(), LinkError> {
        let answer = link.ask(GREET, 0, bytes::Bytes::copy_from_slice(greeting).into()).await?.wait().await?;
        match serde_json::from_slice(&answer) {
            Ok(greeting) => self.hear(greeting),
            Err(error) => tracing::warn!(%error, "another node greets in words that nobody understands"),
        }
        Ok(())
    }

    /// Greets the other nodes once. `join` are addresses where some of them may be.
    pub(super) async fn greet_all(&self, join: &[String]) {
        let Some(peers) = &self.peers else { return };
        let greeting = serde_json::to_vec(&self.greeting()).expect("it has only text and numbers");
        let contacts = peers.contacts();
        let known = contacts.keys().filter(|id| **id != self.identity.id);
        let mut links: Vec<Arc<Link>> = known.filter_map(|id| peers.link(*id, Lane::Votes)).collect();
        // Those that are known are greeted already.
        let strangers = join.iter().filter(|address| contacts.values().all(|known| known.nodes != **address));
        links.extend(strangers.map(|address| Arc::new(peers.link_at(address.clone(), 0, Lane::Votes))));
        let greetings = links.iter().map(|link| timeout(GREET_EVERY, self.greet(link, &greeting)));
        // Those that do not answer are greeted again.
        for greeted in join_all(greetings).await {
            if let Ok(Err(LinkError::OtherCluster { address, .. })) = greeted
                && join.contains(&address)
                && self.is_only_one()
            {
                // It was started before without an address to join, and takes records that nobody else has.
                let _known = self.wrong_cluster.set(format!(
                        "{} belongs to a cluster of its own, and {address} to another one. To join that, start with an empty directory; to \
                         keep this one, leave --start-join-addrs out",
                        self.dir.display()
                    ));
            }
        }
    }
}

/// Greets the other nodes as long as this one is open.
pub(super) async fn keep_greeting(node: Weak<Node>, join: Vec<String>) {
    while let Some(node) = node.upgrade() {
        node.greet_all(&join).await;
        let early = Arc::clone(&node.greets_early);
        drop(node);
        let _in_time = timeout(GREET_EVERY, early.notified()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
