//! The wall clock of a machine. It runs while the power is off, and can be set without moving the monotonic clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use lsfs::io::{Background, Runtime, SimRuntime, Task};

#[derive(Debug)]
pub(super) struct WallClockRuntime {
    pub(super) inner: SimRuntime,
    /// The age of the simulation when the machine was switched on.
    pub(super) booted_at: Duration,
    pub(super) error_ms: Arc<AtomicI64>,
}

impl Runtime for WallClockRuntime {
    fn wall_clock_ms(&self) -> u64 {
        let true_ms = self.inner.wall_clock_ms() + self.booted_at.as_millis() as u64;
        true_ms.saturating_add_signed(self.error_ms.load(Ordering::Relaxed))
    }

    fn now(&self) -> Duration {
        self.inner.now()
    }

    fn random(&self) -> u64 {
        self.inner.random()
    }

    fn spawn(&self, name: &str, task: Task) -> std::io::Result<Box<dyn Background>> {
        self.inner.spawn(name, task)
    }

    fn sleep(&self, duration: Duration) {
        self.inner.sleep(duration);
    }

    fn run_instead_of_waiting(&self) -> bool {
        self.inner.run_instead_of_waiting()
    }
}
