//! Bounds the work on schemas, whose types can form any graph.

use std::collections::BTreeSet;
use std::fmt::Display;

/// A step takes about as long as a look-up in a map.
const STEPS_MAX: usize = 4_000_000;
const DEPTH_MAX: usize = 200;

/// Errors are sentences for people.
pub(crate) type Outcome<T = ()> = Result<T, String>;

macro_rules! require {
    ($condition:expr, $($reason:tt)+) => {
        match $condition {
            true => {}
            false => return Err(format!($($reason)+)),
        }
    };
}
pub(crate) use require;

/// Puts the name of a field before an error. A very long path loses its beginning.
pub(crate) fn within(name: impl Display) -> impl FnOnce(String) -> String {
    move |reason| if reason.len() < 300 { format!("{name:.80}: {reason}") } else { reason }
}

#[derive(Default)]
pub(crate) struct Walk {
    steps: usize,
    depth: usize,
    given_up: Option<String>,
    /// Comparisons that hold, or have begun, and their order.
    assumed: BTreeSet<[usize; 3]>,
    order: Vec<[usize; 3]>,
}

impl Walk {
    /// A limit fails the whole, also if it was reached in an alternative whose error was dropped.
    pub(crate) fn run<T>(work: impl FnOnce(&mut Walk) -> Outcome<T>) -> Outcome<T> {
        let mut walk = Walk::default();
        let outcome = work(&mut walk);
        walk.spend(0).and(outcome)
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Outcome {
        self.steps += steps;
        require!(
            self.steps <= STEPS_MAX,
            "it nests more than {DEPTH_MAX} levels, or takes more than {STEPS_MAX} steps"
        );
        self.given_up.clone().map_or(Ok(()), Err)
    }

    /// Fails the whole, as a limit does.
    pub(crate) fn give_up(&mut self, reason: &str) -> String {
        self.given_up.insert(reason.to_string()).clone()
    }

    pub(crate) fn deeper<T>(&mut self, work: impl FnOnce(&mut Walk) -> Outcome<T>) -> Outcome<T> {
        self.spend(if self.depth < DEPTH_MAX { 1 } else { STEPS_MAX })?;
        self.depth += 1;
        let outcome = work(self);
        self.depth -= 1;
        outcome
    }

    /// Makes a comparison once. One that meets itself again holds, unless it fails for another reason.
    pub(crate) fn once(&mut self, key: [usize; 3], compare: impl FnOnce(&mut Walk) -> Outcome) -> Outcome {
        if !self.assumed.insert(key) {
            return self.spend(1);
        }
        let before = self.order.len();
        self.order.push(key);
        let outcome = self.spend(4).and_then(|()| self.deeper(compare));
        if outcome.is_err() {
            // These may have relied on it.
            for key in self.order.drain(before..) {
                self.assumed.remove(&key);
            }
        }
        outcome
    }

    /// Tries alternatives until one holds. The longest error is mostly that of the nearest one.
    pub(crate) fn any<T>(
        &mut self,
        alternatives: impl IntoIterator<Item = T>,
        mut attempt: impl FnMut(&mut Walk, T) -> Outcome,
    ) -> Outcome {
        let mut longest = "nothing fits".to_string();
        for alternative in alternatives {
            self.spend(1)?;
            match attempt(self, alternative) {
                Ok(()) => return Ok(()),
                Err(reason) if reason.len() >= longest.len() => longest = reason,
                Err(_) => {}
            }
        }
        Err(longest)
    }
}
