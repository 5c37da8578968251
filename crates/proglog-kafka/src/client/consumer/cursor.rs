//! A consumer's state in one topic.

use std::collections::{BTreeMap, BTreeSet};

use proglog_wire::start::Start;

use crate::client::{ClientError, Leaders};
use crate::protocol::ErrorCode;
use crate::protocol::records::{FetchPartition, FetchTopic, FetchableTopicResponse, PartitionData};

/// The most that a fetch response has of one partition.
const PARTITION_BYTES: i32 = 2 << 20;

/// A consumer's state in one topic. All maps are by partition.
#[derive(Clone)]
pub(super) struct TopicCursor {
    pub(super) name: String,
    /// `None` while the topic does not exist.
    pub(super) id: Option<u128>,
    /// Where a partition without a committed offset begins.
    pub(super) start: Start,
    /// The next offset to read.
    pub(super) positions: BTreeMap<i32, i64>,
    /// Partitions that the group has assigned to this member and that have no position yet, with their committed offsets.
    pub(super) assigned: BTreeMap<i32, i64>,
    /// The number of the last response with records. Partitions take turns, since a response may be too small for all.
    pub(super) served: BTreeMap<i32, u64>,
    pub(super) leaders: Leaders,
    /// The number of partitions at the last metadata refresh.
    pub(super) partitions: usize,
    /// Partitions whose last fetch has failed.
    pub(super) failing: BTreeSet<i32>,
    /// A partition is no longer fetched once its position has reached this offset.
    pub(super) stops_at: BTreeMap<i32, i64>,
}

impl TopicCursor {
    pub(super) fn new(name: &str, start: Start) -> TopicCursor {
        TopicCursor {
            name: name.to_string(),
            id: None,
            start,
            positions: BTreeMap::new(),
            assigned: BTreeMap::new(),
            served: BTreeMap::new(),
            leaders: BTreeMap::new(),
            partitions: 0,
            failing: BTreeSet::new(),
            stops_at: BTreeMap::new(),
        }
    }

    /// The partitions that are still to be fetched, with their positions.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (i32, i64)> {
        let all = self.positions.iter().map(|(partition, position)| (*partition, *position));
        all.filter(|(partition, position)| self.stops_at.get(partition).is_none_or(|end| position < end))
    }

    pub(super) fn leader_of(&self, partition: i32) -> i32 {
        self.leaders.get(&partition).copied().unwrap_or(-1)
    }

    /// The number of the last response with records of this topic; 0 before the first.
    pub(super) fn last_served(&self) -> u64 {
        self.served.values().copied().max().unwrap_or(0)
    }

    /// This topic's part of a fetch request to a node. The partitions that have waited longest come first.
    pub(super) fn request(&self, leader: i32) -> Option<FetchTopic> {
        let mut led: Vec<_> = self.unfinished().filter(|at| self.leader_of(at.0) == leader).collect();
        led.sort_by_key(|(partition, _)| self.served.get(partition));
        let partitions = led.into_iter().map(|(partition, fetch_offset)| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: PARTITION_BYTES,
            ..FetchPartition::default()
        });
        Some(FetchTopic { topic: self.name.clone(), topic_id: self.id?, partitions: partitions.collect() })
            .filter(|topic| !topic.partitions.is_empty())
    }

    /// A fetch response names a topic up to version 12, and has its id from version 13 on.
    pub(super) fn matches(&self, response: &FetchableTopicResponse) -> bool {
        if response.topic.is_empty() {
            self.id == Some(response.topic_id)
        } else {
            self.name == response.topic
        }
    }

    /// Returns the error of a partition in a fetch response. A position outside the log is reset to the first offset instead.
    pub(super) fn check(&mut self, data: &PartitionData) -> Result<(), ClientError> {
        let (partition, code, first) = (data.partition_index, data.error_code, data.log_start_offset);
        if code == ErrorCode::NONE.0 {
            self.failing.remove(&partition);
            return Ok(());
        }
        let what = format!("{} partition {partition}", self.name);
        if let Some(position) = self.positions.get_mut(&partition)
            && code == ErrorCode::OFFSET_OUT_OF_RANGE.0
            && *position != first
        {
            match *position < first {
                true => tracing::warn!(
                    "{what}: the records from {position} to {first} were deleted before they were read"
                ),
                false => tracing::warn!(
                    "{what}: it ends before offset {position}, so it was created again; reading continues with its first record"
                ),
            }
            *position = first;
            return Ok(());
        }
        let position = self.positions.get(&partition).copied().unwrap_or_default();
        let reason = match ErrorCode(code) {
            ErrorCode::OFFSET_OUT_OF_RANGE => Some(format!("the partition begins with offset {first}")),
            ErrorCode::CORRUPT_MESSAGE => Some(format!(
                "the records from offset {position} on are damaged on the server; read on after them with a greater offset"
            )),
            _ => None,
        };
        Err(ClientError::refused(what, code, reason))
    }
}
