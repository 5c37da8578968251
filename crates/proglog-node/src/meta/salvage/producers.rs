//! Where each transactional producer has open transactions and markers.
//!
//! A producer begins a transaction only when the one before has all its markers. So unless logs lag, all partitions in which it
//! is open belong to its last transaction.

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::Evidence;
use super::report::{Outcome, Report};
use crate::meta::topic::Place;

#[derive(Default)]
pub(super) struct ProducerPartitions {
    pub(super) open_epochs: BTreeMap<Place, i16>,
    pub(super) last_markers: BTreeMap<Place, u64>,
}

impl ProducerPartitions {
    /// Reads all partitions of the node. The result is by producer id.
    pub(super) fn read_all(evidence: &Evidence<'_>, report: &mut Report) -> BTreeMap<i64, Self> {
        let mut all = BTreeMap::<i64, Self>::new();
        for folder in evidence.folders.iter().filter(|folder| !folder.is_deleted) {
            for number in &folder.partitions {
                let partition = (folder.id, *number);
                let Some(producers) = evidence.logs.producers(partition) else {
                    report.add(Outcome::PartitionUnreadable, format!("{}/{number}", folder.name));
                    continue;
                };
                for (id, epoch) in producers.open_epochs {
                    all.entry(id).or_default().open_epochs.insert(partition, epoch);
                }
                for (id, last) in producers.last_markers {
                    all.entry(id).or_default().last_markers.insert(partition, last);
                }
            }
        }
        all
    }

    /// Whether a partition would accept the marker of the transaction `number`.
    pub(super) fn lacks_marker(&self, partition: &Place, number: u64) -> bool {
        self.last_markers.get(partition).is_none_or(|last| *last < number)
    }

    /// Whether the transaction `number` is still open in one of its partitions, so that no later one has begun.
    pub(super) fn is_unfinished(&self, partitions: &BTreeSet<Place>, number: u64) -> bool {
        let is_open = |partition: &Place| self.open_epochs.get(partition).is_some_and(|epoch| *epoch >= 0);
        partitions.iter().any(|partition| is_open(partition) && self.lacks_marker(partition, number))
    }
}
