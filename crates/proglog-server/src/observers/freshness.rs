//! Checks in the background that the replicas which an observer reads keep up with their leaders.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use proglog_node::meta::Topic;

use super::progress::Post;
use super::source;

/// A check takes a quorum read per partition. It runs this often, or less often for over 100 partitions.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// If it needs the result, the observer waits this long for a check that it has just started.
const CHECK_WAIT: Duration = Duration::from_millis(100);
/// Fewer failures in a row may be an election, and are not reported.
const FAILURES_MIN: u64 = 3;

/// A check that has succeeded.
#[derive(Clone, Copy)]
struct Confirmation {
    /// The replicas have all records that were committed before this time.
    started_ms: i64,
    ended_at: Instant,
}

#[derive(Default)]
pub(super) struct Freshness {
    running: Option<mpsc::Receiver<Result<Confirmation, String>>>,
    started_at: Option<Instant>,
    last: Option<Result<Confirmation, String>>,
    failures: u64,
}

impl Freshness {
    /// A recent time up to which the replicas have all committed records. Starts a check if one is due or wanted.
    pub(super) fn poll(&mut self, post: &Post, topic: &Topic, wants_check: bool) -> Option<i64> {
        let (node, was_failing) = (&post.node, self.error().is_some());
        let interval = (CHECK_EVERY * topic.partitions / 100).max(CHECK_EVERY);
        self.receive(Duration::ZERO);
        let is_due = wants_check || self.started_at.is_none_or(|at| at.elapsed() >= interval);
        if self.running.is_none() && is_due {
            let started_ms = node.now_ms();
            let (sender, result) = mpsc::channel();
            let checking = source::catch_up(Arc::clone(node), topic.clone());
            node.threads().next().spawn(async move {
                let checked = checking.await;
                sender.send(checked.map(|()| Confirmation { started_ms, ended_at: Instant::now() })).is_ok()
            });
            (self.running, self.started_at) = (Some(result), Some(Instant::now()));
            if wants_check || self.confirmed_ms(interval).is_none() {
                self.receive(CHECK_WAIT);
            }
        }
        match (was_failing, self.error()) {
            (false, Some(reason)) => tracing::warn!(observer = post.name, reason, "an observer is waiting"),
            (true, None) => tracing::info!(observer = post.name, "an observer has stopped waiting"),
            _ => {}
        }
        self.confirmed_ms(interval)
    }

    /// Why the checks keep failing.
    pub(super) fn error(&self) -> Option<String> {
        let cause = self.last.clone()?.err().filter(|_| self.failures >= FAILURES_MIN)?;
        Some(format!("cannot tell whether there are new records: {cause}"))
    }

    fn confirmed_ms(&self, interval: Duration) -> Option<i64> {
        let last = self.last.as_ref()?.as_ref().ok()?;
        (last.ended_at.elapsed() < 2 * interval).then_some(last.started_ms)
    }

    fn receive(&mut self, wait: Duration) {
        let Some(running) = self.running.take() else { return };
        match running.recv_timeout(wait) {
            Ok(result) => {
                self.failures = if result.is_ok() { 0 } else { self.failures + 1 };
                self.last = Some(result);
            }
            Err(mpsc::RecvTimeoutError::Timeout) => self.running = Some(running),
            Err(mpsc::RecvTimeoutError::Disconnected) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_check_ends_a_confirmation_and_three_are_reported() {
        let mut freshness = Freshness::default();
        let mut finish = |result: Result<Confirmation, String>| {
            let (sender, running) = mpsc::channel();
            assert!(sender.send(result).is_ok());
            freshness.running = Some(running);
            freshness.receive(CHECK_WAIT);
            assert_eq!(freshness.confirmed_ms(Duration::ZERO), None, "a confirmation expires");
            (freshness.confirmed_ms(Duration::from_secs(3600)), freshness.error())
        };
        for started_ms in [1, 2] {
            let confirmation = Confirmation { started_ms, ended_at: Instant::now() };
            assert_eq!(finish(Ok(confirmation)), (Some(started_ms), None));
            for _ in 1..FAILURES_MIN {
                assert_eq!(finish(Err("no leader".to_string())), (None, None));
            }
            assert!(finish(Err("no leader".to_string())).1.unwrap().ends_with("no leader"));
        }
    }
}
