//! Waits for the outcome of a proposal.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::consensus::{Command, Consensus, Outcome};
use super::deadline::deadline_after;
use super::liveness::lease::HEARD_WITHIN;
use super::replica::Replica;
use super::state::machine::State;
use super::written::{WriteError, Written};

/// A command waits at least this long for nodes that cannot be reached.
const QUORUM_TIME: Duration = Duration::from_secs(3);
/// After that, its writer looks this often whether they still answer.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A command on its way. It was put in after those before it.
pub struct Writing<S: State> {
    consensus: Arc<Consensus>,
    outcome: Outcome,
    term: u64,
    deadline: Instant,
    /// So many members must have it, even if fewer commit it.
    copies: usize,
    state: PhantomData<fn() -> S>,
}

impl<S: State> Writing<S> {
    pub(super) fn begin(consensus: &Arc<Consensus>, term: u64, command: Command) -> Result<Self, WriteError> {
        let deadline = deadline_after(QUORUM_TIME);
        let outcome = consensus.propose(term, command, deadline)?;
        Ok(Writing {
            consensus: Arc::clone(consensus),
            outcome,
            term,
            deadline,
            copies: 0,
            state: PhantomData,
        })
    }

    /// Writes a command that has its final bytes, if this node leads.
    pub(super) async fn write(consensus: &Arc<Consensus>, command: Bytes) -> Result<Written, WriteError> {
        Self::begin(consensus, consensus.leading_term()?, Command::Final(command))?.written().await
    }

    /// Returns the answer of the state when the command is durable and applied.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub async fn answer(self) -> Result<Bytes, WriteError> {
        Ok(self.written().await?.answer)
    }

    /// Lets the answer wait until so many members have the command.
    #[doc(hidden)]
    pub fn with_copies(self, copies: usize) -> Writing<S> {
        Writing { copies, ..self }
    }

    pub(super) async fn written(mut self) -> Result<Written, WriteError> {
        let written = self.committed().await?;
        if self.copies <= 1 {
            return Ok(written);
        }
        let has_copies = |replica: &Replica| {
            let nodes = replica.members().nodes.iter();
            nodes.filter(|node| replica.matched(**node) > Some(written.index)).count() >= self.copies
        };
        match Box::pin(timeout_at(self.deadline, self.consensus.wait_as_leader(self.term, has_copies))).await
        {
            Ok(Ok(())) => Ok(written),
            _ => Err(WriteError::Unknown),
        }
    }

    async fn committed(&mut self) -> Result<Written, WriteError> {
        let (consensus, mut look_at) = (&self.consensus, self.deadline);
        loop {
            if let Ok(outcome) = timeout_at(look_at + LOOK_EVERY, &mut self.outcome).await {
                return outcome.map_err(|_| consensus.stop_reason())?;
            }
            consensus.check()?;
            if !consensus.read(|replica| consensus.gate.liveness.is_heard_within(replica, HEARD_WITHIN)) {
                // The others may have another leader by now.
                return Err(WriteError::Unknown);
            }
            look_at = Instant::now();
        }
    }
}
