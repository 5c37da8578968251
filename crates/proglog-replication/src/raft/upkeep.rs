//! What a group does beside its writes: it writes checkpoints, and gives back what the state no longer needs of its log.

use std::sync::Arc;
use std::time::Duration;

use lsfs_raft::RaftLog;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use proglog_wire::threads::{blocking, is_simulated};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::checkpoint::Checkpoint;
use super::entry::Types;
use super::machine::{Raft, Shared, State};
use crate::metrics::Metrics;

/// A log is idle after this time without an entry.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The work of a group beside its writes.
pub(super) struct Upkeep<S: State> {
    pub(super) raft: Raft<S>,
    pub(super) log: RaftLog,
    pub(super) shared: Arc<Shared<S>>,
    pub(super) checkpoint: Checkpoint,
    pub(super) metrics: Arc<Metrics>,
}

impl<S: State> Upkeep<S> {
    /// Works until it is told to stop, and returns the checkpoint.
    pub(super) async fn run(mut self, mut stop: oneshot::Receiver<()>) -> Checkpoint {
        let mut progress = self.shared.progress.subscribe();
        let mut purged_at = None::<Instant>;
        let (mut role, mut led_term) = (self.raft.server_metrics(), None);
        loop {
            let (state, term) = {
                let role = role.borrow_watched();
                (role.state, role.vote.leader_id().term)
            };
            if state.is_leader() && led_term.replace(term) != Some(term) {
                self.metrics.elections.inc();
            }
            let is_worth_waiting = self.checkpoint.age_bytes(&self.shared) >= checkpoint_bytes(true)
                || self.purge_end().is_some();
            let is_idle = tokio::select! {
                biased;
                _stopped = &mut stop => return self.checkpoint,
                _changed = progress.changed() => false,
                // A new leader may have applied its first entry before openraft says that it leads.
                Ok(()) = role.changed() => false,
                () = tokio::time::sleep(IDLE_AFTER), if is_worth_waiting => true,
            };
            let due_bytes = checkpoint_bytes(is_idle);
            if self.checkpoint.age_bytes(&self.shared) >= due_bytes
                || self.checkpoint.lacks_landmarks(&self.shared)
            {
                self = self.save_checkpoint().await;
            }
            // openraft does not say when it has purged, or that it was busy. So it is asked again.
            let is_asked = purged_at.is_some_and(|at| at.elapsed() < IDLE_AFTER);
            if let Some(end) = self.purge_end().filter(|_| !is_asked) {
                purged_at = Some(Instant::now());
                if let Err(error) = self.purge(end).await {
                    tracing::warn!(dir = %self.log.dir().display(), %error, "the log is not purged");
                }
            }
        }
    }

    /// The first index that the state still needs, if the log begins before it.
    fn purge_end(&self) -> Option<u64> {
        let base_index = self.shared.applied().state.base_index();
        self.log.first_index().ok().flatten().filter(|first| *first < base_index).map(|_| base_index)
    }

    /// Has a snapshot built at this index, up to which openraft then purges the log. If there is one, it purges now.
    async fn purge(&self, end: u64) -> Result<(), Fatal<Types>> {
        self.raft.trigger().snapshot().await?;
        self.raft.trigger().purge_log(end - 1).await
    }

    async fn save_checkpoint(mut self) -> Self {
        let save = move || {
            if let Err(error) = self.checkpoint.save(&self.log, &self.shared) {
                tracing::warn!(dir = %self.log.dir().display(), %error, "no checkpoint was written");
            }
            self
        };
        blocking(save).await
    }
}

/// A checkpoint is written after this many bytes of the log. An open applies at most as much again.
fn checkpoint_bytes(is_idle: bool) -> u64 {
    // In tests and simulations there are many, though little is written.
    let (idle, busy) = if cfg!(test) || is_simulated() { (1 << 10, 8 << 10) } else { (1 << 20, 64 << 20) };
    if is_idle { idle } else { busy }
}
