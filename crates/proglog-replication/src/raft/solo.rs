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
use super::recovery::promise::End;
use super::state::machine::{Shared, State};
use super::store::Store;

/// What openraft said last, and why the log has stopped since, if it has.
pub(super) type Report = WatchSenderOf<Types, RaftMetrics<Types>>;

/// Notes the first reason for which a log stops.
pub(super) fn report_end(report: &Report, fatal: Fatal<Types>) {
    report.send_if_modified(|metrics| {
        if metrics.running_state.is_ok() {
            (metrics.running_state, metrics.state) = (Err(fatal), ServerState::Shutdown);
        }
        true
    });
}

pub(super) fn fatal(error: &io::Error) -> Fatal<Types> {
    StorageError::write_logs(ErrorSource::from_string(error.to_string())).into()
}

pub(super) struct Solo<S> {
    pub(super) store: Store,
    pub(super) term: u64,
    pub(super) next_index: u64,
    pub(super) applier: Arc<Applier<S>>,
}

/// What is needed when an entry is durable.
pub(super) struct Applier<S> {
    pub(super) shared: Arc<Shared<S>>,
    pub(super) reader: LogReader<Types>,
    pub(super) report: Arc<Report>,
}

impl<S: State> Solo<S> {
    /// Appends a command without waiting. If that fails, the log stops, and the sender of the outcome is dropped.
    pub(super) fn append(&mut self, command: Bytes) -> oneshot::Receiver<ClientWriteResult<Types>> {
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
                    let end = End::after(Some(log_id));
                    (promised.held, promised.committed) =
                        (promised.held.max(end), promised.committed.max(end));
                    promised.next_offset = promised.next_offset.max(next_offset);
                });
                applier.reader.note_applied(log_id.index);
                let applied = catch_unwind(AssertUnwindSafe(|| applier.shared.apply(&entry)));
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

#[cfg(test)]
mod tests {
    use futures_util::future::{join, try_join_all};
    use lsfs::io::{DiskFault, FaultKind, SimDisk};
    use lsfs::{Env, StreamOptions};

    use super::*;
    use crate::raft::tests::Words;
    use crate::raft::{Group, GroupOptions, WriteError};

    async fn open(disk: &SimDisk) -> Group<Words> {
        let env = Env { disk: Arc::new(disk.clone()), ..Env::default() };
        let options =
            GroupOptions { env, node_id: 1, stream: StreamOptions::default(), metrics: Arc::default() };
        let group = Group::open("/log".as_ref(), options, None).await.unwrap();
        assert!(group.consensus.running().is_none());
        group
    }

    #[tokio::test]
    async fn openraft_takes_over_in_the_same_term_with_the_commands_on_their_way() {
        let group = open(&SimDisk::new(1)).await;
        let (term, mut words) =
            (group.leading_term(), Vec::from_iter((0..20).map(|word| Bytes::from(word.to_string()))));
        let writes = try_join_all(words.iter().map(|word| group.write(word.clone())));
        assert!(matches!(join(writes, group.consensus.raft()).await, (Ok(_), Ok(_))));
        group.write("last".into()).await.unwrap();
        words.push("last".into());
        assert_eq!((group.leading_term(), group.with_state(|state| state.words.clone())), (term, words));
        group.stop().await.unwrap();
    }

    #[tokio::test]
    async fn a_failed_write_or_a_panic_of_the_state_stops_the_log_for_good() {
        for word in ["fails", "panic"] {
            let disk = SimDisk::new(1);
            let group = open(&disk).await;
            group.write("kept".into()).await.unwrap();
            if word == "fails" {
                disk.inject(DiskFault::nth(0, "", FaultKind::Eio).forever());
            }
            for word in [word, "later"] {
                let written = group.write(word.into()).await;
                assert!(matches!(written, Err(WriteError::Stopped(_))), "{word}: {written:?}");
            }
            assert!(group.fault().is_some() && group.consensus.raft().await.is_err());
            assert_eq!(group.with_state(|state| state.words.clone()), ["kept"]);
            let _failed = group.stop().await;
        }
    }
}
