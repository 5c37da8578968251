//! Checks in the background that the replicas which an observer reads keep up with their leaders.

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use proglog_node::meta::Topic;
use proglog_node::node::Node;

use super::source;

/// A check takes a quorum read per partition. It runs this often, or less often for over 100 partitions.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Without a valid result, the observer waits this long for a check that it has just started.
const CHECK_WAIT: Duration = Duration::from_millis(100);
/// Fewer failures in a row may be an election, and are not reported.
const FAILURES_MIN: u64 = 3;

#[derive(Default)]
pub(super) struct Freshness {
    running: Option<mpsc::Receiver<Result<Instant, String>>>,
    started_at: Option<Instant>,
    /// When the last check succeeded, or why it failed.
    last: Option<Result<Instant, String>>,
    failures: u64,
}

impl Freshness {
    /// Whether the replicas had all committed records a moment ago. Starts a check if one is due.
    pub(super) fn poll(&mut self, node: &Arc<Node>, topic: &Topic) -> bool {
        let interval = (CHECK_EVERY * topic.partitions / 100).max(CHECK_EVERY);
        self.receive(Duration::ZERO);
        if self.running.is_none() && self.started_at.is_none_or(|at| at.elapsed() >= interval) {
            let (sender, result) = mpsc::channel();
            let checking = source::catch_up(Arc::clone(node), topic.clone());
            node.threads().next().spawn(async move {
                let checked = checking.await;
                sender.send(checked.map(|()| Instant::now())).is_ok()
            });
            (self.running, self.started_at) = (Some(result), Some(Instant::now()));
            if !self.is_valid(interval) {
                self.receive(CHECK_WAIT);
            }
        }
        self.is_valid(interval)
    }

    /// Why the checks keep failing.
    pub(super) fn error(&self) -> Option<String> {
        self.last.clone()?.err().filter(|_| self.failures >= FAILURES_MIN)
    }

    fn is_valid(&self, interval: Duration) -> bool {
        matches!(&self.last, Some(Ok(at)) if at.elapsed() < 2 * interval)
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
