//! Applies the committed entries of a log to its state.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use lsfs_raft::openraft::{SnapshotData, SnapshotStore};
use lsfs_raft::{RaftLog, StateFault};
use openraft::OptionalSend;
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use proglog_wire::threads::lock;
use tokio::sync::{Notify, watch};

use crate::raft::entry::{Answer, Entry, Types, log_id};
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
    pub(crate) last: Option<LogIdOf<Types>>,
    /// The configurations of the group, from the one at the state's base on.
    pub(crate) memberships: Vec<StoredMembershipOf<Types>>,
}

impl<S: State> Applied<S> {
    /// Applies an entry, and returns the answer to it.
    fn apply(&mut self, entry: &Entry) -> io::Result<Answer> {
        let log_id = entry.log_id();
        let next = self.next_index();
        if log_id.index != next {
            // The log was cut short while it was read. A state with a gap must not go on.
            let reason = format!("entry {} follows the state, which needs entry {next}", log_id.index);
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        if self.last.is_some_and(|last| log_id.leader_id.saturating_sub(*last.leader_id) >= LEAP) {
            self.state.leap();
        }
        let answer = match entry.command() {
            Some(command) => Answer(self.state.apply(log_id.index, &command)?),
            None => {
                self.state.skip(log_id.index);
                Answer::default()
            }
        };
        self.last = Some(log_id);
        if let Some(membership) = entry.get_membership() {
            self.note_membership(StoredMembershipOf::<Types>::new(self.last, membership));
        }
        Ok(answer)
    }

    /// Index of the entry that is applied next.
    pub(crate) fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    /// It grows with each change of members, and each of [`State::landmarks`].
    pub(crate) fn landmarks(&self) -> u64 {
        self.memberships.last().and_then(|last| *last.log_id()).map_or(0, |log_id| log_id.index)
            + self.state.landmarks()
    }

    fn membership(&self) -> StoredMembershipOf<Types> {
        self.memberships.last().cloned().unwrap_or_default()
    }

    /// Notes a configuration, and forgets those that no snapshot needs any more.
    fn note_membership(&mut self, membership: StoredMembershipOf<Types>) {
        self.memberships.push(membership);
        let before = self.memberships.iter().take_while(|membership| self.is_before_base(membership)).count();
        self.memberships.drain(..before.saturating_sub(1));
    }

    fn membership_at_base(&self) -> StoredMembershipOf<Types> {
        self.memberships
            .iter()
            .rfind(|membership| self.is_before_base(membership))
            .cloned()
            .unwrap_or_default()
    }

    fn is_before_base(&self, membership: &StoredMembershipOf<Types>) -> bool {
        membership.log_id().as_ref().is_none_or(|log_id| log_id.index < self.state.base_index())
    }
}

/// What the state machine shares with readers.
#[derive(Debug)]
pub(crate) struct Shared<S> {
    applied: Mutex<Applied<S>>,
    /// Index of the next entry to be applied. Readers wait for it.
    pub(crate) progress: watch::Sender<u64>,
    /// Wakes the upkeep: at a landmark, when the base moves, and when the log has so many bytes.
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

    /// Applies an entry, and returns the answer to it. Readers know of it by then: its writer may read at once.
    pub(crate) fn apply(&self, entry: &Entry) -> io::Result<Answer> {
        let mut applied = self.applied();
        let before = (applied.landmarks(), applied.state.base_index());
        let answer = applied.apply(entry)?;
        if before != (applied.landmarks(), applied.state.base_index())
            || applied.state.log_bytes() >= self.upkeep_at_bytes.load(Ordering::SeqCst)
        {
            self.upkeep.notify_one();
        }
        drop(applied);
        self.advance(entry.index() + 1);
        Ok(answer)
    }

    /// Tells readers how far the state is. openraft does not wait for its state machine when it stops, so this may come after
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

/// openraft has a ring of 4096 commands for each group, and each command has room for a snapshot. Without the box, it takes 3 MiB.
pub(crate) type BoxedSnapshot = Box<SnapshotData>;

fn boxed(plain: SnapshotOf<Types, SnapshotData>) -> SnapshotOf<Types, BoxedSnapshot> {
    SnapshotOf::<Types, BoxedSnapshot> { meta: plain.meta, snapshot: Box::new(plain.snapshot) }
}

/// The state machine of openraft.
#[derive(Debug)]
pub(crate) struct Machine<S> {
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) snapshots: SnapshotStore<Types>,
    pub(crate) log: RaftLog,
}

impl<S> Clone for Machine<S> {
    fn clone(&self) -> Self {
        Machine { shared: Arc::clone(&self.shared), snapshots: self.snapshots.clone(), log: self.log.clone() }
    }
}

impl<S: State> RaftStateMachine<Types> for Machine<S> {
    type SnapshotData = BoxedSnapshot;
    type SnapshotBuilder = Machine<S>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.shared.applied();
        Ok((applied.last, applied.membership()))
    }

    async fn apply<E>(&mut self, mut entries: E) -> io::Result<()>
    where
        E: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let answer = self.shared.apply(&entry)?;
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Machine<S> {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: BoxedSnapshot,
    ) -> io::Result<()> {
        let reader = self.snapshots.install(meta, *snapshot).await?;
        let installed = read_snapshot(meta, reader)?;
        let next_index = installed.next_index();
        *self.shared.applied() = installed;
        self.shared.advance(next_index);
        self.shared.upkeep.notify_one();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, BoxedSnapshot>>> {
        Ok(self.snapshots.current()?.map(boxed))
    }
}

/// The state that a snapshot holds.
pub(crate) fn read_snapshot<S: State>(
    meta: &SnapshotMetaOf<Types>,
    mut data: impl io::Read,
) -> io::Result<Applied<S>> {
    let mut bytes = Vec::new();
    data.read_to_end(&mut bytes)?;
    Ok(Applied {
        state: S::decode(&bytes)?,
        last: meta.last_log_id,
        memberships: vec![meta.last_membership.clone()],
    })
}

impl<S: State> RaftSnapshotBuilder<Types> for Machine<S> {
    type SnapshotData = BoxedSnapshot;

    /// A snapshot of the state at its base: the log is kept from there on.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, BoxedSnapshot>> {
        let (base_index, last_membership, state) = {
            let applied = self.shared.applied();
            (applied.state.base_index(), applied.membership_at_base(), applied.state.at_base())
        };
        let last = match base_index.checked_sub(1) {
            Some(last_index) => self.log.id_of(last_index).map_err(io::Error::other)?,
            None => None,
        };
        let last_log_id = last.map(|id| log_id(id.term, id.index));
        let meta = SnapshotMetaOf::<Types> { last_log_id, last_membership };
        self.snapshots.build(&meta, move |out| out.write_all(&state)).await.map(boxed)
    }
}

pub(crate) type Raft<S> = openraft::Raft<Types, Machine<S>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_takes_little_room_in_the_commands_of_openraft() {
        fn bytes<S: State>() -> usize {
            size_of::<SnapshotOf<Types, <Machine<S> as RaftStateMachine<Types>>::SnapshotData>>()
        }
        assert!(bytes::<crate::raft::tests::Words>() <= 160);
    }
}
