//! Chooses the preferred leader of each partition, which is the first of its replicas.

use std::collections::{BTreeMap, BTreeSet};

use super::nodes::ClusterNode;
use super::partitions::PartitionNotes;
use super::topic::{Place, Topic};

/// The partitions whose leaders may be chosen. All others keep theirs.
#[derive(Default)]
pub(super) struct Eligible {
    pub(super) new: BTreeSet<Place>,
    /// These change their leader only if that improves the balance.
    pub(super) existing: BTreeSet<Place>,
}

/// How many partitions each node leads that stays in the cluster.
#[derive(Clone)]
struct LeaderCounts(BTreeMap<u64, usize>);

impl LeaderCounts {
    fn new(nodes: &BTreeMap<u64, ClusterNode>) -> LeaderCounts {
        LeaderCounts(nodes.iter().filter(|(_, node)| !node.is_leaving).map(|(id, _)| (*id, 0)).collect())
    }

    fn of(&self, node: u64) -> usize {
        self.0.get(&node).copied().unwrap_or(usize::MAX)
    }

    fn add(&mut self, node: u64) {
        self.0.entry(node).and_modify(|count| *count += 1);
    }

    fn remove(&mut self, node: u64) {
        self.0.entry(node).and_modify(|count| *count -= 1);
    }

    fn add_topic(&mut self, topic: &Topic, except: &BTreeSet<Place>) {
        for (number, replicas) in (0..).zip(&topic.replicas) {
            if !except.contains(&(topic.id, number)) {
                self.add(replicas[0]);
            }
        }
    }
}

/// The position of the first replica with the lowest load.
fn least_loaded<K: Ord>(replicas: &[u64], load: impl Fn(u64) -> K) -> usize {
    (0..replicas.len()).min_by_key(|at| load(replicas[*at])).unwrap_or_default()
}

pub(super) fn choose_leaders(
    nodes: &BTreeMap<u64, ClusterNode>,
    topics: &mut BTreeMap<String, Topic>,
    notes: &PartitionNotes,
    eligible: &Eligible,
) {
    let mut in_cluster = LeaderCounts::new(nodes);
    topics.values().for_each(|topic| in_cluster.add_topic(topic, &eligible.new));
    for topic in topics.values_mut() {
        let mut new = eligible.new.range((topic.id, 0)..(topic.id, topic.partitions)).peekable();
        if new.peek().is_none() {
            continue;
        }
        // The topic's own balance comes first, or a node that leads little would get all of its traffic.
        let mut in_topic = LeaderCounts::new(nodes);
        in_topic.add_topic(topic, &eligible.new);
        for (_, number) in new {
            let replicas = &mut topic.replicas[*number as usize];
            let best = least_loaded(replicas, |node| (in_topic.of(node), in_cluster.of(node)));
            replicas.swap(0, best);
            in_topic.add(replicas[0]);
            in_cluster.add(replicas[0]);
        }
    }
    // Each move lowers the sum of the squared counts, so this ends.
    let mut has_moved = !eligible.existing.is_empty();
    while std::mem::take(&mut has_moved) {
        // The first pass makes only moves that also spread their topic.
        for spreads_topic in [true, false] {
            for topic in topics.values_mut().rev() {
                let mut in_topic = LeaderCounts::new(nodes);
                in_topic.add_topic(topic, &BTreeSet::new());
                // From the end, so that the first topics and their low partitions stay where they are.
                for place in eligible.existing.range((topic.id, 0)..(topic.id, topic.partitions)).rev() {
                    let replicas = &mut topic.replicas[place.1 as usize];
                    let best = least_loaded(replicas, |node| (in_cluster.of(node), in_topic.of(node)));
                    let (from, to) = (replicas[0], replicas[best]);
                    let improves = |counts: &LeaderCounts| counts.of(to).saturating_add(1) < counts.of(from);
                    if notes.fixed_count(*place).is_none()
                        && improves(&in_cluster)
                        && (!spreads_topic || improves(&in_topic))
                    {
                        replicas.swap(0, best);
                        for counts in [&mut in_cluster, &mut in_topic] {
                            counts.remove(from);
                            counts.add(to);
                        }
                        has_moved = true;
                    }
                }
            }
        }
    }
}

/// The rule below level 10, which old entries still need: all leaders are chosen again, in the order of the topics' names.
pub(super) fn choose_all_leaders(
    nodes: &BTreeMap<u64, ClusterNode>,
    topics: &mut BTreeMap<String, Topic>,
    notes: &PartitionNotes,
) {
    let mut counts = LeaderCounts::new(nodes);
    if counts.0.is_empty() {
        counts.0.insert(super::nodes::FIRST_NODE, 0);
    }
    for topic in topics.values_mut() {
        for (number, replicas) in (0..).zip(&mut topic.replicas) {
            if notes.fixed_count((topic.id, number)).is_none() {
                let best = least_loaded(replicas, |node| counts.of(node));
                replicas.swap(0, best);
            }
            counts.add(replicas[0]);
        }
    }
}
