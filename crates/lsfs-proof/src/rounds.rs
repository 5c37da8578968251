//! A driver that makes random calls from real threads, with a watchdog.
//!
//! A simulation has one thread. Only real threads show lost wake-ups, and calls that see each other's unfinished work.
//! A seed repeats the mix of calls, but not the moment at which a round hangs or a call fails.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::{Choices, budget, setting};

/// An object that many threads call at once.
pub trait Subject: Send + Sync + 'static {
    /// Makes one random call and checks what it returns. Before the call it names it through `doing`, so that a hang
    /// can be reported.
    fn call(&self, choices: &mut Choices, doing: &Doing);

    /// Checks the whole object between two rounds, when no call is running.
    fn check(&self) {}
}

/// The call that a thread is making.
#[derive(Debug, Default)]
pub struct Doing {
    call: Mutex<String>,
    /// Number of calls that all threads of the round have begun.
    begun: Arc<AtomicU64>,
}

impl Doing {
    /// Records that the thread begins this call.
    pub fn begins(&self, call: impl Into<String>) {
        *self.call.lock().unwrap_or_else(PoisonError::into_inner) = call.into();
        self.begun.fetch_add(1, Ordering::Relaxed);
    }

    fn now(&self) -> String {
        self.call.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

const THREADS_MAX: u64 = 8;
const CALLS_MAX: u64 = 30;

/// Makes rounds of random calls on one subject until the time is over; panics at a finding of [`thread_round`].
///
/// `LSFS_ROUND_SECONDS` replaces the time (1 s, or 3 s in the full tier), `LSFS_ROUND_SEED` the seed.
pub fn thread_rounds<S: Subject>(what: &str, subject: S) {
    let time = Duration::from_secs(budget("LSFS_ROUND_SECONDS", 1, 3));
    let seed = setting("LSFS_ROUND_SEED", 1);
    let (subject, started) = (Arc::new(subject), Instant::now());
    let mut choices = Choices::new(seed);
    let mut rounds = 0;
    while started.elapsed() < time {
        if let Err(finding) = thread_round(&subject, &mut choices) {
            panic!("{what}: LSFS_ROUND_SEED={seed}, round {rounds}: {finding}");
        }
        subject.check();
        rounds += 1;
    }
    eprintln!("{rounds} rounds of {what}, seed {seed}");
}

/// Makes random calls from 2 to 8 threads, and returns when all have ended and let the subject go: for those who open it
/// anew for each round.
///
/// # Errors
/// If a call panics, or if for 20 s (`LSFS_ROUND_PATIENCE`) no thread gets on: then with the call that each is in. The
/// threads that hang are left alone, for nothing can end them.
pub fn thread_round<S: Subject>(subject: &Arc<S>, choices: &mut Choices) -> Result<(), String> {
    round(subject, choices, Duration::from_secs(setting("LSFS_ROUND_PATIENCE", 20)))
}

fn round<S: Subject>(subject: &Arc<S>, choices: &mut Choices, patience: Duration) -> Result<(), String> {
    let begun = Arc::new(AtomicU64::new(0));
    let (ended, ends) = mpsc::channel();
    let threads: Vec<Arc<Doing>> = (0..2 + choices.below(THREADS_MAX - 1))
        .map(|_| Arc::new(Doing { call: Mutex::default(), begun: Arc::clone(&begun) }))
        .collect();
    for (number, doing) in threads.iter().enumerate() {
        let (subject, doing, ended) = (Arc::clone(subject), Arc::clone(doing), ended.clone());
        let mut choices = Choices::new(choices.next());
        std::thread::spawn(move || {
            let calls = AssertUnwindSafe(|| {
                for _ in 0..choices.below(CALLS_MAX) {
                    subject.call(&mut choices, &doing);
                }
            });
            let outcome = catch_unwind(calls)
                .map_err(|panic| format!("thread {number} in `{}`: {}", doing.now(), message_of(&*panic)));
            // Drop the subject before reporting the end: the caller may then hold the last reference, and drops it.
            drop(subject);
            if outcome.is_ok() {
                doing.begins("(ended)");
            }
            // After an error, nobody receives this.
            let _ = ended.send(outcome);
        });
    }
    for _ in &threads {
        loop {
            let before = begun.load(Ordering::Relaxed);
            match ends.recv_timeout(patience) {
                Ok(outcome) => break outcome?,
                Err(RecvTimeoutError::Timeout) if begun.load(Ordering::Relaxed) > before => {}
                Err(_) => {
                    let doing = threads
                        .iter()
                        .enumerate()
                        .map(|(number, doing)| format!("\n  thread {number}: {}", doing.now()));
                    return Err(format!(
                        "no thread made progress for {patience:?}{}",
                        doing.collect::<String>()
                    ));
                }
            }
        }
    }
    Ok(())
}

fn message_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An object with two defects: threads take its two locks in different orders, or a call panics.
    struct Loser {
        locks: [Mutex<()>; 2],
        hangs: bool,
    }

    impl Subject for Loser {
        fn call(&self, choices: &mut Choices, doing: &Doing) {
            let first = choices.below(2) as usize;
            doing.begins(format!("lock {first}"));
            assert!(self.hangs || choices.below(40) > 0, "found it");
            let _first = self.locks[first].lock();
            if self.hangs {
                std::thread::yield_now();
                let _second = self.locks[1 - first].lock();
            }
        }
    }

    fn finding(hangs: bool) -> String {
        let subject = Arc::new(Loser { locks: Default::default(), hangs });
        let mut choices = Choices::new(7);
        let patience = Duration::from_secs(if hangs { 1 } else { 20 });
        (0..100_000).find_map(|_| round(&subject, &mut choices, patience).err()).expect("it is found")
    }

    #[test]
    fn a_deadlock_and_a_panic_are_found_and_named() {
        let hang = finding(true);
        assert!(
            hang.contains("no thread made progress")
                && hang.contains(": lock 0")
                && hang.contains(": lock 1"),
            "{hang}"
        );
        let panic = finding(false);
        assert!(panic.contains("in `lock ") && panic.ends_with("found it"), "{panic}");
    }
}
