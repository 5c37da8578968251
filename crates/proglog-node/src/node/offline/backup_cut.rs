//! Finds where the partitions of a backup must end, so that they hold the transactions that its metadata log has decided, and no others.
//!
//! A backup notes where each partition ends, then copies the metadata log, and then the partitions. A transaction that is decided in
//! that copy has all its records in those of the partitions. Any other one has its markers after the noted ends, where they are cut off.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::Path;

use lsfs::{Env, Reader};
use lsfs_raft::{EntryHeader, EntryKind};
use proglog_partition::partition::{Command, PartitionState};
use proglog_replication::raft::{CHECKPOINT_DIR, GroupError, State, truncate};
use proglog_wire::batch::Marker;

use super::logs::open_stopped;
use crate::meta::{MetaLog, MetaState, Phase, RESTORE_LEVEL};
use crate::node::backup_label::BackupLabel;
use crate::node::layout::{place_of_dir, segment_files};

/// A partition's log before the metadata log was copied. The default is one that did not exist.
#[derive(Debug, Default)]
pub struct NotedEnd {
    term: Option<u64>,
    next_index: u64,
    compacted_files: BTreeSet<OsString>,
}

impl NotedEnd {
    /// Takes no lock.
    pub fn of(env: &Env, log: &Path) -> Result<NotedEnd, GroupError> {
        let (compacted_files, info) = (compacted_files(env, log)?, lsfs_raft::inspect(env, log)?);
        Ok(NotedEnd { term: Some(info.term), next_index: info.next_index, compacted_files })
    }
}

/// The names of the segments that compaction has written. Each has a unique id after a dash.
fn compacted_files(env: &Env, log: &Path) -> Result<BTreeSet<OsString>, GroupError> {
    let files = segment_files(env, log).map_err(unreadable(log))?;
    let names = files.iter().filter_map(|(_, path)| path.file_name());
    Ok(names.filter(|name| name.as_encoded_bytes().contains(&b'-')).map(OsString::from).collect())
}

fn unreadable(dir: &Path) -> impl Fn(io::Error) -> GroupError {
    move |source| GroupError::State { dir: dir.to_path_buf(), source }
}

/// What the copy of a partition needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BackupCut {
    Nothing,
    /// It must lose the entries from this index on.
    From(u64),
    /// Compaction, tiering or retention may have acted on a later transaction. The metadata log must be copied again.
    Overtaken,
}

/// The entries after a noted end.
#[derive(Default)]
struct Tail {
    /// The first marker of a transaction that the metadata log has not decided.
    first_late_index: Option<u64>,
    /// The first record of any such transaction.
    first_late_offset: Option<i64>,
}

/// The state of a backup's metadata log.
#[derive(Debug)]
pub struct BackupMetadata(MetaState);

impl BackupMetadata {
    /// The text of the file `copied`. It is empty unless the node's cluster has transactions.
    pub fn label(&self, caught_up: bool) -> String {
        if !self.needs_catching_up() {
            return String::new();
        }
        let open = self.0.transactions().busy().filter(|(_, one)| one.phase == Phase::Open).count();
        let label =
            BackupLabel { caught_up, transactions: Some((self.0.transactions().last_number(), open)) };
        serde_json::json!(label).to_string()
    }

    pub fn read(env: &Env, log: &Path) -> Result<BackupMetadata, GroupError> {
        MetaLog::read_stopped(env, log).map(BackupMetadata)
    }

    /// How many topics have a table.
    pub fn tables(&self) -> usize {
        self.0.topics().filter(|(_, topic)| topic.settings.has_table()).count()
    }

    /// Whether there are transactions that other nodes may know more of.
    pub fn needs_catching_up(&self) -> bool {
        self.0.nodes().len() > 1 && self.0.transactions().all().len() > 0
    }

    /// Whether all nodes are of a release that answers a backup.
    pub fn can_catch_up(&self) -> bool {
        self.0.level() >= RESTORE_LEVEL
    }

    /// Whether the partition in this directory exists, and may have records.
    pub fn has_partition(&self, log: &Path) -> bool {
        place_of_dir(log)
            .is_some_and(|(_, place)| !self.0.nodes_of(place).is_empty() && !self.0.is_dormant(place))
    }

    /// Examines the copy of a partition.
    pub fn find_cut(&self, env: &Env, copy: &Path, noted: &NotedEnd) -> Result<BackupCut, GroupError> {
        let info = lsfs_raft::inspect(env, copy)?;
        // A new leader may have replaced entries before the noted end.
        if self.needs_catching_up() && noted.term.is_some_and(|term| term != info.term) {
            return Ok(BackupCut::Overtaken);
        }
        if info.next_index <= noted.next_index {
            return Ok(BackupCut::Nothing);
        }
        let snapshot =
            lsfs_raft::read_snapshot(env, copy)?.map(|bytes| <PartitionState as State>::decode(&bytes));
        let base = snapshot.transpose().map_err(unreadable(copy))?.unwrap_or_default();
        if base.end().index > noted.next_index && base.has_transactions() {
            return Ok(BackupCut::Overtaken);
        }
        let tail = self.scan(env, copy, noted.next_index.max(base.end().index).max(info.first_index))?;
        let is_compacted = !compacted_files(env, copy)?.is_subset(&noted.compacted_files);
        let has_left_log = tail.first_late_offset.is_some_and(|first| first < base.next_offset());
        // Compaction keeps the last marker of each producer, so it cannot hide all late ones.
        Ok(match tail.first_late_index {
            None => BackupCut::Nothing,
            Some(_) if is_compacted || has_left_log => BackupCut::Overtaken,
            Some(index) => BackupCut::From(index),
        })
    }

    /// Reads the stream of entries: opening the log would write to it, and most partitions need no cut.
    fn scan(&self, env: &Env, log: &Path, from: u64) -> lsfs_raft::Result<Tail> {
        let (mut tail, reader) = (Tail::default(), Reader::open_in(env.clone(), log.join("entries"))?);
        let mut records = reader.iter(from.min(reader.bounds()?.end)..)?;
        while let Some(record) = records.next_record()? {
            if record.type_code != EntryKind::Command.type_code() {
                continue;
            }
            let index = record.index;
            let (_, command) = EntryHeader::decode(&record.payload)
                .map_err(|fault| lsfs_raft::Error::Entry { index, fault })?;
            if let Ok(Command::Batch(header)) = Command::decode(command)
                && let Some(marker) = Marker::decode(&header, command)
                && !self.0.transactions().has_decided(&marker)
            {
                tail.first_late_index.get_or_insert(index);
                tail.first_late_offset = tail.first_late_offset.into_iter().chain(marker.first_offset).min();
            }
        }
        Ok(tail)
    }
}

impl BackupCut {
    /// Cuts the copy. The restored node aborts the transactions that this leaves open.
    pub fn apply(self, env: &Env, copy: &Path) -> Result<(), GroupError> {
        assert_ne!(self, BackupCut::Overtaken, "an overtaken copy is made again");
        let BackupCut::From(index) = self else { return Ok(()) };
        let log = open_stopped(env, copy)?;
        truncate(env, &log, index)?;
        log.stop()?;
        env.disk.create_dir_all(&copy.join(CHECKPOINT_DIR)).map_err(unreadable(copy))
    }
}
