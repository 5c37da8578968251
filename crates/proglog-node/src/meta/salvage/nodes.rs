//! Replays the table of nodes across gaps. Node ids come from the saved contacts.

use proglog_replication::cluster::Contact;

use super::entry::Entry;
use super::evidence::Evidence;
use crate::meta::command::MetaCommand;
use crate::meta::limits::LEVEL;
use crate::meta::nodes::{ClusterNode, FIRST_NODE};
use crate::meta::state::MetaState;

fn insert(state: &mut MetaState, id: u64, node: ClusterNode) {
    state.nodes.by_id.insert(id, node);
    state.nodes.next_id = state.nodes.next_id.max(id + 1);
    state.note_change();
}

/// Adds this node if it is missing. The first node of a cluster adds itself when it starts.
pub(super) fn add_own(state: &mut MetaState, evidence: &Evidence<'_>) {
    let Evidence { node_id, node_name, contacts, .. } = evidence;
    if !state.nodes().contains_key(node_id) && (*node_id != FIRST_NODE || contacts.len() > 1) {
        let contact =
            contacts.get(node_id).cloned().unwrap_or(Contact { level: LEVEL, ..Contact::default() });
        insert(
            state,
            *node_id,
            ClusterNode { name: node_name.to_string(), contact, ..ClusterNode::default() },
        );
    }
}

/// Replays an entry if it adds a node, and returns whether it does. A node without a contact has left since.
pub(super) fn replay(state: &mut MetaState, entry: &Entry, evidence: &Evidence<'_>) -> bool {
    let Some(MetaCommand::AddNode { node, .. }) = entry.command() else { return false };
    let found = evidence.contacts.iter().find(|(_, contact)| contact.nodes == node.contact.nodes);
    if let Some((id, _)) = found.filter(|(id, _)| !state.nodes().contains_key(id)) {
        let is_taken = state.nodes().values().any(|known| known.name == node.name);
        let name = if is_taken { format!("{}-{id}", node.name) } else { node.name.clone() };
        insert(state, *id, ClusterNode { name, ..node.clone() });
    }
    true
}

/// Removes the nodes whose removal was lost.
pub(super) fn finish(state: &mut MetaState, evidence: &Evidence<'_>) {
    let Some((last, _)) = evidence.contacts.last_key_value() else { return };
    state.nodes.by_id.retain(|id, _| *id == evidence.node_id || evidence.contacts.contains_key(id));
    state.nodes.next_id = state.nodes.next_id.max(last + 1);
}
