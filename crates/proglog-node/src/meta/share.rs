//! The table of share partitions (KIP-932): what a share group has finished or retried beyond its start offset.
//!
//! The start offset is the group's committed offset. Locks are only in the memory of the partition's leader.
//!
//! **Invariants.** Only the last owner saves. Ranges are sorted and disjoint, and none lies before the start offset.

use std::collections::BTreeMap;

use proglog_replication::raft::Bug;
use serde::{Deserialize, Serialize};

use super::stored::stored;
use super::topic::Place;

/// What a group, a share partition with its start offset, and a range take of the state.
const GROUP_BYTES: usize = 64;
const PARTITION_BYTES: usize = 52;
const RANGE_BYTES: usize = 24;
/// What all groups and share partitions can take, and what all ranges can.
const PARTITIONS_BYTES_MAX: usize = 8 << 20;
const RANGES_BYTES_MAX: usize = 16 << 20;

/// Which budgets of the table are used up. Acknowledgements are taken in any case.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShareBudgets {
    /// No group starts on another partition.
    pub(crate) has_too_many_partitions: bool,
    /// A share partition gets one new record at a time, once it has finished all others.
    pub(crate) has_too_many_ranges: bool,
}

/// The durable state of records. A locked one is stored as it was before that delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    Available,
    Finished,
    /// A worker has rejected it, and it is not known to be in the dead-letter topic.
    Rejected,
    /// The same for one that has reached the limit of deliveries.
    Exhausted,
}

impl RecordState {
    pub(crate) fn is_dead_letter(self) -> bool {
        matches!(self, RecordState::Rejected | RecordState::Exhausted)
    }
}

/// Offsets with one state. Those in no range were never delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRange {
    pub first: i64,
    pub end: i64,
    pub state: RecordState,
    pub deliveries: i16,
}

/// How far a share group is in a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareState {
    pub start_offset: i64,
    pub ranges: Vec<StateRange>,
}

impl ShareState {
    fn is_valid(&self) -> bool {
        let bounds = self.ranges.iter().flat_map(|range| [range.first, range.end]);
        [0, self.start_offset].into_iter().chain(bounds).is_sorted()
            && self.ranges.iter().all(|range| range.first < range.end)
    }

    /// Forgets offsets from `end` on. They were lost, and new records get them.
    pub(crate) fn truncate(&mut self, end: i64) {
        self.start_offset = self.start_offset.min(end);
        truncate(&mut self.ranges, end);
    }
}

fn truncate(ranges: &mut Vec<StateRange>, end: i64) {
    ranges.retain(|range| range.first < end);
    ranges.iter_mut().for_each(|range| range.end = range.end.min(end));
}

/// What the table has for a group and a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharePartition {
    /// The leader that may save. It is drawn at random, so that a restored log does not repeat one.
    pub(crate) owner: Option<u64>,
    /// The number of the owner's last save.
    pub(super) saves: u64,
    pub ranges: Vec<StateRange>,
}

impl SharePartition {
    /// How many of these offsets need no more work.
    pub fn finished_in(&self, offsets: std::ops::Range<i64>) -> i64 {
        let finished = self.ranges.iter().filter(|range| range.state == RecordState::Finished);
        finished.map(|range| (range.end.min(offsets.end) - range.first.max(offsets.start)).max(0)).sum()
    }
}

/// The whole state of one share partition, from its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShareSave {
    pub(crate) group: String,
    pub(crate) place: Place,
    pub(crate) owner: u64,
    pub(crate) number: u64,
    pub(crate) state: ShareState,
}

impl ShareSave {
    /// Roughly what it takes of an entry.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.group.len() + PARTITION_BYTES + RANGE_BYTES * self.state.ranges.len()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShareChange {
    /// Makes a leader the owner. `start_offset` counts only if the group has none.
    Take {
        group: String,
        place: Place,
        owner: u64,
        start_offset: Option<i64>,
        now_ms: i64,
    },
    Save {
        saves: Vec<ShareSave>,
        now_ms: i64,
    },
    /// Follows a partition that a rescue has shortened.
    Truncate {
        group: String,
        place: Place,
        end: i64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ShareAnswer {
    Taken(ShareState),
    /// Whether each save has counted.
    Saved(Vec<bool>),
    NotShareGroup,
    /// The topic or the start offset was deleted meanwhile.
    Gone,
}

stored!(enum RecordState {
    1 => Available {},
    2 => Finished {},
    3 => Rejected {},
    4 => Exhausted {},
});
stored!(struct StateRange { first, end, state, deliveries });
stored!(struct ShareState { start_offset, ranges });
stored!(struct SharePartition { owner, saves, ranges });
stored!(struct ShareSave { group, place, owner, number, state });
stored!(struct ShareGroups { by_id });
stored!(enum ShareChange {
    1 => Take { group, place, owner, start_offset, now_ms },
    2 => Save { saves, now_ms },
    3 => Truncate { group, place, end },
});

/// All share groups. A group keeps its kind until it is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ShareGroups {
    pub(super) by_id: BTreeMap<String, BTreeMap<Place, SharePartition>>,
}

impl ShareGroups {
    pub(super) fn contains(&self, group: &str) -> bool {
        self.by_id.contains_key(group)
    }

    pub(super) fn budgets(&self) -> ShareBudgets {
        let groups =
            self.by_id.iter().map(|(id, all)| GROUP_BYTES + 2 * id.len() + PARTITION_BYTES * all.len());
        let ranges = self.by_id.values().flat_map(BTreeMap::values).map(|it| RANGE_BYTES * it.ranges.len());
        ShareBudgets {
            has_too_many_partitions: groups.sum::<usize>() > PARTITIONS_BYTES_MAX,
            has_too_many_ranges: ranges.sum::<usize>() > RANGES_BYTES_MAX,
        }
    }

    /// The share partitions with records on their way to a dead-letter topic.
    pub(super) fn with_dead_letters(&self) -> impl Iterator<Item = (&str, Place)> {
        self.by_id.iter().flat_map(|(group, all)| {
            let waiting =
                all.iter().filter(|(_, it)| it.ranges.iter().any(|range| range.state.is_dead_letter()));
            waiting.map(move |(place, _)| (group.as_str(), *place))
        })
    }

    /// Returns the ranges.
    pub(super) fn take(&mut self, group: String, place: Place, owner: u64) -> Vec<StateRange> {
        let partition = self.by_id.entry(group).or_default().entry(place).or_default();
        (partition.owner, partition.saves) = (Some(owner), 0);
        partition.ranges.clone()
    }

    /// Stores the ranges of a save, and returns whether it counts.
    pub(super) fn save(&mut self, save: &ShareSave) -> bool {
        let Some(partition) = self.by_id.get_mut(&save.group).and_then(|all| all.get_mut(&save.place)) else {
            return false;
        };
        let is_next = partition.owner == Some(save.owner) && save.number > partition.saves;
        let counts = (is_next || Bug::SavesForFormerOwner.is_planted()) && save.state.is_valid();
        if counts {
            partition.saves = save.number;
            partition.ranges.clone_from(&save.state.ranges);
        }
        counts
    }

    /// Ends the ownership of a partition, and forgets its offsets from `end` on.
    pub(super) fn truncate(&mut self, group: &str, place: Place, end: i64) {
        if let Some(partition) = self.by_id.get_mut(group).and_then(|all| all.get_mut(&place)) {
            partition.owner = None;
            truncate(&mut partition.ranges, end);
        }
    }

    /// Forgets the owners and ranges of partitions whose start offsets are replaced or deleted.
    pub(super) fn clear(&mut self, group: &str, is_meant: impl Fn(&Place) -> bool) {
        if let Some(partitions) = self.by_id.get_mut(group) {
            partitions.retain(|place, _| !is_meant(place));
        }
    }
}
