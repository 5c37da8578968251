//! openraft for one log, as long as it is needed.
//!
//! The only member of a log is elected by openraft, and then goes on [`Solo`], which saves four tasks for each entry. Whatever else is asked of the
//! log, such as a new member, starts openraft again in the same term. From then on it runs until the log stops.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::{WatchReceiver, WatchSender};
use openraft::errors::Fatal;
use openraft::raft::ClientWriteResult;
use openraft::storage::{RaftLogStorage, RaftSnapshotBuilder};
use openraft::type_config::TypeConfigExt;
use openraft::{Config, RaftMetrics, ServerState};
use proglog_wire::threads::lock;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::entry::Types;
use super::lead::{confirm_lead, wait_for_lead};
use super::machine::{Machine, Raft, State};
use super::network::Network;
use super::solo::{Applier, Report, Solo, fatal, report_end};
use super::store::Store;
use crate::metrics::Metrics;
use crate::raft::written::WriteError;

/// What openraft is made of.
pub(crate) struct Parts<S> {
    pub(crate) node: u64,
    pub(crate) config: Config,
    pub(crate) network: Network,
    pub(crate) store: Store,
    pub(crate) machine: Machine<S>,
}

impl<S: State> Parts<S> {
    pub(crate) async fn start(&self) -> Result<Raft<S>, Fatal<Types>> {
        let Parts { node, config, network, store, machine } = self;
        Raft::new(*node, Arc::new(config.clone()), network.clone(), store.clone(), machine.clone()).await
    }
}

pub(crate) struct Consensus<S: State> {
    pub(crate) node: u64,
    running: OnceLock<Raft<S>>,
    /// `None` from the moment at which openraft is started again, or the log stops.
    solo: Mutex<Option<(Solo<S>, Parts<S>)>>,
    /// Held during a purge without openraft.
    purging: tokio::sync::Mutex<()>,
    report: Arc<Report>,
    /// The last term that this node has won.
    won_term: AtomicU64,
    counters: Arc<Metrics>,
    thread: Handle,
    /// A pointer, so that only the crate that opens a log compiles openraft's core, and not each crate that uses the log.
    spawn_resume: fn(&Arc<Self>, Parts<S>, u64),
}

impl<S: State> Consensus<S> {
    /// Takes over a log that has just been started. If nobody else can lead it, it leads on return, or has stopped.
    pub(crate) async fn new(raft: Raft<S>, mut parts: Parts<S>, counters: Arc<Metrics>) -> Arc<Consensus<S>> {
        // Once it answers, it has said who the members are.
        let is_alone = raft.is_initialized().await.is_ok() && parts.store.gate.may_stand() && {
            let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
            members.nodes().count() == 1 && members.voter_ids().eq([parts.node])
        };
        let has_won =
            is_alone && raft.trigger().elect(false).await.is_ok() && wait_for_lead(&raft).await.is_ok();
        let metrics = raft.metrics().borrow_watched().clone();
        let (term, report) = (metrics.current_term, Arc::new(Types::watch_channel(metrics).0));
        let (running, solo, purging, won_term) = Default::default();
        let this = Consensus {
            node: parts.node,
            running,
            solo,
            purging,
            report,
            won_term,
            counters,
            thread: Handle::current(),
            spawn_resume: Self::spawn_resume,
        };
        if has_won && raft.shutdown().await.is_ok() {
            let (shared, reader) =
                (Arc::clone(&parts.machine.shared), parts.store.log.get_log_reader().await);
            let next_index = shared.applied().next_index();
            let applier = Arc::new(Applier { shared, reader, report: Arc::clone(&this.report) });
            parts.config.enable_leader_restore = Some(true);
            *lock(&this.solo) = Some((Solo { store: parts.store.clone(), term, next_index, applier }, parts));
            this.note_won(term);
        } else {
            this.running.get_or_init(|| raft);
        }
        Arc::new(this)
    }

    pub(crate) fn note_won(&self, term: u64) {
        if self.won_term.fetch_max(term, Ordering::Relaxed) < term {
            self.counters.elections.inc();
        }
    }

    pub(crate) fn running(&self) -> Option<&Raft<S>> {
        self.running.get()
    }

    /// Waits until openraft runs, without starting it.
    pub(crate) async fn started(&self) -> Result<&Raft<S>, Fatal<Types>> {
        let mut report = self.report.subscribe();
        loop {
            if let Some(raft) = self.running() {
                return Ok(raft);
            }
            report.borrow_watched().running_state.clone()?;
            report.changed().await.map_err(|_| Fatal::Stopped)?;
        }
    }

    /// Starts openraft, unless it runs.
    pub(crate) async fn raft(self: &Arc<Self>) -> Result<&Raft<S>, Fatal<Types>> {
        if let Some(raft) = self.running() {
            return Ok(raft);
        }
        if let Some((Solo { next_index, .. }, parts)) = lock(&self.solo).take() {
            (self.spawn_resume)(self, parts, next_index);
        }
        self.started().await
    }

    /// Resumes in a task, since the caller may give up.
    fn spawn_resume(self: &Arc<Self>, parts: Parts<S>, next_index: u64) {
        let this = Arc::clone(self);
        self.thread.spawn(async move {
            this.resume(&parts, next_index).await.map_err(|fatal| report_end(&this.report, fatal))
        });
    }

    async fn resume(&self, parts: &Parts<S>, next_index: u64) -> Result<(), Fatal<Types>> {
        let _turn = self.purging.lock().await;
        parts.store.gate.promise.written().await;
        self.report.borrow_watched().running_state.clone()?;
        if parts.machine.shared.applied().next_index() != next_index {
            // An append has failed, and has not said why yet.
            return Err(Fatal::Stopped);
        }
        let raft = parts.start().await?;
        let leads = |metrics: &RaftMetrics<Types>| metrics.state.is_leader() && metrics.vote.committed;
        let _each_call_says_why = raft.wait(None).metrics(leads, "it leads again").await;
        self.running.get_or_init(|| raft);
        self.report.send_if_modified(|_| true);
        Ok(())
    }

    /// Without openraft, the indexes in them stand still.
    pub(crate) fn metrics(&self) -> WatchReceiverOf<Types, RaftMetrics<Types>> {
        self.running().map_or_else(|| self.report.subscribe(), Raft::metrics)
    }

    pub(crate) fn leading_term(&self) -> Result<u64, WriteError> {
        let Some(raft) = self.running() else { return Ok(self.won_term.load(Ordering::Relaxed)) };
        let metrics = raft.metrics();
        let RaftMetrics { vote, state, .. } = &*metrics.borrow_watched();
        match vote.committed.then_some(vote.leader_id.voted_for) {
            // A log that has stopped says why when it is used.
            Some(leader)
                if leader == self.node && matches!(state, ServerState::Leader | ServerState::Shutdown) =>
            {
                Ok(vote.leader_id.term)
            }
            // The vote on the disk still names a leader after its restart.
            leader => Err(WriteError::NotLeader { leader: leader.filter(|leader| *leader != self.node) }),
        }
    }

    /// Why the log has stopped, if it has.
    pub(crate) fn check(&self) -> Result<(), WriteError> {
        self.metrics().borrow_watched().running_state.as_ref().copied().map_err(WriteError::stopped)
    }

    pub(crate) async fn confirm_lead(&self) -> Result<(), WriteError> {
        match self.running() {
            Some(raft) => confirm_lead(raft).await,
            None => self.check(),
        }
    }

    /// Appends a command, or gives it back if openraft must.
    pub(crate) fn append_solo<F: FnOnce() -> Bytes>(
        &self,
        term: u64,
        place: F,
    ) -> Result<oneshot::Receiver<ClientWriteResult<Types>>, F> {
        match &mut *lock(&self.solo) {
            Some((solo, _)) if solo.term == term && self.report.borrow_watched().running_state.is_ok() => {
                Ok(solo.append(place()))
            }
            _ => Err(place),
        }
    }

    /// Has a snapshot built at the base of the state, which lies at `end`, and the log purged up to it.
    pub(crate) async fn purge(&self, end: u64) -> Result<(), Fatal<Types>> {
        let turn = self.purging.lock().await;
        let solo = lock(&self.solo).as_ref().map(|(_, parts)| (parts.machine.clone(), parts.store.clone()));
        let Some((mut machine, mut store)) = solo else {
            drop(turn);
            let raft = self.started().await?;
            raft.trigger().snapshot().await?;
            return raft.trigger().purge_log(end - 1).await;
        };
        let last = machine.build_snapshot().await.map_err(|error| fatal(&error))?.meta.last_log_id;
        let Some(last) = last else { return Ok(()) };
        store.purge(last).await.map_err(|error| fatal(&error))
    }

    /// Commands on their way fail or are written.
    pub(crate) async fn stop(&self) -> Result<(), tokio::task::JoinError> {
        if lock(&self.solo).take().is_some() {
            report_end(&self.report, Fatal::Stopped);
        }
        match self.started().await {
            Ok(raft) => raft.shutdown().await,
            Err(_) => Ok(()),
        }
    }
}
