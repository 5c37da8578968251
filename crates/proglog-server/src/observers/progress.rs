//! Where an observer is, and the file that keeps this.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use lsfs::{FinalData, FinalDataOptions};
use proglog_kafka::client::ProducerIdentity;
use proglog_kafka::client::Start;
use proglog_node::api::{ObserverInfo, ObserverState};
use proglog_node::node::{Node, OBSERVERS_DIR};
use proglog_wire::batch::BatchHistory;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An observer has this long to finish its record and save its cursor.
pub(super) const STOP_TIME: Duration = Duration::from_secs(3);
/// What the operator is told of an observer that may have missed tombstones.
pub(super) const MISSED_TOMBSTONES: &str = "it has lagged so far that tombstones may have been removed before it read them. It goes on, \
    but its copy may keep deleted keys: start a new backup, or empty the target and replay the observer";

/// Why an observer cannot go on. It is started again after a pause.
pub type ObserverError = Box<dyn std::error::Error + Send + Sync>;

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

/// The place of an observer in its topic. The default is that of one that has not begun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    pub(super) cluster_id: String,
    /// `None` while there never was such a topic.
    pub(super) topic_id: Option<u32>,
    /// A cursor with fewer replays is out of date.
    pub(super) replays: u64,
    pub(super) offsets: Vec<i64>,
    /// The restores of the node that the offsets allow for. After any other one, they may be those of lost records.
    pub(super) restores: BTreeSet<String>,
    /// By partition. If it has other batches there, it has reused offsets.
    pub(super) histories: Vec<BatchHistory>,
    /// By partition, where a backup was last told to skip to. It need not have the records before that.
    pub(super) starts: BTreeMap<usize, i64>,
}

/// A cursor in formats that name their fields.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Cursor", rename = "Cursor")]
struct NamedFields {
    cluster_id: String,
    topic_id: Option<u32>,
    replays: u64,
    offsets: Vec<i64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    restores: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    histories: Vec<BatchHistory>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    starts: BTreeMap<usize, i64>,
}

/// Binary formats may go by position, so they keep the released fields. After a restore, such a cursor is rewound at each start.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Cursor", rename = "Cursor")]
struct PositionalFields {
    cluster_id: String,
    topic_id: Option<u32>,
    replays: u64,
    offsets: Vec<i64>,
    #[serde(skip)]
    restores: BTreeSet<String>,
    #[serde(skip)]
    histories: Vec<BatchHistory>,
    #[serde(skip)]
    starts: BTreeMap<usize, i64>,
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => NamedFields::serialize(self, serializer),
            false => PositionalFields::serialize(self, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Cursor, D::Error> {
        match deserializer.is_human_readable() {
            true => NamedFields::deserialize(deserializer),
            false => PositionalFields::deserialize(deserializer),
        }
    }
}

impl Cursor {
    /// For each partition, the offset of the first record that was not observed.
    pub fn offsets(&self) -> &[i64] {
        &self.offsets
    }

    /// How often its observer was replayed. One that keeps its state itself sees by this that records come again.
    pub fn replays(&self) -> u64 {
        self.replays
    }

    /// Its bytes, for an observer that keeps it.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and a text are JSON")
    }

    /// The cursor with these bytes.
    ///
    /// # Errors
    /// If they are none.
    pub fn decode(bytes: &[u8]) -> Result<Cursor, ObserverError> {
        serde_json::from_slice(bytes).map_err(|error| format!("a cursor cannot be read: {error}").into())
    }

    pub(super) fn history(&mut self, partition: usize) -> &mut BatchHistory {
        self.histories.resize(self.histories.len().max(partition + 1), BatchHistory::default());
        &mut self.histories[partition]
    }

    /// Whether its offsets mean the same records in a later cursor.
    pub(super) fn has_same_records(&self, later: &Cursor) -> bool {
        (&self.cluster_id, self.topic_id) == (&later.cluster_id, later.topic_id)
            && self.restores.is_superset(&later.restores)
    }

    pub(super) fn has_begun(&self) -> bool {
        !self.cluster_id.is_empty()
    }
}

/// The first line of an observer's file. Its state follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) topic: String,
    pub(super) cursor: Cursor,
    pub(super) observed: u64,
    pub(super) skipped: u64,
    /// It has read all that its topic had at this time, or has begun then. It is kept up only if the observer needs tombstones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) caught_up_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) missed_tombstones: bool,
    /// Where it may have missed records: each has a partition, a first offset and the one after the last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missed_records: Vec<(usize, i64, i64)>,
    /// In the same form, the offsets of lost records that it has seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) reused: Vec<(usize, i64, i64)>,
    /// By partition, the offsets by which the observer's own cursor was ahead of this one, until their records are compared.
    /// The first offset is `None` if this cursor had none, as under a new name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) unverified: BTreeMap<usize, (Option<i64>, i64)>,
    /// Set from a replay until the next save: the offsets of a replay do not say what the observer has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) before_replay: Option<LastRead>,
}

/// How far an observer had read, as [`Saved`] has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastRead {
    offsets: Vec<i64>,
    caught_up_ms: Option<i64>,
}

impl Saved {
    /// What is left after a replay to this cursor.
    pub(super) fn replayed(self, cursor: Cursor, now_ms: i64) -> Saved {
        let replays = self.cursor.replays + 1;
        let former = if self.cursor.topic_id == cursor.topic_id { self.clone() } else { Saved::default() };
        Saved {
            topic: self.topic,
            cursor: Cursor { replays, ..cursor },
            caught_up_ms: Some(now_ms),
            before_replay: Some(former.last_read()),
            reused: former.reused,
            unverified: former.unverified,
            ..Saved::default()
        }
    }

    /// Reconciles the cursor with the one that an observer keeps itself.
    pub(super) fn resume(&mut self, own: Option<Cursor>, keeps_records: bool) {
        let (last_read, was_replayed) = (self.last_read(), self.before_replay.take().is_some());
        let replays = self.cursor.replays;
        match own {
            Some(own) if !own.has_begun() => self.cursor = Cursor { replays, ..own },
            // An older copy that was put back may have missed a replay.
            Some(own) if keeps_records && (own.replays >= replays || !was_replayed) => {
                self.continue_after(&last_read, &own);
                self.cursor = Cursor { replays: replays.max(own.replays), ..own };
            }
            // A replay does not bring again what the copy has.
            Some(own) if keeps_records && own.has_same_records(&self.cursor) => {
                self.continue_after(&last_read, &own);
                (self.cursor.histories, self.cursor.starts) = (own.histories, own.starts);
                for (partition, next) in self.cursor.offsets.iter_mut().enumerate() {
                    let copied = own.offsets.get(partition).copied().unwrap_or(0);
                    if *next > copied {
                        self.cursor.starts.insert(partition, *next);
                    }
                    *next = copied.max(*next);
                }
            }
            Some(own) if own.replays >= replays => self.cursor = own,
            _ => self.unverified.clear(),
        }
    }

    fn last_read(&self) -> LastRead {
        let present = || LastRead { offsets: self.cursor.offsets.clone(), caught_up_ms: self.caught_up_ms };
        self.before_replay.clone().unwrap_or_else(present)
    }

    /// Notes where a copy's own cursor is ahead. So it is after a crash, but also after a rollback of the data directory.
    fn continue_after(&mut self, last_read: &LastRead, own: &Cursor) {
        self.caught_up_ms = last_read.caught_up_ms;
        for (partition, &next) in own.offsets.iter().enumerate() {
            let saved = last_read.offsets.get(partition).copied();
            if saved.unwrap_or(0) < next {
                // An earlier range does not grow over offsets that a replay has skipped.
                let adjacent = self.unverified.get(&partition).filter(|(_, until)| saved <= Some(*until));
                self.unverified.insert(partition, (adjacent.map_or(saved, |(from, _)| *from), next));
            }
        }
    }

    /// Why it counts as failing although it goes on.
    fn alarm(&self) -> Option<String> {
        let missed_records = self.missed_records.split_first().map(|((partition, from, until), others)| {
            let more = if others.is_empty() { String::new() } else { format!(", and in {} more ranges", others.len()) };
            format!(
                "partition {partition} may have lost records, and the observer may not have seen those that are now at \
                 offsets {from}..{until}{more}. It goes on after them: start a new backup, or replay any other observer"
            )
        });
        missed_records.or_else(|| self.missed_tombstones.then(|| MISSED_TOMBSTONES.to_string()))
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

#[cfg(test)]
mod tests {
    use super::*;

    fn at(next: i64, replays: u64) -> Cursor {
        Cursor {
            cluster_id: "c".into(),
            topic_id: Some(1),
            replays,
            offsets: vec![next],
            ..Cursor::default()
        }
    }

    #[test]
    fn offsets_that_a_replay_has_skipped_are_never_unverified() {
        let mut saved = Saved { cursor: at(8, 0), ..Saved::default() }.replayed(at(20, 0), 0);
        saved.resume(Some(at(10, 0)), true);
        assert_eq!((saved.cursor.offsets(), saved.unverified[&0]), (&[20][..], (Some(8), 10)));
        // Crashes after the first flush, and after later ones.
        for (copied, unverified) in [(20, (Some(8), 10)), (25, (Some(20), 25)), (30, (Some(20), 30))] {
            saved.resume(Some(at(copied, 1)), true);
            assert_eq!(saved.unverified[&0], unverified);
        }
    }
}
