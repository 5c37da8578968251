//! The other nodes of a cluster, by their numbers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::hello::{Hello, Lane};
use super::link::Link;
use super::net::Net;

/// What a node says of itself. Each start may say something else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// Where other nodes reach it: host and port.
    pub nodes: String,
    /// Where clients do.
    pub clients: String,
    /// Where it stands. Replicas lie in different racks, if they can.
    pub rack: String,
    /// The newest formats that it understands.
    pub level: u32,
    /// When the node began to say so, in milliseconds since 1970. The latest word counts.
    pub since_ms: u64,
}

/// Where the other nodes are, and the connections to them. All logs of a node share these.
pub struct Peers {
    net: Arc<dyn Net>,
    cluster: String,
    node: u64,
    /// Another number each time that this node starts.
    incarnation: u64,
    known: Mutex<Known>,
    /// The thread that carries the shared connections, whoever uses them first.
    thread: Option<Handle>,
}

#[derive(Default)]
struct Known {
    contacts: BTreeMap<u64, Contact>,
    links: BTreeMap<(u64, Lane), Arc<Link>>,
}

impl Peers {
    /// Nobody is known at first. `incarnation` is a random number.
    pub fn new(net: Arc<dyn Net>, cluster: &str, node: u64, incarnation: u64) -> Peers {
        Peers {
            net,
            cluster: cluster.to_string(),
            node,
            incarnation,
            known: Mutex::default(),
            thread: Handle::try_current().ok(),
        }
    }

    /// The same node, which knows nobody yet and makes connections of its own.
    pub(crate) fn without_links(&self) -> Peers {
        Peers::new(Arc::clone(&self.net), &self.cluster, self.node, self.incarnation)
    }

    /// The number of this node.
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Notes where a node is, unless something newer is known. It may come back under another address.
    #[doc(hidden)]
    pub fn learn(&self, node: u64, contact: Contact) {
        let mut known = lock(&self.known);
        match known.contacts.get_mut(&node) {
            Some(present) if node == self.node => {
                // Others remember an earlier life of this node whose clock was ahead.
                if contact.since_ms >= present.since_ms && contact != *present {
                    present.since_ms = contact.since_ms + 1;
                }
            }
            Some(present) if contact.since_ms <= present.since_ms => {}
            present => {
                if present.is_none_or(|present| present.nodes != contact.nodes) {
                    known.links.retain(|(to, _), _| *to != node);
                }
                known.contacts.insert(node, contact);
            }
        }
    }

    /// Forgets a node that has left the cluster.
    pub fn forget(&self, node: u64) {
        let mut known = lock(&self.known);
        known.contacts.remove(&node);
        known.links.retain(|(to, _), _| *to != node);
    }

    /// Where all nodes are that are known, this one among them.
    #[doc(hidden)]
    pub fn contacts(&self) -> BTreeMap<u64, Contact> {
        lock(&self.known).contacts.clone()
    }

    /// All nodes that are known but for this one.
    #[doc(hidden)]
    pub fn others(&self) -> impl Iterator<Item = u64> {
        self.contacts().into_keys().filter(|node| *node != self.node)
    }

    /// The connection to a node. `None` if nobody knows where it is.
    #[doc(hidden)]
    pub fn link(&self, to: u64, lane: Lane) -> Option<Arc<Link>> {
        let Known { contacts, links } = &mut *lock(&self.known);
        let address = &contacts.get(&to)?.nodes;
        let new = || Arc::new(self.link_at(address.clone(), to, lane).on_thread(self.thread.clone()));
        Some(Arc::clone(links.entry((to, lane)).or_insert_with(new)))
    }

    /// A connection to an address, whichever node is there if `to` is 0.
    #[doc(hidden)]
    pub fn link_at(&self, address: String, to: u64, lane: Lane) -> Link {
        let hello =
            Hello { cluster: self.cluster.clone(), from: self.node, to, incarnation: self.incarnation, lane };
        Link::new(Arc::clone(&self.net), address, hello)
    }
}
