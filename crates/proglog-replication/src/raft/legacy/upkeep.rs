//! What a group does beside its writes: it writes checkpoints, and gives back what the state no longer needs of its log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lsfs_raft::RaftLog;
use proglog_wire::threads::{blocking, is_simulated};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::consensus::Consensus;
use super::machine::{Shared, State};
use crate::raft::state::checkpoint::Checkpoint;

/// A log is idle after this time without an entry.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The work of a group beside its writes.
pub(crate) struct Upkeep<S: State> {
    pub(crate) consensus: Arc<Consensus<S>>,
    pub(crate) log: RaftLog,
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) checkpoint: Checkpoint,
}

impl<S: State> Upkeep<S> {
    /// Works until it is told to stop, and returns the checkpoint.
    pub(crate) async fn run(mut self, mut stop: oneshot::Receiver<()>) -> Checkpoint {
        let mut purged_at = None::<Instant>;
        loop {
            let is_old = self.checkpoint.age_bytes(&self.shared) >= checkpoint_bytes(true);
            let at_bytes = self.checkpoint.log_bytes + checkpoint_bytes(!is_old);
            self.shared.upkeep_at_bytes.store(at_bytes, Ordering::SeqCst);
            let is_worth_waiting = self.checkpoint.age_bytes(&self.shared) >= checkpoint_bytes(true)
                || self.checkpoint.lacks_landmarks(&self.shared)
                || self.purge_end().is_some();
            let next_index = *self.shared.progress.borrow();
            let is_idle = tokio::select! {
                biased;
                _stopped = &mut stop => return self.checkpoint,
                () = self.shared.upkeep.notified() => false,
                () = tokio::time::sleep(IDLE_AFTER), if is_worth_waiting => *self.shared.progress.borrow() == next_index,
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
                if let Err(error) = self.consensus.purge(end).await {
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
