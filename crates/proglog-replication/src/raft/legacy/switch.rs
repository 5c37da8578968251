//! A group on either Raft.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::Either::{self, Left, Right};
use lsfs_raft::RaftLog;
use tokio::sync::watch;

use crate::raft::{
    GroupError, GroupOptions, GroupStatus, RepairError, Replication, Sequencer, State, WriteError, group,
    writer,
};

thread_local! {
    /// Whether the groups that this thread opens run on openraft.
    pub static USES_OPENRAFT: Cell<bool> = Cell::new(std::env::var_os("PROGLOG_RAFT_RS").is_none());
}

macro_rules! either {
    ($value:expr, $it:ident => $call:expr) => {
        match $value {
            Left($it) => $call,
            Right($it) => $call,
        }
    };
}

/// A command on its way. It was put in after those before it.
pub struct Writing<S: State>(Either<super::writer::Writing<S>, writer::Writing<S>>);

impl<S: State> Writing<S> {
    /// Returns the answer of the state when the command is durable and applied.
    pub async fn answer(self) -> Result<Bytes, WriteError> {
        either!(self.0, it => it.answer().await)
    }

    #[doc(hidden)]
    pub fn with_copies(self, copies: usize) -> Writing<S> {
        Writing(match self.0 {
            Left(it) => Left(it.with_copies(copies)),
            Right(it) => Right(it.with_copies(copies)),
        })
    }
}

/// A replicated log, and the state that its entries lead to.
pub struct Group<S: State>(Either<super::group::Group<S>, group::Group<S>>);

impl<S: State + Default> Group<S> {
    /// Opens the group in `dir`, or creates it. Without replication, this node is its only member. If it is, it leads on return.
    pub async fn open(
        dir: &Path,
        options: GroupOptions,
        replication: Option<Replication>,
    ) -> Result<Group<S>, GroupError> {
        Ok(Group(match USES_OPENRAFT.get() {
            true => Left(Box::pin(super::group::Group::open(dir, options, replication)).await?),
            false => Right(Box::pin(group::Group::open(dir, options, replication)).await?),
        }))
    }
}

impl<S: State> Group<S> {
    /// Puts a command into the log, after those that were put in before. It gets its final bytes from the sequencer, and
    /// only in this term.
    pub async fn put(
        &self,
        term: u64,
        command: BytesMut,
        sequencer: Arc<dyn Sequencer>,
    ) -> Result<Writing<S>, WriteError> {
        Ok(Writing(match &self.0 {
            Left(it) => Left(it.put(term, command, sequencer).await?),
            Right(it) => Right(it.put(term, command, sequencer).await?),
        }))
    }

    /// The term in which this node leads.
    ///
    /// # Errors
    /// [`WriteError::NotLeader`] if it does not.
    pub fn leading_term(&self) -> Result<u64, WriteError> {
        either!(&self.0, it => it.leading_term())
    }

    /// What this replica has promised, and whether it has that.
    #[doc(hidden)]
    pub fn promised(&self) -> crate::raft::Promised {
        either!(&self.0, it => it.promised())
    }

    /// Returns when this node leads the log and can write to it.
    ///
    /// # Errors
    /// [`WriteError::Stopped`] if it never will.
    pub async fn wait_for_lead(&self) -> Result<(), WriteError> {
        either!(&self.0, it => it.wait_for_lead().await)
    }

    /// Writes a command that has its final bytes already, and returns the answer of the state to it. It is durable then,
    /// and applied. If another node leads, it is passed on, and applied here, too.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn write(&self, command: Bytes) -> Result<Bytes, WriteError> {
        either!(&self.0, it => it.write(command).await)
    }

    /// The same, but only if this node leads.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn write_here(&self, command: Bytes) -> Result<Bytes, WriteError> {
        either!(&self.0, it => it.write_here(command).await)
    }

    /// The same, but only in this term.
    #[doc(hidden)]
    pub async fn write_in(&self, term: u64, command: Bytes) -> Result<(), WriteError> {
        either!(&self.0, it => it.write_in(term, command).await)
    }

    /// Whether a checkpoint has the applied entries before an index. If not, one is written soon.
    #[doc(hidden)]
    pub fn want_checkpoint(&self, index: u64) -> bool {
        either!(&self.0, it => it.want_checkpoint(index))
    }

    /// Lets the state say that it needs less of this node's log. The rest is purged then.
    #[doc(hidden)]
    pub fn release(&self, release: impl FnOnce(&mut S)) {
        either!(&self.0, it => it.release(release))
    }

    /// Whether the log has stopped because a majority continued without its last entries. The next open copies it from them.
    #[doc(hidden)]
    pub fn has_given_way(&self) -> bool {
        either!(&self.0, it => it.has_given_way())
    }

    /// Why the log has stopped, if it has.
    pub fn fault(&self) -> Option<String> {
        either!(&self.0, it => it.fault())
    }

    /// Puts back the entries that are known to be lost, as other nodes have them. Returns how many these were.
    ///
    /// # Errors
    /// If no other node has them now.
    pub async fn restore_lost(&self) -> Result<u64, RepairError> {
        either!(&self.0, it => it.restore_lost().await)
    }

    /// How often other nodes were asked for lost entries since the group was opened.
    #[doc(hidden)]
    pub fn restores(&self) -> u64 {
        either!(&self.0, it => it.restores())
    }

    /// Looks at the state.
    pub fn with_state<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        either!(&self.0, it => it.with_state(look))
    }

    /// The state after all entries of this replica, committed or not. It waits for the disk.
    #[doc(hidden)]
    pub fn final_state(&self) -> Result<S, GroupError>
    where
        S: Clone,
    {
        either!(&self.0, it => it.final_state())
    }

    /// Looks at the state, if an entry of this term is applied already.
    pub fn with_state_of_term<T>(&self, term: u64, look: impl FnOnce(&S) -> T) -> Option<T> {
        either!(&self.0, it => it.with_state_of_term(term, look))
    }

    /// Index of the next entry to be applied; changes whenever that does.
    pub fn progress(&self) -> watch::Receiver<u64> {
        either!(&self.0, it => it.progress())
    }

    /// The commands of the first of these entries, if memory has them. An entry of Raft's own has none.
    #[doc(hidden)]
    pub fn recent(&self, indexes: Range<u64>, enough_bytes: usize) -> Option<Vec<Option<Bytes>>> {
        either!(&self.0, it => it.recent(indexes, enough_bytes))
    }

    /// Sets the memory for the newest entries.
    #[doc(hidden)]
    pub fn set_cache_bytes(&self, bytes: usize) {
        either!(&self.0, it => it.set_cache_bytes(bytes))
    }

    /// The log, for reading.
    pub fn log(&self) -> &RaftLog {
        either!(&self.0, it => it.log())
    }

    /// Ends the group in good order. Commands on their way fail or are written. The second call does nothing.
    ///
    /// # Errors
    /// If something could not be written.
    pub async fn stop(&self) -> Result<(), GroupError> {
        either!(&self.0, it => it.stop().await)
    }

    /// What this node knows of the log now.
    pub fn status(&self) -> GroupStatus {
        either!(&self.0, it => it.status())
    }

    /// The node that leads the log, as far as this one knows, and the term.
    pub fn leader(&self) -> Option<(u64, u64)> {
        either!(&self.0, it => it.leader())
    }

    /// All members. `None` until their last change is committed: the former ones may still be needed.
    pub fn members(&self) -> Option<BTreeSet<u64>> {
        either!(&self.0, it => it.members())
    }

    /// Whether this node is the only member, and may lead.
    pub fn is_alone(&self) -> bool {
        either!(&self.0, it => it.is_alone())
    }

    /// Whether most members have answered this leader lately.
    pub fn is_heard(&self) -> bool {
        either!(&self.0, it => it.is_heard())
    }

    /// Whether this node leads the log, and can write to it.
    #[doc(hidden)]
    pub fn works(&self) -> bool {
        either!(&self.0, it => it.works())
    }

    /// Whether most members have answered this leader no longer ago.
    #[doc(hidden)]
    pub fn is_heard_within(&self, time: Duration) -> bool {
        either!(&self.0, it => it.is_heard_within(time))
    }

    /// Whether the word of this node counts.
    pub fn is_voter(&self) -> bool {
        either!(&self.0, it => it.is_voter())
    }

    /// Takes a step towards these members, if this node leads the log. A new one gets the log first, and votes when it is in
    /// sync; who is to go, goes when all others are there. Returns whether nothing is left to do.
    ///
    /// # Errors
    /// If the change was not written. It can be tried again.
    pub async fn step_to(
        &self,
        voters: &BTreeSet<u64>,
        learners: &BTreeSet<u64>,
    ) -> Result<bool, WriteError> {
        either!(&self.0, it => it.step_to(voters, learners).await)
    }

    /// Hands the lead over to the voter that has most of the log, of these if some are named. Returns whether somebody else leads then.
    pub async fn hand_over(&self, of: Option<&BTreeSet<u64>>) -> bool {
        either!(&self.0, it => it.hand_over(of).await)
    }

    /// Stops waiting for a leader that sends no pings and is known to be gone: with slow heartbeats that would take many seconds. If this
    /// node `stands`, it asks at once whether the others would elect it. They agree only if they have given up that leader, too.
    pub async fn give_up_leader(&self, is_gone: impl Fn(u64) -> bool, stands: bool) {
        either!(&self.0, it => it.give_up_leader(is_gone, stands).await)
    }

    /// Makes sure that this node leads the log at this moment, and has applied everything that was acknowledged before.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn confirm_lead(&self) -> Result<(), WriteError> {
        either!(&self.0, it => it.confirm_lead().await)
    }

    /// The voters that are in sync, if this node leads and knows what is committed. It must be asked about once a second.
    /// `incarnation` identifies the process of a node, and is `None` while the node is down.
    #[doc(hidden)]
    pub fn isr(&self, incarnation: impl Fn(u64) -> Option<u64>) -> Option<Vec<u64>> {
        either!(&self.0, it => it.isr(incarnation))
    }

    /// The released form of [`Group::isr`], which does not notice that a follower has restarted.
    #[doc(hidden)]
    pub fn in_sync(&self, is_alive: impl Fn(u64) -> bool) -> Option<Vec<u64>> {
        either!(&self.0, it => it.in_sync(is_alive))
    }

    /// The learners that are out of sync with this leader, each with a number that changes when it receives entries or a part of a snapshot.
    #[doc(hidden)]
    pub fn lagging_learners(&self) -> Vec<(u64, Option<u64>)> {
        either!(&self.0, it => it.lagging_learners())
    }

    /// How many members have an entry when it is committed.
    #[doc(hidden)]
    pub fn majority(&self) -> usize {
        either!(&self.0, it => it.majority())
    }
}
