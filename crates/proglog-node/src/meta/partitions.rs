//! What the meta log says of single partitions beside their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::command::MetaCommand;
use super::stored::stored;
use super::topic::{Place, Topic};

/// The topic in which Kafka's tools read what groups commit.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// A partition that gets its log with its first record, until that log is noted as begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deferred {
    /// It has no files, and no records.
    Dormant,
    /// Its nodes make the log.
    Waking,
}

/// A partition on its way to the nodes that a user has named. It has the old and the new ones until the new ones are in sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub from: Vec<u64>,
    pub to: Vec<u64>,
}

impl Reassignment {
    pub fn adding(&self) -> impl Iterator<Item = u64> {
        self.to.iter().copied().filter(|node| !self.from.contains(node))
    }

    pub fn removing(&self) -> impl Iterator<Item = u64> {
        self.from.iter().copied().filter(|node| !self.to.contains(node))
    }

    pub fn nodes(&self) -> Vec<u64> {
        self.to.iter().copied().chain(self.removing()).collect()
    }

    /// Whether the old nodes can go while these are in sync.
    pub(crate) fn is_done(&self, in_sync: &[u64]) -> bool {
        self.adding().all(|node| in_sync.contains(&node))
            && self.to.iter().filter(|node| in_sync.contains(node)).count() > self.to.len() / 2
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PartitionNotes {
    /// New partitions are dormant if the cluster has more than these with them.
    pub(super) eager_max: Option<u32>,
    pub(super) deferred: BTreeMap<Place, Deferred>,
    /// Those whose nodes a user has named, and how many.
    pub(super) pinned: BTreeMap<Place, u32>,
    pub(super) reassignments: BTreeMap<Place, Reassignment>,
    /// The id of [`OFFSETS_TOPIC`], unless a user has made a topic of that name.
    pub(super) offsets_topic: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PartitionChange {
    Defer {
        eager_max: u32,
    },
    Wake {
        places: BTreeSet<Place>,
    },
    /// A command that makes partitions of a topic from the `first` on, and their nodes.
    Assign {
        command: Box<MetaCommand>,
        topic: String,
        first: u32,
        nodes: Vec<Vec<u64>>,
    },
    /// Begins or replaces reassignments, or cancels those without a target.
    Reassign {
        targets: BTreeMap<Place, Option<Vec<u64>>>,
    },
    /// Ends those that still have these targets.
    Arrive {
        targets: BTreeMap<Place, Vec<u64>>,
    },
    MakeOffsetsTopic,
}

stored!(enum Deferred {
    1 => Dormant {},
    2 => Waking {},
});
stored!(struct PartitionNotes { eager_max, deferred, pinned, reassignments, offsets_topic });
stored!(struct Reassignment { from, to });
stored!(enum PartitionChange {
    1 => Defer { eager_max },
    2 => Wake { places },
    3 => Assign { command, topic, first, nodes },
    4 => Reassign { targets },
    5 => Arrive { targets },
    6 => MakeOffsetsTopic {},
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
        self.reassignments.retain(|(id, _), _| *id != topic);
        self.offsets_topic.take_if(|id| *id == topic);
        self.unpin(topic);
    }

    pub(super) fn unpin(&mut self, topic: u32) {
        self.pinned.retain(|(id, _), _| *id != topic);
    }

    /// A partition whose log is being made keeps its nodes. Any of them may begin the log, and they have to agree on its members.
    pub(super) fn can_move(&self, topic: &Topic, number: u32) -> bool {
        topic.begun.contains(&number) || self.deferred.get(&(topic.id, number)) == Some(&Deferred::Dormant)
    }

    /// How many nodes a partition has by the word of a user. Only a node that leaves is replaced then.
    pub(super) fn fixed_count(&self, place: Place) -> Option<usize> {
        let moving = self.reassignments.get(&place).map(|moving| {
            if self.deferred.contains_key(&place) { moving.from.len().max(1) } else { moving.nodes().len() }
        });
        moving.or(self.pinned.get(&place).map(|count| *count as usize))
    }

    pub(super) fn wake(&mut self, place: Place) {
        self.deferred.entry(place).and_modify(|deferred| *deferred = Deferred::Waking);
    }
}
