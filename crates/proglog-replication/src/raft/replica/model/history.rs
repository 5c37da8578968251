//! What the cluster has decided so far, and Raft's safety properties.

use std::collections::BTreeMap;

use super::disk::Disk;
use crate::raft::entry::Entry;
use crate::raft::replica::Replica;

/// The error describes a violation of safety.
pub(super) type Verdict = Result<(), String>;

#[derive(Default)]
pub(super) struct History {
    pub(super) committed: Vec<Entry>,
    /// The term in which each entry was committed.
    commit_terms: Vec<u64>,
    leaders: BTreeMap<u64, u64>,
}

impl History {
    pub(super) fn observe(&mut self, replica: &Replica, disk: &Disk) -> Verdict {
        let (node, term, log) = (replica.node(), replica.term(), replica.log());
        for index in self.committed.len() as u64..replica.committed() {
            let cached = log.cached(index..index + 1, 0).and_then(|mut entries| entries.next());
            self.committed.push(cached.unwrap_or_else(|| disk.read(index)).clone());
            self.commit_terms.push(term);
        }
        if !self.shares_prefix(replica, replica.committed()) {
            return Err(format!("node {node} commits another entry at {}", replica.committed() - 1));
        }
        // A sole voter wins before its vote is durable, but cannot act until then.
        if replica.is_leader() && replica.is_durable(replica.vote_write) {
            let first = *self.leaders.entry(term).or_insert(node);
            if first != node {
                return Err(format!("nodes {first} and {node} both lead term {term}"));
            }
            let last = self.commit_terms.iter().rposition(|committed_in| *committed_in <= term);
            if let Some(last) = last.filter(|last| !self.shares_prefix(replica, *last as u64 + 1)) {
                return Err(format!("node {node} leads term {term} without the committed entry {last}"));
            }
        }
        Ok(())
    }

    /// Whether a replica has the first `end` committed entries.
    pub(super) fn shares_prefix(&self, replica: &Replica, end: u64) -> bool {
        let end = end.max(replica.log().start());
        replica.log().id_before(end) == self.committed[..end as usize].last().map(|entry| entry.id)
    }
}
