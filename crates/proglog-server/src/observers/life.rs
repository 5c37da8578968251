//! One life of an observer: from its saved state until it fails or is stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use proglog_kafka::client::Start;
use proglog_node::meta::Topic;
use proglog_node::node::{Node, PartitionFault, clamp_to_former_ends, stored_restores};
use proglog_partition::partition::DECOMPRESSED_BYTES_MAX;
use proglog_wire::batch::{BatchHeader, BatchHistory, Batches};

use super::cursor::{Cursor, ObserverError};
use super::divergence::history_batches;
use super::freshness::Freshness;
use super::progress::{Post, Progress};
use super::saved::MISSED_TOMBSTONES;
use super::source::{self, READ_BYTES};
use super::tombstones::{Milestone, is_late};
use crate::filter::Candidate;

/// An observer at the end of its topic looks this often, or less often for over 100 partitions. Were it woken for each batch, producers would pay for that.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The cursor is saved this often, and so much later for each [`STATE_BYTES_A_SECOND`] of state and cursor.
const SAVE_EVERY: Duration = Duration::from_secs(1);
const STATE_BYTES_A_SECOND: usize = 256 << 10;

/// Code that is shown the records of a topic, those of each partition in their order.
///
/// It has a thread of its own, and may wait. After an error, a panic or a crash, a new one is made from the last state that was saved, and
/// is shown the records after the last cursor. So each record counts once in its [state](LogObserver::state). What it does elsewhere
/// happens at least once, or exactly once if it keeps the [cursor](LogObserver::cursor) there, too.
///
/// ```no_run
/// # use proglog_server as proglog;
/// use proglog::filter::Candidate;
/// use proglog::observers::{LogEventPublisher, LogObserver, ObserverError, ObserverOptions, Progress};
///
/// struct Bytes(u64);
///
/// impl LogObserver for Bytes {
///     fn observe(&mut self, record: &Candidate<'_>, _: &mut Progress) -> Result<(), ObserverError> {
///         self.0 += record.value.map_or(0, <[u8]>::len) as u64;
///         Ok(())
///     }
///
///     fn state(&self) -> Vec<u8> {
///         self.0.to_le_bytes().to_vec()
///     }
/// }
///
/// # fn add(publisher: &LogEventPublisher) -> Result<(), Box<dyn std::error::Error>> {
/// publisher.add("bytes", ObserverOptions::of("orders"), |state| Ok(Bytes(state.try_into().map_or(0, u64::from_le_bytes))))?;
/// # Ok(())
/// # }
/// ```
#[allow(clippy::missing_errors_doc, reason = "any error ends this observer")]
pub trait LogObserver {
    /// Takes a record. The cursor is after it already.
    fn observe(&mut self, record: &Candidate<'_>, progress: &mut Progress) -> Result<(), ObserverError>;

    /// Makes durable what it has done outside of its state. It is called before the first record, before each save, and ten times a
    /// second at the end of the topic.
    fn flush(&mut self, _progress: &mut Progress) -> Result<(), ObserverError> {
        Ok(())
    }

    /// What is saved with the cursor, and given to the next observer. A first one gets no bytes.
    fn state(&self) -> Vec<u8> {
        Vec::new()
    }

    /// The cursor that it has kept itself, or the default if it would keep one. That counts instead of the saved one, unless a
    /// replay is newer. It is asked at the start, and after a replay at each save until it has stored that.
    fn cursor(&self) -> Option<Cursor> {
        None
    }

    /// Whether it keeps the records with its alarms, and can answer [`LogObserver::lacks`].
    #[doc(hidden)]
    fn keeps_records(&self) -> bool {
        false
    }

    /// Whether it lacks one of these records, which come before its cursor.
    #[doc(hidden)]
    fn lacks(
        &self,
        _partition: usize,
        _digests: &[u64],
        _progress: &Progress,
    ) -> Result<bool, ObserverError> {
        Ok(false)
    }

    /// Whether it keeps a copy in which a missed tombstone leaves a deleted key. If it lags that far on a compacted topic, it goes on,
    /// but counts as failing until it is replayed or begins anew.
    fn needs_tombstones(&self) -> bool {
        false
    }

    /// Hears that its topic is gone, and that the records that follow are of a new one with the same name.
    fn change_topic(&mut self) -> Result<(), ObserverError> {
        Ok(())
    }

    /// What `/v1/observers/NAME` shows.
    fn report(&self) -> serde_json::Value {
        serde_json::Value::Null
    }

    /// Counters for `/metrics`, each with the value of its label.
    fn series(&self) -> Vec<(String, u64)> {
        Vec::new()
    }
}

/// Makes an observer from a state.
pub(super) type Make = dyn Fn(&[u8]) -> Result<Box<dyn LogObserver>, ObserverError> + Send + Sync;

pub(super) struct Life {
    pub(super) observer: Box<dyn LogObserver>,
    pub(super) progress: Progress,
    save_at: Instant,
    /// Records that it was shown.
    shown: u64,
    /// The life before has failed. This one saves after 1, 2, 4... records, so that it comes nearer to the one that is to blame.
    is_careful: bool,
    freshness: Freshness,
    /// It has read all that the nearest replicas have. Their leaders may have more.
    is_idle: bool,
    /// Those of the node, once they are read.
    restores: Option<Vec<String>>,
    milestone: Milestone,
    /// The partitions that were found to continue its cursor.
    pub(super) verified: BTreeSet<usize>,
    /// When it may next verify those in which it has nothing to read. That asks their leaders, and must not slow the others.
    verify_at: Instant,
    /// Since when the batches that would verify a partition cannot be read.
    pub(super) unreadable_since: BTreeMap<usize, Instant>,
}

/// Runs an observer until it is asked to stop.
pub(super) fn live(
    post: Arc<Post>,
    life: u64,
    make: &Make,
    stop_asked: Arc<OnceLock<Instant>>,
) -> Result<(), ObserverError> {
    let (mut now, state) = post.load(life)?;
    let observer = make(&state)?;
    now.resume(observer.cursor(), observer.keeps_records());
    // With a limit on its lag, it lacks what it has skipped.
    if !observer.keeps_records() || post.options.max_lag.is_some() {
        now.unverified.clear();
    }
    if observer.keeps_records() {
        // These may be about an earlier copy. The observer's first flush brings its own.
        (now.missed_records, now.missed_tombstones) = (Vec::new(), false);
    }
    if observer.needs_tombstones() {
        // Earlier releases did not save it.
        now.caught_up_ms.get_or_insert(post.node.now_ms());
    }
    let is_careful = post.seen().failure.is_some();
    let progress = Progress {
        post,
        life,
        stop_asked,
        now,
        confirmed_ms: None,
        wants_check: false,
        rewound: None,
        restored_ends: Vec::new(),
    };
    Life {
        observer,
        progress,
        save_at: Instant::now(),
        shown: 0,
        is_careful,
        freshness: Freshness::default(),
        is_idle: false,
        restores: None,
        milestone: Milestone::default(),
        verified: BTreeSet::new(),
        verify_at: Instant::now(),
        unreadable_since: BTreeMap::new(),
    }
    .run()
}

impl Life {
    fn run(mut self) -> Result<(), ObserverError> {
        let mut has_started = false;
        while !self.progress.is_stopping() {
            let observed = self.progress.cursor().clone();
            let mut obstacle = None;
            match self.follow_topic()? {
                // Before the first record: a start at the end is then the same after a crash.
                _ if !has_started && self.progress.cursor().has_begun() => {
                    if self.observer.keeps_records() {
                        // The flush may move the copy's cursor, from which the unverified ranges came.
                        self.progress.save(&self.observer.state())?;
                    }
                    self.save()?;
                    has_started = true;
                    continue;
                }
                Ok(topic) => self.read_all(topic, &mut obstacle)?,
                Err(reason) => obstacle = Some(reason),
            }
            let has_moved = observed != *self.progress.cursor();
            let is_due = Instant::now() >= self.save_at;
            if has_started && is_due && self.progress.now != self.progress.post.seen().saved {
                self.save()?;
            } else if has_started && self.is_idle {
                self.observer.flush(&mut self.progress)?;
            }
            self.progress.step()?;
            let mut seen = self.progress.post.seen();
            seen.obstacle = obstacle;
            if is_due && has_started {
                (seen.failure, self.is_careful) = (None, false);
            }
            drop(seen);
            if self.is_idle || !has_moved {
                let partitions = self.progress.cursor().offsets.len() as u32;
                std::thread::sleep((LOOK_EVERY * partitions / 100).clamp(LOOK_EVERY, SAVE_EVERY));
            }
        }
        if has_started { self.save() } else { Ok(()) }
    }

    pub(super) fn save(&mut self) -> Result<(), ObserverError> {
        self.observer.flush(&mut self.progress)?;
        let now = &mut self.progress.now;
        if now.cursor.replays > 0 && !now.replay_stored {
            now.replay_stored = self.observer.cursor().is_some_and(|own| own.replays >= now.cursor.replays);
        }
        let state = self.observer.state();
        let (report, series) = (self.observer.report(), self.observer.series());
        self.progress.save(&state)?;
        let bytes = state.len() + self.progress.cursor().encode().len();
        self.save_at = Instant::now() + SAVE_EVERY * (1 + bytes / STATE_BYTES_A_SECOND) as u32;
        let mut seen = self.progress.post.seen();
        (seen.saved, seen.report, seen.series) = (self.progress.now.clone(), report, series);
        Ok(())
    }

    /// Lets the node do something, however long that takes: it is not the observer's fault.
    pub(super) fn ask<T: Send + 'static, F>(
        &self,
        question: impl FnOnce(Arc<Node>) -> F,
    ) -> Result<T, ObserverError>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (node, (sender, answer)) = (&self.progress.post.node, mpsc::channel());
        let asking = question(Arc::clone(node));
        node.threads().next().spawn(async move { sender.send(asking.await).is_ok() });
        loop {
            match answer.recv_timeout(LOOK_EVERY) {
                Err(mpsc::RecvTimeoutError::Timeout) => self.progress.step()?,
                answer => return answer.map_err(|_| PartitionFault::Stopping.into()),
            }
        }
    }

    /// Brings the cursor in line with the topic as it is now. The inner error says why nothing can be read.
    fn follow_topic(&mut self) -> Result<Result<Topic, String>, ObserverError> {
        (self.is_idle, self.progress.confirmed_ms) = (false, None);
        let (post, mut cursor) = (Arc::clone(&self.progress.post), self.progress.cursor().clone());
        let identity = post.node.identity();
        let topic = match source::find(&post.node, &post.options.topic) {
            Ok(Some(topic)) => topic,
            Ok(None) => {
                if !cursor.has_begun() {
                    self.progress.now.cursor.cluster_id.clone_from(&identity.cluster_id);
                }
                // This node may have missed the topic's creation.
                let asked_ms = post.node.now_ms();
                let is_absent = std::mem::take(&mut self.progress.wants_check)
                    && self.ask(|node| source::is_absent(node, post.options.topic.clone()))?;
                let confirmed_ms = if is_absent { asked_ms } else { i64::MIN };
                (self.is_idle, self.progress.confirmed_ms) = (true, Some(confirmed_ms));
                return Ok(Err(PartitionFault::NoTopic(post.options.topic.clone()).to_string()));
            }
            Err(reason) => return Ok(Err(reason)),
        };
        if let Err(reason) = self.follow_restores(&mut cursor) {
            return Ok(Err(reason));
        }
        let is_same_topic = cursor.topic_id == Some(topic.id);
        if !is_same_topic || cursor.cluster_id != identity.cluster_id {
            // A cluster that was rescued or recovered has the same records, but may lack the last ones.
            let is_recovered = is_same_topic && identity.former_ids.contains(&cursor.cluster_id);
            let start = match (is_recovered, cursor.has_begun()) {
                (true, _) => Start::End,
                (false, true) => Start::Beginning,
                (false, false) => post.options.from,
            };
            let offsets = match self.ask(|node| source::offsets_of(node, topic.clone(), start))? {
                Ok(offsets) => offsets,
                Err(reason) => return Ok(Err(reason)),
            };
            if is_recovered {
                // The present ends may include new records already. They only help where no end is stored.
                let since: Vec<String> =
                    identity.former_ids.iter().skip_while(|id| **id != cursor.cluster_id).cloned().collect();
                let (env, dir) = (post.node.env(), post.node.dir());
                if let Err(reason) = clamp_to_former_ends(env, dir, &since, topic.id, &mut cursor.offsets) {
                    return Ok(Err(reason));
                }
                cursor.offsets =
                    cursor.offsets.iter().zip(offsets).map(|(known, end)| end.min(*known)).collect();
            } else {
                if cursor.topic_id.is_some() {
                    self.observer.change_topic()?;
                }
                if self.observer.keeps_records() {
                    cursor.starts =
                        offsets.iter().copied().enumerate().filter(|(_, start)| *start > 0).collect();
                }
                (cursor.offsets, cursor.histories) = (offsets, Vec::new());
                self.verified.clear();
                self.progress.now.unverified.clear();
                self.progress.restored_ends.clear();
                self.milestone = Milestone::default();
                self.progress.now.caught_up_ms = self.observer.needs_tombstones().then(|| post.node.now_ms());
                self.progress.now.missed_tombstones = false;
                (self.progress.now.missed_records, self.progress.now.reused) = (Vec::new(), Vec::new());
            }
            (cursor.cluster_id, cursor.topic_id) = (identity.cluster_id.clone(), Some(topic.id));
        }
        cursor.offsets.resize(topic.partitions as usize, 0);
        // The cursor may have been lowered.
        for (history, next) in cursor.histories.iter_mut().zip(&cursor.offsets) {
            history.truncate(*next);
        }
        for (partition, start) in &mut cursor.starts {
            *start = cursor.offsets.get(*partition).map_or(0, |next| *next.min(start));
        }
        let now = &mut self.progress.now;
        now.unverified.retain(|at, _| cursor.offsets.get(*at) == now.cursor.offsets.get(*at));
        if let Err(reason) = self.load_restored_ends(&topic) {
            return Ok(Err(reason));
        }
        self.progress.now.cursor = cursor;
        Ok(Ok(topic))
    }

    /// Lowers a cursor to where the partitions ended at each restore of the node that it does not allow for.
    fn follow_restores(&mut self, cursor: &mut Cursor) -> Result<(), String> {
        let (env, dir) = (self.progress.post.node.env(), self.progress.post.node.dir());
        let restores = match &mut self.restores {
            Some(restores) => restores,
            none => none.insert(stored_restores(env, dir)?),
        };
        let unknown: Vec<String> =
            restores.iter().filter(|id| !cursor.restores.contains(*id)).cloned().collect();
        if let Some(topic_id) = cursor.topic_id.filter(|_| !unknown.is_empty()) {
            let before = cursor.offsets.clone();
            clamp_to_former_ends(env, dir, &unknown, topic_id, &mut cursor.offsets)?;
            if cursor.offsets != before {
                let (observer, after) = (self.progress.name(), &cursor.offsets);
                tracing::warn!(
                    observer,
                    ?before,
                    ?after,
                    "rewound a cursor to the ends of the restored partitions"
                );
            }
        }
        cursor.restores.extend(unknown);
        Ok(())
    }

    fn load_restored_ends(&mut self, topic: &Topic) -> Result<(), String> {
        let (node, restores) = (&self.progress.post.node, self.restores.as_deref().unwrap_or_default());
        if !restores.is_empty() && self.progress.restored_ends.len() != topic.partitions as usize {
            let mut ends = vec![i64::MAX; topic.partitions as usize];
            clamp_to_former_ends(node.env(), node.dir(), restores, topic.id, &mut ends)?;
            self.progress.restored_ends = ends;
        }
        Ok(())
    }

    /// Gives each partition a turn. One that cannot be read holds up no other.
    fn read_all(&mut self, topic: Topic, obstacle: &mut Option<String>) -> Result<(), ObserverError> {
        let mut is_at_end = true;
        let wants_check = std::mem::take(&mut self.progress.wants_check);
        // First, so that the ends are no older than the check.
        let confirmed_ms = self.freshness.poll(&self.progress.post, &topic, wants_check);
        *obstacle = self.freshness.error();
        let (asked_ms, retention_ms) = (self.progress.now_ms(), topic.settings.delete_retention_ms());
        let needs_tombstones = self.observer.needs_tombstones();
        let has_tombstones = needs_tombstones && topic.settings.compacts();
        let all_ends = self.ask(|node| source::ends(node, topic.id, topic.partitions))?;
        let (begun, may_verify) = (Instant::now(), Instant::now() >= self.verify_at);
        for (partition, ends) in all_ends.iter().enumerate() {
            // Before the first record of a partition, it has no key that a tombstone could delete.
            let next = self.progress.cursor().offsets[partition];
            let has_keys = has_tombstones && next > 0;
            if has_keys && ends.as_ref().is_ok_and(|(start, _)| *start > next) {
                self.note_missed_tombstones();
            }
            let read = match ends {
                Ok(ends) => self.read(&topic, partition, *ends, may_verify)?.map(|batches| (batches, ends.1)),
                Err(reason) => {
                    self.unreadable_since.remove(&partition);
                    Err(reason.clone())
                }
            };
            is_at_end &= match read {
                Ok((batches, end)) => {
                    let is_at_risk =
                        has_keys && is_late(&self.progress.now, self.progress.now_ms(), retention_ms);
                    self.show(partition, &batches, is_at_risk)? >= end
                }
                Err(reason) => {
                    // Its leader may come back with less.
                    self.verified.remove(&partition);
                    *obstacle = Some(format!("partition {partition}: {reason}"));
                    false
                }
            };
        }
        if may_verify {
            self.verify_at = Instant::now() + SAVE_EVERY.max(10 * begun.elapsed());
        }
        if needs_tombstones {
            self.milestone.advance(&mut self.progress.now, asked_ms, &all_ends, retention_ms);
        }
        (self.is_idle, self.progress.confirmed_ms) = (is_at_end, confirmed_ms.filter(|_| is_at_end));
        Ok(())
    }

    /// The next batches of a partition with these ends. There are none at its end, and after a rewind.
    fn read(
        &mut self,
        topic: &Topic,
        partition: usize,
        (start, end): (i64, i64),
        may_verify: bool,
    ) -> Result<Result<Bytes, String>, ObserverError> {
        let offset = self.skip(partition, start, end);
        if offset > end {
            self.verified.remove(&partition);
        }
        if offset >= end {
            // A lagging replica also explains a cursor beyond the end, so a leader that does not answer is no obstacle.
            if may_verify && !self.verified.contains(&partition) {
                let _asks_again = self.rewind_if_diverged(topic, partition, (start, end))?;
            }
            return Ok(Ok(Bytes::new()));
        }
        let named = (self.progress.topic().to_string(), topic.id);
        let batches = match self.ask(|node| source::read(node, named, partition, offset, READ_BYTES))? {
            Ok(batches) => batches,
            Err(reason) => {
                self.unreadable_since.remove(&partition);
                return Ok(Err(reason));
            }
        };
        // Offsets are reused only after a restart or an election.
        let epoch = BatchHeader::decode(&batches).ok().map(|first| first.leader_epoch);
        let last_epoch = self.progress.cursor().histories.get(partition).and_then(BatchHistory::leader_epoch);
        if self.verified.contains(&partition) && epoch == last_epoch {
            return Ok(Ok(batches));
        }
        let is_rewound = self.rewind_if_diverged(topic, partition, (start, end))?;
        Ok(is_rewound.map(|is_rewound| if is_rewound { Bytes::new() } else { batches }))
    }

    /// Passes over records that were deleted, or are too many. Returns the next offset.
    fn skip(&mut self, partition: usize, start: i64, end: i64) -> i64 {
        let Progress { post, now, .. } = &mut self.progress;
        let least = post.options.max_lag.map_or(start, |lag| start.max(end.saturating_sub_unsigned(lag)));
        let offset = &mut now.cursor.offsets[partition];
        now.skipped += (least - *offset).max(0) as u64;
        *offset = least.max(*offset);
        *offset
    }

    fn note_missed_tombstones(&mut self) {
        if !std::mem::replace(&mut self.progress.now.missed_tombstones, true) {
            tracing::warn!(observer = self.progress.name(), "{MISSED_TOMBSTONES}");
        }
    }

    /// Counts offsets whose records are gone.
    fn pass_gap(&mut self, offsets: i64, is_at_risk: bool) {
        self.progress.now.skipped += offsets.max(0) as u64;
        if offsets > 0 && is_at_risk {
            self.note_missed_tombstones();
        }
    }

    /// Shows the records after the cursor. Returns the next offset. If it `is_at_risk`, gaps may have had tombstones that it needs.
    fn show(&mut self, partition: usize, batches: &[u8], is_at_risk: bool) -> Result<i64, ObserverError> {
        let (mut next, mut decompressed) = (self.progress.cursor().offsets[partition], Vec::new());
        let most = history_batches(self.progress.cursor().offsets.len());
        for batch in Batches::new(batches, usize::MAX) {
            let batch = batch?;
            let header = batch.header();
            // Before its records, since the cursor may be saved among them.
            self.progress.now.cursor.history(partition).note(header, most);
            for record in batch.records(DECOMPRESSED_BYTES_MAX, &mut decompressed)? {
                let record = record?;
                let offset = header.offset_of(&record);
                if offset < next {
                    continue;
                }
                if self.progress.is_stopping() {
                    return Ok(next);
                }
                self.pass_gap(offset - next, is_at_risk);
                self.show_one(&source::candidate(partition, header, record))?;
                next = offset + 1;
            }
            // Markers and aborted records are nothing that it has missed.
            if header.record_count > 0 || !header.is_of_transaction() {
                self.pass_gap(header.next_offset() - next, is_at_risk);
            }
            next = next.max(header.next_offset());
            self.progress.now.cursor.offsets[partition] = next;
        }
        Ok(next)
    }

    fn show_one(&mut self, record: &Candidate<'_>) -> Result<(), ObserverError> {
        let Candidate { partition, offset, .. } = *record;
        self.progress.step()?;
        self.progress.now.cursor.offsets[partition as usize] = offset + 1;
        (self.progress.now.observed, self.shown) = (self.progress.now.observed + 1, self.shown + 1);
        let observed = self.observer.observe(record, &mut self.progress);
        observed.map_err(|error| format!("at offset {offset} of partition {partition}: {error}"))?;
        if Instant::now() >= self.save_at {
            self.save()?;
            (self.progress.post.seen().failure, self.is_careful) = (None, false);
        } else if self.is_careful && self.shown.is_power_of_two() {
            self.save()?;
        }
        Ok(())
    }
}
