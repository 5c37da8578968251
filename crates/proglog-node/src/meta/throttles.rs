//! The table of replication throttle rates, which Kafka keeps as dynamic settings of brokers (KIP-73).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::catalog::{FOLLOWER_THROTTLED_REPLICAS, LEADER_THROTTLED_REPLICAS};
use super::setting::words_of;
use super::settings::TopicSettings;
use super::stored::stored;

pub(super) const THROTTLE_EVENT: &str = "throttle.alter";

/// The side of replication that a rate bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ThrottleKey {
    /// Bytes a second that a node sends.
    Leader,
    /// Bytes a second that a node receives.
    Follower,
}

impl ThrottleKey {
    /// All keys.
    pub const ALL: [ThrottleKey; 2] = [ThrottleKey::Leader, ThrottleKey::Follower];

    /// Its name in Kafka.
    pub fn name(self) -> &'static str {
        match self {
            ThrottleKey::Leader => "leader.replication.throttled.rate",
            ThrottleKey::Follower => "follower.replication.throttled.rate",
        }
    }
}

/// The replicas of a topic that one side's rate applies to.
pub(crate) enum ThrottledReplicas {
    All,
    /// Each is a partition and a node.
    Listed(BTreeSet<(u32, u64)>),
}

impl ThrottledReplicas {
    pub(crate) fn contains(&self, partition: u32, node: u64) -> bool {
        match self {
            ThrottledReplicas::All => true,
            ThrottledReplicas::Listed(listed) => listed.contains(&(partition, node)),
        }
    }
}

impl TopicSettings {
    pub(crate) fn throttled_replicas(&self, key: ThrottleKey) -> ThrottledReplicas {
        let replica = |word: &str| {
            let (partition, node) = word.split_once(':')?;
            partition.parse().ok().zip(node.parse().ok())
        };
        let name = match key {
            ThrottleKey::Leader => LEADER_THROTTLED_REPLICAS,
            ThrottleKey::Follower => FOLLOWER_THROTTLED_REPLICAS,
        };
        match self.text(name) {
            "*" => ThrottledReplicas::All,
            list => ThrottledReplicas::Listed(words_of(list).into_iter().filter_map(replica).collect()),
        }
    }
}

/// Changes to the rates of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThrottleEntry {
    /// `None` for the default of all nodes.
    pub node: Option<u64>,
    /// `None` removes a rate.
    pub rates: BTreeMap<ThrottleKey, Option<u64>>,
}

impl ThrottleEntry {
    pub(super) fn audit_event(&self) -> Value {
        json!({"event": THROTTLE_EVENT, "throttle": self})
    }
}

/// All throttle rates of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottleTable {
    rates: BTreeMap<(Option<u64>, ThrottleKey), u64>,
}

pub(super) struct ThrottleChange {
    pub(super) entry: ThrottleEntry,
    pub(super) event: Option<String>,
}

stored!(struct ThrottleTable { rates });
stored!(struct ThrottleChange { entry, event });
stored!(struct ThrottleEntry { node, rates });
stored!(enum ThrottleKey {
    1 => Leader {},
    2 => Follower {},
});

impl ThrottleTable {
    /// The rate that was set for a node, or with `None` the default.
    pub fn get(&self, node: Option<u64>, key: ThrottleKey) -> Option<u64> {
        self.rates.get(&(node, key)).copied()
    }

    /// A node's own rate, or else the default.
    pub(crate) fn effective(&self, node: u64, key: ThrottleKey) -> Option<u64> {
        self.get(Some(node), key).or_else(|| self.get(None, key))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rates.is_empty()
    }

    pub(super) fn remove_node(&mut self, node: u64) {
        self.rates.retain(|(owner, _), _| *owner != Some(node));
    }

    pub(crate) fn apply(&mut self, entry: &ThrottleEntry) {
        for (key, rate) in &entry.rates {
            match rate {
                Some(rate) => self.rates.insert((entry.node, *key), *rate),
                None => self.rates.remove(&(entry.node, *key)),
            };
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::MetaState;
    use super::super::change::decode_change;
    use super::*;

    pub(in crate::meta) fn entry(node: Option<u64>, rate: Option<u64>) -> ThrottleEntry {
        ThrottleEntry { node, rates: [(ThrottleKey::Leader, rate)].into() }
    }

    #[test]
    fn a_nodes_rate_precedes_the_default() {
        let mut table = ThrottleTable::default();
        let rates = |table: &ThrottleTable| [1, 2].map(|node| table.effective(node, ThrottleKey::Leader));
        table.apply(&entry(Some(1), Some(10)));
        assert_eq!(rates(&table), [Some(10), None]);
        table.apply(&entry(None, Some(20)));
        assert_eq!(rates(&table), [Some(10), Some(20)]);
        table.apply(&entry(Some(1), None));
        assert_eq!(rates(&table), [Some(20), Some(20)]);
        assert_eq!(table.effective(1, ThrottleKey::Follower), None);
        table.apply(&entry(Some(2), Some(30)));
        table.remove_node(2);
        assert_eq!(rates(&table), [Some(20), Some(20)]);
    }

    /// These bytes are the stored format. Never change them.
    #[test]
    fn golden_command_34_and_state_14() {
        let command = [34, 1, 7, 0, 2, 1, 1, 1000, 0, 2, 0, 0].map(u32::to_le_bytes).concat();
        let table = [1, 1, 7, 0, 1, 1000, 0].map(u32::to_le_bytes).concat();
        let (mut state, change) = (MetaState::default(), decode_change(&command).unwrap());
        assert_eq!(change.encode(), command);
        state.need(super::super::GROUP_LEVEL, true);
        let mut expected = state.encode();
        assert_eq!(expected[0], 13);
        // The version, and the count of changes.
        (expected[0], expected[16]) = (14, 1);
        expected.extend(table);

        change.apply(&mut state).unwrap();
        assert_eq!(state.throttles.get(Some(7), ThrottleKey::Leader), Some(1000));
        assert_eq!(state.encode(), expected);
        assert_eq!(MetaState::decode(&expected), Ok(state));
    }
}
