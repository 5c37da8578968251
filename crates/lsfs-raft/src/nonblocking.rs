//! Writes for a consensus library on an executor. None of them waits for the disk, and all take effect in the order of the calls.

use crate::entry::{EntryId, HEADER_BYTES_MAX, NewEntry};
use crate::error::Result;
use crate::handle::OpenLog;
use crate::log::RaftLog;
use crate::state::Vote;
use crate::write_queue::{Deferred, Turn};
use crate::writer::Writer;

impl RaftLog {
    /// Appends entries from `first_index` on, and calls `callback` when all of them are durable, or have failed.
    /// `view` shows each item as an entry. The log takes the items, so that it can queue them without a copy.
    ///
    /// Returns `None` if the entries can be read at once. If they have to wait for a new term, a new segment or another write,
    /// they are queued before all later writes, and the future resolves when they can be read. After an error of this call
    /// or of the future, `callback` is dropped without a call.
    ///
    /// # Errors
    /// As for [`RaftLog::append_at`].
    pub fn begin_append<T: Send + 'static>(
        &self,
        first_index: u64,
        items: Vec<T>,
        view: fn(&T) -> NewEntry<'_>,
        callback: impl FnOnce(Result<()>) + Send + 'static,
    ) -> Result<Option<Deferred<Result<()>>>> {
        let handle = self.handle()?;
        let entries = Vec::from_iter(items.iter().map(view));
        let bytes: usize = entries.iter().map(|entry| entry.command.len() + HEADER_BYTES_MAX).sum();
        // An append without entries is a sync.
        if !entries.is_empty()
            && let Some(mut turn) =
                handle.try_append_turn(entries.iter().map(|entry| (entry.term, entry.leader)), bytes)?
            && turn.next_index() == first_index
        {
            return turn.append_then(&entries, callback).map(|()| None);
        }
        Ok(Some(handle.queue_write(move |writer| {
            if !items.is_empty() {
                writer.expect_next(first_index)?;
            }
            writer.append_then(&Vec::from_iter(items.iter().map(view)), callback)
        })))
    }

    /// Replaces term and vote in one write. The caller must follow Raft's rules: unlike [`RaftLog::vote_for`], this checks none.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped). The future has the errors of the write.
    pub fn save_vote_async(&self, vote: Vote) -> Result<Deferred<Result<()>>> {
        self.handle().map(|handle| handle.save_vote(vote))
    }

    /// Marks the saved vote as committed without a write, if that is all in which `vote` differs. Returns whether it has.
    /// The mark is durable before the first entry of its term.
    pub fn try_commit_vote(&self, vote: Vote) -> bool {
        self.handle().is_ok_and(|handle| handle.try_commit_vote(vote))
    }

    /// Drops the entries up to `last`, applied or not. If the log lacks that entry, it drops all and continues after it.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped). The future has the errors of the write.
    pub fn purge_through_async(&self, last: EntryId) -> Result<Deferred<Result<()>>> {
        self.write_later(move |writer| writer.purge(last))
    }

    /// Raises the commit index to `index`, or to the last entry if the log is shorter.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped).
    pub fn advance_commit_index(&self, index: u64) -> Result<()> {
        self.handle().map(|handle| handle.shared.commit_known(index))
    }

    /// How often entries were removed or replaced since the log was started. Cached entries are valid while this stays the same.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped).
    pub fn change_count(&self) -> Result<u64> {
        self.handle().map(|handle| handle.shared.changes())
    }
}

impl OpenLog {
    /// The turn, if entries of these terms and leaders can be appended without waiting for the disk: for another write, for a new
    /// term, which is saved first, or for room in the buffer and the segment.
    pub(crate) fn try_append_turn(
        &self,
        ids: impl Iterator<Item = (u64, u64)>,
        bytes: usize,
    ) -> Result<Option<Turn<'_, Writer>>> {
        Ok(self.try_turn()?.filter(|turn| !turn.begins_run(ids) && self.shared.entries.has_room(bytes)))
    }

    /// Queues a write, which fails if the log has stopped before its turn.
    pub(crate) fn queue_write(
        &self,
        work: impl FnOnce(&mut Writer) -> Result<()> + Send + 'static,
    ) -> Deferred<Result<()>> {
        self.defer(|writer| {
            writer.check_usable()?;
            work(writer)
        })
    }

    /// See [`RaftLog::save_vote_async`].
    pub(crate) fn save_vote(&self, vote: Vote) -> Deferred<Result<()>> {
        let saved = (vote.term, Some((vote.candidate, vote.is_committed)));
        self.queue_write(move |writer| writer.change_state(|state| (state.term, state.vote) = saved))
    }

    /// See [`RaftLog::try_commit_vote`].
    pub(crate) fn try_commit_vote(&self, vote: Vote) -> bool {
        vote.is_committed
            && self.try_turn().ok().flatten().is_some_and(|mut turn| turn.note_won(vote.term, vote.candidate))
    }
}
