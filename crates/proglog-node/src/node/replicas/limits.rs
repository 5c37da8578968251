//! How much a node can take: files that it may open, and space on its disk.

use super::Replicas;

/// Files that a partition has open.
const FILES_OF_A_PARTITION: usize = 16;
/// Connections that a node takes in any case.
const CONNECTIONS_MIN: usize = 16;
/// Files that a node has open without any topic, with those connections.
const OWN_FILES: usize = 64;

impl Replicas {
    /// Whether others should take what is written, since the disk here has hardly any room.
    pub fn is_nearly_full(&self) -> bool {
        self.room.is_nearly_full(self.partitions.count())
    }

    /// Free bytes of the disk; `None` if it does not say.
    pub fn free_bytes(&self) -> Option<u64> {
        self.env.disk.free_bytes(&self.dir).ok()
    }

    /// How many partitions the node can have: an eighth of the files that it may open is for everything else, or more if there are
    /// few.
    pub(crate) fn partitions_max(&self) -> usize {
        let of_partitions = |files: usize| files.saturating_sub(OWN_FILES.max(files / 8));
        files_max().map_or(usize::MAX, |files| of_partitions(files) / FILES_OF_A_PARTITION)
    }

    /// How many connections the node can have: half of the files that its partitions leave. There are always some, so that topics can
    /// be deleted.
    pub fn connections_max(&self) -> usize {
        let of_partitions = self.partitions.count() * FILES_OF_A_PARTITION;
        let most = files_max().map_or(usize::MAX, |files| files.saturating_sub(of_partitions) / 2);
        most.max(CONNECTIONS_MIN)
    }
}

/// How many files the process may have open; `None` if there is no limit.
pub(crate) fn files_max() -> Option<usize> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.map(|files| files as usize)
}
