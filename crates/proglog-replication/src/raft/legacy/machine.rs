//! Applies the committed entries of a log to its state.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use lsfs_raft::RaftLog;
use lsfs_raft::openraft::{SnapshotData, SnapshotStore, Stored, StoredEntry};
use openraft::OptionalSend;
use openraft::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};

use super::entry::{Answer, Entry, Types, log_id};
use crate::raft::entry::{self, LoggedConfiguration};
use crate::raft::state::machine::StateMachine;
pub(crate) use crate::raft::state::machine::{STOPPED, Shared, State};
use crate::raft::state::snapshot::{Snapshot, configuration_of};

impl<S: State> Shared<S> {
    pub(crate) fn apply_entry(&self, entry: &Entry) -> io::Result<Answer> {
        let data = entry.command().unwrap_or_else(|| {
            let mut bytes = Vec::new();
            entry.encode(&mut bytes);
            bytes.into()
        });
        let id = entry::log_id(*entry.log_id().leader_id, entry.index());
        self.apply(&entry::Entry { id, kind: entry.kind(), data }).map(Answer)
    }
}

fn stored(logged: &LoggedConfiguration) -> io::Result<StoredMembershipOf<Types>> {
    let id = logged.id.map(|id| log_id(id.term, id.index));
    Ok(StoredMembershipOf::<Types>::new(id, Stored::decode(&logged.members.encode())?))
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
        Ok((applied.last.map(|id| log_id(id.term, id.index)), stored(&applied.membership())?))
    }

    async fn apply<E>(&mut self, mut entries: E) -> io::Result<()>
    where
        E: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let answer = self.shared.apply_entry(&entry)?;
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
        let mut reader = self.snapshots.install(meta, *snapshot).await?;
        let (configuration, mut state) = (configuration_of(reader.meta())?, Vec::new());
        io::Read::read_to_end(&mut reader, &mut state)?;
        let last = meta.last_log_id.map(|id| entry::log_id(*id.leader_id, id.index));
        self.shared.install(Snapshot { last, configuration, state }).map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, BoxedSnapshot>>> {
        Ok(self.snapshots.current()?.map(boxed))
    }
}

impl<S: State> RaftSnapshotBuilder<Types> for Machine<S> {
    type SnapshotData = BoxedSnapshot;

    /// A snapshot of the state at its base: the log is kept from there on.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, BoxedSnapshot>> {
        let (base_index, last_membership, state) = {
            let applied = self.shared.applied();
            (applied.state.base_index(), stored(&applied.membership_at_base())?, applied.state.at_base())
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
