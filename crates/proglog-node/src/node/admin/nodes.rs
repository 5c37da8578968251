//! What a node says of itself and of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::Admin;
use crate::api::NodeInfo;
use crate::meta::{ClusterNode, MetaState, Topic};
use crate::node::layout::group_of;
use crate::node::membership::greeting::GREET_EVERY;
use crate::node::membership::in_sync::InSync;
use crate::node::membership::peer_states::Greeting;

/// A greeting looks at every partition. With many, answers repeat the last one for a while.
const REPEATED_FOR_EACH_PARTITION: Duration = Duration::from_millis(1);

impl Admin {
    /// All nodes of the cluster. `address` is where the client has reached this one.
    pub(crate) fn nodes(&self, address: &str) -> Vec<NodeInfo> {
        let here = self.membership.identity.id;
        let mut nodes = self.meta.read(|state| state.nodes().clone());
        // A node that is always alone is not written down.
        let itself = || ClusterNode { name: self.membership.identity.name.clone(), ..ClusterNode::default() };
        nodes.entry(here).or_insert_with(itself).contact.clients = address.to_string();
        let leader = self.meta.group().leader().map(|(leader, _)| leader);
        let room = |id| match id == here {
            true => (self.replicas.is_nearly_full(), self.replicas.free_bytes()),
            false => self.membership.peer_states.room(id),
        };
        let info = |(id, node): (u64, ClusterNode)| {
            let (is_full, free_bytes) = room(id);
            NodeInfo {
                id,
                name: node.name,
                address: node.contact.clients,
                nodes_address: node.contact.nodes,
                is_leader: leader == Some(id) && self.membership.is_alive(id),
                is_alive: self.membership.is_alive(id),
                is_ready: if id == here {
                    self.replicas.is_ready() && (self.membership.is_only_one() || !self.is_catching_up())
                } else {
                    self.membership.peer_states.is_ready(id)
                },
                is_full,
                free_bytes,
                is_leaving: node.is_leaving,
                rack: node.contact.rack,
            }
        };
        nodes.into_iter().map(info).collect()
    }

    /// Whether every log has a leader, and none of them needs this node.
    pub(crate) fn is_spare(&self, node: u64) -> bool {
        let (here, changes) = (self.membership.identity.id, self.meta.read(MetaState::changes));
        let has_said = |topic: u32, number: u32| {
            let leader = self.router.elected(topic, number);
            let group = group_of((topic, number));
            self.replicas.is_dormant((topic, number))
                || leader.is_some_and(|leader| {
                    leader.0 == here || self.membership.peer_states.has_said(leader, group, changes)
                })
        };
        let all_have = |(_, topic): (String, Topic)| (0..topic.partitions).all(|it| has_said(topic.id, it));
        let meta = self.meta.group();
        // It follows the meta log until it has left.
        let is_voter = meta.members().is_none() || meta.status().voters.contains(&node);
        !is_voter
            && self.replicas.topics().into_iter().all(all_have)
            && !self.greeting().needs.contains(&node)
            && !self.membership.peer_states.is_needed(node)
    }

    /// What this node says to others.
    pub(super) fn greeting(&self) -> Greeting {
        let here = self.membership.identity.id;
        let (all, changes) = self.meta.read(|state| {
            let all: BTreeSet<u64> = state.nodes().keys().copied().collect();
            (all, state.changes())
        });
        let (mut leads, mut in_sync, mut needs) = (BTreeMap::new(), InSync::new(), BTreeSet::new());
        let led = self.replicas.led_partitions();
        for one in &led {
            let group = group_of(one.place);
            leads.insert(group, one.term);
            in_sync.extend(one.isr(&self.replicas).map(|nodes| (group, (one.term, nodes.to_vec()))));
            needs.extend(one.partition.group().members().unwrap_or_else(|| all.clone()));
        }
        self.membership.hear_in_sync(in_sync.clone());
        let greeting = Greeting {
            node: here,
            contacts: self.membership.peers.as_ref().map(|peers| peers.contacts()).unwrap_or_default(),
            leads,
            in_sync: Some(in_sync),
            is_ready: self.replicas.is_ready(),
            is_full: self.replicas.is_nearly_full(),
            free_bytes: self.replicas.free_bytes(),
            needs,
            changes,
            has_left: false,
            system_ms: None,
            listeners: self.membership.listeners.clone(),
            serves_as_follower: self.defaults().fetch_from_follower,
            shared_bytes: self.replicas.shared_bytes(),
            ticks: self.local_groups.ledger.ticks(),
            condition: Some(self.condition(&led)),
        };
        *lock(&self.last_greeting) = Some((Instant::now(), greeting.clone()));
        greeting
    }

    /// Hears what another node says, and answers the same.
    pub(crate) fn greeted(&self, greeting: Greeting) -> Greeting {
        let node = greeting.node;
        let (is_removed, is_newer) =
            self.meta.read(|state| (state.has_removed(node), state.has_skipped_node(node)));
        // A node that joined after this directory's backup may have the only current data, so it is never told to leave.
        let has_left = is_removed && !is_newer;
        if is_newer && self.membership.is_only_one() {
            self.membership.wrong_cluster.get_or_init(|| {
                format!(
                    "this directory is from before node {node} joined, and that node still runs; join the cluster with an empty \
                     directory, or stop the other nodes to continue from this one"
                )
            });
        }
        if !is_removed {
            self.membership.hear(greeting);
            self.membership.peer_states.note_call(node);
        }
        let time = GREET_EVERY.min(REPEATED_FOR_EACH_PARTITION * self.replicas.partitions.count() as u32);
        let recent = lock(&self.last_greeting).as_ref().filter(|(at, _)| at.elapsed() < time).cloned();
        let own = recent.map_or_else(|| self.greeting(), |(_, own)| own);
        let system_ms = Some(self.membership.clock.system_ms());
        Greeting { has_left, system_ms, ticks: self.local_groups.ledger.ticks(), ..own }
    }

    /// Greets the other nodes once. `join` are addresses where some of them may be.
    pub(crate) async fn greet_all(self: &Arc<Self>, join: &[String]) {
        let admin = Arc::clone(self);
        self.membership.greet_with(move || admin.greeting(), join).await;
    }
}
