//! The storage that openraft writes to: the log, and after it the promise. Only then does openraft hear that a write is done.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use lsfs_raft::openraft::LogStore;
use openraft::OptionalSend;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use proglog_wire::threads::blocking;

use super::entry::{Entry, Types};
use super::gate::Gate;
use super::restorer::{Restorer, RestoringReader};
use crate::raft::recovery::broken::{GIVEN_UP, meets_damage};
use crate::raft::recovery::promise::{End, Promise, Promised};

#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) log: LogStore<Types>,
    pub(crate) gate: Arc<Gate>,
    pub(crate) restorer: Arc<Restorer>,
    /// [`State::offsets_of`](crate::raft::State::offsets_of)
    pub(crate) offsets_of: fn(&[u8]) -> Option<Range<u64>>,
}

/// A write that waits for the disk, until this is dropped.
pub(crate) struct Write(Arc<Promise>);

impl Write {
    pub(crate) fn promise(&self, change: impl FnOnce(&mut Promised)) {
        self.0.change(change);
        self.0.publish();
    }
}

impl Drop for Write {
    fn drop(&mut self) {
        self.0.end_write();
    }
}

impl Store {
    pub(crate) fn begin(&self) -> Write {
        self.gate.promise.begin_write();
        Write(Arc::clone(&self.gate.promise))
    }
}

impl RaftLogStorage<Types> for Store {
    type LogReader = RestoringReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> RestoringReader {
        RestoringReader { reader: self.log.get_log_reader().await, restorer: Arc::clone(&self.restorer) }
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        if self.log.commit_vote(vote) {
            return Ok(());
        }
        let (write, term) = (self.begin(), vote.leader_id.term);
        self.log.save_vote(vote).await?;
        blocking(move || write.promise(|promised| promised.term = term)).await;
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.gate
            .promise
            .change(|promised| promised.committed = promised.committed.max(End::after_id(committed)));
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        self.log.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let (write, entries) = (self.begin(), Vec::from_iter(entries));
        let end = End::after_id(entries.last().map(Entry::log_id));
        let offsets = entries.iter().rev().find_map(|entry| (self.offsets_of)(entry.command_ref()?));
        let bytes = entries.iter().filter_map(Entry::command_ref).map(|command| command.len()).sum();
        self.gate.liveness.pings.busy().note_write(bytes);
        let done = move |outcome: io::Result<()>| {
            if outcome.is_ok() {
                write.promise(|promised| {
                    promised.held = promised.held.max(end);
                    promised.next_offset = promised.next_offset.max(offsets.unwrap_or_default().end);
                });
            }
            drop(write);
            callback.io_completed(outcome);
        };
        self.log.append_then(entries, done).await
    }

    /// The promise is taken back first, or a crash in between would look like damage.
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        // Appends on their way would renew it.
        self.gate.promise.written().await;
        let _write = self.begin();
        let taken_back = self.gate.change(|promised| promised.held = promised.held.min(End::after_id(last)));
        taken_back.await.map_err(io::Error::other)?;
        let cut = self.log.truncate_after(last).await;
        if cut.as_ref().err().and_then(|error| error.get_ref()?.downcast_ref()).is_some_and(meets_damage) {
            // Each open would come here again. The leader that asks for the cut has all that is committed.
            let log = self.gate.log.clone();
            blocking(move || log.set_broken(GIVEN_UP)).await.map_err(io::Error::other)?;
        }
        cut
    }

    /// After a snapshot of the leader, the log ends where that does.
    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        // Raft stands still meanwhile, and only a write that waits shows that.
        let write = self.begin();
        self.log.purge(last).await?;
        blocking(move || {
            write.promise(|promised| promised.held = promised.held.max(End::after_id(Some(last))))
        })
        .await;
        Ok(())
    }
}
