//! Commands from their proposal until they are applied.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Consensus, Core};
use crate::raft::entry::{LogId, Sequencer};
use crate::raft::replica::Replica;
use crate::raft::written::{WriteError, Written};

/// Its sender is dropped if the replica stops.
pub(crate) type Outcome = oneshot::Receiver<Result<Written, WriteError>>;
pub(super) type Proposer = oneshot::Sender<Result<Written, WriteError>>;

pub(crate) enum Command {
    Final(Bytes),
    /// It gets its final bytes once its entry is certain.
    Sequenced(BytesMut, Arc<dyn Sequencer>),
}

struct Proposal {
    command: Command,
    term: u64,
    /// Until then, it waits for a leader that has lost contact with its quorum.
    deadline: Instant,
    proposer: Proposer,
}

#[derive(Default)]
pub(super) struct Proposals {
    waiting: VecDeque<Proposal>,
    /// In the order of the log. They outlive their term, since the next leader may commit them.
    appended: VecDeque<(LogId, Proposer)>,
}

impl Proposals {
    pub(super) fn await_entry(&mut self, id: LogId) -> Outcome {
        let (proposer, outcome) = oneshot::channel();
        self.appended.push_back((id, proposer));
        outcome
    }

    /// The proposer of the entry that is applied next, if it is on this node.
    pub(super) fn take(&mut self, id: LogId) -> Option<Proposer> {
        self.appended.front().filter(|(first, _)| *first == id)?;
        self.appended.pop_front().map(|(_, proposer)| proposer)
    }

    /// Fails the proposals whose entries were truncated. Another node may still commit them.
    pub(super) fn fail_truncated(&mut self, replica: &Replica) {
        self.fail_from(
            self.appended.partition_point(|(id, _)| replica.log().id_before(id.index + 1) == Some(*id)),
        );
    }

    /// Fails all that have entries, since a snapshot replaces those.
    pub(super) fn fail_all(&mut self) {
        self.fail_from(0);
    }

    fn fail_from(&mut self, position: usize) {
        for (_, proposer) in self.appended.drain(position..) {
            let _gave_up = proposer.send(Err(WriteError::Unknown));
        }
    }
}

/// The error for a request that this replica does not take as the leader.
pub(super) fn not_leader(replica: &Replica) -> WriteError {
    WriteError::NotLeader {
        leader: replica.transferee().or(replica.leader()).filter(|node| *node != replica.node()),
    }
}

impl Consensus {
    /// Queues a command after those before it. It is appended only in `term`.
    pub(crate) fn propose(
        &self,
        term: u64,
        command: Command,
        deadline: Instant,
    ) -> Result<Outcome, WriteError> {
        let (proposer, outcome) = oneshot::channel();
        self.update(|core| core.proposals.waiting.push_back(Proposal { command, term, deadline, proposer }))?;
        Ok(outcome)
    }

    /// Appends or refuses the waiting commands. While most followers are silent, their entries would stay in doubt, so they keep
    /// waiting. Returns the first deadline of those.
    pub(super) fn append_proposals(&self, core: &mut Core, now: Instant) -> Option<Instant> {
        let Core { replica, proposals: Proposals { waiting, appended }, .. } = core;
        let has_lease = !waiting.is_empty() && self.gate.liveness.has_lease(replica);
        for _ in 0..waiting.len() {
            let proposal = waiting.pop_front()?;
            let leads = replica.takes_proposals() && replica.term() == proposal.term;
            if leads && has_lease {
                let bytes = match proposal.command {
                    Command::Final(bytes) => bytes,
                    Command::Sequenced(proposed, sequencer) => sequencer.place(proposed),
                };
                appended.push_back((replica.propose(bytes), proposal.proposer));
            } else if leads && now < proposal.deadline {
                waiting.push_back(proposal);
            } else {
                let _gave_up = proposal.proposer.send(Err(not_leader(replica)));
            }
        }
        waiting.iter().map(|proposal| proposal.deadline).min()
    }
}
