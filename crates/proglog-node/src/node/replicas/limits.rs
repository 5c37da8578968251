//! How much a node can take: files that it may open, and space on its disk.

use proglog_partition::partition::Partition;

use super::Replicas;
use crate::node::layout::BACKUP_HOLD_FILE;

/// Files for so many partitions. Each keeps one open, and needs more only while it changes its state, is read from an old segment,
/// or takes large batches. With few partitions, all may do so at once.
fn files_of(partitions: usize) -> usize {
    (partitions * FILES_OF_A_BUSY_ONE).min(partitions * 3 / 2 + FILES_OF_BUSY_ONES)
        + partitions * UNMAPPED_FILES
}

/// The portable backend keeps a partition's locks and shared pages open, where Linux needs only their mappings.
const UNMAPPED_FILES: usize = if lsfs::io::process::IS_PORTABLE { 5 } else { 0 };
const FILES_OF_A_BUSY_ONE: usize = 16;
const FILES_OF_BUSY_ONES: usize = 1024;
/// A partition has five mappings, for its locks and shared pages, and Linux allows a process 65,530.
const MAPPED_PARTITIONS_MAX: usize = 10_500;
/// Connections that a node takes in any case.
const CONNECTIONS_MIN: usize = 16;
/// Files that a node has open without any topic, with those connections.
const OWN_FILES: usize = 64;

impl Replicas {
    /// Whether others should take what is written, since the disk here has hardly any room.
    pub fn is_nearly_full(&self) -> bool {
        self.room.is_nearly_full(self.partitions.count())
    }

    /// Whether a running backup needs a partition's log as it is, to cut later transactions off its copy.
    pub(crate) fn is_held_for_backup(&self, partition: &Partition) -> bool {
        partition.has_transactions()
            && self.env.disk.is_locked(&self.dir.join(BACKUP_HOLD_FILE)).unwrap_or(false)
            && !self.is_nearly_full()
    }

    /// Free bytes of the disk; `None` if it does not say.
    pub fn free_bytes(&self) -> Option<u64> {
        self.env.disk.free_bytes(&self.dir).ok()
    }

    /// How many partitions the node can have: an eighth of the files that it may open is for everything else, or more if there are
    /// few.
    pub(crate) fn partitions_max(&self) -> usize {
        let of_partitions = |files: usize| files.saturating_sub(OWN_FILES.max(files / 8));
        let files = files_max().map_or(usize::MAX, of_partitions);
        (0..=MAPPED_PARTITIONS_MAX).rfind(|partitions| files_of(*partitions) <= files).unwrap_or(0)
    }

    /// How many connections the node can have: half of the files that its partitions leave. There are always some, so that topics can
    /// be deleted.
    pub fn connections_max(&self) -> usize {
        let of_partitions = files_of(self.partitions.count());
        let most = files_max().map_or(usize::MAX, |files| files.saturating_sub(of_partitions) / 2);
        most.max(CONNECTIONS_MIN)
    }
}

/// How many files the process may have open; `None` if there is no limit.
pub(crate) fn files_max() -> Option<usize> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.map(|files| files as usize)
}
