//! What does not work with the store, and since when.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lsfs::Env;
use tokio::time::Instant;

use super::TierError;
use crate::reports::StoreTrouble;

/// More are not remembered. The oldest ones tell since when.
const TROUBLES_MAX: usize = 1000;
/// The log tells of one in this time: with a store that is away, each partition has one.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// What has failed, and has not succeeded since.
pub struct Troubles {
    env: Env,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By partition, or by the path of a damaged file.
    all: BTreeMap<String, (Instant, TierError)>,
    logged_at: Option<Instant>,
}

impl Troubles {
    pub(super) fn new(env: Env) -> Troubles {
        Troubles { env, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that something has failed.
    pub fn note(&self, what: &str, error: &TierError) {
        self.log(error);
        let all = &mut self.state().all;
        if let Some((_, last)) = all.get_mut(what) {
            last.clone_from(error);
        } else if all.len() < TROUBLES_MAX {
            all.insert(what.to_string(), (Instant::now(), error.clone()));
        }
    }

    pub(super) fn log(&self, error: &TierError) {
        let logged_at = &mut self.state().logged_at;
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            *logged_at = Some(Instant::now());
            tracing::warn!("{error}");
        }
    }

    /// Notes that something works, or is not needed any more.
    pub fn end(&self, what: &str) {
        self.state().all.remove(what);
    }

    /// What is wrong with a partition or a file.
    pub(super) fn of(&self, what: &str) -> Option<TierError> {
        self.state().all.get(what).map(|(_, error)| error.clone())
    }

    /// The files that were found damaged.
    pub fn damaged(&self) -> Vec<String> {
        let state = self.state();
        let is_file =
            |what: &str, error: &TierError| matches!(error, TierError::Damaged { path, .. } if path == what);
        state
            .all
            .iter()
            .filter(|(what, (_, error))| is_file(what, error))
            .map(|(what, _)| what.clone())
            .collect()
    }

    /// Whether the store was away when it was last asked for something.
    pub(super) fn is_away(&self) -> bool {
        self.state().all.values().any(|(_, error)| matches!(error, TierError::Away { .. }))
    }

    /// The oldest one. Its age does not change when the clock is set.
    pub fn oldest(&self) -> Option<StoreTrouble> {
        let state = self.state();
        let (since, error) = state.all.values().min_by_key(|(since, _)| *since)?;
        let since_ms = self.env.runtime.wall_clock_ms() as i64 - since.elapsed().as_millis() as i64;
        Some(StoreTrouble { since_ms, reason: error.to_string(), count: state.all.len() as u64 })
    }
}
