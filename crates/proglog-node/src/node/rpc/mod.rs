//! The requests between nodes, apart from Raft's. `client` sends them, and `tasks/requests.rs` answers them.
//!
//! **Invariant.** Nodes of different releases exchange these, so a kind keeps its meaning, and a body gains only optional fields.

pub(super) mod client;
mod codec;
#[cfg(test)]
mod fuzz;
pub(super) mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use proglog_partition::partition::Backlog;
use proglog_replication::raft::Order;
use proglog_wire::batch::Marker;
use serde_json::Value;

use super::backup_label::BackupLabel;
use super::membership::peer_states::Greeting;
use crate::api::{NodeFigures, PartitionInfo, RecordPlace, ShareUsage, TableInfo};
use crate::meta::{Changed, Place};
use codec::{Binary, BodyCodec, Json, MalformedBody};
use messages::{
    BacklogRequest, ForwardedAppend, Glance, Joined, Joining, Pulse, Question, Quorum, ReadRequest,
    ReadResponse, Rebuild, Report,
};

/// One kind of request. Its frame names the log that it is about.
pub(crate) trait Rpc {
    type Request: Send;
    type Response: Send;

    /// The kind of its frames.
    const KIND: u8;
    /// Its label in metrics and logs.
    const NAME: &'static str;
    /// The level of the first release that answers it.
    const LEVEL: u32;
    /// With `None`, the caller waits while the connection lives, which ends after 5 s of silence.
    const TIMEOUT: Option<Duration>;

    fn encode_request(request: Self::Request) -> Bytes;
    fn decode_request(body: Bytes) -> Result<Self::Request, MalformedBody>;
    fn encode_response(response: Self::Response) -> Bytes;
    fn decode_response(body: Bytes) -> Result<Self::Response, MalformedBody>;
}

macro_rules! rpcs {
    ($(
        $(#[$doc:meta])*
        $rpc:ident: $request_codec:ident($request:ty) => $response_codec:ident($response:ty),
            kind $kind:literal, name $name:literal, level $level:literal, timeout $timeout:expr;
    )*) => {
        #[cfg(test)]
        const KINDS: &[u8] = &[$($kind),*];

        $(
            $(#[$doc])*
            pub(crate) enum $rpc {}

            impl Rpc for $rpc {
                type Request = $request;
                type Response = $response;

                const KIND: u8 = $kind;
                const NAME: &'static str = $name;
                const LEVEL: u32 = $level;
                const TIMEOUT: Option<Duration> = $timeout;

                fn encode_request(request: Self::Request) -> Bytes {
                    <$request_codec as BodyCodec<$request>>::encode(request)
                }

                fn decode_request(body: Bytes) -> Result<Self::Request, MalformedBody> {
                    <$request_codec as BodyCodec<$request>>::decode(body)
                }

                fn encode_response(response: Self::Response) -> Bytes {
                    <$response_codec as BodyCodec<$response>>::encode(response)
                }

                fn decode_response(body: Bytes) -> Result<Self::Response, MalformedBody> {
                    <$response_codec as BodyCodec<$response>>::decode(body)
                }
            }
        )*
    };
}

const fn millis(count: u64) -> Option<Duration> {
    Some(Duration::from_millis(count))
}

/// For a response that comes from memory, or after one round of Raft.
const QUICK: Option<Duration> = millis(2_000);

rpcs! {
    /// Admits a new node. The response may wait for an election.
    JoinRpc: Json(Joining) => Json(Result<Joined, String>),
        kind 32, name "join", level 3, timeout millis(12_000);
    /// Exchanges addresses, leaders and health.
    GreetRpc: Json(Greeting) => Json(Greeting),
        kind 33, name "greet", level 3, timeout millis(1_000);
    /// A partition's offsets and size, from its leader.
    DescribeRpc: Binary(()) => Json(PartitionInfo),
        kind 34, name "describe", level 3, timeout QUICK;
    /// Appends a record batch at the leader.
    ProduceRpc: Binary(Bytes) => Json(ForwardedAppend),
        kind 35, name "produce", level 3, timeout None;
    /// Fetches batches for a node that has no replica.
    ReadRpc: Binary(ReadRequest) => Binary(ReadResponse),
        kind 36, name "read", level 3, timeout None;
    /// Whether the last stable offset passes this offset within a short wait.
    WaitRpc: Binary(i64) => Binary(bool),
        kind 37, name "wait", level 3, timeout None;
    /// The state of all of a node's replicas.
    ReportRpc: Binary(()) => Json(Vec<Report>),
        kind 38, name "report", level 3, timeout QUICK;
    /// Where a replica stores the record at this offset.
    ExplainRpc: Binary(i64) => Json(RecordPlace),
        kind 39, name "explain", level 3, timeout QUICK;
    /// The number of metadata changes, from the leader of the metadata log.
    ChangesRpc: Binary(()) => Json(u64),
        kind 40, name "changes", level 3, timeout QUICK;
    /// The members of a partition's Raft group, from its leader.
    MembersRpc: Binary(()) => Json(BTreeSet<u64>),
        kind 41, name "members", level 3, timeout QUICK;
    /// A node's metrics.
    FiguresRpc: Binary(()) => Json(NodeFigures),
        kind 42, name "figures", level 3, timeout QUICK;
    /// A possibly stale summary of a partition. A search by time may wait for the object store.
    GlanceRpc: Json(Glance) => Json(Result<Value, String>),
        kind 43, name "glance", level 3, timeout millis(7_000);
    /// A node's traffic counters. A slow node is counted with its next response.
    PulseRpc: Binary(()) => Json(Pulse),
        kind 44, name "pulse", level 3, timeout millis(400);
    /// How far a node's replica is compacted, if it has one.
    CleanRpc: Binary(()) => Json(Option<i64>),
        kind 45, name "clean", level 3, timeout QUICK;
    /// How far all replicas are compacted, from the leader.
    CleanEverywhereRpc: Binary(()) => Json(i64),
        kind 46, name "clean_everywhere", level 3, timeout QUICK;
    /// Makes a replica the leader by an unclean election.
    RecoverRpc: Json(Order) => Json(Result<(), String>),
        kind 47, name "recover", level 9, timeout None;
    /// Clears a node's list of losses.
    ClearLossesRpc: Binary(()) => Json(Result<(), String>),
        kind 48, name "clear_losses", level 9, timeout QUICK;
    /// A request to the transaction coordinator.
    TransactionRpc: Json(Question) => Json(Changed),
        kind 49, name "transaction", level 9, timeout QUICK;
    /// Writes a transaction marker at the leader.
    MarkRpc: Binary(Marker) => Json(()),
        kind 50, name "mark", level 9, timeout QUICK;
    /// The replication state of the metadata log, from its leader.
    QuorumRpc: Binary(()) => Json(Quorum),
        kind 51, name "quorum", level 9, timeout QUICK;
    /// A partition's start offset and last stable offset, from its leader.
    DecidedRpc: Binary(()) => Json(Range<i64>),
        kind 52, name "decided", level 9, timeout QUICK;
    /// The tables that a node writes.
    TablesRpc: Binary(()) => Json(Vec<TableInfo>),
        kind 53, name "tables", level 9, timeout QUICK;
    /// Updates a table now, if the node writes it.
    UpdateTableRpc: Json(Option<Rebuild>) => Json(Option<TableInfo>),
        kind 54, name "update_table", level 9, timeout millis(46_000);
    /// The index after a log's committed entries, from its leader.
    ReadIndexRpc: Binary(()) => Json(u64),
        kind 57, name "read_index", level 10, timeout QUICK;
    /// The label of the backup that a node is being restored from.
    BackupLabelRpc: Binary(()) => Json(Option<BackupLabel>),
        kind 58, name "backup_label", level 10, timeout QUICK;
    /// The backlog at each position, for the partitions that the node leads.
    BacklogRpc: Json(BacklogRequest) => Json(Vec<Option<Backlog>>),
        kind 59, name "backlog", level 11, timeout millis(3_000);
    /// The records in flight and the redeliveries of share groups, for the partitions that the node leads.
    ShareUsageRpc: Json(Vec<Place>) => Json(Vec<Option<BTreeMap<String, ShareUsage>>>),
        kind 60, name "share_usage", level 14, timeout QUICK;
}
