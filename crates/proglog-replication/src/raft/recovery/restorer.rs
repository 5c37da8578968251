//! Restores the lost entries of a running group, for whoever has failed to read them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use lsfs_raft::RaftLog;
use proglog_wire::threads::blocking;
use tokio::sync::Mutex;

use super::repair::{RepairError, restore};
use crate::cluster::Peers;
use crate::raft::state::machine::{Shared, State};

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
