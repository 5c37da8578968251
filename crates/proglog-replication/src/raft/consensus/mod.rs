//! Connects a [`Replica`] to its log, its state machine, its peers and the clock.
//!
//! Any thread may step the replica. Only a `turn` on the group's own thread writes and applies.
//!
//! **Locks.** The core's lock comes before those of the gate, the pings, the links and the log. The state machine runs without it, since its
//! readers ask who leads. Callbacks of the log and of the pings only touch the [`Signals`].

mod inbound;
mod leadership;
mod outbound;
mod proposals;
mod storage;
mod throttling;
mod turn;

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::{Wake, Waker};

use bytes::Bytes;
use futures_util::FutureExt;
use lsfs::Env;
use lsfs_raft::SnapshotWriter;
use proglog_wire::threads::lock;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::driver::{DirtyFlag, Drivers};
use super::liveness::timer::Timer;
use super::recovery::gate::Gate;
use super::recovery::restorer::Restorer;
use super::replica::Replica;
use super::state::machine::StateMachine;
use super::throttle::Throttles;
use super::written::WriteError;
use crate::cluster::{Peers, Reply};
use crate::metrics::Metrics;
use crate::supervisor::panic_message;
use proposals::Proposals;
pub(crate) use proposals::{Command, Outcome};
use throttling::CatchUps;
use turn::{Applicable, Schedule};

/// Why a log has stopped that has not failed.
const CLOSING: &str = "it is closing";

/// What a replica works with.
pub(crate) struct Surroundings {
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) restorer: Restorer,
    /// `None` on a node that is never in a cluster.
    pub(crate) peers: Option<Arc<Peers>>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) env: Env,
    pub(crate) metrics: Arc<Metrics>,
}

pub(crate) struct Consensus {
    pub(crate) node: u64,
    pub(crate) gate: Arc<Gate>,
    pub(crate) around: Surroundings,
    /// By node: the last index of the newest snapshot sent to it, and the most bytes of it that the node has confirmed.
    pub(crate) snapshots_sent: Mutex<BTreeMap<u64, (u64, u64)>>,
    catch_ups: Mutex<CatchUps>,
    core: Mutex<Core>,
    signals: Arc<Signals>,
    /// Notified after each turn.
    changed: Notify,
    thread: Handle,
}

struct Core {
    replica: Replica,
    timer: Option<Timer>,
    schedule: Schedule,
    proposals: Proposals,
    /// Responses to peers, each with the write that must be durable first.
    responses: VecDeque<(u64, Reply, Bytes)>,
    /// The snapshot of the next `Write::InstallSnapshot`.
    received: Option<Box<SnapshotWriter>>,
    /// What was read from the disk for the state machine.
    loaded: Option<Applicable>,
    is_loading: bool,
    /// The log's `change_count` for which the cached entries are valid.
    cached_changes: u64,
    /// Cached entries before this index may have been rewritten in the log.
    stale_end: u64,
}

/// News for the next turn. As a [`Waker`], it has that turn run the timer.
struct Signals {
    dirty: DirtyFlag,
    is_timer_due: AtomicBool,
    /// The last write that is durable and promised.
    durable: AtomicU64,
    /// The first reason for which the replica has stopped.
    stopped: OnceLock<String>,
}

impl Signals {
    fn finish_write(&self, write: u64) {
        self.durable.fetch_max(write, Ordering::SeqCst);
        self.dirty.set();
    }

    fn stop(&self, reason: impl ToString) {
        self.stopped.get_or_init(|| reason.to_string());
        self.dirty.set();
    }
}

impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.is_timer_due.store(true, Ordering::SeqCst);
        self.dirty.set();
    }
}

impl Consensus {
    /// Runs a replica in the loop of the calling thread. `gate` gets the waker of its timer.
    pub(crate) fn start(
        replica: Replica,
        drivers: &Drivers,
        around: Surroundings,
        gate: impl FnOnce(Waker) -> Arc<Gate>,
    ) -> Arc<Consensus> {
        Arc::new_cyclic(|this: &Weak<Consensus>| {
            let (is_timer_due, durable, stopped) = Default::default();
            let signals =
                Arc::new(Signals { dirty: drivers.register(this.clone()), is_timer_due, durable, stopped });
            Consensus {
                node: replica.node(),
                gate: gate(Arc::clone(&signals).into()),
                around,
                snapshots_sent: Mutex::default(),
                catch_ups: Mutex::default(),
                core: Mutex::new(Core {
                    replica,
                    timer: None,
                    schedule: Schedule::new(Instant::now()),
                    proposals: Proposals::default(),
                    responses: VecDeque::new(),
                    received: None,
                    loaded: None,
                    is_loading: false,
                    cached_changes: 0,
                    stale_end: 0,
                }),
                signals,
                changed: Notify::new(),
                thread: Handle::current(),
            }
        })
    }

    /// Starts or ends heartbeats and elections.
    pub(crate) fn set_timer(&self, timer: Option<Timer>) {
        lock(&self.core).timer = timer;
        self.signals.wake_by_ref();
    }

    /// Looks at the replica. One that has stopped stays as it was.
    pub(crate) fn read<T>(&self, look: impl FnOnce(&Replica) -> T) -> T {
        look(&lock(&self.core).replica)
    }

    /// Steps the replica. The next turn carries out what follows.
    pub(crate) fn step<T>(&self, step: impl FnOnce(&mut Replica) -> T) -> Result<T, WriteError> {
        self.update(|core| step(&mut core.replica))
    }

    /// Waits until `look` returns a value. It is called again after each turn.
    pub(crate) async fn wait_for<T>(&self, look: impl Fn(&Replica) -> Option<T>) -> Result<T, WriteError> {
        loop {
            let changed = self.changed.notified();
            self.check()?;
            if let Some(value) = self.read(&look) {
                return Ok(value);
            }
            changed.await;
        }
    }

    /// Waits until all that the replica has accepted or sent so far is durable and promised.
    pub(crate) async fn sync(&self) -> Result<(), WriteError> {
        let barrier = self.read(Replica::write_barrier);
        self.wait_for(|replica| replica.is_durable(barrier).then_some(())).await
    }

    /// Why the replica has stopped, if it has.
    pub(crate) fn fault(&self) -> Option<String> {
        let without_driver =
            || (!self.signals.dirty.has_driver()).then(|| "its thread has ended".to_string());
        self.signals.stopped.get().cloned().or_else(without_driver)
    }

    pub(crate) fn check(&self) -> Result<(), WriteError> {
        self.fault().map_or(Ok(()), |reason| Err(WriteError::Stopped(reason)))
    }

    /// Stops the replica, and waits for the writes that have begun. Commands on their way fail or are written.
    pub(crate) async fn stop(&self) {
        self.signals.stop(CLOSING);
        self.release();
        self.gate.promise.written().await;
    }

    /// Lets go of all who wait for a stopped replica.
    fn release(&self) {
        let core = &mut *lock(&self.core);
        (core.timer, core.proposals, core.responses, core.received, core.loaded) = Default::default();
        core.replica.log_mut().set_cache_capacity(0);
        self.changed.notify_waiters();
    }

    fn update<T>(&self, change: impl FnOnce(&mut Core) -> T) -> Result<T, WriteError> {
        let result = self.with_core(change);
        self.signals.dirty.set();
        result
    }

    /// Changes the core, unless the replica has stopped.
    fn with_core<T>(&self, change: impl FnOnce(&mut Core) -> T) -> Result<T, WriteError> {
        let mut core = lock(&self.core);
        self.check()?;
        self.stop_at_panic(|| change(&mut core))
    }

    /// A panic stops this replica, and neither the loop nor a connection.
    fn stop_at_panic<T>(&self, work: impl FnOnce() -> T) -> Result<T, WriteError> {
        catch_unwind(AssertUnwindSafe(work))
            .map_err(|panic| self.fail(format!("it has panicked: {}", panic_message(&*panic))))
    }

    fn fail(&self, cause: impl ToString) -> WriteError {
        self.signals.stop(cause);
        self.stop_reason()
    }

    /// The error for a proposer that was dropped. During a failure on another thread, its cause may not be noted yet.
    pub(crate) fn stop_reason(&self) -> WriteError {
        WriteError::Stopped(self.fault().unwrap_or_else(|| CLOSING.to_string()))
    }

    /// Runs work that waits, on the group's thread. Its error or panic stops the replica.
    fn spawn(&self, work: impl Future<Output = std::io::Result<()>> + Send + 'static) {
        let signals = Arc::clone(&self.signals);
        let watched = AssertUnwindSafe(work).catch_unwind().map(move |outcome| match outcome {
            Ok(Ok(())) => {}
            Ok(Err(error)) => signals.stop(error),
            Err(panic) => signals.stop(format!("it has panicked: {}", panic_message(&*panic))),
        });
        self.thread.spawn(watched.boxed());
    }
}
