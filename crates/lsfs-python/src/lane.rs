//! Between an event loop and the disk.
//!
//! A [`Lane`] does the calls of one object in their order, on a thread of its own. An append passes it by while it is idle and the
//! engine has room. Each outcome goes to the [`Port`] of the caller's loop, with a token that names its future.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::thread::ThreadId;
use std::time::Duration;

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;

use crate::failure::{Closed, Failure, Result};
use crate::handle::{Handle, Noun, lock};

/// A lane's thread ends after this time without work.
const IDLE_TIME: Duration = Duration::from_secs(2);

static UNFINISHED: AtomicU64 = AtomicU64::new(0);
/// The thread that ends the interpreter.
static EXITING: OnceLock<ThreadId> = OnceLock::new();

/// At the exit: waits until all calls of all loops have their outcomes. Other threads can make no more.
#[pyfunction]
pub(crate) fn finish_calls(py: Python<'_>) -> PyResult<()> {
    EXITING.get_or_init(|| std::thread::current().id());
    while UNFINISHED.load(Ordering::Acquire) > 0 {
        py.detach(|| std::thread::sleep(Duration::from_millis(1)));
        py.check_signals()?;
    }
    Ok(())
}

/// For a forked child: the calls were those of its parent.
#[pyfunction]
pub(crate) fn forget_unfinished() {
    UNFINISHED.store(0, Ordering::Release);
}

enum Outcome {
    Index(u64),
    Object(Py<PyAny>),
    Failed(Failure),
}

struct Outcomes {
    queue: Mutex<Vec<(u64, Outcome)>>,
    /// Readable while the queue has any.
    event: Arc<OwnedFd>,
    /// A write to it makes `event` readable.
    trigger: Arc<OwnedFd>,
}

/// The ends of an event for reading and for writing. Neither blocks.
#[cfg(target_os = "linux")]
fn event_ends() -> std::io::Result<[Arc<OwnedFd>; 2]> {
    use rustix::event::{EventfdFlags, eventfd};

    let event = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
    Ok([Arc::clone(&event), event])
}

#[cfg(not(target_os = "linux"))]
fn event_ends() -> std::io::Result<[Arc<OwnedFd>; 2]> {
    let ends = <[_; 2]>::from(std::os::unix::net::UnixStream::pair()?);
    ends.iter().try_for_each(|end| end.set_nonblocking(true))?;
    Ok(ends.map(|end| Arc::new(end.into())))
}

/// Where the outcomes of one event loop arrive.
#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Port(Arc<Outcomes>);

#[pymethods]
impl Port {
    #[new]
    fn new() -> Result<Port> {
        let [event, trigger] = event_ends()?;
        Ok(Port(Arc::new(Outcomes { queue: Mutex::default(), event, trigger })))
    }

    fn fileno(&self) -> i32 {
        self.0.event.as_raw_fd()
    }

    /// All tokens that have an outcome, each with its result or its exception.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<(u64, Py<PyAny>)>> {
        // Before the queue is taken, so that no later outcome goes without a wake.
        let _may_be_zero = rustix::io::read(&self.0.event, &mut [0; 8]);
        let outcomes = std::mem::take(&mut *lock(&self.0.queue));
        let convert = |(token, outcome)| match outcome {
            Outcome::Index(index) => Ok((token, u64::into_py_any(index, py)?)),
            Outcome::Object(object) => Ok((token, object)),
            Outcome::Failed(failure) => Ok((token, PyErr::from(failure).into_value(py).into_any())),
        };
        outcomes.into_iter().map(convert).collect()
    }
}

/// The way to one future.
pub(crate) struct Promise {
    outcomes: Arc<Outcomes>,
    token: u64,
}

impl Promise {
    fn new(outcomes: &Arc<Outcomes>, token: u64) -> Promise {
        UNFINISHED.fetch_add(1, Ordering::Relaxed);
        Promise { outcomes: Arc::clone(outcomes), token }
    }

    pub(crate) fn of(port: &Port, token: u64) -> Result<Promise> {
        match EXITING.get().is_some_and(|exiting| *exiting != std::thread::current().id()) {
            true => Err(Closed::new_err("the interpreter exits").into()),
            false => Ok(Promise::new(&port.0, token)),
        }
    }

    /// A callback for the engine. If that is never called, the promise can still be kept in another way.
    pub(crate) fn callback<E: Into<Failure>>(
        &self,
    ) -> impl FnOnce(std::result::Result<u64, E>) + Send + use<E> {
        let promise = Promise::new(&self.outcomes, self.token);
        move |index| promise.keep(index.map_or_else(|error| Outcome::Failed(error.into()), Outcome::Index))
    }

    pub(crate) fn keep_with(&self, index: u64) {
        self.keep(Outcome::Index(index));
    }

    fn keep(&self, outcome: Outcome) {
        let mut queue = lock(&self.outcomes.queue);
        queue.push((self.token, outcome));
        if queue.len() == 1 {
            drop(queue);
            let _cannot_be_full = rustix::io::write(&self.outcomes.trigger, &1u64.to_ne_bytes());
        }
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        UNFINISHED.fetch_sub(1, Ordering::Release);
    }
}

/// It keeps its promise, or has it kept, or returns the failure.
type Job = Box<dyn FnOnce(&Promise) -> Result<()> + Send>;

#[derive(Default)]
struct Jobs {
    waiting: VecDeque<(Job, Promise)>,
    is_working: bool,
    has_thread: bool,
}

type Shared = Arc<(Mutex<Jobs>, Condvar)>;

/// Does calls in their order.
#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Lane(Handle<Shared>);

impl Lane {
    pub(crate) fn is_idle(&self) -> Result<bool> {
        self.0.alone(|shared| {
            let jobs = lock(&shared.0);
            Ok(jobs.waiting.is_empty() && !jobs.is_working)
        })
    }

    pub(crate) fn queue(
        &self,
        promise: Promise,
        job: impl FnOnce(&Promise) -> Result<()> + Send + 'static,
    ) -> Result<()> {
        let shared = self.0.get()?;
        let mut jobs = lock(&shared.0);
        if !jobs.has_thread {
            let shared = Arc::clone(&shared);
            std::thread::Builder::new().name("lsfs-lane".to_string()).spawn(move || work(&shared))?;
            jobs.has_thread = true;
        }
        jobs.waiting.push_back((Box::new(job), promise));
        drop(jobs);
        shared.1.notify_one();
        Ok(())
    }
}

fn work((jobs, arrived): &(Mutex<Jobs>, Condvar)) {
    loop {
        let waited = arrived.wait_timeout_while(lock(jobs), IDLE_TIME, |jobs| jobs.waiting.is_empty());
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let Some((job, promise)) = state.waiting.pop_front() else {
            state.has_thread = false;
            return;
        };
        state.is_working = true;
        drop(state);
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| job(&promise)));
        lock(jobs).is_working = false;
        let panicked = |_| Err(pyo3::panic::PanicException::new_err("a queued call panicked").into());
        if let Err(failure) = done.unwrap_or_else(panicked) {
            promise.keep(Outcome::Failed(failure));
        }
    }
}

#[pymethods]
impl Lane {
    #[new]
    fn new() -> Lane {
        Lane(Handle::new(Noun("object of lsfs.aio", "another"), "".as_ref(), Shared::default()))
    }

    /// Queues a call of a function that may wait.
    fn call(&self, port: &Port, token: u64, function: Py<PyAny>) -> Result<()> {
        self.queue(Promise::of(port, token)?, move |promise| {
            let result = Python::try_attach(|py| function.into_bound(py).call0().map(Bound::unbind));
            let result = result.ok_or_else(|| Closed::new_err("the interpreter exits"))??;
            promise.keep(Outcome::Object(result));
            Ok(())
        })
    }
}
