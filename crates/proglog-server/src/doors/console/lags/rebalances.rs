//! When each active consumer group last rebalanced.
//!
//! A partition without a committed offset is ambiguous. Its consumer may be stuck at the first record, or may have started at the end
//! with `auto.offset.reset=latest`. Only records that arrive after the rebalance are certain to be meant for it.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use proglog_node::meta::MetaState;
use proglog_node::node::Node;
use proglog_wire::threads::lock;
use tokio::time::{sleep, timeout};

/// Every commit changes the metadata, so the groups are compared at most this often.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// By group, its generation or epoch, and the time at which this node first saw that.
#[derive(Default)]
pub(super) struct Rebalances(Mutex<HashMap<String, (i32, i64)>>);

impl Rebalances {
    pub(super) fn last_ms(&self, group: &str) -> Option<i64> {
        lock(&self.0).get(group).map(|(_, time_ms)| *time_ms)
    }

    pub(super) async fn keep_watching(&self, node: &Node) {
        loop {
            let (mut progress, now_ms) = (node.meta().group().progress(), node.now_ms());
            node.meta().read(|state| self.note(state, now_ms));
            sleep(PAUSE).await;
            let _idle = timeout(PAUSE_MAX, progress.changed()).await;
        }
    }

    fn note(&self, state: &MetaState, now_ms: i64) {
        let classic = state.groups().filter(|(_, group)| !group.generation.members.is_empty());
        let classic = classic.map(|(name, group)| (name, group.generation.number));
        let assigned = state.assigned_groups().iter().filter(|(_, group)| !group.members.is_empty());
        let assigned = assigned.map(|(name, group)| (name.as_str(), group.epoch));
        let mut groups = lock(&self.0);
        let mut before = std::mem::take(&mut *groups);
        groups.extend(classic.chain(assigned).map(|(name, generation)| {
            let unchanged = before.remove_entry(name).filter(|(_, (known, _))| *known == generation);
            unchanged.unwrap_or_else(|| (name.to_string(), (generation, now_ms)))
        }));
    }
}
