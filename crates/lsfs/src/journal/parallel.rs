//! Work on the files of many streams at once.

use std::sync::{Mutex, PoisonError};

use crate::env::Env;

/// Threads of a replay. They mostly wait for the device, which serves their syncs together.
pub(super) const REPLAY_THREADS: usize = 16;

/// Maps the items on this thread until `is_urgent`, and the rest on as many threads as a replay.
pub(super) fn map_when<T, R: Send>(
    env: &Env,
    is_urgent: impl Fn() -> bool,
    mut items: impl ExactSizeIterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let mut results = Vec::with_capacity(items.len());
    while !is_urgent()
        && let Some(item) = items.next()
    {
        results.push(work(item));
    }
    results.extend(map(env, REPLAY_THREADS, items, work));
    results
}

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
