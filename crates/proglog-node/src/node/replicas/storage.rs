//! What all partitions of a node share on its disk: a journal, and a disk on which each keeps one descriptor.

use std::path::Path;
use std::task::Waker;
use std::time::Duration;

use lsfs::{Env, Journal, JournalOptions};
use proglog_partition::partition::Partition;
use proglog_replication::raft::{GroupError, GroupOptions, LocalGroups, Replication};
use proglog_wire::threads::{blocking, is_simulated};

use crate::node::offline::journal::open_journal;

#[derive(Clone)]
pub(crate) struct Storage {
    pub(super) env: Env,
    /// It stays in the directory of the node, also if that is renamed. A log that is opened in it uses the journal.
    pub(super) lean: Env,
    pub(crate) journal: Journal,
}

/// Lets the batches of a request, or of a peer's frames, share a sync. The journal's thread would else begin with the first alone.
fn after_ready_tasks(round: Waker) {
    /// Also if the runtime ends first.
    struct WakesOnDrop(Waker);

    impl Drop for WakesOnDrop {
        fn drop(&mut self) {
            self.0.wake_by_ref();
        }
    }

    let round = WakesOnDrop(round);
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(async move { drop(round) });
    }
}

impl Storage {
    /// Replays the journal of the node in this directory, whose lock the caller has.
    ///
    /// Unless every partition has another replica to heal from, only `lsfs repair` lets it pass unreadable sectors.
    pub(crate) fn open(env: Env, dir: &Path, groups: &LocalGroups, can_heal: bool) -> lsfs::Result<Storage> {
        let (held, mut options) = (env.hold(dir)?, JournalOptions::default());
        options.skips_unreadable = can_heal;
        if is_simulated() {
            // Little is written there, and all ways should be taken.
            (options.large_bytes, options.write_back_bytes) = (12 << 10, 256 << 10);
            options.write_back_after = Duration::from_secs(2);
        } else {
            options.schedule = after_ready_tasks;
        }
        let journal = open_journal(&held, dir, options, groups)?;
        let lean = journal.attach(Env { disk: held.disk.lean().unwrap_or(held.disk), ..held });
        Ok(Storage { env, lean, journal })
    }

    pub(super) async fn open_partition(
        &self,
        dir: &Path,
        options: GroupOptions,
        replication: Option<Replication>,
    ) -> Result<Partition, GroupError> {
        let (journal, path) = (self.journal.clone(), dir.to_path_buf());
        blocking(move || journal.restore(&path)).await.map_err(lsfs_raft::Error::from)?;
        Partition::open(dir, options, replication).await
    }

    /// Closes the journal, once all partitions are stopped.
    pub(super) async fn close(&self) -> Result<(), GroupError> {
        let journal = self.journal.clone();
        Ok(blocking(move || journal.close()).await.map_err(lsfs_raft::Error::from)?)
    }
}
