//! A replica's writes and reads. A write goes to the log, and then to the promise. Only then does the replica hear that it is durable.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use lsfs_raft::{RaftLog, SnapshotWriter, Vote};
use proglog_wire::threads::{blocking, lock};

use super::turn::Applicable;
use super::{Consensus, Core};
use crate::raft::driver::TURN_BYTES;
use crate::raft::entry::{Entry, LogId, index_after};
use crate::raft::recovery::broken::{GIVEN_UP, meets_damage};
use crate::raft::recovery::promise::{End, Promise, Promised};
use crate::raft::replica::{BATCH_BYTES, Write};
use crate::raft::state::snapshot::{Snapshot, io_error};

/// A write that waits for the disk, until this is dropped. The node finds a stalled disk by these.
struct PendingWrite(Arc<Promise>);

impl PendingWrite {
    fn begin(promise: &Arc<Promise>) -> PendingWrite {
        promise.begin_write();
        PendingWrite(Arc::clone(promise))
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        self.0.end_write();
    }
}

impl Consensus {
    /// The commands of the first of these entries, if memory has them.
    pub(crate) fn cached_commands(
        &self,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> Option<Vec<Option<Bytes>>> {
        let core = &mut *lock(&self.core);
        let changes = self.gate.log.change_count().ok()?;
        if core.cached_changes != changes {
            // Compaction may have rewritten any committed entry. Eviction keeps those that the state machine has only just applied.
            core.stale_end = self.gate.log.commit_index().ok()?.map_or(0, |index| index + 1);
            core.cached_changes = changes;
            core.replica.log_mut().evict_before(core.stale_end);
        }
        if indexes.start < core.stale_end {
            return None;
        }
        Some(core.replica.log().cached(indexes, bytes_max)?.map(|entry| entry.command().cloned()).collect())
    }

    pub(crate) fn set_cache_bytes(&self, bytes: usize) {
        lock(&self.core).replica.log_mut().set_cache_capacity(bytes);
    }

    /// Hands the replica's writes to the log, without waiting. Returns their size.
    pub(super) fn begin_writes(self: &Arc<Self>, core: &mut Core) -> usize {
        let mut bytes = 0;
        while let Some((number, write)) = core.replica.take_write() {
            match write {
                Write::Append(entries) => match self.append(core, number, entries) {
                    Ok(size) => bytes += size,
                    Err(error) => {
                        self.signals.stop(error);
                        break;
                    }
                },
                Write::Vote(vote) if self.gate.log.try_commit_vote(vote) => self.signals.finish_write(number),
                Write::Vote(vote) => self.spawn_write(number, Arc::clone(self).save_vote(vote)),
                Write::Truncate(last) => self.spawn_write(number, Arc::clone(self).truncate(last)),
                Write::Purge(last) => self.spawn_write(number, Arc::clone(self).purge(last)),
                Write::InstallSnapshot(last) => {
                    let received = core.received.take().expect("one snapshot is installed at a time");
                    self.spawn_write(number, Arc::clone(self).install(last, received));
                }
            }
            if bytes >= TURN_BYTES {
                self.signals.dirty.set();
                break;
            }
        }
        bytes
    }

    fn append(&self, core: &mut Core, number: u64, entries: Vec<Entry>) -> lsfs_raft::Result<usize> {
        let end = End::after(entries.last().map(|entry| entry.id));
        let offsets = entries.iter().rev().find_map(|entry| self.around.machine.offsets_of(entry.command()?));
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        self.gate.liveness.pings.busy().note_write(bytes);
        let commits = core.replica.is_leader() && core.replica.is_only_member();
        let (write, signals) = (PendingWrite::begin(&self.gate.promise), Arc::clone(&self.signals));
        let (clock, metrics) = (Arc::clone(&self.around.env.runtime), Arc::clone(&self.around.metrics));
        let begun = clock.now();
        let done = move |outcome: lsfs_raft::Result<()>| {
            if let Err(error) = outcome {
                return signals.stop(error);
            }
            metrics.sync.record(clock.now().saturating_sub(begun));
            write.0.change(|promised| {
                promised.held = promised.held.max(end);
                promised.next_offset = promised.next_offset.max(offsets.unwrap_or_default().end);
                if commits {
                    promised.committed = promised.committed.max(end);
                }
            });
            write.0.publish();
            drop(write);
            signals.finish_write(number);
        };
        match self.gate.log.begin_append(entries[0].id.index, entries, Entry::to_stored, done)? {
            None => core.replica.on_readable(number),
            Some(queued) => self.spawn(async { queued.await.map_err(io_error) }),
        }
        Ok(bytes)
    }

    fn spawn_write(&self, number: u64, work: impl Future<Output = io::Result<()>> + Send + 'static) {
        let (write, signals) = (PendingWrite::begin(&self.gate.promise), Arc::clone(&self.signals));
        self.spawn(async move {
            work.await?;
            drop(write);
            signals.finish_write(number);
            Ok(())
        });
    }

    async fn promise(&self, change: impl FnOnce(&mut Promised)) {
        let promise = Arc::clone(&self.gate.promise);
        promise.change(change);
        blocking(move || promise.publish()).await;
    }

    /// Must come before the log is shortened, or a crash in between would look like damage.
    async fn retract_promise(&self, end: End) -> io::Result<()> {
        self.gate.change(|promised| promised.held = promised.held.min(end)).await.map_err(io::Error::other)
    }

    async fn save_vote(self: Arc<Self>, vote: Vote) -> io::Result<()> {
        async { self.gate.log.save_vote_async(vote)?.await }.await.map_err(io_error)?;
        self.promise(|promised| promised.term = vote.term).await;
        Ok(())
    }

    async fn truncate(self: Arc<Self>, last: Option<LogId>) -> io::Result<()> {
        self.retract_promise(End::after(last)).await?;
        let truncated = async { self.gate.log.delete_all_from_async(index_after(last))?.await }.await;
        if truncated.as_ref().is_err_and(meets_damage) {
            // Each open would come here again. The leader that asks for this has all that is committed.
            let log = self.gate.log.clone();
            blocking(move || log.set_broken(GIVEN_UP)).await.map_err(io_error)?;
        }
        truncated.map_err(io_error)
    }

    async fn purge(self: Arc<Self>, last: LogId) -> io::Result<()> {
        let log = &self.gate.log;
        match async { log.purge_through_async(last.into())?.await }.await {
            // Nothing was written, and the upkeep asks again.
            Err(error) if log.failure().is_none() => {
                tracing::warn!(dir = %log.dir().display(), %error, "the log is not purged");
                Ok(())
            }
            purged => purged.map_err(io_error),
        }
    }

    async fn install(self: Arc<Self>, last: LogId, received: Box<SnapshotWriter>) -> io::Result<()> {
        let (end, log) = (End::after(Some(last)), self.gate.log.clone());
        if self.gate.promise.get().held > end {
            self.retract_promise(end).await?;
        }
        received.install_async().await.map_err(io_error)?;
        self.promise(|promised| {
            (promised.held, promised.committed) = (promised.held.max(end), promised.committed.max(end))
        })
        .await;
        let snapshot = blocking(move || Snapshot::read(&log)).await?.filter(|read| read.last == Some(last));
        let snapshot =
            snapshot.ok_or_else(|| io::Error::other("the installed snapshot is not the current one"))?;
        let _stopped = self.update(|core| core.loaded = Some(Applicable::Snapshot(Box::new(snapshot))));
        Ok(())
    }

    /// Reads a batch of these entries, and at least the first. Damaged ones are restored from other replicas.
    pub(super) async fn read_entries(&self, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
        let mut may_restore = true;
        loop {
            let (log, indexes) = (self.gate.log.clone(), indexes.clone());
            match blocking(move || read_batch(&log, indexes)).await {
                Err(error) if may_restore && error.kind() == io::ErrorKind::InvalidData => {}
                read => return read,
            }
            // One more read follows in any case: another reader may have restored them.
            may_restore = self.around.restorer.restore().await.is_ok_and(|restored| restored > 0);
        }
    }
}

fn read_batch(log: &RaftLog, indexes: Range<u64>) -> io::Result<Vec<Entry>> {
    let (mut stored, mut batch, mut bytes) = (log.entries(indexes.clone()).map_err(io_error)?, Vec::new(), 0);
    // An entry that does not fit is read again with the next batch, so this stops when one like the last would not.
    while bytes + batch.last().map_or(0, Entry::size) <= BATCH_BYTES
        && let Some(entry) = stored.lend_next(Entry::from_stored).map_err(io_error)?.transpose()?
        && entry.id.index == indexes.start + batch.len() as u64
    {
        bytes += entry.size();
        batch.push(entry);
    }
    if batch.is_empty() {
        let missing = || io::Error::other(format!("entry {} is not in the log", indexes.start));
        return Err(log.failure().map_or_else(missing, io_error));
    }
    Ok(batch)
}
