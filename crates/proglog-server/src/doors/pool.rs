//! One pool of the memory budget, and when stalled clients lose their share of it.
//!
//! A full pool alone evicts nobody: a bulk load keeps it full, and its memory keeps coming back. Stalled clients are evicted only when
//! somebody has waited for a while, and their memory is the reason.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

const WARN_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Pool {
    pub(super) name: &'static str,
    pub(super) bytes: usize,
    free: Arc<Semaphore>,
    /// How long a client waits before it evicts stalled ones.
    grace: Duration,
    stalled_bytes: AtomicUsize,
    eviction: Notify,
    warned_at: Mutex<Option<Instant>>,
}

/// Bytes that count as stalled, until this is dropped.
struct Stalled<'a>(&'a Pool, usize);

impl Drop for Stalled<'_> {
    fn drop(&mut self) {
        self.0.stalled_bytes.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl Pool {
    pub(super) fn new(name: &'static str, bytes: usize, grace: Duration) -> Pool {
        // More than that cannot be asked for at once.
        let bytes = bytes.min(u32::MAX as usize);
        let (stalled_bytes, eviction, warned_at) = Default::default();
        Pool { name, bytes, free: Arc::new(Semaphore::new(bytes)), grace, stalled_bytes, eviction, warned_at }
    }

    pub(super) fn taken_bytes(&self) -> usize {
        self.bytes - self.free.available_permits()
    }

    pub(super) fn is_short(&self) -> bool {
        self.free.available_permits() < self.bytes / 2
    }

    /// It never passes those who wait: the semaphore gives them its permits first.
    pub(super) fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(bytes.min(self.bytes) as u32).ok()
    }

    pub(super) async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        tokio::task::coop::consume_budget().await;
        match self.try_take(bytes) {
            Some(permit) => permit,
            // What is larger than the pool waits until it is alone. The box keeps the timer out of every caller's state.
            None => Box::pin(self.wait_for(bytes.min(self.bytes))).await,
        }
    }

    async fn wait_for(&self, bytes: usize) -> OwnedSemaphorePermit {
        let mut acquiring = pin!(Arc::clone(&self.free).acquire_many_owned(bytes as u32));
        loop {
            if let Ok(permit) = timeout(self.grace, &mut acquiring).await {
                return permit.expect("the semaphore is never closed");
            }
            let stalled_bytes = self.stalled_bytes.load(Ordering::Relaxed);
            if stalled_bytes + bytes.max(self.bytes / 2) > self.bytes {
                self.evict(stalled_bytes);
            }
        }
    }

    fn evict(&self, stalled_bytes: usize) {
        self.eviction.notify_waiters();
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned_at = Some(Instant::now());
            tracing::warn!(
                part = self.name,
                stalled_bytes,
                limit_bytes = self.bytes,
                "stalled clients hold memory that others wait for, and are disconnected; if they are only slow, raise --memory"
            );
        }
    }

    /// Counts a client's bytes as stalled while it is pending, and returns when the client must give them up.
    pub(super) async fn evicted(&self, bytes: usize) {
        let eviction = self.eviction.notified();
        self.stalled_bytes.fetch_add(bytes, Ordering::Relaxed);
        let _stalled = Stalled(self, bytes);
        eviction.await;
    }
}
