//! Applies the committed entries of a log to its state.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use lsfs_raft::{RaftLog, StateFault};
use proglog_wire::threads::lock;
use tokio::sync::{Notify, watch};

use super::snapshot::Snapshot;
use crate::raft::entry::{Entry, LogId, LoggedConfiguration, index_after};
use crate::raft::recovery::leap::LEAP;

/// What [`Group::progress`](crate::raft::Group::progress) says once the group has stopped.
pub const STOPPED: u64 = u64::MAX;

/// What the entries of a log lead to. It depends on nothing else.
pub trait State: Sized + Send + 'static {
    /// Whether later commands mean something else if one before them is lost.
    const NEEDS_ALL: bool;
    /// Applies a command, and returns the answer to it.
    ///
    /// # Errors
    /// If no program of this version can have written the command. The log stops then.
    fn apply(&mut self, index: u64, command: &Bytes) -> io::Result<Bytes>;

    /// Whether another node may have this command written: one that nobody understands would stop all nodes.
    fn takes(command: &Bytes) -> bool;

    /// Passes over an entry of Raft's own.
    fn skip(&mut self, index: u64);

    /// Counts the changes that a checkpoint must follow at once.
    fn landmarks(&self) -> u64 {
        0
    }

    /// Takes over where the log begins from a snapshot that is older than this state.
    fn begin_as(&mut self, _snapshot: &Self) {}

    /// The offsets of the records from the base index on, for a state that has records. Losses are named by them.
    fn offsets(&self) -> Range<u64> {
        0..0
    }

    /// The index after the last entry that was already compacted when it was applied. `None` if such logs are never compacted.
    fn compacted_before(&self) -> Option<u64> {
        None
    }

    /// The offsets of the records in a command.
    fn offsets_of(_command: &[u8]) -> Option<Range<u64>> {
        None
    }

    /// The command with which a log goes on in a term after its end was lost, so that these offsets, and other numbers that were given
    /// out there, are not used again.
    fn skip_lost(_offsets: Range<u64>, _term: u64, _now_ms: u64) -> Option<Vec<u8>> {
        None
    }

    /// The next entry follows a leap of the term: entries may be forgotten here, with numbers that they have given out.
    fn leap(&mut self) {}

    /// Index of the first entry that the state needs of its log. What lies before it is in a snapshot.
    fn base_index(&self) -> u64;

    /// Bytes of all commands so far.
    fn log_bytes(&self) -> u64;

    /// The state as it was before the entry with the base index.
    fn at_base(&self) -> Vec<u8>;

    /// The state's bytes.
    fn encode(&self) -> Vec<u8>;

    /// Captures what [`State::encode`] needs. The returned work runs without the lock that holds up new entries.
    #[doc(hidden)]
    fn deferred_encode(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let bytes = self.encode();
        Box::new(|| bytes)
    }

    /// The same for [`State::at_base`].
    #[doc(hidden)]
    fn deferred_at_base(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let bytes = self.at_base();
        Box::new(|| bytes)
    }

    /// Reads a state back.
    ///
    /// # Errors
    /// If these are not the bytes of a state.
    fn decode(bytes: &[u8]) -> io::Result<Self>;
}

/// The error for bytes that are no state. Those of a later version are no damage: a damaged copy would be dropped.
pub fn unreadable(fault: StateFault) -> io::Error {
    match fault {
        StateFault::Version { .. } => io::Error::new(io::ErrorKind::Unsupported, fault),
        _ => io::Error::new(io::ErrorKind::InvalidData, fault),
    }
}

/// A state with the entry up to which it is.
#[derive(Clone, Debug, Default)]
pub(crate) struct Applied<S> {
    pub(crate) state: S,
    pub(crate) last: Option<LogId>,
    /// The configurations of the group, from the one at the state's base on.
    pub(crate) memberships: Vec<LoggedConfiguration>,
}

impl<S: State> Applied<S> {
    pub(crate) fn from_snapshot(Snapshot { last, configuration, state }: Snapshot) -> io::Result<Self> {
        Ok(Applied { state: S::decode(&state)?, last, memberships: vec![configuration] })
    }

    /// Applies an entry, and returns the answer to it.
    fn apply(&mut self, entry: &Entry) -> io::Result<Bytes> {
        let log_id = entry.id;
        let next = self.next_index();
        if log_id.index != next {
            // The log was cut short while it was read. A state with a gap must not go on.
            let reason = format!("entry {} follows the state, which needs entry {next}", log_id.index);
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        if self.last.is_some_and(|last| log_id.term.saturating_sub(last.term) >= LEAP) {
            self.state.leap();
        }
        let answer = match entry.command() {
            Some(command) => self.state.apply(log_id.index, command)?,
            None => {
                self.state.skip(log_id.index);
                Bytes::new()
            }
        };
        self.last = Some(log_id);
        if let Some(membership) = entry.configuration() {
            self.note_membership(membership);
        }
        Ok(answer)
    }

    /// Index of the entry that is applied next.
    pub(crate) fn next_index(&self) -> u64 {
        index_after(self.last)
    }

    /// It grows with each change of members, and each of [`State::landmarks`].
    pub(crate) fn landmarks(&self) -> u64 {
        self.memberships.last().and_then(|last| last.id).map_or(0, |log_id| log_id.index)
            + self.state.landmarks()
    }

    pub(crate) fn membership(&self) -> LoggedConfiguration {
        self.memberships.last().cloned().unwrap_or_default()
    }

    /// Notes a configuration, and forgets those that no snapshot needs any more.
    fn note_membership(&mut self, membership: LoggedConfiguration) {
        self.memberships.push(membership);
        let before = self.memberships.iter().take_while(|membership| self.is_before_base(membership)).count();
        self.memberships.drain(..before.saturating_sub(1));
    }

    fn membership_at_base(&self) -> LoggedConfiguration {
        self.memberships
            .iter()
            .rfind(|membership| self.is_before_base(membership))
            .cloned()
            .unwrap_or_default()
    }

    fn is_before_base(&self, membership: &LoggedConfiguration) -> bool {
        membership.id.is_none_or(|log_id| log_id.index < self.state.base_index())
    }
}

/// What the state machine shares with readers.
#[derive(Debug)]
pub(crate) struct Shared<S> {
    applied: Mutex<Applied<S>>,
    /// Index of the next entry to be applied. Readers wait for it.
    pub(crate) progress: watch::Sender<u64>,
    /// Wakes the upkeep: at a landmark, when the base moves, after damage, and when the log has so many bytes.
    pub(crate) upkeep: Notify,
    pub(crate) upkeep_at_bytes: AtomicU64,
    /// A checkpoint should have the entries before the first index, and one has those before the second.
    pub(crate) wanted_index: AtomicU64,
    pub(crate) saved_index: AtomicU64,
}

impl<S: State> Shared<S> {
    pub(crate) fn new(applied: Applied<S>) -> Self {
        Shared {
            progress: watch::Sender::new(applied.next_index()),
            applied: Mutex::new(applied),
            upkeep: Notify::new(),
            upkeep_at_bytes: AtomicU64::new(0),
            wanted_index: AtomicU64::new(0),
            saved_index: AtomicU64::new(0),
        }
    }

    /// Saves a snapshot of the state at its base, and returns its last entry. `None` if no entry of the log lies before the base.
    pub(crate) async fn save_snapshot(&self, log: &RaftLog) -> lsfs_raft::Result<Option<LogId>> {
        let (base_index, configuration, state) = {
            let applied = self.applied();
            (applied.state.base_index(), applied.membership_at_base(), applied.state.deferred_at_base())
        };
        let last = base_index.checked_sub(1).map_or(Ok(None), |index| log.id_of(index))?.map(LogId::from);
        if last.is_some() {
            let meta = Snapshot { last, configuration, state: Vec::new() }.meta();
            log.build_snapshot_async(meta, move |out| out.write_all(&state()))?.await?;
        }
        Ok(last)
    }

    /// Tells readers how far the state is. A stop does not wait for a turn on another thread, so this may come after
    /// [`STOPPED`]. That must stay: a log that does not say it is never opened again.
    pub(crate) fn advance(&self, next_index: u64) {
        self.progress.send_if_modified(|next| {
            *next = if *next == STOPPED { STOPPED } else { next_index };
            // Who subscribes later reads the new value.
            self.progress.receiver_count() > 0
        });
    }

    pub(crate) fn applied(&self) -> MutexGuard<'_, Applied<S>> {
        lock(&self.applied)
    }
}

/// What the consensus needs of a [`Shared`], without the type of its state.
pub(crate) trait StateMachine: Send + Sync {
    /// Applies an entry, and returns the answer to it. Readers know of it by then: its writer may read at once.
    fn apply(&self, entry: &Entry) -> io::Result<Bytes>;
    /// Replaces the state, and returns the index of the next entry.
    fn install(&self, snapshot: Snapshot) -> io::Result<u64>;
    /// See [`State::offsets_of`].
    fn offsets_of(&self, command: &[u8]) -> Option<Range<u64>>;
}

impl<S: State> StateMachine for Shared<S> {
    fn apply(&self, entry: &Entry) -> io::Result<Bytes> {
        let mut applied = self.applied();
        let before = (applied.landmarks(), applied.state.base_index());
        let answer = applied.apply(entry)?;
        if before != (applied.landmarks(), applied.state.base_index())
            || applied.state.log_bytes() >= self.upkeep_at_bytes.load(Ordering::SeqCst)
        {
            self.upkeep.notify_one();
        }
        // Readers that wait for progress take the two locks in the other order.
        drop(applied);
        self.advance(entry.id.index + 1);
        Ok(answer)
    }

    fn install(&self, snapshot: Snapshot) -> io::Result<u64> {
        let installed = Applied::from_snapshot(snapshot)?;
        let next_index = installed.next_index();
        *self.applied() = installed;
        self.advance(next_index);
        self.upkeep.notify_one();
        Ok(next_index)
    }

    fn offsets_of(&self, command: &[u8]) -> Option<Range<u64>> {
        S::offsets_of(command)
    }
}
