//! One partition: from a batch to an offset and back.
//!
//! The log of a [`Partition`] is a replicated log. What an entry says is a [`Command`]: a record batch as the client sent
//! it, or a few bytes of control. Everything else is a function of that log: [`PartitionState`], which [`Places`] and
//! [`Producers`] are a part of.
//!
//! The way of a batch: [`Partition::produce`] → `sequencer` (the offset) → [`Group`] (the log, then
//! [`PartitionState::apply`]). And back: [`Partition::fetch`] → `fetch` (a place, then the entries after it), or the
//! [`Folder`] in the store for records that this node has given up.
//!
//! `transactions` knows which transactions are open, and `aborted` which records readers must not see.
//!
//! In a compacted topic, a [`Pass`] takes out the records that later ones replace.
//!
//! **Invariants.** Offsets are given without gaps, from 0 on, and never change. [`PartitionState::apply`] depends on nothing but the state and the
//! entry, so every replica and every restart comes to the same state. Only where its log begins, each replica decides alone,
//! and never after what the store has.

mod aborted;
mod arrivals;
mod backlog;
mod command;
mod compaction;
mod digests;
mod fetch;
mod keys;
mod marking;
mod next_record;
mod oldest;
mod outline;
mod places;
mod producers;
mod reading;
mod recent_markers;
mod search;
mod sequencer;
mod serving;
mod state;
mod sweep;
mod transactions;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use lsfs_raft::RaftLog;
use proglog_replication::metrics::{Commit, PartitionMetrics, Traffic};
use proglog_replication::raft::{
    Group, GroupError, GroupOptions, Replication, STOPPED, Sequencer, State, WriteError, Writing,
    deadline_after, unreadable,
};
use proglog_wire::batch::{
    BatchBuilder, BatchFault, BatchHeader, Compression, Intake, NewRecord, Producer, RecordFault, Rejected,
};
use proglog_wire::threads::{blocking_unboxed, lock};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout_at;

use crate::reports::{Finding, RecordPlace};
use crate::tier::{Folder, Preparation, TierError};
use fetch::ReadEnds;
use search::{end_of_epoch, find_newest, find_time, locate};
use sequencer::{Admission, Admitted, OffsetSequencer};

pub use backlog::Backlog;
pub use command::{CONTROL_BYTES, Command, CommandFault, Control, Refusal, Tiered};
pub use compaction::Reupload;
pub use compaction::{Compacted, CompactionError, CompactionOptions, Pass};
pub use digests::Digests;
pub use fetch::ReadError;
pub use marking::{ABORTED_MAX, ActiveProducer};
pub use outline::{Age, Block, Home, Moment, Outline, merge_blocks};
pub use places::{Place, Places};
pub use producers::Producers;
pub use search::find_stored_time;
pub use search::{FoundRecord, last_batch};
pub use sequencer::Delivery;
pub use serving::{Isolation, Prefetched, Served};
pub use state::{ApplyFault, PartitionState};

pub use proglog_wire::batch::DECOMPRESSED_BYTES_MAX;

/// Batches wait this long for a new leader to know its log.
const NEW_LEADER_TIME: Duration = Duration::from_millis(500);

/// A partition that is open on this node.
pub struct Partition {
    env: lsfs::Env,
    group: Group<PartitionState>,
    /// The sequencer of the term in which this node leads.
    sequencer: Mutex<Option<Arc<OffsetSequencer>>>,
    /// Where the last reads ended.
    read_ends: Mutex<ReadEnds>,
    record_counts: Mutex<backlog::CountCache>,
    metrics: Arc<PartitionMetrics>,
    /// Its files in the store, if the node has one.
    folder: Option<Folder>,
    /// What the last `lsfs verify` has found in it.
    findings: Mutex<Vec<Finding>>,
    /// A start offset, and the first batch from there on.
    oldest: Mutex<Option<(i64, BatchHeader)>>,
    /// How far it is compacted here.
    compaction: Arc<Mutex<compaction::Progress>>,
}

/// Why a batch got no offset.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProduceError {
    /// The batch is damaged, or none that a producer may send.
    #[error(transparent)]
    Batch(#[from] BatchFault),
    /// It does not fit what its producer sent before, or the log has another end.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The log did not take it.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Why records cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// There is no such offset, or not any more.
    #[error("offset {offset} is not in the partition, which holds {start} to {next} (exclusive)")]
    OutOfRange {
        /// The offset that was asked for.
        offset: i64,
        /// The first offset that can be read.
        start: i64,
        /// The offset after the last record.
        next: i64,
    },
    /// Another node leads the partition, or none, and so this one does not know its end.
    #[error(transparent)]
    NotLeader(#[from] WriteError),
    /// Other nodes have the partition, and cannot be asked.
    #[error("{0}")]
    Elsewhere(String),
    /// The log could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl State for PartitionState {
    /// Each batch says its offset.
    const NEEDS_ALL: bool = false;
    /// The answer to a command is the command: it says which offset a batch got, or why none.
    fn apply(&mut self, index: u64, command: &Bytes) -> io::Result<Bytes> {
        let applied = self.apply(index, command);
        applied.map_err(|fault| io::Error::new(io::ErrorKind::InvalidData, fault))?;
        Ok(command.clone())
    }

    fn takes(command: &Bytes) -> bool {
        matches!(Command::decode(command), Ok(Command::Control(Control::Trim { .. })))
    }

    fn skip(&mut self, index: u64) {
        self.skip(index);
    }

    fn begin_as(&mut self, snapshot: &Self) {
        self.begin_as(snapshot);
    }

    fn offsets(&self) -> Range<u64> {
        self.places().first().offset as u64..self.next_offset() as u64
    }

    fn compacted_before(&self) -> Option<u64> {
        Some(self.compacted_before)
    }

    fn offsets_of(command: &[u8]) -> Option<Range<u64>> {
        let Ok(Command::Batch(header)) = Command::decode(command) else { return None };
        Some(header.base_offset as u64..header.next_offset() as u64)
    }

    /// An empty batch, as compaction leaves one.
    fn skip_lost(offsets: Range<u64>, term: u64, now_ms: u64) -> Option<Vec<u8>> {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
        builder.push(&NewRecord { timestamp: now_ms as i64, ..NewRecord::default() }).ok()?;
        let header = BatchHeader {
            leader_epoch: term as i32,
            ..BatchHeader::decode(builder.finish(Producer::NONE)?).ok()?
        };
        (!offsets.is_empty()).then(|| header.empty_until(offsets.end as i64))
    }

    fn base_index(&self) -> u64 {
        self.places().first().index
    }

    fn log_bytes(&self) -> u64 {
        self.end().bytes
    }

    fn at_base(&self) -> Vec<u8> {
        self.at_first_place().encode()
    }

    fn encode(&self) -> Vec<u8> {
        self.encode()
    }

    fn decode(bytes: &[u8]) -> io::Result<Self> {
        PartitionState::decode(bytes).map_err(unreadable)
    }
}

/// [`Intake::take`]. Compression takes longer, and memory.
pub async fn take_in(batch: BytesMut, intake: Intake) -> Result<BytesMut, Rejected> {
    match intake.is_quick(&batch) {
        true => intake.take(batch),
        false => look_into(move || intake.take(batch)).await,
    }
}

/// Does something with decompressed records. Only a few are looked into at the same time.
pub async fn look_into<T: Send + 'static>(look: impl FnOnce() -> T + Send + 'static) -> T {
    static TURNS: Semaphore = Semaphore::const_new(4);

    let _turn = TURNS.acquire().await;
    blocking_unboxed(look).await
}

/// A batch on its way.
pub struct Producing {
    writing: Writing<PartitionState>,
    commit: Commit,
    /// Of the batch as it is stored.
    #[doc(hidden)]
    pub bytes: usize,
    append_time: Option<i64>,
    /// Whether the batch has a producer id.
    #[doc(hidden)]
    pub is_idempotent: bool,
    /// Earlier batches may still come, so a gap before this one is a retriable error.
    #[doc(hidden)]
    pub retries_gap: bool,
}

impl Producing {
    /// The timestamp that the server has given to the records, if it has.
    #[doc(hidden)]
    pub fn append_time(&self) -> Option<i64> {
        self.append_time
    }

    /// Returns the offset of the batch's first record when it is durable and can be read.
    ///
    /// # Errors
    /// See [`Partition::produce`].
    pub async fn offset(self) -> Result<i64, ProduceError> {
        let answer = self.writing.answer().await?;
        match Command::decode(&answer) {
            Ok(Command::Batch(header)) => {
                self.commit.done(&header);
                Ok(header.base_offset)
            }
            Ok(Command::Control(Control::Repeated { base_offset })) => Ok(base_offset),
            // The producer sends them all again, in their order. Some begin anew after a gap, and write records twice.
            Ok(Command::Control(Control::Refused(Refusal::Gap { .. }))) if self.retries_gap => {
                Err(WriteError::NotLeader { leader: None }.into())
            }
            // Its transaction is not open here. When the batch comes again, the coordinator says why.
            Ok(Command::Control(Control::Refused(Refusal::Fenced { found, newest }))) if found == newest => {
                Err(WriteError::NotLeader { leader: None }.into())
            }
            Ok(Command::Control(Control::Refused(refusal))) => Err(refusal.into()),
            Ok(Command::Control(Control::Trim { .. } | Control::Tiered(_))) | Err(_) => {
                unreachable!("the answer to a batch says what became of it")
            }
        }
    }
}

impl Partition {
    /// Opens the partition in `dir`, or creates it.
    ///
    /// # Errors
    /// If its files are damaged, or another process has them open.
    pub async fn open(
        dir: &Path,
        options: GroupOptions,
        replication: Option<Replication>,
    ) -> Result<Partition, GroupError> {
        let metrics = PartitionMetrics::new(Arc::clone(&options.metrics), options.env.clone());
        let env = options.env.clone();
        let group = Group::open(dir, options, replication).await?;
        Ok(Partition {
            env,
            group,
            sequencer: Mutex::default(),
            read_ends: Mutex::default(),
            record_counts: Mutex::default(),
            metrics,
            folder: None,
            findings: Mutex::default(),
            oldest: Mutex::default(),
            compaction: Arc::default(),
        })
    }

    /// The same partition, with its files in a store.
    #[doc(hidden)]
    pub fn with_folder(self, folder: Option<Folder>) -> Partition {
        Partition { folder, ..self }
    }

    /// Its files in the store.
    #[doc(hidden)]
    pub fn folder(&self) -> Result<&Folder, TierError> {
        let none = || {
            TierError::Refused(
                "old records are in an object store, and this node has none: start it with --store"
                    .to_string(),
            )
        };
        self.folder.as_ref().ok_or_else(none)
    }

    /// The offsets that are only in the store, and the first version that has them. `None` if there are none.
    #[doc(hidden)]
    pub fn only_stored(&self) -> Option<(Range<i64>, u64)> {
        self.group.with_state(|state| {
            let offsets = state.start_offset()..state.local_start_offset();
            (!offsets.is_empty()).then_some((offsets, state.tiered().version))
        })
    }

    /// Whether an offset is one of them.
    #[doc(hidden)]
    pub fn is_only_stored(&self, offset: i64) -> bool {
        self.only_stored().is_some_and(|(offsets, _)| offsets.contains(&offset))
    }

    /// Begins to fetch from the store what a reader wants next. `None` if a read would not wait for the store.
    #[doc(hidden)]
    pub fn prepare(&self, offset: i64, enough_bytes: usize) -> Option<Preparation> {
        let (_, least) = self.only_stored().filter(|(offsets, _)| offsets.contains(&offset))?;
        Some(self.folder.as_ref()?.prepare(least, offset, enough_bytes))
    }

    /// Says how far the store has the partition, but only in this term: a later leader knows more.
    #[doc(hidden)]
    pub async fn note_tiered(&self, term: u64, tiered: Tiered) -> Result<(), WriteError> {
        self.group.write_in(term, Bytes::copy_from_slice(&Control::Tiered(tiered).encode())).await
    }

    /// The replicated log.
    pub fn group(&self) -> &Group<PartitionState> {
        &self.group
    }

    /// What was appended and read here since it was opened.
    #[doc(hidden)]
    pub fn traffic(&self) -> &Traffic {
        &self.metrics.traffic
    }

    /// Appends a batch, and returns the offset of its first record. It is durable then, and can be read. A batch that
    /// its producer has sent before gets the offset that it has.
    ///
    /// # Errors
    /// See [`ProduceError`]. Unless the answer is [`WriteError::Unknown`] or [`WriteError::Stopped`], the batch is not in
    /// the log.
    pub async fn produce(&self, batch: BytesMut) -> Result<i64, ProduceError> {
        self.put(batch, None, false).await?.offset().await
    }

    /// Puts a batch into the log, after those that were put in before. [`Producing::offset`] waits for the rest. With an
    /// append time, all records get that timestamp.
    ///
    /// # Errors
    /// See [`Partition::produce`].
    pub async fn put(
        &self,
        batch: BytesMut,
        append_time: Option<i64>,
        needs_keys: bool,
    ) -> Result<Producing, ProduceError> {
        let (stamps, now_ms) = (append_time.is_some(), append_time.unwrap_or(Intake::ANY.now_ms));
        let taken = take_in(batch, Intake { stamps, now_ms, needs_keys, ..Intake::ANY }).await;
        let batch = taken.map_err(|rejected| match rejected {
            Rejected::Batch(fault) => fault,
            Rejected::Records(bad) => BatchFault::Record { index: bad[0].0, fault: RecordFault::NoKey },
        })?;
        self.put_taken(batch, 0, None, Delivery::Sequential).await
    }

    /// The same for a batch from [`take_in`]. It is acknowledged only when so many replicas have it, too. With the number of a
    /// transaction, it may open that.
    #[doc(hidden)]
    pub async fn put_taken(
        &self,
        batch: BytesMut,
        copies: usize,
        transaction: Option<u64>,
        delivery: Delivery,
    ) -> Result<Producing, ProduceError> {
        let header = BatchHeader::decode(&batch)?;
        let append_time = header.log_append_time.then_some(header.max_timestamp);
        let sequencer = self.sequencer().await?;
        let admission = sequencer.admit(header.producer, delivery, transaction);
        let term = sequencer.term();
        let retries_gap = admission.may_overtake && delivery != Delivery::Sequential;
        let commit = self.metrics.commit(self.dir());
        let sequencer: Arc<dyn Sequencer> = match admission == Admission::default() {
            true => sequencer,
            false => Arc::new(Admitted(sequencer, admission)),
        };
        let writing = self.group.put(term, batch, sequencer).await?.with_copies(copies);
        let is_idempotent = header.producer.id >= 0;
        Ok(Producing { writing, commit, bytes: header.batch_bytes, append_time, is_idempotent, retries_gap })
    }

    /// Notes a batch that got a retriable error before it was queued, so that the batches behind it do not overtake it.
    #[doc(hidden)]
    pub fn note_refused(&self, producer: Producer) {
        if let Some(sequencer) = &*lock(&self.sequencer) {
            sequencer.note_refused(producer);
        }
    }

    /// The sequencer of the present term. A new leader has one when the first entry of its term is applied.
    async fn sequencer(&self) -> Result<Arc<OffsetSequencer>, WriteError> {
        let term = self.group.leading_term()?;
        let present = lock(&self.sequencer).clone();
        if let Some(present) = present.filter(|present| present.term() == term) {
            return Ok(present);
        }
        if self.group.with_state_of_term(term, |_| ()).is_none() {
            let mut progress = self.group.progress();
            let is_known = |next: &u64| {
                *next == STOPPED
                    || self.group.leading_term() != Ok(term)
                    || self.group.with_state_of_term(term, |_| ()).is_some()
            };
            let _late = timeout_at(deadline_after(NEW_LEADER_TIME), progress.wait_for(is_known)).await;
        }
        let mut sequencer = lock(&self.sequencer);
        match &*sequencer {
            // Somebody else was faster.
            Some(present) if present.term() == term => Ok(Arc::clone(present)),
            _ => {
                // Entries of earlier terms may still be on their way to the state until one of this term is there.
                let new = self.group.with_state_of_term(term, |state| OffsetSequencer::new(term, state));
                let new = new.ok_or(WriteError::NotLeader { leader: None })?;
                Ok(Arc::clone(sequencer.insert(Arc::new(new))))
            }
        }
    }

    /// Deletes the records before an offset, and returns the first that is left.
    ///
    /// # Errors
    /// If the log did not take the command.
    pub async fn trim(&self, start_offset: i64) -> Result<i64, WriteError> {
        let command = Control::Trim { start_offset }.encode();
        self.group.write(Bytes::copy_from_slice(&command)).await?;
        Ok(self.start_offset())
    }

    /// The offset before which records are old: beyond `keep_bytes` of newer ones, or with timestamps before `keep_from`. `None` if
    /// there are none. It is the end of a whole stretch of the log, so some of them stay for a while.
    pub fn end_of_old(&self, keep_bytes: Option<u64>, keep_from: Option<i64>) -> Option<i64> {
        let (local, tiered, newer_bytes) = self.group.with_state(|state| {
            // Records in the store come first, and may have later timestamps.
            let keep_from = keep_from.filter(|_| state.local_start_offset() == state.start_offset());
            let local = Some(state.retained_offset(keep_bytes, keep_from))
                .filter(|end| *end > state.local_start_offset());
            (local, state.tiered(), state.bytes_from(state.tiered().offset))
        });
        let stored = self.only_stored().and_then(|(offsets, least)| {
            let folder = self.folder.as_ref()?;
            let view = folder.tier().known(least)?;
            let end = folder.end_of_old(&view, (tiered.offset, newer_bytes), keep_bytes, keep_from);
            end.filter(|end| *end > offsets.start)
        });
        local.max(stored)
    }

    /// The first offset that can be read.
    pub fn start_offset(&self) -> i64 {
        self.group.with_state(PartitionState::start_offset)
    }

    /// The offset after the last record.
    pub fn next_offset(&self) -> i64 {
        self.group.with_state(PartitionState::next_offset)
    }

    /// Bytes of all entries so far, also of those that are deleted. It grows when something can be read.
    pub fn log_bytes(&self) -> u64 {
        self.group.with_state(|state| state.end().bytes)
    }

    /// The greatest timestamp so far; `None` if there never was a record.
    #[doc(hidden)]
    pub fn log_time(&self) -> Option<i64> {
        Some(self.group.with_state(|state| state.end().log_time)).filter(|time| *time != i64::MIN)
    }

    /// The term in which this node leads the partition.
    ///
    /// # Errors
    /// [`WriteError::NotLeader`] if it does not.
    pub fn leader_epoch(&self) -> Result<i32, WriteError> {
        Ok(self.group.leading_term()? as i32)
    }

    /// The first record with this timestamp or a later one. `None` if there is none.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn find_time(&self, timestamp: i64) -> Result<Option<FoundRecord>, ReadError> {
        loop {
            let stored = self.only_stored();
            if let Some((offsets, least)) = stored.clone()
                && let Some(found) = find_stored_time(self.folder()?, least, offsets, timestamp).await?
            {
                return Ok(Some(found));
            }
            let (start, end, place) = self.group.with_state(|state| {
                let places = state.places();
                let place = places.before_timestamp(timestamp).unwrap_or_else(|| places.last());
                (state.start_offset(), state.end(), place)
            });
            let found = self.search(move |log| find_time(log, place, start, end.index, timestamp)).await;
            // Else some records have left this node between both searches.
            if self.only_stored().map(|(offsets, _)| offsets.end) == stored.map(|(offsets, _)| offsets.end) {
                return found;
            }
        }
    }

    /// The record with the greatest timestamp. `None` if there are no records.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn find_newest(&self) -> Result<Option<FoundRecord>, ReadError> {
        let (start, end, places) =
            self.group.with_state(|state| (state.start_offset(), state.end(), state.places().clone()));
        let local = self.search(move |log| find_newest(log, &places, start, end)).await?;
        let Some((offsets, least)) = self.only_stored() else { return Ok(local) };
        let newest = self.folder()?.newest_timestamp(least, offsets.clone()).await?;
        match newest.filter(|newest| local.is_none_or(|local| local.timestamp <= *newest)) {
            Some(newest) => Ok(find_stored_time(self.folder()?, least, offsets, newest).await?.or(local)),
            None => Ok(local),
        }
    }

    /// Where the records of a leader end: the greatest epoch up to this one, and the offset after its last record. `None`
    /// if no leader has had such a great one.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub async fn end_of_epoch(&self, epoch: i32) -> Result<Option<(i32, i64)>, ReadError> {
        // An epoch that is only in the store ends at the local start at the latest. An earlier answer would look like lost records.
        let (start, end, places) =
            self.group.with_state(|state| (state.local_start_offset(), state.end(), state.places().clone()));
        self.search(move |log| end_of_epoch(log, &places, start, end, epoch)).await
    }

    /// Searches the log. Each search may decompress batches, so only a few go on at the same time.
    async fn search<T: Send + 'static>(
        &self,
        search: impl Fn(&RaftLog) -> Result<T, ReadError> + Clone + Send + 'static,
    ) -> Result<T, ReadError> {
        static TURNS: Semaphore = Semaphore::const_new(4);

        let _turn = TURNS.acquire().await;
        match self.read_log(search.clone()).await {
            // Other nodes may have what is lost here.
            Err(error) if error.is_corruption() && self.group.restore_lost().await.is_ok() => {
                self.read_log(search).await
            }
            found => found,
        }
    }

    /// Reads the log where that may take a while.
    async fn read_log<T: Send + 'static>(&self, read: impl FnOnce(&RaftLog) -> T + Send + 'static) -> T {
        let log = self.group.log().clone();
        blocking_unboxed(move || read(&log)).await
    }

    /// Sums over the log, by which copies are compared.
    #[doc(hidden)]
    pub fn digests(&self) -> Digests {
        let has_compacted = self.compacted().sweeps > 0;
        self.group.with_state(|state| state.digests(has_compacted))
    }

    /// Where the batch lies that has an offset. `None` if there is no such record.
    #[doc(hidden)]
    pub async fn locate(&self, offset: i64) -> Result<Option<RecordPlace>, ReadError> {
        let (start, end, place) = self.group.with_state(|state| {
            (state.local_start_offset(), state.end(), state.places().before_offset(offset))
        });
        if !(start..end.offset).contains(&offset) {
            return Ok(None);
        }
        self.search(move |log| locate(log, place, end.index, offset)).await
    }

    /// Where its files are.
    pub fn dir(&self) -> &Path {
        self.group.log().dir()
    }

    /// Whether it was stopped in good order.
    #[doc(hidden)]
    pub fn is_stopped(&self) -> bool {
        *self.group.progress().borrow() == STOPPED
    }

    /// Why the log has stopped, if it has.
    pub fn fault(&self) -> Option<String> {
        self.group.fault()
    }

    /// Bytes that the log takes on the disk.
    ///
    /// # Errors
    /// If the log has stopped.
    pub fn stored_bytes(&self) -> Result<u64, ReadError> {
        Ok(self.group.log().stream_stats()?.live_bytes)
    }

    /// Changes whenever there may be more to read.
    pub fn progress(&self) -> watch::Receiver<u64> {
        self.group.progress()
    }

    /// Ends the partition in good order.
    ///
    /// # Errors
    /// If something could not be written.
    pub async fn stop(&self) -> Result<(), GroupError> {
        self.group.stop().await
    }
}
