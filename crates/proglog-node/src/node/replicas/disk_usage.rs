//! The disk space that records take outside their partitions: in the journal, and in the node's own object store.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use proglog_wire::threads::blocking;

use super::Replicas;
use crate::node::layout::JOURNAL_DIR;

/// The space of the files below a folder. Files that are removed meanwhile count as empty.
fn allocated_bytes(dir: &Path) -> u64 {
    let of_entry = |entry: fs::DirEntry| match entry.metadata() {
        _ if lsfs::io::volume::is_system_dir(entry.file_name()) => 0,
        Ok(about) if about.is_dir() => allocated_bytes(&entry.path()),
        about => about.map_or(0, |about| about.blocks() * 512),
    };
    fs::read_dir(dir).map_or(0, |entries| entries.flatten().map(of_entry).sum())
}

impl Replicas {
    /// Measures the folders, so that garbage, unfinished uploads and published files count, too.
    pub(crate) async fn measure_shared_bytes(&self) {
        let mut dirs = vec![self.dir.join(JOURNAL_DIR)];
        dirs.extend(
            self.tier().filter(|tier| tier.options().is_own).map(|tier| PathBuf::from(&tier.options().url)),
        );
        let bytes = blocking(move || dirs.iter().map(|dir| allocated_bytes(dir)).sum::<u64>()).await;
        self.shared_bytes.store(bytes, Ordering::Relaxed);
    }

    /// The last measurement on this node.
    pub(crate) fn shared_bytes(&self) -> u64 {
        self.shared_bytes.load(Ordering::Relaxed)
    }

    /// What the journals and own object stores of all living nodes take.
    pub fn shared_bytes_in_cluster(&self) -> u64 {
        self.shared_bytes().saturating_add(self.membership.peer_states.shared_bytes())
    }
}
