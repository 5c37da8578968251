//! What differs from run to run: random numbers, and work on other threads. A simulation replaces both.

use std::cell::Cell;
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};

use tokio::task::JoinError;

thread_local! {
    /// The last random number, if this thread is a simulation.
    static SIMULATED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// From now on this thread does all work itself, and its random numbers come from a seed.
#[doc(hidden)]
pub fn simulate(seed: u64) {
    SIMULATED.set(Some(seed));
}

/// Another number each time.
pub(crate) fn random() -> u64 {
    let Some(last) = SIMULATED.get() else { return RandomState::new().hash_one(0) };
    let mut hasher = DefaultHasher::new();
    last.hash(&mut hasher);
    SIMULATED.set(Some(hasher.finish()));
    hasher.finish()
}

/// Does what would keep others waiting.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if SIMULATED.get().is_some() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime ends, and the caller with it.
        Err(Err(_)) => std::future::pending().await,
    }
}
