//! Hands a replica the requests of its peers, if the gate lets them pass. A request that it does not gets no response.

use std::io;

use bytes::Bytes;
use lsfs_raft::{SnapshotWriter, Vote};

use super::Consensus;
use crate::cluster::Reply;
use crate::raft::replica::Replica;
use crate::raft::state::snapshot::configuration_of;
use crate::raft::transport::messages::{AppendRequest, TRANSFER_RESPONSE, TransferRequest, VoteRequest};
use crate::raft::transport::request_kind::RequestKind;
use crate::raft::transport::wire::Message;

impl Consensus {
    pub(crate) fn take_append(&self, request: AppendRequest, reply: Reply) {
        if self.gate.may_append(&request) {
            self.respond(reply, |replica| replica.on_append(request).encode());
        }
    }

    pub(crate) fn take_vote(&self, kind: RequestKind, request: VoteRequest, reply: Reply) {
        if !self.gate.may_vote_for(&request) {
            return;
        }
        self.respond(reply, |replica| {
            let candidate = request.vote.candidate;
            let response = if !request.is_transfer && self.has_leader(replica, candidate) {
                if replica.takes_proposals() {
                    // The candidate may have just opened its log.
                    replica.heartbeat(|node| node == candidate);
                }
                replica.vote_response(false)
            } else if kind == RequestKind::PreVote {
                let can_win = request.last >= replica.log().last_id();
                self.gate.liveness.alert(|notes| notes.candidate_can_win = Some(can_win));
                replica.on_pre_vote(request)
            } else {
                replica.on_vote(request)
            };
            response.encode()
        });
    }

    pub(crate) fn take_transfer(&self, request: TransferRequest, reply: Reply) {
        if self.gate.may_stand() && self.step(|replica| replica.on_transfer(request)).is_ok() {
            reply.send(Bytes::from_static(TRANSFER_RESPONSE));
        }
    }

    /// Installs a snapshot that has arrived whole, if the replica needs it, and returns the replica's vote. Calls must not overlap.
    pub(crate) async fn take_snapshot(
        &self,
        leader: Vote,
        received: Box<SnapshotWriter>,
    ) -> io::Result<Vote> {
        let configuration = configuration_of(received.meta())?;
        let last = received.meta().last.ok_or_else(|| io::Error::other("the snapshot covers no entry"))?;
        let mut received = Some(received);
        let stepped = self.update(|core| {
            if core.replica.on_snapshot(leader, last.into(), configuration) {
                core.received = received.take();
                core.proposals.fail_all();
            }
            core.replica.vote()
        });
        self.sync().await.and(stepped).map_err(io::Error::other)
    }

    /// Steps the replica, and holds its response until all that it has accepted so far is durable.
    fn respond(&self, reply: Reply, step: impl FnOnce(&mut Replica) -> Bytes) {
        let _stopped = self.update(|core| {
            let response = step(&mut core.replica);
            core.proposals.fail_truncated(&core.replica);
            core.responses.push_back((core.replica.write_barrier(), reply, response));
        });
    }

    /// Whether a leader other than `candidate` is still heard, so that an election would only disturb it.
    fn has_leader(&self, replica: &Replica, candidate: u64) -> bool {
        let liveness = &self.gate.liveness;
        if replica.is_leader() {
            return liveness.has_lease(replica);
        }
        // Less patient than with its own candidacy: the candidate may have noticed the silence first.
        let leader =
            self.gate.leader_after(replica.term().saturating_sub(1)).filter(|leader| leader.0 != candidate);
        let patience = leader.and_then(|leader| liveness.patience_with(leader));
        patience.is_some_and(|patience| patience.since.elapsed() < patience.time * 2 / 3)
    }
}
