//! Work on the files of many streams at once.

use std::sync::{Mutex, PoisonError};

use crate::env::Env;

/// Threads of a replay. They mostly wait for the device, which serves their syncs together.
pub(super) const REPLAY_THREADS: usize = 16;

/// Maps the items on up to so many threads. The results have any order.
pub(super) fn map<T, R: Send>(
    env: &Env,
    threads: usize,
    items: impl ExactSizeIterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let (threads, items, results) = (threads.min(items.len()), Mutex::new(items), Mutex::new(Vec::new()));
    let next = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
    env.runtime.run_in_parallel(threads, &|| {
        let done: Vec<R> = std::iter::from_fn(next).map(&work).collect();
        results.lock().unwrap_or_else(PoisonError::into_inner).extend(done);
    });
    results.into_inner().unwrap_or_else(PoisonError::into_inner)
}
