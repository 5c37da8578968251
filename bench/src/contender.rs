//! Who is measured, and what each of them must offer.

use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};

/// A store that is open for appending.
pub trait Contender: Send + Sync {
    /// The appending side for producer `number`, counted from 0. Each producer is used by one thread.
    fn producer(&self, number: usize) -> Result<Box<dyn Producer + '_>>;

    /// Closes the store the way a well-behaved program does.
    fn close(self: Box<Self>) -> Result<()>;
}

/// One appending side of a [`Contender`].
pub trait Producer {
    /// Appends the records; when it returns, all of them are durable, by one sync where the store allows it.
    fn append(&mut self, records: &[&'static [u8]]) -> Result<()>;
}

/// Names of all contenders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContenderId {
    /// A zero-filled file, O_DIRECT, pwrite and fdatasync.
    RawDirect,
    /// The same file with pwritev2 and RWF_DSYNC.
    RawDsync,
    /// A growing file through the page cache, write and fdatasync.
    RawBuffered,
    /// A fallocated file, O_DIRECT, pwrite and fdatasync: first writes convert extents.
    RawFallocated,
    /// O_DIRECT reads of another contender's files, front to back.
    RawRead,
    /// raft-engine in a fresh directory: files grow by fallocate.
    RaftEngine,
    /// raft-engine writing into recycled, zero-filled files (`prefill-for-recycle`), past its first rotation.
    RaftEngineWarm,
    /// okaywal, which recycles its files by design.
    Okaywal,
    /// lsfs in a fresh directory.
    Lsfs,
    /// lsfs with futures in flight from one executor thread.
    LsfsFutures,
    /// lsfs with a stream of its own for each producer.
    LsfsStreams,
    /// lsfs with retention: the oldest segments are purged and written again.
    LsfsRecycled,
    /// lsfs-raft, through openraft's storage traits.
    LsfsRaft,
    /// raft-log, databend's log store.
    RaftLog,
    /// lsfs with the index of a clerk.
    LsfsIndexed,
    /// lsfs beside a clerk and a reader, which are processes of their own.
    LsfsBeside,
    /// lsfs as a `Log` over its block store.
    LsfsLogBlock,
    /// lsfs as a `Log` over its mapped store.
    LsfsLogMmap,
    /// A segment set of lsfs; reads go through the writer's handle.
    LsfsSet,
    /// A segment set that is a cache: nothing in it is ever synced.
    LsfsSetCache,
    /// A segment set seen by a reader of another process.
    LsfsSetReader,
    /// `pread` from random places of another contender's files, cached.
    RawPread,
    /// Copies from random places of a mapping of another contender's files.
    RawMap,
    /// The key-value store kvs.
    Kvs,
    /// kvs with 2 MiB for its index.
    #[serde(rename = "kvs-2mib")]
    KvsSmall,
    /// kvs on a disk whose syncs take 2 ms longer.
    KvsSlowSync,
    /// fjall, an LSM tree in Rust.
    Fjall,
    /// redb, a B-tree in Rust.
    Redb,
    /// sled, whose flush is not power-safe.
    Sled,
    /// LMDB; each get begins a transaction, and so sees the newest state.
    Lmdb,
    /// LMDB; all gets of a thread are one transaction.
    LmdbView,
    /// RocksDB.
    #[serde(rename = "rocksdb")]
    RocksDb,
}

impl ContenderId {
    /// Every contender, in the order of reports.
    pub const ALL: [ContenderId; 32] = [
        ContenderId::RawDirect,
        ContenderId::RawDsync,
        ContenderId::RawBuffered,
        ContenderId::RawFallocated,
        ContenderId::RawRead,
        ContenderId::RaftEngine,
        ContenderId::RaftEngineWarm,
        ContenderId::Okaywal,
        ContenderId::Lsfs,
        ContenderId::LsfsFutures,
        ContenderId::LsfsStreams,
        ContenderId::LsfsRecycled,
        ContenderId::LsfsRaft,
        ContenderId::RaftLog,
        ContenderId::LsfsIndexed,
        ContenderId::LsfsBeside,
        ContenderId::LsfsLogBlock,
        ContenderId::LsfsLogMmap,
        ContenderId::LsfsSet,
        ContenderId::LsfsSetCache,
        ContenderId::LsfsSetReader,
        ContenderId::RawPread,
        ContenderId::RawMap,
        ContenderId::Kvs,
        ContenderId::KvsSmall,
        ContenderId::KvsSlowSync,
        ContenderId::Fjall,
        ContenderId::Redb,
        ContenderId::Sled,
        ContenderId::Lmdb,
        ContenderId::LmdbView,
        ContenderId::RocksDb,
    ];

    /// The name in tables, JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ContenderId::RawDirect => "raw-direct",
            ContenderId::RawDsync => "raw-dsync",
            ContenderId::RawBuffered => "raw-buffered",
            ContenderId::RawFallocated => "raw-fallocated",
            ContenderId::RawRead => "raw-read",
            ContenderId::RaftEngine => "raft-engine",
            ContenderId::RaftEngineWarm => "raft-engine-warm",
            ContenderId::Okaywal => "okaywal",
            ContenderId::Lsfs => "lsfs",
            ContenderId::LsfsFutures => "lsfs-futures",
            ContenderId::LsfsStreams => "lsfs-streams",
            ContenderId::LsfsRecycled => "lsfs-recycled",
            ContenderId::LsfsRaft => "lsfs-raft",
            ContenderId::RaftLog => "raft-log",
            ContenderId::LsfsIndexed => "lsfs-indexed",
            ContenderId::LsfsBeside => "lsfs-beside",
            ContenderId::LsfsLogBlock => "lsfs-log-block",
            ContenderId::LsfsLogMmap => "lsfs-log-mmap",
            ContenderId::LsfsSet => "lsfs-set",
            ContenderId::LsfsSetCache => "lsfs-set-cache",
            ContenderId::LsfsSetReader => "lsfs-set-reader",
            ContenderId::RawPread => "raw-pread",
            ContenderId::RawMap => "raw-map",
            ContenderId::Kvs => "kvs",
            ContenderId::KvsSmall => "kvs-2mib",
            ContenderId::KvsSlowSync => "kvs-slow-sync",
            ContenderId::Fjall => "fjall",
            ContenderId::Redb => "redb",
            ContenderId::Sled => "sled",
            ContenderId::Lmdb => "lmdb",
            ContenderId::LmdbView => "lmdb-view",
            ContenderId::RocksDb => "rocksdb",
        }
    }

    /// Whether this is our own engine.
    pub fn is_lsfs(self) -> bool {
        matches!(
            self,
            ContenderId::Lsfs
                | ContenderId::LsfsFutures
                | ContenderId::LsfsStreams
                | ContenderId::LsfsRecycled
                | ContenderId::LsfsRaft
                | ContenderId::LsfsIndexed
                | ContenderId::LsfsBeside
                | ContenderId::LsfsLogBlock
                | ContenderId::LsfsLogMmap
                | ContenderId::LsfsSet
                | ContenderId::LsfsSetCache
                | ContenderId::LsfsSetReader
                | ContenderId::Kvs
                | ContenderId::KvsSmall
                | ContenderId::KvsSlowSync
        )
    }

    /// Whether its appends can be left unsynced.
    pub fn can_leave_syncs_out(self) -> bool {
        matches!(
            self,
            ContenderId::RawBuffered
                | ContenderId::LsfsLogBlock
                | ContenderId::LsfsLogMmap
                | ContenderId::LsfsSet
                | ContenderId::LsfsSetCache
        )
    }

    /// Whether this is a key-value store.
    pub fn is_key_value(self) -> bool {
        self >= ContenderId::Kvs
    }

    /// The feature that it needs and this build lacks.
    fn missing_feature(self) -> Option<&'static str> {
        let (feature, is_built) = match self {
            ContenderId::RaftEngine | ContenderId::RaftEngineWarm => {
                ("raft-engine", cfg!(feature = "raft-engine"))
            }
            ContenderId::Okaywal => ("okaywal", cfg!(feature = "okaywal")),
            ContenderId::RaftLog => ("raft-log", cfg!(feature = "raft-log")),
            ContenderId::Fjall => ("fjall", cfg!(feature = "fjall")),
            ContenderId::Redb => ("redb", cfg!(feature = "redb")),
            ContenderId::Sled => ("sled", cfg!(feature = "sled")),
            ContenderId::Lmdb | ContenderId::LmdbView => ("lmdb", cfg!(feature = "lmdb")),
            ContenderId::RocksDb => ("rocksdb", cfg!(feature = "rocksdb")),
            // The engine's own mapping is the raw one too.
            id if id.is_lsfs() || id == ContenderId::RawMap => ("lsfs", cfg!(feature = "lsfs")),
            _ => return None,
        };
        (!is_built).then_some(feature)
    }

    /// Whether this build can run it.
    pub fn is_available(self) -> bool {
        self.missing_feature().is_none()
    }

    /// Fails unless this build can run it.
    pub fn ensure_available(self) -> Result<()> {
        match self.missing_feature() {
            Some(feature) => bail!("{} is not in this build; build with `--features {feature}`", self.name()),
            None => Ok(()),
        }
    }
}

/// What a store is opened for.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct StorePlan {
    /// Payload bytes the run may write: how much to prepare where a contender prepares files.
    pub expected_bytes: u64,
    /// Whether all records must still be there afterwards.
    pub keeps_records: bool,
    /// Whether each append is durable when it returns. Without it, appends are left to whatever writes them later.
    pub is_synced: bool,
}

/// What reading a store from front to back yielded.
#[derive(Debug, Clone, Copy)]
pub struct ReadBack {
    /// Records read and verified; the raw device counts none.
    pub records: u64,
    /// Their payload bytes.
    pub payload_bytes: u64,
    /// Seconds from the first record asked for to the end.
    pub seconds: f64,
}

/// Reads single records of a store.
pub trait RandomReader {
    /// Reads the record with this number, counted from 0, and verifies it as far as the contender verifies; returns its
    /// length.
    fn read(&mut self, number: u64) -> Result<usize>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_the_same_in_text_and_json() {
        for id in ContenderId::ALL {
            assert_eq!(serde_json::to_string(&id).unwrap(), format!("\"{}\"", id.name()));
        }
    }
}
