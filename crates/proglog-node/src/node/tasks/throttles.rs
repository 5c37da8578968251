//! Turns the throttle rates of nodes and the throttled replicas of topics into limits on what this node sends.
//!
//! Leaders push entries, so they enforce a follower's rate too: those that send to it get equal shares.

use std::collections::{BTreeMap, BTreeSet};

use proglog_replication::raft::{ThrottleLimit, ThrottleScope};

use crate::meta::{Place, ThrottleKey, ThrottleTable, Topic};
use crate::node::layout::group_of;

/// The replicas of a partition, as far as this node knows.
pub(super) struct Leadership {
    pub(super) leader: Option<u64>,
    pub(super) isr: Vec<u64>,
}

/// The limits of the node `here`. They also cover the partitions that it only follows, since it may be elected at any time.
pub(super) async fn limits(
    here: u64,
    rates: &ThrottleTable,
    topics: &[(String, Topic)],
    leadership: impl Fn(Place) -> Leadership,
) -> BTreeMap<ThrottleScope, ThrottleLimit> {
    let mut limits = BTreeMap::<ThrottleScope, ThrottleLimit>::new();
    let mut senders = BTreeMap::<ThrottleScope, BTreeSet<u64>>::new();
    for (_, topic) in topics {
        let [of_leaders, of_followers] = ThrottleKey::ALL.map(|key| topic.settings.throttled_replicas(key));
        for (number, nodes) in (0u32..).zip(&topic.replicas) {
            if !of_leaders.contains(number, here)
                && !nodes.iter().any(|node| of_followers.contains(number, *node))
            {
                continue;
            }
            tokio::task::coop::consume_budget().await;
            let Leadership { leader, isr } = leadership((topic.id, number));
            if (1..topic.settings.min_insync_replicas().min(nodes.len())).contains(&isr.len()) {
                // Writes are refused until another replica has caught up.
                continue;
            }
            for &node in nodes.iter().filter(|node| **node != here && !isr.contains(node)) {
                let scopes = [
                    (ThrottleScope::Leader, ThrottleKey::Leader, here, &of_leaders),
                    (ThrottleScope::Follower(node), ThrottleKey::Follower, node, &of_followers),
                ];
                for (scope, key, owner, listed) in scopes {
                    let Some(rate) = rates.effective(owner, key) else { continue };
                    if listed.contains(number, owner) {
                        let limit =
                            limits.entry(scope).or_insert(ThrottleLimit { rate, ..Default::default() });
                        limit.replicas.insert((group_of((topic.id, number)), node));
                        senders.entry(scope).or_default().extend(leader.filter(|_| owner != here));
                    }
                }
            }
        }
    }
    for (scope, limit) in &mut limits {
        limit.rate = limit.rate.div_ceil(senders[scope].len().max(1) as u64);
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::{MetaCommand, MetaState, ThrottleEntry};

    /// Node 1 leads partitions 0 and 2, and node 2 leads partition 1. Node 3 is out of sync with 0 and 1.
    async fn limits_of_node_1(
        leaders: &str,
        followers: &str,
        min_insync: u32,
    ) -> Vec<(ThrottleScope, u64, Vec<u32>)> {
        let settings = [("leader", leaders), ("follower", followers)]
            .map(|(side, list)| (format!("@user:{side}.replication.throttled.replicas"), list.to_string()));
        let settings =
            [&settings[..], &[("@user:min.insync.replicas".into(), min_insync.to_string())]].concat();
        let mut state = MetaState::default();
        state.apply(MetaCommand::CreateTopic { name: "t".into(), partitions: 3, settings }).unwrap();
        let topic = Topic { replicas: vec![vec![1, 2, 3]; 3], ..state.topic("t").unwrap().clone() };
        let mut rates = ThrottleTable::default();
        let both = [(ThrottleKey::Leader, Some(500)), (ThrottleKey::Follower, Some(100))];
        rates.apply(&ThrottleEntry { node: None, rates: both.into() });
        let leadership = |(_, number): Place| Leadership {
            leader: Some(if number == 1 { 2 } else { 1 }),
            isr: if number == 2 { vec![1, 2, 3] } else { vec![1, 2] },
        };
        let partitions = |limit: &ThrottleLimit| {
            assert!(limit.replicas.iter().all(|(_, node)| *node == 3));
            (0..3).filter(|number| limit.replicas.contains(&(group_of((topic.id, *number)), 3))).collect()
        };
        let limits = limits(1, &rates, &[("t".into(), topic.clone())], leadership).await;
        limits.iter().map(|(scope, limit)| (*scope, limit.rate, partitions(limit))).collect()
    }

    #[tokio::test]
    async fn only_listed_replicas_outside_the_isr_are_throttled() {
        assert_eq!(limits_of_node_1("", "", 2).await, []);
        assert_eq!(limits_of_node_1("*", "", 2).await, [(ThrottleScope::Leader, 500, vec![0, 1])]);
        assert_eq!(limits_of_node_1("0:1,1:2,2:1", "0:2", 2).await, [(ThrottleScope::Leader, 500, vec![0])]);
    }

    #[tokio::test]
    async fn a_partition_below_its_minimum_isr_is_not_throttled() {
        assert_eq!(limits_of_node_1("*", "*", 3).await, []);
    }

    #[tokio::test]
    async fn the_leaders_that_send_to_a_follower_share_its_rate() {
        assert_eq!(limits_of_node_1("", "0:3,2:3", 2).await, [(ThrottleScope::Follower(3), 100, vec![0])]);
        assert_eq!(limits_of_node_1("", "*", 2).await, [(ThrottleScope::Follower(3), 50, vec![0, 1])]);
    }
}
