//! Raft for one replica, without I/O, tasks or a clock. Only this folder names raft-rs, which sees terms and indexes, and never a payload.
//!
//! The owner passes in requests, responses and finished writes, and takes out [`Write`]s and [`Action`]s.
//!
//! **A response must wait** until [`Replica::is_durable`] accepts the [`Replica::write_barrier`] that followed its request.
//!
//! **Numbering.** Our logs begin with term 0 and index 0, which raft-rs reserves, so it sees both plus one. Its indexes are thus
//! our *ends*: the index after an entry.

mod election;
mod following;
mod leading;
mod log_tail;
#[cfg(test)]
mod model;
mod reconfiguration;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use lsfs_raft::Vote;
use raft::{Config, INVALID_ID, NO_LIMIT, Raft, StateRole};
use tokio::time::Instant;

use super::entry::{Entry, LogId, NOBODY};
use super::planted::Bug;
use super::transport::messages::{AppendRequest, TransferRequest, VoteRequest};
use super::transport::request_kind::RequestKind;
pub(crate) use log_tail::{BATCH_BYTES, LogTail};
pub(crate) use writes::Write;
use writes::WriteQueue;

/// Appends that may be in flight to one follower.
const IN_FLIGHT: usize = 8;

/// Responses name neither term nor request, so the owner hands this back with each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId {
    pub(crate) to: u64,
    pub(crate) kind: RequestKind,
    term: u64,
    /// It grows with each request of the replica.
    number: u64,
}

/// What the owner must do for a peer. It reports the outcome of each but a transfer, also a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Append(AppendRequest),
    Vote(VoteRequest),
    Transfer(TransferRequest),
    /// Read the first of these entries from the disk, for [`Replica::on_entries_read`].
    Read(Range<u64>),
    /// Send the current snapshot as this leader.
    Snapshot(Vote),
}

/// What a candidate or leader knows of another member, beside raft-rs's `Progress`.
#[derive(Default)]
struct Peer {
    /// Responses to requests with lower numbers say nothing about the progress.
    stream_start: u64,
    /// The last request that the peer has answered in this term, and when that was sent.
    acked: Option<(u64, Instant)>,
    /// The lowest end that the peer lacks, while the leader searches for the last shared entry.
    conflict: Option<u64>,
    /// A request has failed. Only heartbeats are sent until one succeeds.
    is_unreachable: bool,
    is_reading: bool,
    /// The heartbeat in flight. With only one, a leader that hears nothing stops delaying the next election.
    heartbeat: Option<u64>,
    wants_heartbeat: bool,
    /// The commit index that was last sent.
    commit_sent: u64,
}

pub(crate) struct Replica {
    raft: Raft<LogTail>,
    /// A term never has a free vote. That of a known leader is committed.
    vote: Vote,
    writes: WriteQueue,
    /// No request leaves before this write of the vote is durable.
    vote_write: u64,
    actions: Vec<(RequestId, Action)>,
    next_request: u64,
    /// Empty in a follower.
    peers: BTreeMap<u64, Peer>,
    /// Who has granted the pre-vote that is under way. raft-rs's own pre-vote would abandon an election whose votes are only late.
    pre_votes: Option<BTreeSet<u64>>,
    /// The transfer that this leader has begun, or whose target this follower is.
    transfer: Option<TransferRequest>,
}

impl Replica {
    /// A follower whose log and vote are durable. What `log` has applied counts as committed.
    pub(crate) fn new(node: u64, vote: Vote, log: LogTail) -> Replica {
        assert!(log.last_id().is_none_or(|last| last.term <= vote.term), "an entry is newer than the vote");
        let config = Config {
            skip_bcast_commit: true,
            max_inflight_msgs: IN_FLIGHT,
            // `LogTail` bounds a message, since only it knows the payloads.
            max_size_per_msg: NO_LIMIT,
            ..Config::new(raft_id(node))
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raft = Raft::new(&config, log, &logger).expect("the settings are valid");
        raft.raft_log.committed = raft.store().applied();
        // A leader never resumes its term: it may have sent entries that it has lost.
        let vote = Vote { is_committed: vote.is_committed && vote.candidate != node, ..vote };
        let mut replica = Replica {
            raft,
            vote,
            writes: WriteQueue::default(),
            vote_write: 0,
            actions: Vec::new(),
            next_request: 0,
            peers: BTreeMap::new(),
            pre_votes: None,
            transfer: None,
        };
        replica.become_follower(vote);
        replica.track_members();
        replica
    }

    pub(crate) fn node(&self) -> u64 {
        if self.raft.id == raft_id(NOBODY) { NOBODY } else { self.raft.id }
    }

    pub(crate) fn vote(&self) -> Vote {
        self.vote
    }

    pub(crate) fn term(&self) -> u64 {
        self.vote.term
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.state == StateRole::Leader
    }

    /// The leader of the current term, if it is known.
    pub(crate) fn leader(&self) -> Option<u64> {
        let is_known = self.vote.is_committed && (self.vote.candidate != self.node() || self.is_leader());
        is_known.then_some(self.vote.candidate)
    }

    pub(crate) fn log(&self) -> &LogTail {
        self.raft.store()
    }

    pub(crate) fn log_mut(&mut self) -> &mut LogTail {
        self.raft.mut_store()
    }

    /// The end of the committed entries.
    pub(crate) fn committed(&self) -> u64 {
        self.raft.raft_log.committed
    }

    /// The entries to apply next. They are committed and can be read from the log, but need not be durable on this node.
    pub(crate) fn applicable(&self) -> Range<u64> {
        let log = self.log();
        let awaits_snapshot = log.applied() < log.start();
        log.applied()..if awaits_snapshot { 0 } else { self.committed().min(log.readable()) }
    }

    /// Whether this leader has applied an entry of its term, and so all that earlier leaders have committed.
    pub(crate) fn is_established(&self) -> bool {
        self.is_leader()
            && self.log().id_before(self.log().applied()).is_some_and(|id| id.term == self.term())
    }

    /// The actions that are due, in their order.
    pub(crate) fn take_actions(&mut self) -> Vec<(RequestId, Action)> {
        if self.is_durable(self.vote_write) { std::mem::take(&mut self.actions) } else { Vec::new() }
    }

    /// The next write that may begin, with its number.
    pub(crate) fn take_write(&mut self) -> Option<(u64, Write)> {
        self.writes.take()
    }

    /// The number of the last write so far.
    pub(crate) fn write_barrier(&self) -> u64 {
        self.writes.last()
    }

    pub(crate) fn is_durable(&self, write: u64) -> bool {
        write <= self.writes.durable() || Bug::RespondsBeforeSync.is_planted()
    }

    /// Notes that the entries of a write and of all earlier ones can be read from the log.
    pub(crate) fn on_readable(&mut self, write: u64) {
        if let Some(end) = self.writes.log_end_after(write) {
            self.log_mut().set_readable(end);
        }
    }

    /// Notes that a write and all earlier ones are durable.
    pub(crate) fn on_durable(&mut self, write: u64) {
        let Some(end) = self.writes.log_end_after(write) else { return };
        self.writes.complete(write);
        self.log_mut().set_readable(end);
        if let Some(last) = self.log().id_before(end) {
            self.raft.on_persist_entries(end, last.term + 1);
        }
        self.campaign_if_transferred();
    }

    /// Drops the applied entries up to `last`, which a durable snapshot covers.
    pub(crate) fn purge(&mut self, last: LogId) {
        assert!(last.index < self.committed(), "{last:?} is purged, but not committed");
        self.log_mut().purge(last);
        self.queue(Write::Purge(last));
    }

    fn queue(&mut self, write: Write) {
        self.writes.push(write, self.raft.store().end());
    }

    /// Takes over the entries that raft-rs has just appended, with their payloads.
    fn store(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let mut reconfigures = false;
        for entry in entries {
            reconfigures |= entry.kind == lsfs_raft::EntryKind::Configuration;
            self.writes.push_entry(entry.clone());
            self.log_mut().push(entry);
        }
        let last = self.log().last_id().expect("entries were appended");
        self.raft.raft_log.stable_entries(last.index + 1, last.term + 1);
        self.raft.raft_log.unstable.entries.shrink_to(4);
        if reconfigures {
            self.track_members();
        }
    }

    fn set_vote(&mut self, vote: Vote) {
        assert!(vote.term >= self.vote.term, "the term falls from {} to {}", self.vote.term, vote.term);
        assert_eq!(self.raft.term, vote.term + 1);
        (self.pre_votes, self.transfer) = (None, None);
        if std::mem::replace(&mut self.vote, vote) != vote {
            self.queue(Write::Vote(vote));
            self.vote_write = self.writes.last();
        }
    }

    fn become_follower(&mut self, vote: Vote) {
        self.raft.become_follower(vote.term + 1, INVALID_ID);
        self.raft.vote =
            if Bug::FreesVoteForNobody.is_planted() { vote.candidate } else { raft_id(vote.candidate) };
        self.peers.clear();
        self.actions.clear();
        self.set_vote(vote);
    }

    fn request(&mut self, to: u64, kind: RequestKind, action: Action) -> u64 {
        let number = self.next_request;
        self.next_request += 1;
        self.actions.push((RequestId { to, kind, term: self.term(), number }, action));
        number
    }
}

/// To raft-rs, a vote for node 0 is still free.
fn raft_id(node: u64) -> u64 {
    if node == NOBODY { u64::MAX } else { node }
}
