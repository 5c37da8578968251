//! Which replicas have the records of a partition. Its leader knows, and tells the other nodes when it greets them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use proglog_wire::threads::lock;

use super::Membership;
use crate::node::layout::partition_of;

/// The term of a leader and the replicas that it finds in sync, by log.
pub(crate) type InSync = BTreeMap<u64, (u64, Vec<u64>)>;

/// The last that was said of each log. It holds until a new leader says something.
#[derive(Default)]
pub(super) struct HeardInSync(Mutex<InSync>);

impl Membership {
    pub(crate) fn last_in_sync(&self, group: u64) -> Option<Vec<u64>> {
        lock(&self.heard_in_sync.0).get(&group).map(|(_, nodes)| nodes.clone())
    }

    /// Whether the leader of a term has last said that a node is in sync.
    pub(crate) fn is_in_sync(&self, group: u64, term: u64, node: u64) -> bool {
        lock(&self.heard_in_sync.0).get(&group).is_some_and(|said| said.0 == term && said.1.contains(&node))
    }

    /// Keeps what a leader has said.
    pub(crate) fn hear_in_sync(&self, said: InSync) {
        let mut heard = lock(&self.heard_in_sync.0);
        for (group, said) in said {
            if heard.get(&group).is_none_or(|(term, _)| *term <= said.0) {
                heard.insert(group, said);
            }
        }
    }

    pub(crate) fn forget_in_sync_of_deleted(&self) {
        self.meta.read(|state| {
            // The logs of a topic are neighbours, so each topic is looked up once.
            let mut live_topic = None;
            lock(&self.heard_in_sync.0).retain(|group, _| {
                let topic = partition_of(*group).map(|(topic, _)| topic);
                live_topic = topic.filter(|topic| live_topic == Some(*topic) || !state.has_deleted(*topic));
                live_topic.is_some()
            });
        });
    }
}
