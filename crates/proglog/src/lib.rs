//! A durable commit log for every Kafka and gRPC client.
//!
//! Producers append records to a *topic*, and consumers read them by number, for as long as they are kept. A record is on the
//! disk when its producer hears of it.
//!
//! - [`client`] is a client for this server and others that speak Kafka's protocol, and [`batch`] the unit in which records
//!   travel and are stored.
//! - [`node`] is what a server holds open: the [`partition`]s of its topics and the [`meta`] log, each a replicated log
//!   ([`raft`]). [`doors`] are the ways in: Kafka's protocol, gRPC and HTTP, all on one port.
//! - [`tier`] is where old records go: files in an object store.
//! - [`cluster`] is how nodes talk to each other: connections, frames, questions and answers.
//! - [`tls`] and [`access`] say who calls, and what it may do.
//! - [`filter`] chooses records for people, in the console and in `proglog consume`.
//! - [`observers`] are consumers inside the server: alerts, backups, views.
//! - [`metrics`] is what a node counts while it works.
//! - [`cli`] is the command `proglog`.
//!
//! The design and its reasons are in `docs/design/0014-proglog.md` and `0016-cluster.md`, the bytes on disk in `docs/format.md`.

// An optimised build computes the layout of deeply nested futures in one query.
#![recursion_limit = "256"]
#![forbid(unsafe_code)]

// Names are listed one by one, because the crates below also make public what only their neighbours need.

#[cfg(feature = "cli")]
pub mod cli;

/// Who is who, and who may do what: rules, secrets and callers, as plain values.
#[cfg(feature = "server")]
pub mod access {
    pub use proglog_node::access::deprecated::{Resource, ResourceKind};
    pub use proglog_node::access::{
        ANONYMOUS, Action, ClusterKey, Denied, Policy, PolicyFault, RULES_MAX, Rule, RuleFault, Rules, Secret,
    };
}

/// What the HTTP interface says: JSON objects, for servers and clients. Names of fields are promises.
#[cfg(feature = "server")]
pub mod api {
    pub use proglog_node::api::{
        AclChange, Acls, AddedSecret, ApiError, Cluster, ClusterFigures, ClusterPartitions, ClusterSize,
        DoorFigures, Explained, Finding, Findings, GroupChange, GroupInfo, GroupOffset, GroupSummary, Groups,
        Health, Histogram, LogFigures, LostRecords, MemberInfo, NewSecret, NewTopic, NodeFigures, NodeInfo,
        ObserverInfo, ObserverState, Observers, PartitionInfo, PartitionNodes, PartitionRecovery, Rebalanced,
        RecordPlace, RecoverPartition, RemoveNode, Replay, Replica, RuleInfo, S3Key, SecretInfo, Status,
        StatusFinding, StoreFigures, StoreTrouble, StoredPlace, TableColumn, TableInfo, TableList,
        TopicChange, TopicInfo, TopicSummary, TopicUsage, Topics, TransactionInfo, Transactions, Transfer,
        Trim, Trimmed, UserInfo, Users,
    };
}

/// Kafka's record batch, version 2: bytes to values and back, as pure functions.
///
/// ```
/// use proglog::batch::{Batch, BatchBuilder, Compression, NewRecord, Producer};
///
/// let mut builder = BatchBuilder::new(Compression::Zstd, 1 << 20);
/// builder.push(&NewRecord { timestamp: 1000, value: Some(b"paid"), ..NewRecord::default() })?;
/// let bytes = builder.finish(Producer::NONE).unwrap();
///
/// let batch = Batch::decode(bytes, 1 << 20)?;
/// let mut buffer = Vec::new();
/// for record in batch.records(1 << 20, &mut buffer)? {
///     assert_eq!(record?.value, Some(&b"paid"[..]));
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub mod batch {
    pub use proglog_wire::batch::{
        BATCH_HEADER_BYTES, Batch, BatchBuilder, BatchFault, BatchFull, BatchHeader, Batches, Compression,
        DecompressFault, NewRecord, Producer, Record, RecordFault, RecordHeader, RecordHeaders, Records,
    };
}

#[doc(inline)]
pub use proglog_kafka::client;

/// How nodes talk to each other.
#[cfg(feature = "server")]
pub mod cluster {
    pub use proglog_replication::cluster::{Contact, Net, Peers, Tcp, accept};
}

/// The doors of a node: one port for Kafka's protocol, gRPC and HTTP.
#[cfg(feature = "server")]
pub mod doors {
    pub use proglog_server::doors::{FileRights, OtherDoors, Server, ServerOptions, Signers};
}

/// Which records somebody wants to see: words, or an expression in CEL. docs/console.md has the language.
#[cfg(feature = "server")]
pub mod filter {
    pub use proglog_server::filter::{Candidate, Filter, FilterFault};
}

/// What all nodes know of a cluster: its nodes, its topics and who has them, its users and rules, and what consumer groups have read.
#[cfg(feature = "server")]
pub mod meta {
    pub use proglog_node::meta::{
        Access, AccessChange, AccessRefused, ClusterNode, CommittedOffset, ConsumerGroup, Events, Generation,
        GroupMember, LEVEL, MetaAnswer, MetaCommand, MetaError, MetaLog, MetaState, PARTITIONS_MAX, Refused,
        Setting, SettingFault, Topic, TopicSettings,
    };
}

/// What a node counts while it works. `docs/metrics.md` has the list.
#[cfg(feature = "server")]
pub mod metrics {
    pub use proglog_replication::metrics::Metrics;
}

/// A node: what one process holds open, and everything that doors ask of it.
#[cfg(feature = "server")]
pub mod node {
    pub use proglog_node::node::{
        AppendFault, ClusterOptions, DEFAULT_TOPIC, Identity, META_VOTERS, Node, NodeError, NodeFiles,
        NodeOptions, PartitionFault, RecoveredPartition, Recovery, TopicFault, files_of, is_in_use, is_node,
        leave_old_cluster, only_stored,
    };
    #[doc(hidden)]
    pub use proglog_node::node::{
        BACKUP_HOLD_FILE, BACKUP_SYNC_FILE, BACKUP_SYNCING_FILE, BackupCut, BackupMetadata, COPIED_FILE,
        NotedEnd, is_journal_missing, mark_partitions, stored_tables,
    };
}

/// Observers: consumers that live in the server, and go on where they were after a crash.
#[cfg(feature = "server")]
pub mod observers {
    pub use proglog_server::observers::{
        Alerts, Analytics, Backup, BackupReader, Counts, Cursor, Field, Forward, LogEventPublisher,
        LogObserver, ObserverError, ObserverOptions, Period, Progress, PublisherError, Rule,
    };
}

/// One partition: from a batch to an offset and back.
#[cfg(feature = "server")]
pub mod partition {
    pub use proglog_partition::partition::{
        ApplyFault, CONTROL_BYTES, Command, CommandFault, Compacted, CompactionError, CompactionOptions,
        Control, FetchError, FoundRecord, Partition, PartitionState, Pass, Place, Places, ProduceError,
        Producers, Producing, ReadError, Refusal, Tiered, last_batch,
    };
}

/// Replicated logs.
#[cfg(feature = "server")]
pub mod raft {
    #[doc(hidden)]
    pub use proglog_replication::raft::REPLACED_LOG_SUFFIX;
    pub use proglog_replication::raft::{
        CHECKPOINT_DIR, Group, GroupError, GroupOptions, GroupStatus, LAG_MAX, LocalGroups, RepairError,
        Replication, STOPPED, Sequencer, State, WriteError, Writing, rescue,
    };
}

/// Bytes in both directions, with or without TLS.
pub mod socket {
    pub use proglog_wire::socket::{BoxStream, Stream};
}

/// Threads that each run their tasks in turn.
#[cfg(feature = "server")]
pub mod threads {
    pub use proglog_wire::threads::Threads;
}

/// Old records as files in an object store: docs/design/0019-tiering.md.
#[cfg(feature = "server")]
pub mod tier {
    pub use proglog_partition::tier::{
        Ends, Folder, NAMESPACE, OWN_STORE_DIR, OnlyStored, Owner, StoreDamage, StoreLink, StoreOptions,
        StoreVerified, StoredPartition, Tier, TierError,
    };
}

/// TLS for clients, servers and nodes, from certificates and keys in PEM.
pub mod tls {
    pub use proglog_wire::tls::{ClientTls, Pem, TlsFault};
    #[cfg(feature = "server")]
    pub use proglog_wire::tls::{Port, ServerPems, ServerTls};
}
