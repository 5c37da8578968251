//! Time limits that begin again with each sign of life.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use crate::error::{Error, Result};

/// A store that says nothing for this long is not waited for.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);

tokio::task_local! {
    static OF_CALLER: LastHeard;
}

/// When the other side was last known to be alive.
#[derive(Clone)]
pub(crate) struct LastHeard(Arc<Mutex<Instant>>);

impl LastHeard {
    pub(crate) fn now() -> LastHeard {
        LastHeard(Arc::new(Mutex::new(Instant::now())))
    }

    /// Moves it forward to a moment, and returns where it is.
    pub(crate) fn reach(&self, moment: Instant) -> Instant {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        *last = moment.max(*last);
        *last
    }

    /// Waits for work until nothing was heard for the `limit`.
    pub(crate) async fn watch<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let (mut work, begun) = (pin!(work), Instant::now());
        loop {
            match timeout_at(self.reach(begun) + limit, &mut work).await {
                Ok(done) => return Some(done),
                Err(_) if self.reach(begun).elapsed() >= limit => return None,
                Err(_) => {}
            }
        }
    }
}

/// Waits for a request about a key, unless the store falls silent.
pub(crate) async fn unless_silent<T>(key: &str, request: impl Future<Output = T>) -> Result<T> {
    let heard = OF_CALLER.try_with(LastHeard::clone).unwrap_or_else(|_| LastHeard::now());
    let request = Box::pin(OF_CALLER.scope(heard.clone(), request));
    heard.watch(SILENCE_MAX, request).await.ok_or_else(|| Error::silent(key))
}

/// Waits because the store has asked for it. For [`unless_silent`], that is no silence.
pub(crate) async fn back_off(wait: Duration) {
    let _nobody_watches = OF_CALLER.try_with(|heard| heard.reach(Instant::now() + wait));
    tokio::time::sleep(wait).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn backing_off_is_no_silence() {
        assert!(unless_silent("a", back_off(5 * SILENCE_MAX)).await.is_ok());
        assert!(unless_silent("a", tokio::time::sleep(2 * SILENCE_MAX)).await.is_err());
    }
}
