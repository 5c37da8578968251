//! What an observer knows of its run, and the file that keeps its progress.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use lsfs::{FinalData, FinalDataOptions};
use proglog_kafka::client::ProducerIdentity;
use proglog_kafka::client::Start;
use proglog_node::api::{ObserverInfo, ObserverState};
use proglog_node::node::{Node, OBSERVERS_DIR};
use serde::Serialize;

use super::cursor::{Cursor, ObserverError};
use super::saved::Saved;

/// An observer has this long to finish its record and save its cursor.
pub(super) const STOP_TIME: Duration = Duration::from_secs(3);

/// What an observer is shown.
#[derive(Clone, Debug)]
pub struct ObserverOptions {
    /// The topic. It need not exist yet.
    pub topic: String,
    /// Where the observer begins if it has no cursor.
    pub from: Start,
    /// With more records than these before it in a partition, it skips the oldest. Without this it skips none.
    pub max_lag: Option<u64>,
    /// If one of its calls takes longer, another observer takes its place.
    pub patience: Duration,
}

impl ObserverOptions {
    /// All records of a topic, with a minute for each call.
    pub fn of(topic: impl Into<String>) -> ObserverOptions {
        ObserverOptions {
            topic: topic.into(),
            from: Start::Beginning,
            max_lag: None,
            patience: Duration::from_secs(60),
        }
    }
}

/// What others can see of an observer.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) saved: Saved,
    pub(super) report: serde_json::Value,
    pub(super) series: Vec<(String, u64)>,
    pub(super) restarts: u64,
    /// Why its last life has ended, until the next one works.
    pub(super) failure: Option<String>,
    /// Why some records cannot be read now.
    pub(super) obstacle: Option<String>,
}

/// The producer by which an observer last wrote to a cluster. It is not saved: a restored directory would use an epoch twice,
/// and new batches would count as duplicates.
pub(super) struct LastProducer {
    pub(super) cluster_id: Option<String>,
    pub(super) identity: ProducerIdentity,
}

/// What an observer has through all its lives.
pub(super) struct Post {
    pub(super) name: String,
    pub(super) options: ObserverOptions,
    pub(super) node: Arc<Node>,
    /// The number of the life that counts. Others cannot save anything.
    life: AtomicU64,
    /// It grows while that life gets on.
    pub(super) steps: AtomicU64,
    file: Mutex<Option<FinalData>>,
    seen: Mutex<Seen>,
    last_producer: Mutex<Option<LastProducer>>,
}

impl Post {
    pub(super) fn new(node: Arc<Node>, name: String, options: ObserverOptions) -> Post {
        let (life, steps, file, seen, last_producer) = Default::default();
        Post { name, options, node, life, steps, file, seen, last_producer }
    }

    pub(super) fn dir(&self) -> PathBuf {
        self.node.dir().join(OBSERVERS_DIR).join(&self.name)
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends the present life, whether it notices or not, and returns the number of the next.
    pub(super) fn next_life(&self) -> u64 {
        self.life.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(super) fn check_life(&self, life: u64) -> Result<(), ObserverError> {
        match self.life.load(Ordering::SeqCst) == life {
            true => Ok(()),
            false => Err("the observer was stopped".into()),
        }
    }

    /// A file that has failed is opened again by the next call.
    fn with_file<T>(
        &self,
        life: u64,
        work: impl FnOnce(&FinalData) -> lsfs::Result<T>,
    ) -> Result<T, ObserverError> {
        let mut place = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        self.check_life(life)?;
        let file = match place.take() {
            Some(file) => file,
            None => FinalData::open_in(self.node.env().clone(), self.dir(), FinalDataOptions::default())?,
        };
        let done = work(&file)?;
        *place = Some(file);
        Ok(done)
    }

    pub(super) fn close_file(&self) {
        self.file.lock().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// What was saved last, unless that was about another topic.
    pub(super) fn load(&self, life: u64) -> Result<(Saved, Vec<u8>), ObserverError> {
        let topic = self.options.topic.clone();
        if let Some(last) = self.with_file(life, |file| Ok(file.get()))? {
            let mut parts = last.bytes.splitn(2, |byte| *byte == b'\n');
            let saved: Saved = serde_json::from_slice(parts.next().unwrap_or_default())
                .map_err(|error| format!("{} holds no cursor: {error}", self.dir().display()))?;
            if saved.topic == topic {
                self.seen().saved = saved.clone();
                return Ok((saved, parts.next().unwrap_or_default().to_vec()));
            }
        }
        Ok((Saved { topic, ..Saved::default() }, Vec::new()))
    }

    pub(super) fn save(&self, life: u64, saved: &Saved, state: &[u8]) -> Result<(), ObserverError> {
        let bytes = [&serde_json::to_vec(saved)?, &b"\n"[..], state].concat();
        self.with_file(life, |file| match file.get() {
            Some(last) if *last.bytes == *bytes => Ok(()),
            _ => file.set(&bytes).map(drop),
        })
    }

    /// All but its lag and its report.
    pub(super) fn info(&self) -> ObserverInfo {
        let Seen { saved, restarts, failure, obstacle, .. } = &*self.seen();
        let failure = failure.clone().or_else(|| saved.alarm());
        ObserverInfo {
            name: self.name.clone(),
            topic: self.options.topic.clone(),
            state: match (&failure, obstacle) {
                (Some(_), _) => ObserverState::Failing,
                (None, Some(_)) => ObserverState::Waiting,
                (None, None) => ObserverState::Running,
            },
            reason: failure.or_else(|| obstacle.clone()),
            offsets: saved.cursor.offsets.clone(),
            lag: None,
            observed: saved.observed,
            skipped: saved.skipped,
            restarts: *restarts,
            report: serde_json::Value::Null,
        }
    }
}

/// What an observer knows of its run.
pub struct Progress {
    pub(super) post: Arc<Post>,
    pub(super) life: u64,
    /// When the observer was asked to stop.
    pub(super) stop_asked: Arc<OnceLock<Instant>>,
    pub(super) now: Saved,
    /// At the end of the topic: the observer has seen all records that were committed before this time.
    pub(super) confirmed_ms: Option<i64>,
    /// The observer waits for a later confirmation.
    pub(super) wants_check: bool,
    /// During the save that follows a rewind: the partition whose offsets are reused from the cursor on.
    pub(super) rewound: Option<usize>,
    /// For each partition, the lowest end at a restore of the node. Nobody knows how far the lost records went.
    pub(super) restored_ends: Vec<i64>,
}

impl Progress {
    /// The observer's name.
    pub fn name(&self) -> &str {
        &self.post.name
    }

    /// Its topic.
    pub fn topic(&self) -> &str {
        &self.now.topic
    }

    /// The place after the record that it was shown last.
    pub fn cursor(&self) -> &Cursor {
        &self.now.cursor
    }

    /// Whether it has seen all records that there were a moment ago.
    pub fn is_at_end(&self) -> bool {
        self.confirmed_ms.is_some()
    }

    /// Whether it has seen all records that were committed before a time. If only the leaders can tell, they are asked soon.
    pub(super) fn confirm_until(&mut self, time_ms: i64) -> bool {
        let Some(confirmed_ms) = self.confirmed_ms else { return false };
        self.wants_check |= confirmed_ms < time_ms;
        confirmed_ms >= time_ms
    }

    /// Whether a lost record may have had this offset before.
    pub(super) fn is_reused(&self, partition: usize, offset: i64) -> bool {
        self.restored_ends.get(partition).is_some_and(|end| offset >= *end)
            || self
                .now
                .reused
                .iter()
                .any(|&(of, from, until)| of == partition && (from..until).contains(&offset))
    }

    /// Milliseconds since 1970.
    pub fn now_ms(&self) -> i64 {
        self.post.node.now_ms()
    }

    /// Saves the cursor and this state now, and durably. All records so far must be done with, or be part of the state.
    ///
    /// # Errors
    /// If the disk fails, or the observer was stopped.
    pub fn save(&mut self, state: &[u8]) -> Result<(), ObserverError> {
        self.post.save(self.life, &self.now, state)?;
        self.step()
    }

    /// Fails if this observer has been replaced, so that it cannot fence its successor.
    pub(super) fn last_producer(&self) -> Result<MutexGuard<'_, Option<LastProducer>>, ObserverError> {
        let last = self.post.last_producer.lock().unwrap_or_else(PoisonError::into_inner);
        self.step().map(|()| last)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stop_asked.get().is_some()
    }

    /// Whether what the observer has started must end now: soon nobody waits for its thread, or another life has begun.
    pub(super) fn is_out_of_time(&self) -> bool {
        self.stop_asked.get().is_some_and(|asked| asked.elapsed() >= STOP_TIME / 2)
            || self.post.check_life(self.life).is_err()
    }

    /// Shows that the observer gets on. Fails if another life has begun.
    pub(super) fn step(&self) -> Result<(), ObserverError> {
        self.post.check_life(self.life)?;
        self.post.steps.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

/// The state of a built-in observer. A new one has none.
pub(super) fn state_of<T: Default + serde::de::DeserializeOwned>(state: &[u8]) -> Result<T, ObserverError> {
    if state.is_empty() {
        return Ok(T::default());
    }
    let other = |error| {
        format!("its state is that of another kind of observer ({error}); a replay begins with none").into()
    };
    serde_json::from_slice(state).map_err(other)
}

/// The bytes of such a state.
pub(super) fn bytes_of(state: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(state).expect("numbers and texts are JSON")
}
