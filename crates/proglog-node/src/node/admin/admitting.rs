//! How a cluster takes a node in, also in place of one that has lost its directory.

use super::Admin;
use super::topics::TopicFault;
use crate::meta::{ClusterNode, MetaAnswer, MetaCommand};
use crate::node::membership::joining::refusal;
use crate::node::rpc::messages::{Joined, Joining};

impl Admin {
    /// Takes a new node into the cluster. `None` if it should ask again.
    pub(crate) async fn take_in(&self, joining: Joining) -> Option<Result<Joined, String>> {
        let _no_records_leave = self.membership.admitting.lock().await;
        if let Err(reason) = self.replicas.check_store_of_new_node(joining.has_store)? {
            return Some(Err(reason));
        }
        if let Err(reason) = self.remove_former(&joining).await? {
            return Some(Err(reason));
        }
        let key = joining.key;
        let (is_named, node) = joining.into_node();
        let id = match self.meta.write(&MetaCommand::AddNode { is_named, node }).await {
            Ok(MetaAnswer::Node(id)) => id,
            Ok(_) => return None,
            Err(error) => return refusal(&error).map(Err),
        };
        let known = self.meta.read(|state| state.nodes().get(&id).cloned());
        let name = known.filter(|node| node.key == key)?.name;
        tracing::info!(node = id, name, "a node joins the cluster");
        let contacts = self.membership.peers.as_ref()?.contacts();
        Some(Ok(Joined { id, name, cluster_id: self.membership.identity.cluster_id.clone(), contacts }))
    }

    /// Removes the member that this node was before it lost its directory, if every log can do without that.
    async fn remove_former(&self, joining: &Joining) -> Option<Result<(), String>> {
        let nodes = self.meta.read(|state| state.nodes().clone());
        if nodes.values().any(|known| known.key == joining.key) {
            return Some(Ok(()));
        }
        let is_at_its_address = |known: &ClusterNode| known.contact.nodes == joining.contact.nodes;
        let former = nodes.iter().find(|(id, known)| match joining.is_named {
            true => {
                known.name == joining.name && (is_at_its_address(known) || !self.membership.is_alive(**id))
            }
            false => {
                is_at_its_address(known)
                    && [joining.name.clone(), format!("{}-{id}", joining.name)].contains(&known.name)
            }
        });
        let Some((&id, known)) = former else {
            let other = joining.missed_as.and_then(|id| nodes.get(&id));
            return Some(other.map_or(Ok(()), |other| Err(format!("that node is called {:?}", other.name))));
        };
        // Only the leader's word shows that a node at another address is not merely unknown to this one.
        if self.membership.is_alive(id) || !known.is_away && !is_at_its_address(known) {
            return None;
        }
        if let Some(needed) = self.needing(id).await {
            let is_for_good = needed.replicas.len() < 3;
            let fault = TopicFault::of_needed(known.name.clone(), needed);
            // Without the advice of the fault: an election may be all that is needed.
            tracing::warn!(
                node = known.name,
                "a node has lost its directory, and can come back once every log has a leader"
            );
            return is_for_good.then(|| Err(format!("this node has lost its directory, and {fault}")));
        }
        self.meta.write(&MetaCommand::RemoveNode { id }).await.ok()?;
        tracing::warn!(
            node = known.name,
            id,
            "a node has lost its directory, and comes back as a new member"
        );
        Some(Ok(()))
    }
}
