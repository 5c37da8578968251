//! The table of nodes.

use std::collections::BTreeMap;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_replication::cluster::Contact;

use super::answer::Refused;
use super::lists::{put_list, put_text, take_list};

/// The first node of a cluster.
pub(crate) const FIRST_NODE: u64 = 1;

/// A node of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterNode {
    /// A number that it chose when it joined.
    pub key: u64,
    /// Its name, which no other node has.
    pub name: String,
    /// What it says of itself.
    pub contact: Contact,
    /// It gives up what it has, and is removed after that.
    pub is_leaving: bool,
    /// It has not been heard of lately, so it gets nothing new.
    pub is_away: bool,
}

impl ClusterNode {
    pub(super) fn encode(&self, out: &mut FieldWriter) {
        let Contact { nodes, clients, rack, level, since_ms } = &self.contact;
        out.put_u64(self.key);
        [&self.name, rack, nodes, clients].into_iter().for_each(|text| put_text(out, text));
        out.put_u64(*since_ms);
        out.put_u32(*level);
        out.put_u32(self.is_leaving.into());
        out.put_u32(self.is_away.into());
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Self, StateFault> {
        Ok(ClusterNode {
            key: fields.u64("key of a node")?,
            name: fields.string("node name")?,
            contact: Contact {
                rack: fields.string("rack")?,
                nodes: fields.string("address for nodes")?,
                clients: fields.string("address for clients")?,
                since_ms: fields.u64("time of an address")?,
                level: fields.u32("level of a node")?,
            },
            is_leaving: fields.truth("whether a node leaves")?,
            is_away: fields.truth("whether a node is away")?,
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Nodes {
    pub(super) by_id: BTreeMap<u64, ClusterNode>,
    pub(super) next_id: u64,
    /// Ranges of ids that were skipped after a rollback, each without its end. A lost history may have given them out.
    pub(super) skipped: Vec<(u64, u64)>,
}

impl Nodes {
    pub(super) fn skip_ids(&mut self, first: u64, count: u64) {
        self.next_id = first + count;
        match self.skipped.last_mut() {
            Some((_, end)) if *end == first => *end = self.next_id,
            _ => self.skipped.push((first, self.next_id)),
        }
    }

    pub(super) fn add(&mut self, is_named: bool, mut node: ClusterNode) -> Result<u64, Refused> {
        let id = self.next_id.max(FIRST_NODE + 1);
        if let Some((other, _)) = self.by_id.iter().find(|(_, known)| known.name == node.name) {
            if is_named {
                return Err(Refused::NodeName { name: node.name, id: *other });
            }
            // Several on one machine are called after it.
            node.name = format!("{}-{id}", node.name);
        }
        self.next_id = id + 1;
        self.by_id.insert(id, node);
        Ok(id)
    }

    /// Returns whether anything is new.
    pub(super) fn set(&mut self, id: u64, node: ClusterNode) -> Result<bool, Refused> {
        let is_first = id == FIRST_NODE && self.by_id.is_empty();
        if !is_first && !self.by_id.contains_key(&id) {
            return Err(Refused::NoNode(id.to_string()));
        }
        if node.is_leaving && !self.has_other_node(id) {
            return Err(Refused::LastNode(id));
        }
        // The writer of an address may not know yet that the node leaves.
        let is_leaving = node.is_leaving || self.by_id.get(&id).is_some_and(|node| node.is_leaving);
        let node = ClusterNode { is_leaving, ..node };
        Ok(self.by_id.insert(id, node.clone()) != Some(node))
    }

    pub(super) fn remove(&mut self, id: u64) -> Result<(), Refused> {
        if !self.by_id.contains_key(&id) {
            return Err(Refused::NoNode(id.to_string()));
        }
        if !self.has_other_node(id) {
            return Err(Refused::LastNode(id));
        }
        self.by_id.remove(&id);
        Ok(())
    }

    pub(super) fn stays(&self, id: u64) -> bool {
        self.by_id.get(&id).is_some_and(|node| !node.is_leaving)
    }

    /// Whether there is a node beside this one that stays.
    fn has_other_node(&self, id: u64) -> bool {
        self.by_id.iter().any(|(other, node)| *other != id && !node.is_leaving)
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        put_list(out, &self.by_id, |out, (id, node)| {
            out.put_u64(*id);
            node.encode(out);
        });
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>, next_id: u64) -> Result<Nodes, StateFault> {
        let nodes =
            take_list(fields, "nodes", |fields| Ok((fields.u64("node id")?, ClusterNode::decode(fields)?)))?;
        Ok(Nodes { by_id: nodes.into_iter().collect(), next_id, skipped: Vec::new() })
    }
}
