#![doc = include_str!("../README.md")]

// All of these files but `version.rs` are links into lsfs-raft, which compiles them for an alpha of openraft.
mod convert;
mod encoding;
mod reader;
mod snapshots;
mod store;
mod version;

pub use encoding::{CommittedLeader, Stored, StoredEntry};
pub use reader::LogReader;
pub use snapshots::SnapshotStore;
pub use store::LogStore;
pub use version::{SnapshotData, StoredConfig};

pub use lsfs_raft::{
    EntryKind, Error, LogOptions, RaftLog, Result, SnapshotMeta, SnapshotReader, SnapshotWriter,
};

// The linked files find these at the root of either crate.
use lsfs_raft::{
    Deferred, Entries, EntryId, EntryRef, FieldReader, FieldWriter, NewEntry, StateFault, Vote, adapter,
};
