//! An open log and the handles that keep it open.
//!
//! Users hold a [`LogHandle`]; background tasks hold the [`OpenLog`] in it. So the last user closes the log, whatever
//! the tasks are doing: the directory can be opened again when the drop returns.

use std::ops::Deref;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use lsfs::Env;
use lsfs::io::{Background, Step};

use crate::callback;
use crate::error::{Error, Result};
use crate::open;
use crate::options::LogOptions;
use crate::shared::Shared;
use crate::snapshot_slots::Slots;
use crate::write_queue::{self, Deferred, Turn, WriteQueue};
use crate::writer::Writer;

/// An open log: what readers see, and the queues of work.
#[derive(Debug)]
pub(crate) struct OpenLog {
    pub(crate) shared: Arc<Shared>,
    writes: WriteQueue<Writer>,
    /// The bytes of snapshots are written here, so that entries need not wait for them.
    snapshot_writes: WriteQueue<()>,
}

/// A user's hold on an open log. Dropping the last one closes the log.
#[derive(Debug)]
pub(crate) struct LogHandle(Arc<OpenLog>);

impl LogHandle {
    pub(crate) fn open(
        env: &Env,
        dir: &Path,
        options: &LogOptions,
        slots: &Arc<Slots>,
    ) -> Result<Arc<LogHandle>> {
        let (shared, writer) = open::open(env, dir, options, slots)?;
        let log = Arc::new(OpenLog {
            writes: WriteQueue::new(Arc::clone(&env.runtime), writer),
            snapshot_writes: WriteQueue::new(Arc::clone(&env.runtime), ()),
            shared,
        });
        // From here on an error closes the log.
        let handle = LogHandle(log);
        let run_jobs = |log: &OpenLog| {
            log.writes.run_jobs();
            Step::Idle
        };
        handle.writes.set_worker(handle.spawn("lsfs-raft", run_jobs)?);
        let run_snapshot_jobs = |log: &OpenLog| {
            // Such a job asks for turns. Whoever has one below it on this stack must go on first.
            if write_queue::has_a_turn() || callback::is_running() {
                return Step::After(Duration::from_millis(1));
            }
            log.snapshot_writes.run_jobs();
            Step::Idle
        };
        let snapshot_worker = handle.spawn("lsfs-raft-snapshot", run_snapshot_jobs)?;
        handle.snapshot_writes.set_worker(snapshot_worker);
        Ok(Arc::new(handle))
    }

    /// Starts a background task that runs jobs of this log. The task does not keep the log open.
    fn spawn(&self, name: &str, run: fn(&OpenLog) -> Step) -> Result<Box<dyn Background>> {
        let log: Weak<OpenLog> = Arc::downgrade(&self.0);
        let step = move || log.upgrade().map_or(Step::Idle, |log| run(&log));
        self.shared.env.runtime.spawn(name, Box::new(step)).map_err(|source| {
            let (action, path) = ("start a thread for", self.shared.dir.clone());
            Error::Engine(lsfs::Error::Io { action, path, source: Arc::new(source) })
        })
    }

    /// As [`OpenLog::defer`], for work that drops a handle. If it is the last one, the log is closed before the caller
    /// learns that the work is done.
    pub(crate) fn defer_and_let_go<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Writer) -> T + Send + 'static,
    ) -> Deferred<T> {
        let (promise, deferred) = Deferred::new(Arc::clone(&self.shared.env.runtime));
        let log = Arc::clone(&self.0);
        self.writes.submit(Box::new(move |writer| {
            let outcome = work(writer);
            // The job that closes the log is in the queue now.
            log.writes.submit(Box::new(move |_writer| promise.fulfil(outcome)));
        }));
        deferred
    }
}

impl Deref for LogHandle {
    type Target = OpenLog;

    fn deref(&self) -> &OpenLog {
        &self.0
    }
}

impl Drop for LogHandle {
    fn drop(&mut self) {
        if !callback::is_running() {
            return self.writes.turn().close_or_warn();
        }
        // The log waits for this callback or job, so a later job must close the log.
        let log = Arc::clone(&self.0);
        self.writes.submit(Box::new(move |writer| {
            writer.close_or_warn();
            drop(log);
        }));
    }
}

impl OpenLog {
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Waits for the jobs handed in so far, then for the right to write.
    pub(crate) fn turn(&self) -> Result<Turn<'_, Writer>> {
        let turn = self.writes.turn();
        turn.check_usable()?;
        Ok(turn)
    }

    /// The right to write, if nobody has it or waits for it.
    pub(crate) fn try_turn(&self) -> Result<Option<Turn<'_, Writer>>> {
        let turn = self.writes.try_turn();
        turn.as_ref().map_or(Ok(()), |turn| turn.check_usable())?;
        Ok(turn)
    }

    /// Queues a write. Writes are done in the order of the calls.
    pub(crate) fn defer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Writer) -> T + Send + 'static,
    ) -> Deferred<T> {
        let (promise, deferred) = Deferred::new(Arc::clone(&self.shared.env.runtime));
        self.writes.submit(Box::new(move |writer| promise.fulfil(work(writer))));
        deferred
    }

    /// Queues work on the bytes of a snapshot. Entries can be written meanwhile.
    pub(crate) fn defer_snapshot<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Deferred<T> {
        let (promise, deferred) = Deferred::new(Arc::clone(&self.shared.env.runtime));
        self.snapshot_writes.submit(Box::new(move |()| promise.fulfil(work())));
        deferred
    }

    /// Waits until all queued work is done.
    pub(crate) fn finish_jobs(&self) {
        self.snapshot_writes.finish_jobs();
        self.writes.finish_jobs();
    }

    /// Closes the log, and leaves no queued work that could write into a slot of the directory's next owner.
    pub(crate) fn close(&self) -> Result<()> {
        let finish_snapshots = || {
            // A job cannot wait for itself.
            if !callback::is_running() {
                self.snapshot_writes.finish_jobs();
            }
        };
        finish_snapshots();
        let closed = self.writes.turn().close();
        // Another handle may have begun one meanwhile. Later ones get no slot.
        finish_snapshots();
        closed
    }

    /// See [`RaftLog::last_index`](crate::RaftLog::last_index).
    pub(crate) fn last_index(&self) -> u64 {
        // In this order: the state names a purge before the bounds show it.
        let bounds = self.shared.bounds();
        let purged = self.shared.view().state.purged.map_or(0, |id| id.index);
        if bounds.is_empty() { purged } else { bounds.next - 1 }
    }
}
