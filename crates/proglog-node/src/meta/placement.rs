//! Which nodes have which partition. It depends on the state alone, so all nodes come to the same.

use std::collections::{BTreeMap, BTreeSet};

use super::leaders::{Eligible, choose_all_leaders};
use super::nodes::{ClusterNode, FIRST_NODE};
use super::partitions::PartitionNotes;
use super::topic::Topic;

/// What a node has to do.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    replicas: usize,
}

/// [`place_replicas`], with the leaders that levels below 10 choose.
pub(super) fn place(
    nodes: &BTreeMap<u64, ClusterNode>,
    topics: &mut BTreeMap<String, Topic>,
    notes: &PartitionNotes,
) {
    place_replicas(nodes, topics, notes);
    choose_all_leaders(nodes, topics, notes);
}

/// Gives each partition as many nodes as its topic asks for, as far as there are any. Returns the partitions whose nodes have changed.
pub(super) fn place_replicas(
    nodes: &BTreeMap<u64, ClusterNode>,
    topics: &mut BTreeMap<String, Topic>,
    notes: &PartitionNotes,
) -> Eligible {
    let mut changed = Eligible::default();
    let staying = nodes.iter().filter(|(_, node)| !node.is_leaving).map(|(id, _)| (*id, Load::default()));
    let mut loads: BTreeMap<u64, Load> = staying.collect();
    if loads.is_empty() {
        // It is the first one, and has said nothing about itself yet.
        loads.insert(FIRST_NODE, Load::default());
    }
    for topic in topics.values_mut() {
        let count = topic.settings.replication_factor();
        topic.replicas.resize_with(topic.partitions as usize, Vec::new);
        for number in 0..topic.partitions {
            let (can_move, replicas) = (notes.can_move(topic, number), &mut topic.replicas[number as usize]);
            if can_move || !replicas.iter().any(|node| nodes.contains_key(node)) {
                if !replicas.iter().all(|node| loads.contains_key(node)) {
                    changed.existing.insert((topic.id, number));
                }
                replicas.retain(|node| loads.contains_key(node));
                replicas.truncate(notes.fixed_count((topic.id, number)).unwrap_or(count));
            }
            for node in replicas {
                loads.entry(*node).and_modify(|load| load.replicas += 1);
            }
        }
    }
    for topic in topics.values_mut() {
        let count = topic.settings.replication_factor();
        for number in 0..topic.partitions {
            let (can_move, replicas) = (notes.can_move(topic, number), &mut topic.replicas[number as usize]);
            let (is_new, fixed) = (replicas.is_empty(), notes.fixed_count((topic.id, number)));
            while (is_new || can_move)
                && replicas.len() < fixed.unwrap_or(count)
                && let Some(node) = best(nodes, &loads, replicas)
            {
                loads.entry(node).and_modify(|load| load.replicas += 1);
                replicas.push(node);
                let set = if is_new { &mut changed.new } else { &mut changed.existing };
                set.insert((topic.id, number));
            }
        }
    }
    changed
}

/// Moves copies from nodes that have many to nodes that have few, and returns how many. A partition gives up one copy at most, and
/// never lies in fewer racks afterwards.
pub(super) fn rebalance(
    nodes: &BTreeMap<u64, ClusterNode>,
    topics: &mut BTreeMap<String, Topic>,
    notes: &PartitionNotes,
) -> u32 {
    let there = nodes.iter().filter(|(_, node)| !node.is_leaving && !node.is_away);
    let mut loads: BTreeMap<u64, Load> = there.map(|(id, _)| (*id, Load::default())).collect();
    for node in topics.values().flat_map(|topic| &topic.replicas).flatten() {
        loads.entry(*node).and_modify(|load| load.replicas += 1);
    }
    let mut moved = 0;
    for topic in topics.values_mut() {
        for number in 0..topic.partitions {
            let (can_move, replicas) = (notes.can_move(topic, number), &mut topic.replicas[number as usize]);
            if !can_move
                || notes.fixed_count((topic.id, number)).is_some()
                || !replicas.iter().all(|node| loads.contains_key(node))
            {
                continue;
            }
            let moves = (0..replicas.len()).filter_map(|at| {
                let to = best(nodes, &loads, &[&replicas[..at], &replicas[at + 1..]].concat())?;
                Some((loads[&replicas[at]].replicas.checked_sub(loads[&to].replicas)?, at, to))
            });
            if let Some((2.., at, to)) = moves.max() {
                loads.entry(replicas[at]).and_modify(|load| load.replicas -= 1);
                loads.entry(to).and_modify(|load| load.replicas += 1);
                replicas[at] = to;
                moved += 1;
            }
        }
    }
    moved
}

/// The node that gets the next replica: in another rack than the others if there is one, and with the fewest replicas. One that is away gets
/// none, unless all are.
fn best(nodes: &BTreeMap<u64, ClusterNode>, loads: &BTreeMap<u64, Load>, has_it: &[u64]) -> Option<u64> {
    let rack = |node: &u64| nodes.get(node).map_or("", |node| &node.contact.rack);
    let is_away = |node: &u64| nodes.get(node).is_some_and(|node| node.is_away);
    let racks: BTreeSet<&str> = has_it.iter().map(rack).collect();
    let others = loads.iter().filter(|(node, _)| !has_it.contains(node));
    let best = others
        .min_by_key(|(node, load)| (is_away(node), racks.contains(rack(node)), load.replicas, **node))
        .map(|(node, _)| *node);
    best.filter(|node| has_it.is_empty() || !is_away(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proglog_replication::cluster::Contact;

    fn topics(partitions: u32) -> BTreeMap<String, Topic> {
        let topic =
            Topic { partitions, heartbeat_ms: 50, begun: (0..partitions).collect(), ..Topic::default() };
        BTreeMap::from([("t".to_string(), topic)])
    }

    fn cluster(racks: &[&str]) -> BTreeMap<u64, ClusterNode> {
        let node = |rack: &&str| {
            let contact = Contact { rack: rack.to_string(), ..Contact::default() };
            ClusterNode { contact, ..ClusterNode::default() }
        };
        (1..).zip(racks.iter().map(node)).collect()
    }

    fn leads(topics: &BTreeMap<String, Topic>, node: u64) -> usize {
        topics["t"].replicas.iter().filter(|replicas| replicas[0] == node).count()
    }

    #[test]
    fn partitions_grow_with_the_cluster_and_leaders_are_spread() {
        let mut topics = topics(9);
        place(&BTreeMap::new(), &mut topics, &PartitionNotes::default());
        assert!(topics["t"].replicas.iter().all(|replicas| replicas == &[1]));
        for count in 1..=5 {
            place(&cluster(&vec![""; count]), &mut topics, &PartitionNotes::default());
            let replicas = &topics["t"].replicas;
            assert!(replicas.iter().all(|replicas| replicas.len() == count.min(3)));
        }
        assert_eq!([1, 2, 3].map(|node| leads(&topics, node)), [3, 3, 3]);
        let before = topics.clone();
        place(&cluster(&[""; 5]), &mut topics, &PartitionNotes::default());
        assert_eq!(topics, before, "nothing moves without need");
    }

    #[test]
    fn replicas_lie_in_different_racks_and_leave_nodes_that_go() {
        let mut nodes = cluster(&["a", "a", "b", "b", "c"]);
        let mut topics = topics(20);
        place(&nodes, &mut topics, &PartitionNotes::default());
        let is_spread = |replicas: &Vec<u64>, nodes: &BTreeMap<u64, ClusterNode>| {
            let racks: BTreeSet<_> = replicas.iter().map(|node| nodes[node].contact.rack.clone()).collect();
            racks.len() == 3
        };
        assert!(topics["t"].replicas.iter().all(|replicas| is_spread(replicas, &nodes)));
        assert!((1..=5).all(|node| (3..=5).contains(&leads(&topics, node))));
        nodes.get_mut(&1).unwrap().is_leaving = true;
        place(&nodes, &mut topics, &PartitionNotes::default());
        assert!(topics["t"].replicas.iter().all(|replicas| !replicas.contains(&1)));
        assert!(topics["t"].replicas.iter().all(|replicas| is_spread(replicas, &nodes)));
    }

    #[test]
    fn a_new_node_gets_its_share_but_no_rack_is_given_up() {
        for (racks, shares) in [([""; 4], [6, 6, 6, 6]), (["a", "b", "c", "c"], [8, 8, 4, 4])] {
            let mut topics = topics(8);
            place(&cluster(&racks[..3]), &mut topics, &PartitionNotes::default());
            assert_eq!(rebalance(&cluster(&racks), &mut topics, &PartitionNotes::default()), shares[3]);
            let share =
                |node| topics["t"].replicas.iter().filter(|nodes| nodes.contains(&node)).count() as u32;
            assert_eq!([1, 2, 3, 4].map(share), shares);
            assert_eq!(rebalance(&cluster(&racks), &mut topics, &PartitionNotes::default()), 0);
        }
    }

    #[test]
    fn nodes_that_are_away_get_nothing_new() {
        let mut nodes = cluster(&["", "", ""]);
        nodes.get_mut(&1).unwrap().is_away = true;
        let mut topics = topics(4);
        place(&nodes, &mut topics, &PartitionNotes::default());
        assert!(topics["t"].replicas.iter().all(|replicas| replicas.len() == 2 && !replicas.contains(&1)));
        nodes.get_mut(&1).unwrap().is_away = false;
        place(&nodes, &mut topics, &PartitionNotes::default());
        assert!(topics["t"].replicas.iter().all(|replicas| replicas.len() == 3), "it is back");
        nodes.values_mut().for_each(|node| node.is_away = true);
        let before = topics.clone();
        place(&nodes, &mut topics, &PartitionNotes::default());
        assert_eq!(topics, before, "it keeps what it has");
    }

    #[test]
    fn the_nodes_of_a_partition_stay_until_its_log_has_begun() {
        let mut topics = topics(2);
        topics.get_mut("t").unwrap().begun = [0].into();
        place(&cluster(&[""]), &mut topics, &PartitionNotes::default());
        place(&cluster(&["", "", ""]), &mut topics, &PartitionNotes::default());
        let lengths = |topics: &BTreeMap<String, Topic>| -> Vec<usize> {
            topics["t"].replicas.iter().map(Vec::len).collect()
        };
        assert_eq!(lengths(&topics), [3, 1]);
        topics.get_mut("t").unwrap().begun = [0, 1].into();
        place(&cluster(&["", "", ""]), &mut topics, &PartitionNotes::default());
        assert_eq!(lengths(&topics), [3, 3]);
        // Nobody can begin it any more, nor has.
        topics.get_mut("t").unwrap().begun.clear();
        let mut others = cluster(&[""; 6]);
        others.retain(|node, _| *node > 3);
        place(&others, &mut topics, &PartitionNotes::default());
        assert!(topics["t"].replicas.iter().all(|replicas| replicas.len() == 3 && replicas[0] > 3));
    }
}
