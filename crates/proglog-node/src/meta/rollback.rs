//! Holds this node's writes to the metadata log back while that log may be older than what clients have seen.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use lsfs::Env;
use tokio::sync::watch;

use super::id_skip::Rollback;

/// A larger step of the wall clock may be a virtual machine that was resumed from a snapshot of its memory.
const CLOCK_STEP_MS_MAX: i64 = 10_000;

pub(crate) struct RollbackGate {
    env: Env,
    suspected: watch::Sender<Option<Rollback>>,
    clock_offset_ms: AtomicI64,
    ignores_clock_steps: AtomicBool,
}

/// How far the wall clock is ahead of the monotonic one.
fn clock_offset_ms(env: &Env) -> i64 {
    env.runtime.wall_clock_ms() as i64 - env.runtime.now().as_millis() as i64
}

impl RollbackGate {
    pub(super) fn new(env: &Env) -> RollbackGate {
        let clock_offset_ms = clock_offset_ms(env).into();
        RollbackGate {
            env: env.clone(),
            suspected: watch::Sender::new(None),
            clock_offset_ms,
            ignores_clock_steps: AtomicBool::new(false),
        }
    }

    /// For a machine that is never resumed from a snapshot.
    pub(crate) fn ignore_clock_steps(&self) {
        self.ignores_clock_steps.store(true, Ordering::Relaxed);
    }

    pub(super) fn suspect(&self, rollback: Rollback) {
        self.suspected.send_modify(|suspected| *suspected = Some(rollback).max(*suspected));
    }

    pub(crate) fn suspected(&self) -> Option<Rollback> {
        let offset_ms = clock_offset_ms(&self.env);
        let step_ms = offset_ms - self.clock_offset_ms.swap(offset_ms, Ordering::Relaxed);
        if step_ms > CLOCK_STEP_MS_MAX && !self.ignores_clock_steps.load(Ordering::Relaxed) {
            self.suspect(Rollback::Downtime { ms: step_ms as u64 });
        }
        *self.suspected.borrow()
    }

    /// Opens the gate, unless a worse rollback has been suspected meanwhile.
    pub(crate) fn clear(&self, rollback: Rollback) {
        self.suspected.send_if_modified(|suspected| suspected.take_if(|now| *now <= rollback).is_some());
    }

    pub(super) async fn until_open(&self) {
        let _has_sender = self.suspected.subscribe().wait_for(Option::is_none).await.is_ok();
    }

    pub(crate) async fn until_closed(&self) {
        let _has_sender = self.suspected.subscribe().wait_for(Option::is_some).await.is_ok();
    }
}
