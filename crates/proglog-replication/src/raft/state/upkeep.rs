//! What a group does beside its writes: it writes checkpoints, and gives back what the state no longer needs of its log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lsfs_raft::RaftLog;
use proglog_wire::threads::{blocking, is_simulated};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::checkpoint::Checkpoint;
use super::machine::{Shared, State};
use crate::raft::consensus::Consensus;

/// A period of this length without an entry counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The work of a group beside its writes.
pub(crate) struct Upkeep<S: State> {
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) log: RaftLog,
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) checkpoint: Checkpoint,
}

impl<S: State> Upkeep<S> {
    /// Works until it is told to stop, and returns the checkpoint.
    pub(crate) async fn run(mut self, mut stop: oneshot::Receiver<()>) -> Checkpoint {
        let (mut purged_at, mut idle_periods) = (None::<Instant>, 0);
        let (least_bytes, most_bytes) = checkpoint_bytes();
        loop {
            let is_old = self.checkpoint.age_bytes(&self.shared) >= least_bytes;
            let at_bytes = self.checkpoint.log_bytes + if is_old { most_bytes } else { least_bytes };
            self.shared.upkeep_at_bytes.store(at_bytes, Ordering::SeqCst);
            // Read again: entries that were applied before the store have not notified.
            let is_worth_waiting = self.checkpoint.age_bytes(&self.shared) >= least_bytes
                || self.checkpoint.lacks_landmarks(&self.shared)
                || self.is_purge_due();
            let next_index = *self.shared.progress.borrow();
            let is_idle = tokio::select! {
                biased;
                _stopped = &mut stop => return self.checkpoint,
                () = self.shared.upkeep.notified() => false,
                () = tokio::time::sleep(IDLE_AFTER), if is_worth_waiting => *self.shared.progress.borrow() == next_index,
            };
            // A first checkpoint costs as much as applying a MiB, so one pause is not worth it. Pauses add up, or a trickle of
            // entries would put it off for good.
            idle_periods += u64::from(is_idle);
            let due_bytes =
                if is_idle { least_bytes.max(most_bytes / (1 + idle_periods)) } else { most_bytes };
            if self.checkpoint.age_bytes(&self.shared) >= due_bytes
                || self.checkpoint.lacks_landmarks(&self.shared)
                || self.checkpoint.lacks_damage(&self.log, &self.shared)
            {
                (self, idle_periods) = (self.save_checkpoint().await, 0);
            }
            // A base that moves with each entry must not cost a snapshot each time.
            if self.is_purge_due() && purged_at.is_none_or(|at| at.elapsed() >= IDLE_AFTER) {
                purged_at = Some(Instant::now());
                self.purge().await;
            }
        }
    }

    /// Whether the log begins before the first index that the state still needs.
    fn is_purge_due(&self) -> bool {
        let base_index = self.shared.applied().state.base_index();
        self.log.first_index().ok().flatten().is_some_and(|first| first < base_index)
            && self.consensus.check().is_ok()
    }

    async fn purge(&self) {
        match self.shared.save_snapshot(&self.log).await {
            Ok(Some(last)) => drop(self.consensus.step(|replica| replica.purge(last))),
            // The leader's snapshot has overtaken this one.
            Ok(None) | Err(lsfs_raft::Error::SnapshotBehind { .. }) => {}
            Err(error) => tracing::warn!(dir = %self.log.dir().display(), %error, "the log is not purged"),
        }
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

/// The bytes of the log after which a checkpoint is written when it has long been idle, and while it is busy. An open applies at
/// most as much again.
fn checkpoint_bytes() -> (u64, u64) {
    // In tests and simulations there are many, though little is written.
    if cfg!(test) || is_simulated() { (1 << 10, 8 << 10) } else { (1 << 20, 64 << 20) }
}
