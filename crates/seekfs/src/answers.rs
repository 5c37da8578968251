//! What a store has said about things that can change: fresh for a while, and the last resort while it is unreachable.

use std::cell::Cell;
use std::hash::Hash;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::time::{Instant, timeout};

use crate::error::Result;
use crate::flights::Flights;
use crate::versions::PATIENCE;

/// Memory for the answers of one kind.
const KNOWN_BYTES: u64 = 64 << 20;

/// What the store has answered of late, by question.
pub(crate) struct Answers<K, T>(Arc<Remembered<K, T>>);

struct Remembered<K, T> {
    ttl: Duration,
    known: Cache<K, Known<T>, ByBytes>,
    /// How often something was forgotten. An answer that was asked for before is not remembered, nor given to who asks after.
    round: Mutex<u64>,
    flights: Flights<(K, u64), T>,
}

#[derive(Clone)]
struct Known<T> {
    answer: T,
    bytes: usize,
    asked_at: Instant,
}

#[derive(Clone)]
struct ByBytes;

impl<K, T> Weighter<K, Known<T>> for ByBytes {
    fn weight(&self, _: &K, known: &Known<T>) -> u64 {
        known.bytes as u64
    }
}

impl<K: Eq + Hash, T: Clone> Remembered<K, T> {
    fn round(&self) -> MutexGuard<'_, u64> {
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remember(&self, round: u64, question: K, known: Known<T>) {
        let present = self.round();
        match *present == round {
            true => self.known.insert(question, known),
            // What is there is older still.
            false => drop(self.known.remove(&question)),
        }
    }
}

impl<K, T> Answers<K, T>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    T: Clone + Send + Sync + 'static,
{
    pub(crate) fn new(ttl: Duration) -> Answers<K, T> {
        let known = Cache::with_weighter(1024, KNOWN_BYTES, ByBytes);
        Answers(Arc::new(Remembered { ttl, known, round: Mutex::new(0), flights: Flights::default() }))
    }

    /// A fresh answer, or the last one if the store fails or takes long. `ask` also says how much memory an answer takes.
    pub(crate) async fn get<F>(&self, question: K, ask: impl FnOnce(K) -> F + Send) -> Result<T>
    where
        F: Future<Output = Result<(T, usize)>> + Send + 'static,
    {
        let round = *self.0.round();
        let last = self.0.known.get(&question);
        if let Some(fresh) = last.as_ref().filter(|known| known.asked_at.elapsed() < self.0.ttl) {
            return Ok(fresh.answer.clone());
        }
        let fly = || {
            let (remembered, question) = (Arc::clone(&self.0), question.clone());
            let (asked_at, asking) = (Instant::now(), ask(question.clone()));
            async move {
                let asked = asking.await;
                match &asked {
                    Ok((answer, bytes)) => {
                        let known = Known { answer: answer.clone(), bytes: *bytes, asked_at };
                        remembered.remember(round, question, known);
                    }
                    Err(error) if error.is_temporary() => {}
                    Err(_) => drop(remembered.known.remove(&question)),
                }
                asked.map(|(answer, _)| answer)
            }
        };
        let asking = self.0.flights.ask((question.clone(), round), fly);
        let Some(last) = last else { return asking.await };
        match timeout(PATIENCE, asking).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) if !error.is_temporary() => Err(error),
            _ => {
                // The next ones do not wait as well, unless something else has come meanwhile.
                if self.0.known.peek(&question).is_some_and(|known| known.asked_at == last.asked_at) {
                    self.0.remember(round, question, Known { asked_at: Instant::now(), ..last.clone() });
                }
                Ok(last.answer)
            }
        }
    }

    /// The last answer, however old.
    pub(crate) fn last(&self, question: &K) -> Option<T> {
        self.0.known.peek(question).map(|known| known.answer)
    }

    /// Forgets the answers that have proved wrong.
    pub(crate) fn forget_if(&self, is_wrong: impl Fn(&K, &T) -> bool) {
        let (mut round, has_forgotten) = (self.0.round(), Cell::new(false));
        self.0.known.retain(|question, known| {
            let is_wrong = is_wrong(question, &known.answer);
            has_forgotten.set(has_forgotten.get() || is_wrong);
            !is_wrong
        });
        *round += u64::from(has_forgotten.get());
    }

    /// Forgets one answer, or all.
    pub(crate) fn forget(&self, question: Option<&K>) {
        let mut round = self.0.round();
        *round += 1;
        match question {
            Some(question) => drop(self.0.known.remove(question)),
            None => self.0.known.clear(),
        }
    }
}
