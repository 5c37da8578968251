//! Group commit under many interleavings: every append and every sync returns, and what it has waited for was written.
//!
//! The test includes the code of the engine (`src/write_path/group_commit.rs`) with other synchronisation primitives.
//! At each of them, `shuttle` decides which thread runs next, and it reports a deadlock. The log in this file is the
//! smallest one that uses all of the code. A failure prints a schedule; `shuttle::replay` repeats it.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use lsfs::io::{Background, Runtime, Step, Task};
use shuttle::thread;

use error::Error;
use group_commit::{GATHER_PAUSE, GroupCommit, GroupState, Sequence, Turns, WritePath, parity};
use write_path::sync::{Condvar, Mutex, MutexGuard, Ordering};

/// The part of the engine's errors that the included code uses.
mod error {
    #![allow(dead_code, reason = "only shown")]

    use std::path::Path;

    pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

    #[derive(Clone, Debug)]
    pub(crate) enum Error {
        Poisoned { path: std::path::PathBuf, cause: Box<Error> },
        Closed { path: std::path::PathBuf },
        Io(String),
    }

    impl Error {
        pub(crate) fn io(action: &'static str, path: &Path, source: std::io::Error) -> Error {
            Error::Io(format!("{action} {}: {source}", path.display()))
        }
    }
}

#[allow(dead_code, reason = "parts are for other write paths")]
#[path = "../src/write_path/group_commit.rs"]
mod group_commit;

mod write_path {
    pub(crate) mod sync {
        pub(crate) use shuttle::sync::atomic::{AtomicU32, AtomicU64, Ordering};
        pub(crate) use shuttle::sync::{Condvar, Mutex, MutexGuard};
        pub(crate) use std::sync::PoisonError;

        /// The engine's `EventWord`, without a futex.
        #[derive(Debug, Default)]
        pub(crate) struct EventWord {
            value: Mutex<u32>,
            changed: Condvar,
        }

        impl EventWord {
            pub(crate) fn load(&self) -> u32 {
                *self.value.lock().unwrap()
            }

            pub(crate) fn wait(&self, seen: u32) {
                let mut value = self.value.lock().unwrap();
                while *value == seen {
                    value = self.changed.wait(value).unwrap();
                }
            }

            pub(crate) fn set_and_relay(&self, new: u32) {
                self.set_and_wake_all(new);
            }

            pub(crate) fn set_and_wake_all(&self, new: u32) {
                *self.value.lock().unwrap() = new;
                self.changed.notify_all();
            }
        }
    }
}

/// A runtime whose background tasks are threads of `shuttle`.
#[derive(Debug, Default)]
struct Threads {
    clock_us: AtomicU64,
}

#[derive(Debug)]
struct Handle(Arc<(Mutex<State>, Condvar)>);

#[derive(Debug, Default)]
struct State {
    is_asked: bool,
    has_ended: bool,
}

impl Runtime for Threads {
    fn now(&self) -> Duration {
        Duration::from_micros(self.clock_us.fetch_add(5, Ordering::Relaxed))
    }
    fn wall_clock_ms(&self) -> u64 {
        0
    }
    fn random(&self) -> u64 {
        0
    }
    fn yield_now(&self) {
        thread::yield_now();
    }
    fn sleep(&self, _duration: Duration) {}

    fn spawn(&self, _name: &str, mut task: Task) -> std::io::Result<Box<dyn Background>> {
        let state = Arc::new((Mutex::new(State::default()), Condvar::new()));
        let shared = Arc::clone(&state);
        thread::spawn(move || {
            let (state, changed) = &*shared;
            loop {
                let mut now = state.lock().unwrap();
                while !now.is_asked && !now.has_ended {
                    now = changed.wait(now).unwrap();
                }
                if now.has_ended {
                    return;
                }
                now.is_asked = false;
                drop(now);
                while task() == Step::Again {}
            }
        });
        Ok(Box::new(Handle(state)))
    }
}

impl Background for Handle {
    fn wake(&self) {
        self.0.0.lock().unwrap().is_asked = true;
        self.0.1.notify_one();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.0.lock().unwrap().has_ended = true;
        self.0.1.notify_one();
    }
}

/// Entries that fit the buffer. There are few, so that it is often full.
const ROOM: usize = 2;

struct Log {
    state: Mutex<WriteState>,
    group: GroupCommit,
    disk: Mutex<HashSet<u32>>,
}

#[derive(Default)]
struct WriteState {
    turns: Turns,
    buffer: Vec<u32>,
}

impl GroupState for WriteState {
    fn turns(&self) -> &Turns {
        &self.turns
    }
    fn turns_mut(&mut self) -> &mut Turns {
        &mut self.turns
    }
    fn pending_bytes(&self) -> usize {
        self.buffer.len()
    }
    fn has_undurable(&self) -> bool {
        !self.buffer.is_empty()
    }
    fn stopped_by(&self) -> Option<&Error> {
        None
    }
    fn is_closed(&self) -> bool {
        false
    }
}

impl Log {
    fn new() -> Arc<Log> {
        let group = GroupCommit::new(Arc::new(Threads::default()));
        let log = Arc::new(Log { state: Mutex::default(), group, disk: Mutex::default() });
        log.spawn_background().unwrap();
        log
    }

    fn enqueue(&self, entry: u32) -> (MutexGuard<'_, WriteState>, Sequence) {
        let mut state = self.state();
        while state.turns.exclusive || state.buffer.len() == ROOM {
            state = match state.turns.exclusive || state.turns.flushing {
                true => self.group.wait_for_room(state),
                false => self.flush_durably(state),
            };
        }
        state.buffer.push(entry);
        let batch = state.turns.filling;
        (state, batch)
    }

    fn append(&self, entry: u32) {
        let (state, batch) = self.enqueue(entry);
        self.commit(state, batch).unwrap();
        assert!(self.disk.lock().unwrap().contains(&entry), "{entry} was acknowledged, and is not written");
    }

    /// Leaves the entry to the next write, unless another thread is waiting for this write.
    fn append_buffered(&self, entry: u32) {
        let (state, _) = self.enqueue(entry);
        if state.turns.filling_waiters > 0 {
            self.wake_committer(state);
        }
    }

    fn sync(&self) {
        let state = self.state();
        let filling = state.turns.filling;
        let batch = if state.buffer.is_empty() { filling - 1 } else { filling };
        self.commit(state, batch).unwrap();
    }

    /// A change that needs exclusive access to the log.
    fn change(&self) {
        let state = self.enter_exclusive(self.state()).unwrap();
        assert!(state.buffer.is_empty() && !state.turns.flushing);
        drop(state);
        thread::yield_now();
        let state = self.state();
        assert!(
            state.buffer.is_empty() && !state.turns.flushing,
            "another thread appended or wrote during an exclusive change"
        );
        self.leave_exclusive(state);
    }
}

impl WritePath for Log {
    type State = WriteState;

    fn lock(&self) -> &Mutex<WriteState> {
        &self.state
    }
    fn group(&self) -> &GroupCommit {
        &self.group
    }
    fn dir(&self) -> &Path {
        Path::new("/log")
    }
    fn failure_of(&self, _state: &WriteState, _batch: Sequence) -> Option<Error> {
        None
    }

    fn flush_durably<'a>(&'a self, mut state: MutexGuard<'a, WriteState>) -> MutexGuard<'a, WriteState> {
        assert!(!state.turns.flushing, "two writes at a time");
        let batch = state.turns.next_batch();
        let written = std::mem::take(&mut state.buffer);
        state.turns.flushing = true;
        self.group.announce_room(&state.turns);
        drop(state);
        self.disk.lock().unwrap().extend(written);
        let mut state = self.state();
        self.group.set_done(batch);
        if state.turns.take_sleepers(parity(batch)) {
            drop(state);
            self.group.wake(parity(batch));
            state = self.state();
        }
        state.turns.flushing = false;
        self.group.announce_room(&state.turns);
        state
    }

    fn commit_step(&self) -> Step {
        let mut state = self.state();
        state.turns.committer_woken = false;
        if state.turns.flushing || state.turns.exclusive {
            return Step::Idle;
        }
        state = self.gather(state, GATHER_PAUSE);
        if state.buffer.is_empty() {
            self.group.announce_room(&state.turns);
            return Step::Idle;
        }
        state = self.flush_durably(state);
        state.turns.committer_woken = true;
        Step::Again
    }

    fn prepare_step(&self) -> Step {
        Step::Idle
    }
}

fn check(scenario: fn()) {
    let schedules = lsfs_proof::budget("LSFS_SCHEDULES", 200, 3000) as usize;
    shuttle::check_random(scenario, schedules);
    // Few thread switches, at the worst moments.
    shuttle::check_pct(scenario, schedules, 3);
}

fn together(log: &Arc<Log>, calls: [fn(&Log, u32); 3]) {
    let threads = calls.into_iter().enumerate().map(|(at, call)| {
        let log = Arc::clone(log);
        thread::spawn(move || (0..3).for_each(|n| call(&log, (at * 10 + n) as u32)))
    });
    let threads: Vec<_> = threads.collect();
    threads.into_iter().for_each(|thread| thread.join().unwrap());
}

#[test]
fn every_append_returns() {
    check(|| together(&Log::new(), [Log::append; 3]));
}

#[test]
fn a_sync_returns_even_if_another_thread_writes_its_batch() {
    check(|| {
        let synced = |log: &Log, n| {
            log.append_buffered(n);
            log.sync();
            assert!(log.disk.lock().unwrap().contains(&n));
        };
        together(&Log::new(), [synced, Log::append_buffered, Log::append_buffered]);
    });
}

#[test]
fn exclusive_access_is_granted() {
    check(|| {
        let change = |log: &Log, _| log.change();
        together(&Log::new(), [Log::append, Log::append_buffered, change]);
    });
}
