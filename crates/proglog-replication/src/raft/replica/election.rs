//! Pre-votes, votes and leadership transfers.

use bytes::Bytes;
use lsfs_raft::{EntryKind, Vote};
use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_ELECTION, StateRole};
use tokio::time::Instant;

use super::{Action, Replica, RequestId, raft_id};
use crate::raft::entry::{Entry, NOBODY, index_after, log_id};
use crate::raft::transport::messages::{TransferRequest, VoteRequest, VoteResponse};
use crate::raft::transport::request_kind::RequestKind;

impl Replica {
    /// Asks the voters whether they would elect this replica, and campaigns if so.
    pub(crate) fn pre_campaign(&mut self) {
        if self.can_campaign() {
            self.pre_votes = Some(Default::default());
            self.request_votes(RequestKind::PreVote, self.term() + 1, false);
            self.count_pre_vote(self.node());
        }
    }

    /// Gives up the vote of `term`, unless this replica has reached that term.
    pub(crate) fn abstain(&mut self, term: u64) {
        self.adopt(Vote { term, candidate: NOBODY, is_committed: false });
    }

    pub(crate) fn vote_response(&self, is_granted: bool) -> VoteResponse {
        VoteResponse { vote: self.vote, last: self.log().last_id(), is_granted }
    }

    pub(crate) fn on_pre_vote(&self, request: VoteRequest) -> VoteResponse {
        let is_free = request.vote.term > self.term() || request.vote == self.vote;
        self.vote_response(is_free && request.last >= self.log().last_id())
    }

    pub(crate) fn on_vote(&mut self, request: VoteRequest) -> VoteResponse {
        let vote = Vote { is_committed: false, ..request.vote };
        // raft-rs would take the term of a candidate that it refuses, which costs a sync and deposes a leader.
        if request.last < self.log().last_id() || vote.candidate == self.node() {
            return self.vote_response(false);
        }
        self.step(Message {
            index: index_after(request.last),
            log_term: request.last.map_or(0, |last| last.term + 1),
            ..message(MessageType::MsgRequestVote, vote.candidate, vote.term)
        });
        let is_granted = std::mem::take(&mut self.raft.msgs).iter().any(|response| !response.reject);
        if is_granted && (vote.term, vote.candidate) != (self.vote.term, self.vote.candidate) {
            self.become_follower(vote);
        }
        assert_eq!(self.raft.term, self.term() + 1, "a term has begun without a vote");
        self.vote_response(is_granted)
    }

    pub(crate) fn on_vote_response(&mut self, id: RequestId, sent_at: Instant, response: VoteResponse) {
        if !response.is_granted {
            return self.adopt(response.vote);
        }
        if id.term != self.term() {
            return;
        }
        if id.kind == RequestKind::PreVote {
            return self.count_pre_vote(id.to);
        }
        self.note_ack(id, sent_at);
        if self.raft.state == StateRole::Candidate {
            self.step(message(MessageType::MsgRequestVoteResponse, id.to, id.term));
            self.lead_if_elected();
        }
    }

    /// Tells a voter to campaign. The leader takes no proposals from now on, unless the transfer is aborted.
    pub(crate) fn transfer_to(&mut self, target: u64) {
        if self.is_leader() {
            let request = TransferRequest { leader: self.vote, target, last: self.log().last_id() };
            self.transfer = Some(request);
            self.request(target, RequestKind::Transfer, Action::Transfer(request));
        }
    }

    /// The node to which this leader is transferring its leadership.
    pub(crate) fn transferee(&self) -> Option<u64> {
        self.transfer.filter(|_| self.is_leader()).map(|transfer| transfer.target)
    }

    pub(crate) fn abort_transfer(&mut self) {
        self.transfer = None;
    }

    pub(crate) fn on_transfer(&mut self, request: TransferRequest) {
        if request.leader == self.vote && request.target == self.node() && !self.is_leader() {
            self.transfer = Some(request);
            self.campaign_if_transferred();
        }
    }

    /// The request may overtake the entry that it names. An entry after that one shows that the leader has resumed.
    pub(super) fn campaign_if_transferred(&mut self) {
        if self.transfer.is_some_and(|transfer| transfer.last == self.log().last_id()) && self.can_campaign()
        {
            self.campaign(true);
        }
    }

    /// Moves on to the term of a peer's vote, if that is later.
    pub(super) fn adopt(&mut self, vote: Vote) {
        if vote.term > self.term() {
            let candidate = if vote.candidate == self.node() { NOBODY } else { vote.candidate };
            self.become_follower(Vote { term: vote.term, candidate, is_committed: false });
        }
    }

    /// A voter that an uncommitted entry removes may campaign: the others may need its vote, and lack that entry.
    /// raft-rs panics if a candidate wins with entries that are not durable.
    fn can_campaign(&self) -> bool {
        !self.is_leader()
            && self.log().configurations().iter().any(|logged| logged.members.is_voter(self.node()))
            && self.writes.durable() == self.writes.last()
    }

    fn count_pre_vote(&mut self, voter: u64) {
        let Some(granted) = &mut self.pre_votes else { return };
        granted.insert(voter);
        let members = &self.raft.store().configuration().members;
        if members.is_quorum(|node| granted.contains(&node)) && self.can_campaign() {
            self.campaign(false);
        }
    }

    fn campaign(&mut self, is_transfer: bool) {
        self.raft.campaign(CAMPAIGN_ELECTION);
        self.raft.msgs.retain(|message| message.msg_type != MessageType::MsgRequestVote);
        self.set_vote(Vote { term: self.term() + 1, candidate: self.node(), is_committed: false });
        self.peers.clear();
        self.track_peers();
        self.request_votes(RequestKind::Vote, self.term(), is_transfer);
        self.lead_if_elected();
    }

    fn request_votes(&mut self, kind: RequestKind, term: u64, is_transfer: bool) {
        let vote = Vote { term, candidate: self.node(), is_committed: false };
        let request = VoteRequest { vote, last: self.log().last_id(), is_transfer };
        for voter in Vec::from_iter(self.members().voters().filter(|voter| *voter != vote.candidate)) {
            self.request(voter, kind, Action::Vote(request));
        }
    }

    fn lead_if_elected(&mut self) {
        if self.is_leader() {
            // raft-rs would broadcast each commit until it hears that this index is applied.
            self.raft.pending_conf_index = 0;
            self.set_vote(Vote { is_committed: true, ..self.vote });
            let id = log_id(self.term(), self.log().end());
            self.store([Entry { id, kind: EntryKind::TermStart, data: Bytes::new() }]);
            self.translate_appends();
        }
    }

    pub(super) fn step(&mut self, message: Message) {
        self.raft.step(message).expect("raft-rs refuses only proposals");
    }
}

pub(super) fn message(msg_type: MessageType, from: u64, term: u64) -> Message {
    Message { msg_type, from: raft_id(from), term: term + 1, ..Message::default() }
}
