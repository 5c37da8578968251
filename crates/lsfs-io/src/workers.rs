//! The threads that all background tasks of a process share.
//!
//! A task has no thread of its own. A wake puts it into a queue, and a worker takes it out for one step. Workers are
//! started when needed and end when idle, so a thousand idle streams cost no thread. Most steps wait for the disk, so
//! there may be more workers than processors, up to [`WORKERS_MAX`]. Further steps wait in the queue. But if no step
//! begins any more, those under way may be waiting for a queued one. Then another worker is started.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use super::{Background, Step, Task};

/// Most workers, unless they are stuck.
const WORKERS_MAX: usize = 32;
/// Time without a new step, while some are queued, after which the workers count as stuck.
const STUCK_AFTER: Duration = Duration::from_millis(2);
/// Time after which an idle worker ends.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// Starts a background task that sleeps until woken.
pub(super) fn spawn(name: &str, task: Task) -> io::Result<Box<dyn Background>> {
    spawn_on(Workers::of_this_process(), name, task)
}

fn spawn_on(workers: &'static Workers, name: &str, task: Task) -> io::Result<Box<dyn Background>> {
    // A failure to start threads should show here, where the caller can handle it.
    workers.ensure_one()?;
    let job = Arc::new(Job {
        name: name.to_string(),
        state: Mutex::default(),
        step_over: Condvar::new(),
        task: Mutex::new(Some(task)),
    });
    Ok(Box::new(Handle { job, workers }))
}

#[derive(Debug, Default)]
struct Workers {
    process: u32,
    /// Set in a forked child, which has its parent's counts and locks, but none of its threads.
    of_child: OnceLock<Box<Workers>>,
    queue: Mutex<Queue>,
    /// Signals that a job is queued while all workers are busy.
    overdue: Condvar,
    pauses: Mutex<Pauses>,
    /// Signals that a pause was added which may end before the others.
    paused: Condvar,
}

/// The jobs that asked for a pause, by the end of the pause.
#[derive(Debug, Default)]
struct Pauses {
    ends: BTreeMap<(Instant, u64), Weak<Job>>,
    has_timer: bool,
}

#[derive(Debug, Default)]
struct Queue {
    due: VecDeque<Arc<Job>>,
    threads: usize,
    idle: usize,
    /// The idle workers that nobody has woken. The last is woken first, so that those which only a burst needed reach
    /// [`IDLE_TIME`]. One condition variable for all would wake them in turn, and a trickle of jobs would keep them all.
    parked: Vec<Arc<Condvar>>,
    /// Number of steps begun.
    begun: u64,
    has_watcher: bool,
}

/// A background task. At any time it is idle, or once in the queue, or with a worker.
struct Job {
    name: String,
    state: Mutex<JobState>,
    step_over: Condvar,
    /// Locked only during a step. Empty after the task has ended.
    task: Mutex<Option<Task>>,
}

#[derive(Debug, Default)]
struct JobState {
    woken: bool,
    is_queued: bool,
    runner: Option<ThreadId>,
    has_ended: bool,
    /// The present pause, unless a wake has ended it.
    pause: Option<u64>,
    /// The job's entry in [`Pauses`], so that each job has at most one.
    timed: Option<(Instant, u64)>,
}

/// What happens to a job after a step.
enum Next {
    Rest,
    Queue,
    Pause { end: (Instant, u64), replaces: Option<(Instant, u64)> },
}

impl Workers {
    fn of_this_process() -> &'static Workers {
        static FIRST: LazyLock<Workers> = LazyLock::new(Workers::new);
        let mut last = &*FIRST;
        while let Some(next) = last.of_child.get() {
            last = next;
        }
        match last.process == std::process::id() {
            true => last,
            false => last.of_child.get_or_init(|| Box::new(Workers::new())),
        }
    }

    fn new() -> Workers {
        Workers { process: std::process::id(), ..Workers::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn ensure_one(&'static self) -> io::Result<()> {
        let mut queue = self.lock();
        if queue.threads == 0 { self.add_worker(&mut queue) } else { Ok(()) }
    }

    fn add_worker(&'static self, queue: &mut Queue) -> io::Result<()> {
        thread::Builder::new().name("lsfs-worker".to_string()).spawn(|| self.work())?;
        queue.threads += 1;
        Ok(())
    }

    fn submit(&'static self, job: Arc<Job>) {
        let mut queue = self.lock();
        queue.due.push_back(job);
        if queue.due.len() <= queue.idle {
            let parked = queue.parked.pop();
            drop(queue);
            if let Some(wakeup) = parked {
                wakeup.notify_one();
            }
        } else if queue.threads < WORKERS_MAX {
            self.add_worker_or_log(&mut queue);
        } else if !queue.has_watcher {
            queue.has_watcher =
                thread::Builder::new().name("lsfs-watch".to_string()).spawn(|| self.watch()).is_ok();
        } else {
            drop(queue);
            self.overdue.notify_one();
        }
    }

    fn add_worker_or_log(&'static self, queue: &mut Queue) {
        if let Err(error) = self.add_worker(queue) {
            // The existing workers will take the job later.
            tracing::warn!(threads = queue.threads, %error, "could not start a worker");
        }
    }

    fn work(&'static self) {
        let wakeup = Arc::new(Condvar::new());
        let mut queue = self.lock();
        loop {
            if let Some(job) = queue.due.pop_front() {
                queue.begun += 1;
                drop(queue);
                let next = job.step();
                if let Next::Pause { end, replaces } = next {
                    self.pause(&job, end, replaces);
                }
                queue = self.lock();
                if matches!(next, Next::Queue) {
                    // This worker takes the job itself, so nobody is woken.
                    queue.due.push_back(job);
                }
                continue;
            }
            queue.idle += 1;
            queue.parked.push(Arc::clone(&wakeup));
            let (guard, waited) =
                wakeup.wait_timeout(queue, IDLE_TIME).unwrap_or_else(PoisonError::into_inner);
            queue = guard;
            queue.idle -= 1;
            queue.parked.retain(|other| !Arc::ptr_eq(other, &wakeup));
            // The last worker stays, because a new thread might not be available later.
            if waited.timed_out() && queue.due.is_empty() && queue.threads > 1 {
                queue.threads -= 1;
                return;
            }
        }
    }

    fn pauses(&self) -> MutexGuard<'_, Pauses> {
        self.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pause(&'static self, job: &Arc<Job>, end: (Instant, u64), replaces: Option<(Instant, u64)>) {
        let mut pauses = self.pauses();
        replaces.and_then(|replaced| pauses.ends.remove(&replaced));
        pauses.ends.insert(end, Arc::downgrade(job));
        if !pauses.has_timer {
            let timer = thread::Builder::new().name("lsfs-timer".to_string()).spawn(|| self.end_pauses());
            pauses.has_timer = timer.is_ok();
            if let Err(error) = timer {
                // The job can still be woken, and the next pause tries again.
                tracing::warn!(task = job.name, %error, "could not start a timer");
            }
        }
        drop(pauses);
        self.paused.notify_one();
    }

    /// Queues jobs when their pause is over. This is the timer's thread.
    fn end_pauses(&'static self) {
        let mut pauses = self.pauses();
        loop {
            let now = Instant::now();
            let Some((&(end, number), _)) = pauses.ends.first_key_value() else {
                pauses = self.paused.wait(pauses).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            if end > now {
                let waited = self.paused.wait_timeout(pauses, end - now);
                pauses = waited.unwrap_or_else(PoisonError::into_inner).0;
                continue;
            }
            let ended = pauses.ends.pop_first().and_then(|(_, job)| job.upgrade());
            drop(pauses);
            if let Some(job) = ended
                && job.end_pause(number)
            {
                self.submit(job);
            }
            pauses = self.pauses();
        }
    }

    /// Adds a worker whenever a job is queued and no step has begun for a while. This is the watcher's thread.
    fn watch(&'static self) {
        let mut queue = self.lock();
        loop {
            if queue.due.is_empty() {
                queue = self.overdue.wait(queue).unwrap_or_else(PoisonError::into_inner);
                continue;
            }
            let begun = queue.begun;
            drop(queue);
            thread::sleep(STUCK_AFTER);
            queue = self.lock();
            if queue.begun == begun && queue.due.len() > queue.idle {
                self.add_worker_or_log(&mut queue);
            }
        }
    }
}

impl Job {
    fn state(&self) -> MutexGuard<'_, JobState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn task(&self) -> MutexGuard<'_, Option<Task>> {
        self.task.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a wake must queue the job. Not if it is queued already, or if its present step will repeat.
    fn wake(&self) -> bool {
        let mut state = self.state();
        state.woken = true;
        state.pause = None;
        state.queue_if_at_rest()
    }

    /// Whether the end of this pause must queue the job. Not if a wake came first.
    fn end_pause(&self, number: u64) -> bool {
        let mut state = self.state();
        state.pause == Some(number) && state.queue_if_at_rest()
    }

    /// Runs one step.
    fn step(&self) -> Next {
        let mut state = self.state();
        state.is_queued = false;
        if state.has_ended {
            return Next::Rest;
        }
        state.woken = false;
        state.runner = Some(thread::current().id());
        drop(state);
        let mut task = self.task();
        let step = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| match task.as_mut() {
            Some(task) => task(),
            None => Step::Idle,
        }));
        if step.is_err() {
            tracing::error!(task = self.name, "a background task panicked");
            self.state().has_ended = true;
        }
        // The owner may have dropped the task meanwhile, or the step itself did. The task is dropped without a lock,
        // because it may own other tasks.
        let ended = if self.state().has_ended { task.take() } else { None };
        drop(task);
        drop(ended);
        let mut state = self.state();
        state.runner = None;
        let next = match step {
            _ if state.has_ended => Next::Rest,
            _ if state.woken => Next::Queue,
            Ok(Step::Again) => Next::Queue,
            // If the end is too far away for the clock, only a wake ends the pause.
            Ok(Step::After(pause)) => match Instant::now().checked_add(pause) {
                Some(until) => Next::Pause { end: (until, next_pause()), replaces: state.timed },
                None => Next::Rest,
            },
            Ok(Step::Idle) | Err(_) => Next::Rest,
        };
        match next {
            Next::Queue => state.is_queued = true,
            Next::Pause { end, .. } => (state.pause, state.timed) = (Some(end.1), Some(end)),
            Next::Rest => {}
        }
        let has_ended = state.has_ended;
        drop(state);
        // Only the thread that ends a task waits for its step.
        if has_ended {
            self.step_over.notify_all();
        }
        next
    }
}

impl JobState {
    fn queue_if_at_rest(&mut self) -> bool {
        let is_at_rest = !self.is_queued && self.runner.is_none() && !self.has_ended;
        self.is_queued |= is_at_rest;
        is_at_rest
    }
}

/// A number that no pause had before.
fn next_pause() -> u64 {
    static PAUSES: AtomicU64 = AtomicU64::new(1);
    PAUSES.fetch_add(1, Ordering::Relaxed)
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Job").field("name", &self.name).field("state", &*self.state()).finish()
    }
}

/// The owner's handle of a task.
struct Handle {
    job: Arc<Job>,
    workers: &'static Workers,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.job.fmt(f)
    }
}

impl Background for Handle {
    fn wake(&self) {
        if self.job.wake() {
            self.workers.submit(Arc::clone(&self.job));
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut state = self.job.state();
        state.has_ended = true;
        // If the task itself drops its handle (a callback that drops the stream), it cannot wait for its own step.
        if state.runner == Some(thread::current().id()) {
            return;
        }
        while state.runner.is_some() {
            state = self.job.step_over.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        drop(state);
        let task = self.job.task().take();
        drop(task);
    }
}

#[cfg(test)]
mod tests {
    // Its watchdog ends the waits below.
    use lsfs_proof as _;

    use super::*;
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc;

    #[test]
    fn a_wake_runs_steps_until_idle_and_drop_ends_the_task() {
        let (sender, receiver) = mpsc::channel();
        let mut left = 3;
        let task = Box::new(move || {
            sender.send(left).unwrap();
            left -= 1;
            if left > 0 { Step::Again } else { Step::Idle }
        });
        let background = spawn("test", task).unwrap();
        background.wake();
        assert_eq!((receiver.recv(), receiver.recv(), receiver.recv()), (Ok(3), Ok(2), Ok(1)));
        drop(background);
        assert!(receiver.recv().is_err());
    }

    #[test]
    fn a_wake_during_a_step_runs_another() {
        let (started, is_started) = mpsc::channel();
        let (go, may_go) = mpsc::channel();
        let task = Box::new(move || {
            started.send(()).unwrap();
            may_go.recv().unwrap();
            Step::Idle
        });
        let background = spawn("test", task).unwrap();
        background.wake();
        is_started.recv().unwrap();
        background.wake();
        go.send(()).unwrap();
        is_started.recv().unwrap();
        go.send(()).unwrap();
    }

    #[test]
    fn a_task_is_called_again_after_its_pause_or_at_a_wake() {
        let (sender, receiver) = mpsc::channel();
        let mut pauses = [Duration::from_millis(1), Duration::from_secs(3600)].into_iter();
        let task = move || {
            sender.send(()).unwrap();
            pauses.next().map_or(Step::Idle, Step::After)
        };
        let background = spawn("test", Box::new(task)).unwrap();
        background.wake();
        assert_eq!((receiver.recv(), receiver.recv()), (Ok(()), Ok(())));
        background.wake();
        assert_eq!(receiver.recv(), Ok(()));
        drop(background);
        assert!(receiver.recv().is_err());
    }

    #[test]
    fn many_tasks_share_few_threads() {
        let steps = Arc::new(AtomicUsize::new(0));
        let (sender, receiver) = mpsc::channel();
        let tasks: Vec<_> = (0..1000)
            .map(|_| {
                let (steps, sender) = (Arc::clone(&steps), sender.clone());
                let task = Box::new(move || {
                    steps.fetch_add(1, Ordering::Relaxed);
                    sender.send(thread::current().id()).unwrap();
                    Step::Idle
                });
                spawn("test", task).unwrap()
            })
            .collect();
        tasks.iter().for_each(|task| task.wake());
        let threads: std::collections::HashSet<_> = receiver.iter().take(1000).collect();
        assert_eq!(steps.load(Ordering::Relaxed), 1000);
        // Parallel tests may have caused stuck workers, and so more threads.
        assert!(threads.len() < 200, "{} threads", threads.len());
    }

    #[test]
    fn a_trickle_of_jobs_does_not_keep_the_workers_of_a_burst() {
        let workers: &Workers = Box::leak(Box::new(Workers::new()));
        (0..8).for_each(|_| workers.add_worker(&mut workers.lock()).unwrap());
        let (sender, receiver) = mpsc::channel();
        let step = move || {
            sender.send(thread::current().id()).unwrap();
            Step::Idle
        };
        let task = spawn_on(workers, "trickle", Box::new(step)).unwrap();
        let all_are_parked = || {
            let queue = workers.lock();
            queue.parked.len() == queue.threads
        };
        let mut used = std::collections::HashSet::new();
        for _ in 0..16 {
            while !all_are_parked() {
                thread::yield_now();
            }
            task.wake();
            used.insert(receiver.recv().unwrap());
        }
        assert_eq!(used.len(), 1, "the other workers must stay idle, so that they can end");
    }

    #[test]
    fn a_step_that_others_wait_for_gets_a_worker_beyond_the_limit() {
        let (sender, receiver) = mpsc::channel();
        let gate = Arc::new((Mutex::new(false), Condvar::new()));
        let stuck: Vec<_> = (0..WORKERS_MAX + 8)
            .map(|_| {
                let (gate, sender) = (Arc::clone(&gate), sender.clone());
                let task = Box::new(move || {
                    let (open, changed) = &*gate;
                    let _open = changed.wait_while(open.lock().unwrap(), |open| !*open).unwrap();
                    sender.send(()).unwrap();
                    Step::Idle
                });
                let task = spawn("waits", task).unwrap();
                task.wake();
                task
            })
            .collect();
        let opener = {
            let gate = Arc::clone(&gate);
            let task = Box::new(move || {
                *gate.0.lock().unwrap() = true;
                gate.1.notify_all();
                Step::Idle
            });
            spawn("opens", task).unwrap()
        };
        opener.wake();
        assert_eq!(receiver.iter().take(stuck.len()).count(), stuck.len());
    }

    #[test]
    fn a_task_that_drops_its_own_handle_or_panics_ends() {
        let slot: Arc<Mutex<Option<Box<dyn Background>>>> = Arc::default();
        let (sender, receiver) = mpsc::channel();
        let task = {
            let slot = Arc::clone(&slot);
            Box::new(move || {
                drop(slot.lock().unwrap().take());
                sender.send(()).unwrap();
                Step::Again
            })
        };
        let background = spawn("mayfly", task).unwrap();
        let mut guard = slot.lock().unwrap();
        guard.insert(background).wake();
        drop(guard);
        assert_eq!(receiver.recv(), Ok(()));
        assert!(receiver.recv().is_err(), "the task was dropped");

        let background = spawn("panics", Box::new(|| panic!("as the test wants"))).unwrap();
        background.wake();
        drop(background);
    }
}
