//! Garbage collection in the object store, by the leader of the meta log. A collection may take minutes, so it is a task of its own:
//! meanwhile the node still copies the metadata, and notices when an outage of the store begins or ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proglog_partition::tier::{Tier, TierError};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The most turns between two collections.
pub(super) const COLLECT_EVERY: u32 = 3600;
/// The most turns before a retry: the node may be unhealthy meanwhile.
const BACKOFF_MAX: u32 = 30;
/// The steps of a collection, as keys of the store's troubles.
const CHECKING: &str = "garbage held";
const DELETING: &str = "garbage";

/// The step that has failed, and why.
type Failure = (&'static str, TierError);

#[derive(Default)]
pub(super) struct Collector {
    /// At most one.
    running: JoinSet<Result<(), Failure>>,
    due_at: Option<Instant>,
    /// The turns from the last failure to its retry; 0 after a success.
    backoff: u32,
    /// The steps that have failed since the last success.
    failed: BTreeSet<&'static str>,
}

impl Collector {
    /// Whether a collection should start now. The first call begins the first interval.
    pub(super) fn is_due(&mut self, tier: &Tier) -> bool {
        self.due_at.get_or_insert_with(|| after_interval(tier));
        self.has_waited() || self.is_urgent(tier)
    }

    /// Whether deleted files take space on this node's disk, and a collection can start.
    pub(super) fn is_urgent(&self, tier: &Tier) -> bool {
        self.running.is_empty() && self.backoff == 0 && tier.is_collection_urgent()
    }

    pub(super) fn is_retry_due(&self) -> bool {
        self.backoff > 0 && self.has_waited()
    }

    fn has_waited(&self) -> bool {
        self.running.is_empty() && self.due_at.is_some_and(|at| at <= Instant::now())
    }

    /// Starts a collection, which deletes nothing unless `check` passes.
    pub(super) fn start(
        &mut self,
        tier: Arc<Tier>,
        check: impl Future<Output = Result<(), TierError>> + Send + 'static,
    ) {
        assert!(self.running.is_empty(), "one garbage collection runs at a time");
        self.running.spawn(async move {
            check.await.map_err(|error| (CHECKING, error))?;
            tier.troubles.end(CHECKING);
            tier.collect_garbage().await.map_err(|error| (DELETING, error))
        });
    }

    /// Takes the outcome of a collection that has ended.
    pub(super) fn poll(&mut self, tier: &Tier) {
        let Some(ended) = self.running.try_join_next() else { return };
        let ended = ended
            .unwrap_or_else(|panic| Err((DELETING, TierError::Refused(format!("report this: {panic}")))));
        match ended {
            Ok(()) | Err((_, TierError::Overtaken(_))) => {
                self.clear_failures(tier);
                self.due_at = Some(after_interval(tier));
            }
            Err((step, error)) => match self.note_failure(step, tier.options().pace) {
                true => tier.troubles.note(step, &error),
                false => tracing::info!(%error, "a garbage collection has failed, and will be retried"),
            },
        }
    }

    /// Schedules a retry, soon at first: after an outage, partitions have their leaders a moment later than the meta log.
    ///
    /// Returns whether to raise an alarm. A step's first failure raises none, since an election or a short outage can cause it, and the
    /// alarm would stay until the retry has ended.
    fn note_failure(&mut self, step: &'static str, pace: Duration) -> bool {
        self.backoff = (self.backoff * 2).clamp(2, BACKOFF_MAX);
        self.due_at = Some(Instant::now() + pace * self.backoff);
        !self.failed.insert(step)
    }

    /// The store works again, so its outage may be why deletions have failed.
    pub(super) fn note_end_of_outage(&mut self, tier: &Tier) {
        self.failed.remove(DELETING);
        tier.troubles.end(DELETING);
    }

    /// For when a collection has succeeded, or is not this node's task any more.
    pub(super) fn clear_failures(&mut self, tier: &Tier) {
        self.backoff = 0;
        std::mem::take(&mut self.failed).into_iter().for_each(|step| tier.troubles.end(step));
    }
}

fn after_interval(tier: &Tier) -> Instant {
    Instant::now() + (tier.options().pace * COLLECT_EVERY).min(tier.collection_interval())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACE: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_failed_collection_is_retried_with_a_backoff() {
        let mut collector = Collector::default();
        for turns in [2, 4, 8, 16, 30, 30] {
            collector.note_failure(DELETING, PACE);
            tokio::time::advance(PACE * (turns - 1)).await;
            assert!(!collector.is_retry_due());
            tokio::time::advance(PACE).await;
            assert!(collector.is_retry_due());
        }
    }

    #[test]
    fn a_step_raises_an_alarm_from_its_second_failure_on() {
        let mut collector = Collector::default();
        let steps = [CHECKING, DELETING, DELETING, CHECKING];
        assert_eq!(steps.map(|step| collector.note_failure(step, PACE)), [false, false, true, true]);
    }
}
