//! What a request names more than once.

use std::collections::{BTreeMap, BTreeSet};

/// Each once: answers are much larger than the names.
pub(super) fn once<T, K: Ord>(mut named: Vec<T>, key: impl Fn(&T) -> K) -> Vec<T> {
    let mut seen = BTreeSet::new();
    named.retain(|one| seen.insert(key(one)));
    named
}

/// The keys that come more than once.
pub(super) fn repeated<K: Ord>(keys: impl IntoIterator<Item = K>) -> BTreeSet<K> {
    let mut seen = BTreeSet::new();
    keys.into_iter().filter_map(|key| seen.replace(key)).collect()
}

/// Keeps the last entry for each partition, and the topics that have any. `parts` gives what names a topic, and its entries.
pub(super) fn keep_last<T, K: Ord, P>(
    topics: &mut Vec<T>,
    parts: impl Fn(&mut T) -> (K, &mut Vec<P>),
    index: impl Fn(&P) -> i32,
) {
    let mut seen = BTreeMap::<K, BTreeSet<i32>>::new();
    topics.reverse();
    topics.retain_mut(|topic| {
        let (name, partitions) = parts(topic);
        let seen = seen.entry(name).or_default();
        partitions.reverse();
        partitions.retain(|partition| seen.insert(index(partition)));
        partitions.reverse();
        !partitions.is_empty()
    });
    topics.reverse();
}
