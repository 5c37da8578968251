//! A runtime that carries a journal, so that an [`Env`](crate::Env) takes it to wherever a log is opened.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use super::Journal;
use lsfs_io::{Background, Runtime, Task};

#[derive(Debug)]
pub(super) struct JournalRuntime {
    pub(super) inner: Arc<dyn Runtime>,
    pub(super) journal: Journal,
}

impl Runtime for JournalRuntime {
    fn attachment(&self) -> Option<&dyn Any> {
        Some(&self.journal)
    }

    fn now(&self) -> Duration {
        self.inner.now()
    }

    fn wall_clock_ms(&self) -> u64 {
        self.inner.wall_clock_ms()
    }

    fn random(&self) -> u64 {
        self.inner.random()
    }

    fn spawn(&self, name: &str, task: Task) -> std::io::Result<Box<dyn Background>> {
        self.inner.spawn(name, task)
    }

    fn yield_now(&self) {
        self.inner.yield_now();
    }

    fn sleep(&self, duration: Duration) {
        self.inner.sleep(duration);
    }

    fn run_instead_of_waiting(&self) -> bool {
        self.inner.run_instead_of_waiting()
    }

    fn run_in_parallel(&self, threads: usize, work: &(dyn Fn() + Sync)) {
        self.inner.run_in_parallel(threads, work);
    }
}
