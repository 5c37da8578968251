//! Removes the replicas that a node does not need any more.
//!
//! A promise is forgotten before its log is removed. So a promise without a log is a loss, which `lsfs verify` reports.

use std::path::PathBuf;
use std::sync::Arc;

use lsfs::Env;
use lsfs::io::OpenMode;
use proglog_replication::raft::LocalGroups;
use proglog_wire::threads::blocking;
use tokio::sync::watch;

use super::slot::{Opened, stop_opened};
use crate::meta::Place;
use crate::node::layout::{DELETED_FILE, partition_of};

/// A directory with replicas, which may still be open.
pub(super) struct Removal {
    pub(super) env: Env,
    pub(super) local_groups: Option<Arc<LocalGroups>>,
    pub(super) dir: PathBuf,
    pub(super) partitions: Vec<watch::Receiver<Opened>>,
}

impl Removal {
    /// Marks the directory of a deleted topic, and removes it. The mark goes last, since files go after directories.
    pub(super) async fn remove_topic(self, id: u32) {
        let (disk, marked) = (Arc::clone(&self.env.disk), self.dir.clone());
        let mark = move || {
            // Its partitions may still wait for their turn to be made.
            disk.create_dir_all(&marked)?;
            disk.open(&marked.join(DELETED_FILE), OpenMode::CreateNew, 4096)?;
            disk.sync_dir(&marked)
        };
        // It may be there already. And a full disk needs the removal all the more.
        let _only_for_verify: std::io::Result<()> = blocking(mark).await;
        self.remove(move |(topic, _)| topic == id).await;
    }

    /// Stops the replicas, forgets the promises of those that `is_removed` names, and removes the directory.
    pub(super) async fn remove(self, is_removed: impl Fn(Place) -> bool + Send + 'static) {
        let Removal { env, local_groups, dir, partitions } = self;
        for opened in partitions {
            if let Err(error) = stop_opened(opened).await {
                tracing::warn!(dir = %dir.display(), %error, "a partition that is removed did not stop in good order");
            }
        }
        let remove = move || {
            if let Some(groups) = local_groups {
                groups.forget(|group| partition_of(group).is_some_and(&is_removed));
                let _repeated_each_second = groups.ledger.save();
            }
            if let Err(error) = env.disk.remove_dir_all(&dir) {
                tracing::warn!(dir = %dir.display(), %error, "files that nobody needs are still there");
            }
        };
        blocking(remove).await;
    }
}
