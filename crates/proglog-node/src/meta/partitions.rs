//! What the meta log says of single partitions beside their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::stored::stored;
use super::topic::{Place, Topic};

/// A partition that gets its log with its first record, until that log is noted as begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferred {
    /// It has no files, and no records.
    Dormant,
    /// Its nodes make the log.
    Waking,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionNotes {
    /// New partitions are dormant if the cluster has more than these with them.
    pub(super) eager_max: Option<u32>,
    pub(super) deferred: BTreeMap<Place, Deferred>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PartitionChange {
    Defer { eager_max: u32 },
    Wake { places: BTreeSet<Place> },
}

stored!(enum Deferred {
    1 => Dormant {},
    2 => Waking {},
});
stored!(struct PartitionNotes { eager_max, deferred });
stored!(enum PartitionChange {
    1 => Defer { eager_max },
    2 => Wake { places },
});

impl PartitionNotes {
    /// Notes new partitions, with which the cluster has `all`.
    pub(super) fn add(&mut self, topic: u32, numbers: Range<u32>, all: u32) {
        if self.eager_max.is_some_and(|most| all > most) {
            self.deferred.extend(numbers.map(|number| ((topic, number), Deferred::Dormant)));
        }
    }

    pub(super) fn forget_topic(&mut self, topic: u32) {
        self.deferred.retain(|(id, _), _| *id != topic);
    }

    /// A partition whose log is being made keeps its nodes. Any of them may begin the log, and they have to agree on its members.
    pub(super) fn can_move(&self, topic: &Topic, number: u32) -> bool {
        topic.begun.contains(&number) || self.deferred.get(&(topic.id, number)) == Some(&Deferred::Dormant)
    }

    pub(super) fn apply(&mut self, change: PartitionChange) {
        match change {
            PartitionChange::Defer { eager_max } => self.eager_max = Some(eager_max),
            PartitionChange::Wake { places } => {
                for place in places {
                    self.deferred.entry(place).and_modify(|deferred| *deferred = Deferred::Waking);
                }
            }
        }
    }
}
