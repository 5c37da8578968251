//! What the HTTP interface says: JSON objects, for servers and clients. Names of fields are promises.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

mod group_settings;
mod groups;
mod health;
mod tables;
mod topics;
mod transactions;

pub use group_settings::{AlterGroupSettings, GroupSettingValues};
pub use groups::{
    ClusterMetrics, DeleteOffsets, DeletedOffsets, GroupDescription, GroupList, GroupOverview,
    GroupPartition, OffsetChange, OffsetChanges, ResetOffsets, ShareUsage,
};
pub use health::{Health, LostRecords, PartitionRecovery, RecoverPartition, ReplicaReport};
pub use proglog_partition::reports::{Finding, RecordPlace, StoreTrouble, StoredPlace};
pub use proglog_replication::metrics::Histogram;
pub use tables::{TableColumn, TableInfo, TableList};
pub use topics::{PartitionDescription, TopicDescription};
pub use transactions::{TransactionInfo, Transactions};

/// `GET /v1/cluster`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The cluster's id.
    pub cluster_id: String,
    /// The version of this server.
    pub version: String,
    /// Its nodes.
    pub nodes: Vec<NodeInfo>,
    /// The newest formats that all nodes understand.
    #[serde(default)]
    pub level: u32,
}

/// A node of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Its number.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Where clients reach it: host and port.
    pub address: String,
    /// Where other nodes reach it.
    #[serde(default)]
    pub nodes_address: String,
    /// Whether it leads the log of the cluster.
    pub is_leader: bool,
    /// Whether it was heard of lately.
    #[serde(default)]
    pub is_alive: bool,
    /// Whether it has everything that it should have, so that it can take another one's place.
    #[serde(default)]
    pub is_ready: bool,
    /// Free space on its disk, if it says so.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// Whether its disk is nearly full, so that it takes no records.
    #[serde(default)]
    pub is_full: bool,
    /// Whether it gives up what it has, and is removed after that.
    #[serde(default)]
    pub is_leaving: bool,
    /// Where it stands.
    #[serde(default)]
    pub rack: String,
}

/// `GET /v1/topics`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topics {
    /// The topics that were asked for, by name.
    pub topics: Vec<TopicSummary>,
    /// How many there are on all pages.
    #[serde(default)]
    pub total: usize,
}

/// A topic in one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSummary {
    /// Its name.
    pub name: String,
    /// How many partitions it has.
    pub partitions: u32,
    /// Records that can be read. Without `usage=true`, all offsets count, also those of markers and of compacted records.
    pub records: u64,
    /// What its logs take on the disk.
    pub stored_bytes: u64,
    /// Why a partition cannot be used. Its figures may be missing then.
    #[serde(default)]
    pub fault: Option<String>,
    /// Only with `usage=true`, since records may have to be read for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<TopicUsage>,
}

/// How large, how busy and how old a topic is. Partitions that do not answer are left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicUsage {
    /// Bytes of one copy, on the nodes and in the store.
    pub bytes: u64,
    /// By the times of the records of the last five seconds.
    pub records_a_second: u64,
    /// The time of the oldest first record of a partition, in milliseconds since 1970.
    pub oldest_ms: Option<i64>,
}

/// `GET /v1/status`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Whether no finding is an alarm.
    pub is_well: bool,
    /// The most important thing.
    pub headline: String,
    /// What holds beside it.
    pub detail: String,
    /// Alarms come first.
    pub findings: Vec<StatusFinding>,
    /// `None` for who may not see the cluster.
    pub cluster: Option<ClusterSize>,
}

/// Something that people should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusFinding {
    /// What it is.
    pub text: String,
    /// Whether somebody should act.
    pub is_alarm: bool,
    /// What mends it, or tells more.
    pub command: String,
}

/// A cluster in a few numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSize {
    /// Its nodes.
    pub nodes: u64,
    /// Its topics. `default` counts once it has records.
    pub topics: u64,
    /// What their logs, the journals and the own object stores take on the disks of all nodes that answer.
    pub stored_bytes: u64,
    /// Each acknowledged record is on at least this many.
    pub disks: u64,
    /// Or it is in a store that is not on those.
    pub uses_store: bool,
}

/// `GET /v1/topics/NAME`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicInfo {
    /// Its name.
    pub name: String,
    /// Its number.
    pub id: u32,
    /// Its partitions, in order.
    pub partitions: Vec<PartitionInfo>,
    /// The settings that were set, under Kafka's names.
    pub settings: BTreeMap<String, String>,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionInfo {
    /// Its number.
    pub partition: u32,
    /// The first offset that can be read.
    pub start_offset: i64,
    /// The first offset that its leader has on its disk. Those before it are read from the store.
    #[serde(default)]
    pub local_start_offset: i64,
    /// The offset after the last record in the store.
    #[serde(default)]
    pub tiered_offset: i64,
    /// The offset that the next record gets.
    pub next_offset: i64,
    /// What its log takes on the disk.
    pub stored_bytes: u64,
    /// The greatest timestamp of a record, in milliseconds since 1970.
    pub newest_timestamp: Option<i64>,
    /// Why it cannot be used.
    pub fault: Option<String>,
    /// The names of the nodes that have it. The first one should lead.
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// `POST /v1/topics`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewTopic {
    /// Its name.
    pub name: String,
    /// How many partitions it gets.
    #[serde(default = "one")]
    pub partitions: u32,
    /// Settings, under Kafka's names.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
}

fn one() -> u32 {
    1
}

/// `PATCH /v1/topics/NAME`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicChange {
    /// How many partitions it has then.
    pub partitions: Option<u32>,
    /// Settings with their new values; null goes back to the default.
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
}

/// `POST /v1/topics/NAME/trim`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trim {
    /// The partition.
    pub partition: u32,
    /// The first offset that stays. Without one, all records are deleted.
    pub before: Option<i64>,
}

/// What `POST /v1/topics/NAME/trim` has led to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trimmed {
    /// The partition.
    pub partition: u32,
    /// The first offset that can be read.
    pub start_offset: i64,
}

/// `GET /v1/groups`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Groups {
    /// All consumer groups, by id.
    pub groups: Vec<GroupSummary>,
}

/// A consumer group in one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSummary {
    /// Its id.
    pub name: String,
    /// What it does, in Kafka's words.
    pub state: String,
    /// How many members it has.
    pub members: u32,
    /// Records that it has yet to read, in the partitions that it reads and whose leaders answer.
    pub lag: u64,
}

/// `GET /v1/groups/NAME`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupInfo {
    /// Its id.
    pub name: String,
    /// What it does, in Kafka's words.
    pub state: String,
    /// Its members.
    pub members: Vec<MemberInfo>,
    /// How far it has read.
    pub offsets: Vec<GroupOffset>,
}

/// A member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The id that the server gave it.
    pub id: String,
    /// What the client calls itself.
    pub client_id: String,
    /// Where it is.
    pub host: String,
    /// Its partitions, as `TOPIC/NUMBER`. Empty if the group shares something else.
    pub partitions: Vec<String>,
}

/// How far a group has read a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffset {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The next offset that it reads.
    pub offset: i64,
    /// Records after it. It is also 0 if the partition's leader does not answer: the JSON list `partitions` tells these apart.
    #[serde(default)]
    pub lag: u64,
}

/// `PATCH /v1/groups/NAME`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupChange {
    /// Where the group goes on.
    pub offsets: Vec<GroupOffset>,
}

/// Why a call has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    /// For people.
    pub error: String,
}

/// `GET /v1/metrics`. Counters begin at 0 when a node starts: a rate is the difference of two answers, node by node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterFigures {
    /// The longest duration of each bucket of a [`Histogram`]. Its last bucket has no bound.
    pub bounds_ms: Vec<f64>,
    /// The nodes that have answered.
    pub nodes: Vec<NodeFigures>,
    /// The names of the others.
    pub silent: Vec<String>,
}

/// What one node has and has done.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFigures {
    /// Its number.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Its clock, in milliseconds since 1970.
    pub time_ms: i64,
    /// Open connections of clients.
    pub connections: u64,
    /// Elections that it has won.
    pub elections: u64,
    /// Logs that have failed or could not be opened.
    pub stopped_logs: u64,
    /// By door: `kafka`, `grpc` and `http`.
    pub doors: BTreeMap<String, DoorFigures>,
    /// From handing entries to a log until they are on its disk.
    pub sync: Histogram,
    /// From handing a batch to its log until a quorum has it on its disks.
    pub commit: Histogram,
    /// From the timestamp of a record until it is read.
    pub end_to_end: Histogram,
    /// Its partitions, by topic.
    pub topics: BTreeMap<String, LogFigures>,
    /// Entries that other nodes lack of the partitions that it leads, by node.
    pub replica_lags: BTreeMap<String, u64>,
    /// Unread records of the partitions that it leads, for the consumer groups that have most.
    pub group_lags: BTreeMap<String, u64>,
    /// Its store for old records.
    pub store: Option<StoreFigures>,
}

/// What a node has done with its store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreFigures {
    /// The store.
    pub url: String,
    /// The namespace of the cluster there.
    pub namespace: String,
    /// Whether it is a folder of the node, which no other one reaches.
    pub is_own: bool,
    /// Whether any topic is tiered.
    pub is_used: bool,
    /// Whether uploads wait for room in its own folder.
    pub is_paused: bool,
    /// Bytes of the files that the node has uploaded.
    pub uploaded_bytes: u64,
    /// Records of the tiered partitions that it leads which are not in the store yet.
    pub waiting_records: u64,
    /// Ranges of files that it has requested.
    pub reads: u64,
    /// Their bytes.
    pub read_bytes: u64,
    /// Files that it has found damaged there.
    pub damaged_files: u64,
    /// What has failed longest.
    pub trouble: Option<StoreTrouble>,
}

/// What has gone through a door.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DoorFigures {
    /// Bytes of requests.
    pub received_bytes: u64,
    /// Bytes of answers.
    pub sent_bytes: u64,
    /// How long requests took, by kind: `produce`, `consume` and `other`.
    pub requests: BTreeMap<String, Histogram>,
}

/// Sums over partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogFigures {
    /// How many are open on the node.
    pub partitions: u64,
    /// Those that it leads.
    pub led: u64,
    /// Those of which it knows no leader.
    pub leaderless: u64,
    /// Those that it leads, and of which a replica is not in sync.
    pub under_replicated: u64,
    /// Those of which it knows that entries are lost.
    pub damaged: u64,
    /// What their logs take on its disk.
    pub stored_bytes: u64,
    /// Their segment files.
    pub segments: u64,
    /// The places in them where a search can begin.
    pub places: u64,
    /// Records that were appended while it led.
    pub produced_records: u64,
    /// Bytes of their batches.
    pub produced_bytes: u64,
    /// Bytes of batches that it has read for consumers.
    pub consumed_bytes: u64,
}

impl LogFigures {
    #[doc(hidden)]
    pub fn add(&mut self, other: &LogFigures) {
        self.partitions += other.partitions;
        self.led += other.led;
        self.leaderless += other.leaderless;
        self.under_replicated += other.under_replicated;
        self.damaged += other.damaged;
        self.stored_bytes += other.stored_bytes;
        self.segments += other.segments;
        self.places += other.places;
        self.produced_records += other.produced_records;
        self.produced_bytes += other.produced_bytes;
        self.consumed_bytes += other.consumed_bytes;
    }
}

impl NodeFigures {
    /// The sums over all its partitions.
    pub fn logs(&self) -> LogFigures {
        let mut sum = LogFigures::default();
        self.topics.values().for_each(|topic| sum.add(topic));
        sum
    }
}

/// `GET /v1/cluster/partitions`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterPartitions {
    /// How many nodes can fail now, whichever they are, without a partition that takes no records.
    pub may_fail: u32,
    /// All partitions, and the log of the cluster.
    pub partitions: Vec<PartitionNodes>,
}

/// The nodes of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionNodes {
    /// Its topic. Empty for the log of the cluster.
    pub topic: String,
    /// Its number.
    pub partition: u32,
    /// The node that leads it.
    pub leader: Option<u64>,
    /// How often it had another leader.
    pub term: u64,
    /// How many of its nodes can fail now.
    #[serde(default)]
    pub may_fail: u32,
    /// Whether its voters are changing. Most of the former ones are needed then, and most of the new ones.
    #[serde(default)]
    pub is_changing: bool,
    /// All nodes that have it, or should have it.
    pub replicas: Vec<Replica>,
}

/// A partition on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node.
    pub node: u64,
    /// `leader`, `voter`, `learner` while it gets the log, `waiting` while it may lack what it has acknowledged, or `missing`.
    pub role: String,
    /// Entries of the log that it lacks.
    pub lag: Option<u64>,
    /// What the log takes on its disk.
    pub stored_bytes: u64,
    /// A sum over all entries up to `digest_index`. Equal logs have equal sums.
    pub digest: u64,
    /// The entry up to which the sum goes.
    pub digest_index: u64,
    /// Whether it has something else than the leader. That must never be.
    pub differs: bool,
    /// Why it cannot be used.
    pub fault: Option<String>,
}

/// `POST /v1/cluster/remove`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveNode {
    /// Its name or number.
    pub node: String,
}

/// What `POST /v1/cluster/rebalance` has led to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalanced {
    /// Copies that move to other nodes.
    pub copies: u32,
}

/// `POST /v1/cluster/transfer`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The name or number of the node that leads it then.
    pub node: String,
}

/// `POST /v1/cluster/damage`: what `lsfs verify` has found in the files of the node that is asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Findings {
    /// All of it, or the first [`Findings::MAX`].
    pub damage: Vec<Finding>,
    /// Whether the store was read, too. If not, what was found there before stays.
    pub has_read_store: bool,
}

impl Findings {
    /// How many a node keeps.
    pub const MAX: usize = 1000;
}

/// A length of time for people: in the largest unit of which it has two, or in seconds.
pub fn in_largest_unit(ms: i64, [day, hour, minute, second]: [&str; 4]) -> (u64, &str) {
    let units = [(86_400_000, day), (3_600_000, hour), (60_000, minute)];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1000, second));
    ((ms.max(0) / unit_ms) as u64, unit)
}

/// `GET /v1/topics/NAME/explain?partition=0&offset=7`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explained {
    /// Where the record is on each node that has it.
    pub nodes: Vec<RecordPlace>,
    /// Names of nodes that may have it, and do not answer.
    pub silent: Vec<String>,
    /// Where it is in the store.
    #[serde(default)]
    pub store: Option<StoredPlace>,
    /// Why the store does not show it.
    #[serde(default)]
    pub store_fault: Option<String>,
}

/// `GET /v1/users`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    /// All users, by name.
    pub users: Vec<UserInfo>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserInfo {
    /// Its name.
    pub name: String,
    /// What it can log in with, the oldest first.
    pub secrets: Vec<SecretInfo>,
}

/// What anybody can be told of a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretInfo {
    /// `password` or `token`.
    pub kind: String,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
}

/// `POST /v1/users`
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewSecret {
    /// The user. It is made if it is new.
    pub name: String,
    /// Its password from now on. Without one, it gets one more token.
    pub password: Option<String>,
    /// The secret expires after this time.
    pub valid_for_ms: Option<u64>,
    /// Whether all its other secrets go.
    #[serde(default)]
    pub replace: bool,
}

/// The answer to [`NewSecret`].
#[derive(Clone, Serialize, Deserialize)]
pub struct AddedSecret {
    /// The user.
    pub name: String,
    /// The new token. It is never shown again.
    pub token: Option<String>,
    /// When the secret expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
}

/// `POST /v1/users/NAME/s3-key`
#[derive(Clone, Serialize, Deserialize)]
pub struct S3Key {
    /// The name of the user.
    pub access_key_id: String,
    /// What it signs with.
    pub secret_access_key: String,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<i64>,
}

/// `GET /v1/acls`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acls {
    /// All rules, by principal.
    pub rules: Vec<RuleInfo>,
}

/// A rule, in the words of a policy file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleInfo {
    /// Whom it is about.
    pub principal: String,
    /// What it is about, such as `topic:orders-*`.
    pub resource: String,
    /// What is allowed or denied.
    pub action: String,
    /// Whether it denies.
    #[serde(default)]
    pub deny: bool,
    /// Whether a policy file has said it. It means nothing in a change.
    #[serde(default)]
    pub is_of_file: bool,
}

/// `PATCH /v1/acls`: all of it is done, or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AclChange {
    /// New rules.
    pub add: Vec<RuleInfo>,
    /// Rules that go.
    pub remove: Vec<RuleInfo>,
}

/// `GET /v1/observers`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observers {
    /// Those of the node that was asked, by name.
    pub observers: Vec<ObserverInfo>,
}

/// `GET /v1/observers/NAME`. Its figures are those of the observer's last save.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverInfo {
    /// Its name.
    pub name: String,
    /// Its topic.
    pub topic: String,
    /// Whether it gets on.
    pub state: ObserverState,
    /// Why not.
    pub reason: Option<String>,
    /// The next offset in each partition.
    pub offsets: Vec<i64>,
    /// Offsets after those, if the ends are known.
    pub lag: Option<u64>,
    /// Records that it was shown since it began, or was replayed. Of one that keeps its own cursor, a crash loses some.
    pub observed: u64,
    /// Offsets that were deleted or compacted before it came to them, or were more than its `max-lag`.
    pub skipped: u64,
    /// Failures since the server started.
    pub restarts: u64,
    /// What the observer says itself.
    #[serde(default, skip_serializing_if = "serde_json::Value::is_null")]
    pub report: serde_json::Value,
}

/// Whether an observer gets on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ObserverState {
    /// It does.
    Running,
    /// Its topic is not there, or a partition cannot be read.
    Waiting,
    /// It has failed, and has not worked since.
    Failing,
}

impl std::fmt::Display for ObserverState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// `PATCH /v1/observers/NAME`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replay {
    /// `"beginning"`, `"end"`, `{"offset": N}`, `{"last": N}` or `{"time": MILLISECONDS}`.
    pub from: proglog_wire::start::Start,
}
