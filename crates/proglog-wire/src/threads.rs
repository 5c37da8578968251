//! Threads that each run their tasks in turn.
//!
//! A task stays on its thread. So all answers of a moment are there before their connection writes, and it writes them at
//! once; and a batch passes from its connection to its log and back without waking another thread, if both live on the same
//! one. With records of 256 bytes, that is most of the work.

use std::any::Any;
use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A thread for blocking calls ends after this idle time. Tokio wakes idle threads in turn, so after a burst it keeps as many
/// as it gets calls in this time. With its default of ten seconds, a lightly loaded node never ends any.
const BLOCKING_KEEP_ALIVE: Duration = Duration::from_millis(200);

thread_local! {
    /// Whether work that waits is done at once: this thread is the only one.
    static IS_ALONE: Cell<bool> = const { Cell::new(false) };
}

/// From now on, this thread does everything itself: a simulation with others would be another one each time.
#[cfg(feature = "testing")]
pub fn have_one() {
    IS_ALONE.set(true);
}

/// Whether this thread is that of a simulation.
pub fn is_simulated() -> bool {
    IS_ALONE.get()
}

/// Does work that may wait for the disk where it holds up nobody.
///
/// The work and its result are boxed, so that all callers share one copy of Tokio's task code.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    struct Output(Box<dyn Any + Send>);

    #[inline(never)]
    fn spawn(work: Box<dyn FnOnce() -> Output + Send>) -> JoinHandle<Output> {
        tokio::task::spawn_blocking(work)
    }

    if IS_ALONE.get() {
        return work();
    }
    let task = spawn(Box::new(move || Output(Box::new(work()))));
    let Output(output) =
        task.await.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
    *output.downcast::<T>().expect("the task returns the result of the work")
}

/// [`blocking`] for hot paths: it saves two allocations a call, and costs about 5 KB of code for each caller.
pub async fn blocking_unboxed<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if IS_ALONE.get() {
        return work();
    }
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}

/// Locks, also after a panic of the last holder: one task that fails must not take the others along.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Where connections and logs do their work.
#[derive(Clone, Debug)]
pub struct Threads(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    runtimes: Vec<Handle>,
    next: AtomicUsize,
    /// The threads end when these are dropped.
    _ends: Vec<oneshot::Sender<()>>,
}

impl Threads {
    /// Starts threads for a server: one for every two processors, since writing and syncing has threads of its own.
    ///
    /// # Errors
    /// If the system gives no more.
    pub fn start() -> io::Result<Threads> {
        let count = std::thread::available_parallelism().map_or(1, |processors| processors.get().div_ceil(2));
        Threads::start_named("proglog", count)
    }

    #[doc(hidden)]
    pub fn start_named(name: &str, count: usize) -> io::Result<Threads> {
        let (mut runtimes, mut ends) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let runtime =
                Builder::new_current_thread().thread_keep_alive(BLOCKING_KEEP_ALIVE).enable_all().build()?;
            let (end, ended) = oneshot::channel::<()>();
            runtimes.push(runtime.handle().clone());
            ends.push(end);
            let run = move || {
                let _dropped = runtime.block_on(ended);
                // What still waits is not waited for.
                runtime.shutdown_background();
            };
            std::thread::Builder::new().name(name.to_string()).spawn(run)?;
        }
        Ok(Threads(Arc::new(Inner { runtimes, next: AtomicUsize::new(0), _ends: ends })))
    }

    /// The runtime of the caller, for programs that have one.
    ///
    /// # Panics
    /// If there is none.
    pub fn here() -> Threads {
        Threads(Arc::new(Inner {
            runtimes: vec![Handle::current()],
            next: AtomicUsize::new(0),
            _ends: Vec::new(),
        }))
    }

    /// All of them.
    #[doc(hidden)]
    pub fn all(&self) -> &[Handle] {
        &self.0.runtimes
    }

    /// One after the other.
    pub fn next(&self) -> &Handle {
        &self.0.runtimes[self.0.next.fetch_add(1, Ordering::Relaxed) % self.0.runtimes.len()]
    }
}
