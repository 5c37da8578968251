//! The way of a command into a log with one member, which has won its term: an entry is committed when it is durable.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use lsfs_raft::openraft::LogReader;
use openraft::alias::WatchSenderOf;
use openraft::async_runtime::watch::WatchSender;
use openraft::entry::RaftEntry;
use openraft::errors::{ErrorSource, Fatal};
use openraft::raft::{ClientWriteResponse, ClientWriteResult};
use openraft::{EntryPayload, RaftMetrics, ServerState, StorageError};
use tokio::sync::oneshot;

use super::entry::{Command, Entry, Types, log_id};
use super::machine::{Shared, State};
use super::store::Store;
use crate::raft::recovery::promise::End;

/// What openraft said last, and why the log has stopped since, if it has.
pub(crate) type Report = WatchSenderOf<Types, RaftMetrics<Types>>;

/// Notes the first reason for which a log stops.
pub(crate) fn report_end(report: &Report, fatal: Fatal<Types>) {
    report.send_if_modified(|metrics| {
        if metrics.running_state.is_ok() {
            (metrics.running_state, metrics.state) = (Err(fatal), ServerState::Shutdown);
        }
        true
    });
}

pub(crate) fn fatal(error: &io::Error) -> Fatal<Types> {
    StorageError::write_logs(ErrorSource::from_string(error.to_string())).into()
}

pub(crate) struct Solo<S> {
    pub(crate) store: Store,
    pub(crate) term: u64,
    pub(crate) next_index: u64,
    pub(crate) applier: Arc<Applier<S>>,
}

/// What is needed when an entry is durable.
pub(crate) struct Applier<S> {
    pub(crate) shared: Arc<Shared<S>>,
    pub(crate) reader: LogReader<Types>,
    pub(crate) report: Arc<Report>,
}

impl<S: State> Solo<S> {
    /// Appends a command without waiting. If that fails, the log stops, and the sender of the outcome is dropped.
    pub(crate) fn append(&mut self, command: Bytes) -> oneshot::Receiver<ClientWriteResult<Types>> {
        let (log_id, next_offset) =
            (log_id(self.term, self.next_index), S::offsets_of(&command).unwrap_or_default().end);
        // Also after a failure: the command has taken its offsets, so the log must refuse those after it.
        self.next_index += 1;
        let entry = Entry::new(log_id, EntryPayload::Normal(Command::Placed(command)));
        let (write, applier, stored) = (self.store.begin(), Arc::clone(&self.applier), entry.clone());
        let (outcome, written) = oneshot::channel();
        let done = move |durable: io::Result<()>| {
            let applied = durable.and_then(|()| {
                write.promise(|promised| {
                    let end = End::after_id(Some(log_id));
                    (promised.held, promised.committed) =
                        (promised.held.max(end), promised.committed.max(end));
                    promised.next_offset = promised.next_offset.max(next_offset);
                });
                applier.reader.note_applied(log_id.index);
                let applied = catch_unwind(AssertUnwindSafe(|| applier.shared.apply_entry(&entry)));
                applied.unwrap_or_else(|_| Err(io::Error::other("its state has panicked")))
            });
            match applied {
                Ok(data) => drop(outcome.send(Ok(ClientWriteResponse { log_id, data, membership: None }))),
                Err(error) => report_end(&applier.report, fatal(&error)),
            }
        };
        match self.store.log.begin_append([stored], done) {
            Ok(None) => written,
            Ok(Some(queued)) => {
                // Its writer must not hear of a failure before the reason is known.
                let (report, (outcome, later)) = (Arc::clone(&self.applier.report), oneshot::channel());
                tokio::spawn(async move {
                    match queued.await {
                        Ok(()) => drop(written.await.map(|written| outcome.send(written))),
                        Err(error) => report_end(&report, fatal(&io::Error::other(error))),
                    }
                });
                later
            }
            Err(error) => {
                report_end(&self.applier.report, fatal(&error));
                written
            }
        }
    }
}
