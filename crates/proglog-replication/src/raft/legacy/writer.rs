//! The way of a command into the log of a leader, also while its followers are late.
//!
//! A proposal is refused if most followers have not been heard lately, and the next one may be taken a moment later. So a
//! proposal carries no command. It is a [`Ticket`] for whichever command has waited longest, and can be made again without changing
//! their order.
//!
//! **Invariant.** For each term, as many commands wait as there are unused tickets.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::ClientWriteResult;
use proglog_wire::threads::lock;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use super::consensus::Consensus;
use super::entry::{Callback, Command, Types};
use super::gate::Gate;
use super::lease::HEARD_WITHIN;
use super::machine::State;
use crate::raft::deadline::deadline_after;
use crate::raft::written::{WriteError, Written};

/// A command waits at least this long for nodes that cannot be reached.
const QUORUM_TIME: Duration = Duration::from_secs(3);
/// After that, its writer looks this often whether they still answer.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A refused proposal is made again after this time, and an eighth of what it has waited, up to [`LOOK_EVERY`].
const PROPOSE_AGAIN_AFTER: Duration = Duration::from_millis(1);

type Place = Box<dyn FnOnce() -> Bytes + Send>;
type Outcome = ClientWriteResult<Types>;

/// The commands of a log that have no entries yet, oldest first.
pub(crate) struct Writer<S: State> {
    consensus: Arc<Consensus<S>>,
    gate: Arc<Gate>,
    waiting: Mutex<VecDeque<Waiting>>,
    next_id: AtomicU64,
}

struct Waiting {
    id: u64,
    term: u64,
    place: Place,
    outcome: oneshot::Sender<Outcome>,
}

/// The right to one entry of a term.
struct Ticket<S: State> {
    writer: Arc<Writer<S>>,
    /// The command with which it was issued.
    id: u64,
    term: u64,
    deadline: Instant,
    holder: Mutex<Holder>,
}

enum Holder {
    Nobody,
    /// The command that has got the entry.
    Placed(oneshot::Sender<Outcome>),
    Told,
}

impl<S: State> Writer<S> {
    pub(crate) fn new(consensus: Arc<Consensus<S>>, gate: Arc<Gate>) -> Arc<Writer<S>> {
        Arc::new(Writer { consensus, gate, waiting: Mutex::default(), next_id: AtomicU64::new(0) })
    }

    /// Puts a command after those before it, but only in this term. `place` gives its bytes when its entry is formed.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        term: u64,
        place: impl FnOnce() -> Bytes + Send + 'static,
    ) -> Result<Writing<S>, WriteError> {
        let deadline = deadline_after(QUORUM_TIME);
        let written = match self.consensus.append_solo(term, place) {
            Ok(written) => written,
            // Its state is large, and every caller would carry room for it.
            Err(place) => Box::pin(self.issue(term, deadline, Box::new(place))).await?,
        };
        Ok(Writing { writer: Arc::clone(self), written, term, deadline, copies: 0 })
    }

    async fn issue(
        self: &Arc<Self>,
        term: u64,
        deadline: Instant,
        place: Place,
    ) -> Result<oneshot::Receiver<Outcome>, WriteError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (outcome, written) = oneshot::channel();
        lock(&self.waiting).push_back(Waiting { id, term, place, outcome });
        let ticket =
            Ticket { writer: Arc::clone(self), id, term, deadline, holder: Mutex::new(Holder::Nobody) };
        Arc::new(ticket).propose().await?;
        Ok(written)
    }

    fn is_heard(&self) -> bool {
        self.gate.liveness.is_heard_within(&self.consensus.metrics().borrow_watched(), HEARD_WITHIN)
    }

    /// Whether it leads in this term, and most followers are late. Their entries would stay in doubt.
    fn is_left_alone(&self, term: u64) -> bool {
        if lock(&self.gate.liveness.notes).is_followed {
            return false;
        }
        let metrics = self.consensus.metrics();
        let metrics = metrics.borrow_watched();
        metrics.running_state.is_ok() && leads_in(&metrics, term) && !self.gate.liveness.has_lease(&metrics)
    }

    /// Writes a command that has its final bytes, if this node leads.
    pub(crate) async fn write(self: &Arc<Self>, command: Bytes) -> Result<Written, WriteError> {
        self.begin(self.consensus.leading_term()?, move || command).await?.written().await
    }
}

impl<S: State> Ticket<S> {
    async fn propose(self: Arc<Self>) -> Result<(), WriteError> {
        if self.writer.is_left_alone(self.term) {
            self.end(Err(ForwardToLeader::empty().with_reason(ForwardReason::LeaseExpired).into()));
            return Ok(());
        }
        let (placing, ending) = (Arc::clone(&self), Arc::clone(&self));
        let raft = self.writer.consensus.raft().await.map_err(|fatal| WriteError::stopped(&fatal))?;
        let write = raft.write(Command::Proposed(Arc::new(move || placing.place())));
        let write = write.with_leader(self.term).responder(Callback(Box::new(|outcome| ending.end(outcome))));
        write.await.map_err(|fatal| WriteError::stopped(&fatal))
    }

    fn place(&self) -> Bytes {
        let oldest = {
            let mut waiting = lock(&self.writer.waiting);
            waiting.iter().position(|command| command.term == self.term).and_then(|at| waiting.remove(at))
        };
        let Waiting { place, outcome, .. } = oldest.expect("a command waits for each ticket");
        *lock(&self.holder) = Holder::Placed(outcome);
        place()
    }

    fn end(self: Arc<Self>, outcome: Outcome) {
        let is_early = matches!(&outcome, Err(ClientWriteError::ForwardToLeader(to)) if to.reason == ForwardReason::LeaseExpired);
        match is_early && Instant::now() < self.deadline {
            true => drop(tokio::spawn(self.propose_again())),
            false => drop(self.spend().map(|holder| holder.send(outcome))),
        }
    }

    /// Waits until there is a final answer: the followers are back, another node leads, or the time is over.
    fn propose_again(self: Arc<Self>) -> BoxFuture<'static, ()> {
        async move {
            let begun = Instant::now();
            sleep(PROPOSE_AGAIN_AFTER).await;
            while self.writer.is_left_alone(self.term) && Instant::now() < self.deadline {
                sleep(LOOK_EVERY.min(PROPOSE_AGAIN_AFTER + begun.elapsed() / 8)).await;
            }
            let _stopped = self.propose().await;
        }
        .boxed()
    }

    /// Ends the ticket, and returns who must hear of it. If it is unused, one command goes without an entry: its own, or the newest.
    fn spend(&self) -> Option<oneshot::Sender<Outcome>> {
        let holder = std::mem::replace(&mut *lock(&self.holder), Holder::Told);
        match holder {
            Holder::Placed(outcome) => Some(outcome),
            Holder::Told => None,
            Holder::Nobody => {
                let mut waiting = lock(&self.writer.waiting);
                let own = waiting.iter().position(|command| command.id == self.id);
                let at = own.or_else(|| waiting.iter().rposition(|command| command.term == self.term))?;
                Some(waiting.remove(at)?.outcome)
            }
        }
    }
}

impl<S: State> Drop for Ticket<S> {
    fn drop(&mut self) {
        self.spend();
    }
}

fn leads_in(metrics: &RaftMetrics<Types>, term: u64) -> bool {
    metrics.current_term == term && metrics.state.is_leader()
}

/// A command on its way. It was put in after those before it.
pub(crate) struct Writing<S: State> {
    writer: Arc<Writer<S>>,
    written: oneshot::Receiver<Outcome>,
    term: u64,
    deadline: Instant,
    /// So many members must have it, even if fewer commit it.
    copies: usize,
}

impl<S: State> Writing<S> {
    /// Returns the answer of the state when the command is durable and applied.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub(crate) async fn answer(self) -> Result<Bytes, WriteError> {
        Ok(self.written().await?.answer)
    }

    /// Lets the answer wait until so many members have the command.
    #[doc(hidden)]
    pub(crate) fn with_copies(self, copies: usize) -> Writing<S> {
        Writing { copies, ..self }
    }

    pub(crate) async fn written(mut self) -> Result<Written, WriteError> {
        let written = self.committed().await?;
        if self.copies <= 1 {
            return Ok(written);
        }
        let raft =
            Box::pin(self.writer.consensus.raft()).await.map_err(|fatal| WriteError::stopped(&fatal))?;
        let has_copies = |metrics: &RaftMetrics<Types>| {
            let matched = metrics.replication.iter().flatten().filter_map(|(_, matched)| *matched);
            matched.filter(|matched| matched.index >= written.index).count() >= self.copies
        };
        let is_decided = |metrics: &RaftMetrics<Types>| has_copies(metrics) || !leads_in(metrics, self.term);
        match timeout_at(self.deadline, Box::pin(raft.wait(None).metrics(is_decided, "members have it")))
            .await
        {
            Ok(Ok(metrics)) if has_copies(&metrics) => Ok(written),
            _ => Err(WriteError::Unknown),
        }
    }

    async fn committed(&mut self) -> Result<Written, WriteError> {
        let written = loop {
            match timeout_at(self.deadline.max(Instant::now()) + LOOK_EVERY, &mut self.written).await {
                // The others may have another leader by now.
                Err(_) if !self.writer.is_heard() => return Err(WriteError::Unknown),
                Err(_) => {}
                Ok(written) => break written,
            }
        };
        match written {
            Ok(Ok(response)) => Ok(Written { index: response.log_id.index, answer: response.data.0 }),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                Err(WriteError::NotLeader { leader: forward.leader_id })
            }
            Ok(Err(_)) => Err(WriteError::Unknown),
            // The responder was dropped, since the log has stopped.
            Err(_) => Err(match &self.writer.consensus.metrics().borrow_watched().running_state {
                Err(fatal) => WriteError::stopped(fatal),
                Ok(()) => WriteError::Stopped("it is closing".to_string()),
            }),
        }
    }
}
