//! Restores the lost entries of a running group, for whoever has failed to read them.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::Stream;
use futures_util::future::BoxFuture;
use lsfs_raft::RaftLog;
use lsfs_raft::openraft::LogReader;
use openraft::OptionalSend;
use openraft::alias::VoteOf;
use openraft::storage::RaftLogReader;
use proglog_wire::threads::blocking;
use tokio::sync::Mutex;

use super::entry::{Entry, Types};
use super::machine::{Shared, State};
use crate::cluster::Peers;
use crate::raft::recovery::repair::{RepairError, restore};

pub(crate) struct Restorer {
    log: RaftLog,
    /// [`State::compacted_before`], without the type of the state.
    received_compacted: Box<dyn Fn() -> Option<u64> + Send + Sync>,
    /// The group's number, and the nodes that may have its entries.
    others: Option<(u64, Arc<Peers>)>,
    /// Readers that meet the same damage wait for the first of them.
    turn: Mutex<()>,
    /// How often other nodes were asked.
    pub(crate) attempts: AtomicU64,
}

impl Restorer {
    pub(crate) fn new<S: State>(
        log: RaftLog,
        shared: Arc<Shared<S>>,
        others: Option<(u64, Arc<Peers>)>,
    ) -> Restorer {
        let received_compacted = Box::new(move || shared.applied().state.compacted_before());
        Restorer { log, received_compacted, others, turn: Mutex::default(), attempts: AtomicU64::default() }
    }

    /// Returns how many of the lost entries can be read again.
    pub(crate) fn restore(&self) -> BoxFuture<'_, Result<u64, RepairError>> {
        Box::pin(async move {
            let _turn = self.turn.lock().await;
            if self.log.lost()?.is_empty() {
                return Ok(0);
            }
            let restored = match &self.others {
                Some((group, peers)) => {
                    self.attempts.fetch_add(1, Ordering::SeqCst);
                    restore(&self.log, (self.received_compacted)(), *group, peers).await
                }
                None => Ok(0),
            };
            if self.log.unreadable()?.is_empty() {
                return restored;
            }
            // No replica has helped, but the read error may have passed.
            let log = self.log.clone();
            match blocking(move || log.retry_unreadable()).await? {
                0 => restored,
                count => Ok(count),
            }
        })
    }
}

/// The reader of openraft, for which any error is fatal. A leader that meets damage while a follower catches up restores it first.
pub(crate) struct RestoringReader {
    pub(crate) reader: LogReader<Types>,
    pub(crate) restorer: Arc<Restorer>,
}

impl RaftLogReader<Types> for RestoringReader {
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        loop {
            match self.reader.limited_get_log_entries(start, end).await {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                read => return read,
            }
            match self.restorer.restore().await {
                // Another reader may have restored it, or the error is about another range.
                Ok(0) | Err(_) => return self.reader.limited_get_log_entries(start, end).await,
                Ok(_) => {}
            }
        }
    }

    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.reader.entries_stream(range).await
    }

    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.reader.try_get_log_entries(range).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        self.reader.read_vote().await
    }
}
