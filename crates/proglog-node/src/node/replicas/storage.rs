//! What all partitions of a node share on its disk: a journal, and a disk on which each keeps one descriptor.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Waker;
use std::time::Duration;

use lsfs::{Env, Journal, JournalOptions};
use proglog_partition::partition::Partition;
use proglog_replication::raft::{GroupError, GroupOptions, LocalGroups, Replication};
use proglog_wire::threads::{blocking, is_simulated};

use crate::node::layout::NEEDS_JOURNAL_FILE;
use crate::node::offline::journal::{open_journal, set_needs_journal};

#[derive(Clone)]
pub(crate) struct Storage {
    pub(super) env: Env,
    /// It stays in the directory of the node, also if that is renamed. A log that is opened in it uses the journal.
    pub(super) lean: Env,
    pub(crate) journal: Journal,
    dir: PathBuf,
    /// Whether [`NEEDS_JOURNAL_FILE`] is durable.
    has_marker: Arc<AtomicBool>,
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
        let storage = Storage { env, lean, journal, dir: dir.to_path_buf(), has_marker: Arc::default() };
        // A full disk must not keep the node from starting.
        if let Err(error) = storage.mark_journal_needed() {
            tracing::warn!(%error, "could not create {NEEDS_JOURNAL_FILE}; until a retry succeeds, a lost journal would go unnoticed");
        }
        Ok(storage)
    }

    /// Durably notes that the journal may have the only copy of some writes, unless that is done.
    pub(crate) fn mark_journal_needed(&self) -> io::Result<()> {
        if !self.has_marker.load(Relaxed) {
            set_needs_journal(&self.lean, &self.dir, true)?;
            self.has_marker.store(true, Relaxed);
        }
        Ok(())
    }

    /// Notes that the partitions need no journal. Call it after a clean stop of all of them, while the node's directory is locked.
    pub(crate) fn mark_clean_stop(&self) -> io::Result<()> {
        set_needs_journal(&self.lean, &self.dir, false)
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
