//! Who this node is, which others there are, and how they are asked.

mod clock_skew;
pub(super) mod contacts;
pub(super) mod greeting;
pub(super) mod identity;
pub(super) mod in_sync;
pub(super) mod joining;
mod listeners;
pub(super) mod peer_states;
mod questions;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use lsfs::Env;
use proglog_replication::cluster::{Contact, Peers};
use proglog_replication::raft::LocalGroups;
use tokio::sync::Notify;

use crate::meta::{MetaLog, MetaState};
use crate::node::clock::ClusterClock;
use crate::node::rpc::client::RpcClient;
use identity::Identity;
use in_sync::HeardInSync;
use peer_states::PeerStates;

/// So many nodes vote in the meta log. The others follow it.
pub const META_VOTERS: usize = 5;

pub struct Membership {
    pub(super) env: Env,
    /// The runtime of `env`.
    pub(super) clock: Arc<ClusterClock>,
    pub(super) dir: PathBuf,
    pub(super) meta: Arc<MetaLog>,
    pub(super) local_groups: Arc<LocalGroups>,
    pub(super) identity: Identity,
    /// The way to the other nodes. `None` for a node that is always alone.
    pub(super) peers: Option<Arc<Peers>>,
    pub(super) rpc: RpcClient,
    pub(super) peer_states: Arc<PeerStates>,
    /// The others are greeted now, and not only when it is time.
    pub(super) greets_early: Notify,
    heard_in_sync: HeardInSync,
    /// The advertised addresses of its named listeners.
    pub(super) listeners: BTreeMap<String, String>,
    /// The addresses that were saved last. It is locked during a save.
    noted_contacts: Arc<tokio::sync::Mutex<BTreeMap<u64, Contact>>>,
    /// How many rounds of `hear_all_together` have begun; and the last that has ended, with its outcome.
    hearing: (AtomicU64, tokio::sync::Mutex<(u64, bool)>),
    /// Held while a node is taken in, and while records leave this one for a store that only it reaches.
    pub(super) admitting: tokio::sync::Mutex<()>,
    /// [`MetaState::changes`] of the leader when this node started; `MAX` until it has heard that. Before it knows them, it makes no logs:
    /// they may have been begun, and lost here.
    pub(super) changes_at_start: AtomicU64,
    /// Its meta log did not name it when it started, or had lost entries, so what it has heard since may be of long ago.
    pub(super) is_new_member: bool,
    /// It is not in the cluster any more.
    pub(super) has_left: AtomicBool,
    /// It has begun its cluster in this process.
    pub(super) has_begun_cluster: bool,
    /// Why it should be in another cluster than it is.
    pub(super) wrong_cluster: OnceLock<String>,
}

impl Membership {
    pub(super) fn new(
        (env, clock): (Env, Arc<ClusterClock>),
        dir: PathBuf,
        identity: Identity,
        has_begun_cluster: bool,
        meta: Arc<MetaLog>,
        peers: Option<Arc<Peers>>,
        local_groups: Arc<LocalGroups>,
    ) -> Membership {
        Membership {
            is_new_member: meta.read(|state| !state.nodes().contains_key(&identity.id))
                || meta.group().promised().is_damaged(),
            changes_at_start: AtomicU64::new(if meta.group().is_alone() { 0 } else { u64::MAX }),
            peer_states: Arc::new(PeerStates::new(Arc::clone(&local_groups))),
            env,
            clock,
            dir,
            meta,
            local_groups,
            identity,
            rpc: RpcClient::new(peers.clone()),
            peers,
            greets_early: Notify::new(),
            heard_in_sync: HeardInSync::default(),
            listeners: BTreeMap::new(),
            noted_contacts: Arc::default(),
            hearing: Default::default(),
            admitting: tokio::sync::Mutex::default(),
            has_left: AtomicBool::new(false),
            has_begun_cluster,
            wrong_cluster: OnceLock::new(),
        }
    }

    /// Notes where the nodes are that the meta log knows, and forgets those that it does not know any more.
    pub(super) fn learn_nodes(&self) {
        let Some(peers) = &self.peers else { return };
        let nodes = self.meta.read(|state| state.nodes().clone());
        // A log that is being filled does not know the newest ones yet.
        for id in peers.contacts().into_keys().filter(|id| self.meta.read(|state| state.has_removed(*id))) {
            peers.forget(id);
            self.peer_states.forget(id);
        }
        nodes.into_iter().for_each(|(id, node)| peers.learn(id, node.contact));
        self.update_clock_voters();
    }

    /// Whether nobody else has what this node has written.
    pub fn is_only_one(&self) -> bool {
        self.meta.read(|state| state.nodes().len() <= 1)
    }

    /// Whether the state has all that the cluster knew when this node started.
    pub fn has_caught_up(&self, state: &MetaState) -> bool {
        state.changes() >= self.changes_at_start.load(Ordering::Relaxed)
    }

    /// Whether a node can be reached, as far as this one knows.
    pub fn is_alive(&self, node: u64) -> bool {
        node == self.identity.id || self.peer_states.is_alive(node)
    }

    /// Identifies the process of a live node. It changes when another node restarts.
    pub(super) fn incarnation(&self, node: u64) -> Option<u64> {
        if node == self.identity.id { Some(0) } else { self.peer_states.incarnation(node) }
    }

    /// The other nodes, but for those that are dead.
    pub fn others_known(&self) -> Vec<(u64, Contact)> {
        let contacts = self.peers.as_ref().map(|peers| peers.contacts()).unwrap_or_default();
        contacts.into_iter().filter(|(id, _)| self.peer_states.is_known(*id)).collect()
    }

    /// How many requests to other nodes have failed, by request and cause.
    pub fn rpc_failures(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.rpc.failures()
    }

    /// The rack of this node; empty if it has none.
    pub fn rack(&self) -> String {
        let own = self.peers.as_ref().and_then(|peers| peers.contacts().remove(&self.identity.id));
        own.unwrap_or_default().rack
    }

    /// What a node is called; its number if nobody knows.
    pub fn name_of(&self, node: u64) -> String {
        let known = self.meta.read(|state| state.nodes().get(&node).map(|known| known.name.clone()));
        known.unwrap_or_else(|| node.to_string())
    }
}
