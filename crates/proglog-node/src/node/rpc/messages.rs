//! The bodies of requests and responses. The names of serialized fields and variants are part of the protocol.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proglog_partition::partition::Digests;
use proglog_replication::cluster::Contact;
use proglog_replication::raft::GroupStatus;
use proglog_schema::ColumnType;
use serde::{Deserialize, Serialize};

use crate::api::Histogram;
use crate::meta::{Holder, Place};

/// What a new node says.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Joining {
    pub(crate) key: u64,
    pub(crate) name: String,
    /// Whether somebody wants exactly this name.
    pub(crate) is_named: bool,
    pub(crate) contact: Contact,
    /// Whether it has a store that other nodes may reach.
    #[serde(default)]
    pub(crate) has_store: bool,
    /// It was not told to join, and asks only because the cluster looks for this member at its address.
    #[serde(default)]
    pub(crate) missed_as: Option<u64>,
}

/// What it is told.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Joined {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) cluster_id: String,
    /// Where the others are.
    pub(crate) contacts: BTreeMap<u64, Contact>,
}

/// What became of a batch that was passed on to the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ForwardedAppend {
    /// Its first record has this offset.
    Appended(i64),
    /// It was not taken now. It can be sent again.
    NotNow,
    /// It may be in the log or not.
    Unknown,
    /// The leader's disk is nearly full.
    DiskFull,
    /// It was refused.
    Refused(String),
}

#[derive(Serialize, Deserialize)]
pub struct Quorum {
    pub status: GroupStatus,
    /// How many entries the leader has, and how many of them are committed.
    pub entries: u64,
    pub committed: u64,
}

/// A question about a partition. Each says of which type its answer is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Glance {
    /// `(i64, i64)`: the first offset, and the one after the last that is decided.
    Ends,
    /// `i64`: the first offset with this time or a later one, or the one after the last.
    OffsetAt { time_ms: i64 },
    /// `Outline`
    Outline,
    /// `(Vec<Moment>, u64)`
    Timeline { read_bytes: u64 },
    /// `Age`
    Age { may_read: bool, offset: i64 },
    /// `Option<(Home, String)>`
    Home { offset: i64 },
}

/// The next offset that a consumer reads in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ReadPosition {
    pub(crate) topic_id: u32,
    pub(crate) partition: u32,
    pub(crate) offset: i64,
    /// Only share groups say so, and older nodes have none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reads_uncommitted: bool,
}

impl ReadPosition {
    pub(crate) fn place(&self) -> Place {
        (self.topic_id, self.partition)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BacklogRequest {
    pub(crate) positions: Vec<ReadPosition>,
    /// How long the leader may read its logs for exact counts.
    pub(crate) time_ms: u64,
}

/// The counters of a node that its history is made of.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Pulse {
    pub node: u64,
    pub produced_records: u64,
    pub produced_bytes: u64,
    pub consumed_bytes: u64,
    pub commit: Histogram,
}

/// A log on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) group: u64,
    pub(crate) status: GroupStatus,
    pub(crate) stored_bytes: u64,
    #[serde(flatten)]
    pub(crate) digests: Digests,
    pub(crate) fault: Option<String>,
    /// It may lack what it has acknowledged.
    #[serde(default)]
    pub(crate) waits: bool,
    /// Some entries are known to be unreadable. Nodes below level 10 do not send it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_damaged: bool,
    /// The ISR, if the node leads and knows it, and otherwise empty. Nodes below level 10 do not send it.
    pub(crate) isr: Option<Vec<u64>>,
    /// The index of the next entry to be applied. Nodes below level 10 do not send it.
    pub(crate) applied: Option<u64>,
    /// The index after the last entry. It is known only of local replicas.
    #[serde(skip)]
    pub(crate) log_end: Option<u64>,
}

/// Begins a table again. Types that were chosen before stay, unless they are `None` here.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Rebuild {
    pub types: BTreeMap<String, Option<ColumnType>>,
}

/// What other nodes ask the coordinator.
#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    /// For the number of a transaction that has these partitions, or `adds` them.
    Enlist {
        id: String,
        holder: Holder,
        places: BTreeSet<Place>,
        adds: bool,
    },
    /// Whether a partition is going to get a marker: `TransactionFault::NotOpen` if not.
    Owed {
        producer_id: i64,
        place: Place,
    },
    Abort {
        id: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadRequest {
    pub(crate) offset: i64,
    /// The bytes after which the read stops, and its upper limit.
    pub(crate) enough: u64,
    pub(crate) most: u64,
    /// The reader inspects the partition, and is no consumer.
    pub(crate) is_watching: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadResponse {
    Batches(Bytes),
    OutOfRange {
        start: i64,
        next: i64,
    },
    /// The object store has failed, for this reason.
    StoreFailed(String),
    /// Only a reader with `is_watching` is told of damage.
    Damaged(String),
}
