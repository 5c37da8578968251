//! A leader appends proposals, and replicates its log. In raft-rs's `Progress`, `matched` and `next_idx - 1` are ends.

use bytes::Bytes;
use lsfs_raft::{EntryKind, Vote};
use raft::eraftpb::{self, Message, MessageType};
use raft::{Progress, ProgressState};
use tokio::time::Instant;

use super::election::message;
use super::{Action, Peer, Replica, RequestId, raft_id};
use crate::raft::entry::{Entry, LogId, index_after, log_id};
use crate::raft::transport::messages::{AppendRequest, AppendResponse};
use crate::raft::transport::request_kind::RequestKind;

/// All requests from some moment on. Once a quorum has answered one, no other node was the leader at that moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeartbeatRound(u64);

impl Replica {
    pub(crate) fn takes_proposals(&self) -> bool {
        self.is_leader() && self.transfer.is_none()
    }

    /// Appends a command. The next [`Replica::replicate`] sends it.
    pub(crate) fn propose(&mut self, command: Bytes) -> LogId {
        self.append(EntryKind::Command, command)
    }

    pub(super) fn append(&mut self, kind: EntryKind, data: Bytes) -> LogId {
        assert!(self.takes_proposals());
        let id = log_id(self.term(), self.log().end());
        let is_appended = self.raft.append_entry(&mut [eraftpb::Entry::default()]);
        assert!(is_appended, "uncommitted entries have no limit in raft-rs");
        self.store([Entry { id, kind, data }]);
        id
    }

    /// The end of the entries that a member has durably, if this leader knows of any.
    pub(crate) fn matched(&self, node: u64) -> Option<u64> {
        let progress = self.raft.prs().get(raft_id(node)).filter(|_| self.is_leader())?;
        (progress.matched > 0).then_some(progress.matched)
    }

    /// When the last request of this term was sent that a member has answered.
    pub(crate) fn acked_at(&self, node: u64) -> Option<Instant> {
        self.peers.get(&node)?.acked.map(|(_, sent_at)| sent_at)
    }

    /// Whether replication to a member is paused until it answers a heartbeat.
    pub(crate) fn is_unreachable(&self, node: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_unreachable)
    }

    /// Has the next [`Replica::replicate`] send heartbeats to the members that `wanted` accepts.
    pub(crate) fn heartbeat(&mut self, wanted: impl Fn(u64) -> bool) -> HeartbeatRound {
        self.peers.iter_mut().for_each(|(node, peer)| peer.wants_heartbeat |= wanted(*node));
        HeartbeatRound(self.next_request)
    }

    pub(crate) fn has_acked(&self, node: u64, round: HeartbeatRound) -> bool {
        let acked = self.peers.get(&node).and_then(|peer| peer.acked);
        node == self.node() || acked.is_some_and(|(number, _)| number >= round.0)
    }

    /// Sends each follower what it lacks, as far as flow control allows, and the heartbeats that are wanted.
    pub(crate) fn replicate(&mut self) {
        self.for_each_follower(|replica, node| {
            while replica.replicate_to(node) {}
            let (peer, progress) = replica.follower(node);
            if peer.heartbeat.is_none() && std::mem::take(&mut peer.wants_heartbeat) {
                let matched = progress.matched;
                let number = replica.send_append(node, RequestKind::Heartbeat, matched, Vec::new());
                replica.follower(node).0.heartbeat = Some(number);
            }
        });
    }

    /// The followers that were sent entries, and not that those are committed.
    pub(crate) fn lacking_commit(&self) -> impl Iterator<Item = u64> {
        self.peers.keys().copied().filter(|node| self.lacks_commit(*node))
    }

    /// Sends the commit index to the followers that lack it. Otherwise it travels with the next entries.
    pub(crate) fn send_commit(&mut self) {
        self.for_each_follower(|replica, node| {
            if replica.lacks_commit(node) {
                let sent = replica.follower(node).1.next_idx - 1;
                replica.send_append(node, replica.append_kind(node), sent, Vec::new());
            }
        });
    }

    /// Whether the outcome of an action still matters for the follower's progress.
    pub(crate) fn is_current(&self, id: RequestId) -> bool {
        self.is_leader() && self.peers.get(&id.to).is_some_and(|peer| id.number >= peer.stream_start)
    }

    /// `response` is `None` if the request has failed.
    pub(crate) fn on_append_response(
        &mut self,
        id: RequestId,
        sent_at: Instant,
        response: Option<AppendResponse>,
    ) {
        let is_heartbeat = id.kind == RequestKind::Heartbeat;
        if let Some(peer) = self.peers.get_mut(&id.to) {
            peer.heartbeat.take_if(|number| *number == id.number);
        }
        match response {
            Some(AppendResponse::HigherVote(vote)) => return self.on_refusal(id, vote),
            Some(AppendResponse::Matched(last)) if index_after(last) > self.log().end() => {
                return self.on_failure(id);
            }
            Some(_) => self.note_ack(id, sent_at),
            None => return self.on_failure(id),
        }
        if !self.is_current(id) {
            return;
        }
        if is_heartbeat && self.is_unreachable(id.to) {
            let (peer, progress) = self.follower(id.to);
            peer.is_unreachable = false;
            progress.resume();
        }
        match response {
            Some(AppendResponse::Matched(last)) if !is_heartbeat => self.on_match(id.to, index_after(last)),
            Some(AppendResponse::Conflict(prev)) => {
                let (peer, progress) = self.restart_stream(id.to);
                peer.conflict = Some(prev.index + 1);
                if prev.index < progress.matched {
                    // The follower has lost entries that it had acknowledged. raft-rs never lowers this itself.
                    progress.matched = 0;
                }
            }
            _ => {}
        }
    }

    /// Takes the result of an [`Action::Read`]. It is empty if the entries were purged meanwhile.
    pub(crate) fn on_entries_read(&mut self, id: RequestId, entries: Vec<Entry>) {
        if self.is_current(id) {
            self.follower(id.to).0.is_reading = false;
            self.log_mut().lent = entries.into();
            self.raft.send_append(id.to);
            self.translate_appends();
            self.log_mut().lent = Default::default();
        }
    }

    /// Takes the result of an [`Action::Snapshot`]: its last entry and the follower's vote, or `None` if it has failed.
    pub(crate) fn on_snapshot_response(&mut self, id: RequestId, response: Option<(LogId, Vote)>) {
        match response {
            Some((_, vote)) if vote != self.vote => self.on_refusal(id, vote),
            Some((last, _)) if self.is_current(id) && self.matched(id.to) <= Some(last.index) => {
                self.restart_stream(id.to).1.maybe_update(last.index + 1);
            }
            _ => self.on_failure(id),
        }
    }

    pub(super) fn note_ack(&mut self, id: RequestId, sent_at: Instant) {
        if let Some(peer) = self.peers.get_mut(&id.to).filter(|_| id.term == self.vote.term) {
            peer.acked = peer.acked.max(Some((id.number, sent_at)));
        }
    }

    /// Turns the messages of raft-rs into requests. Its empty appends would only repeat the commit index.
    pub(super) fn translate_appends(&mut self) {
        // The list keeps its memory, which is slow to allocate.
        self.raft.msgs.reverse();
        while let Some(Message { msg_type, to, index: prev, entries, .. }) = self.raft.msgs.pop() {
            assert_eq!(msg_type, MessageType::MsgAppend);
            if let Some(last) = entries.last() {
                let cached =
                    self.log().cached(prev..last.index, usize::MAX).expect("raft-rs has just got them");
                self.send_append(to, self.append_kind(to), prev, cached.cloned().collect());
            }
        }
    }

    /// Returns whether more may be sent at once.
    fn replicate_to(&mut self, node: u64) -> bool {
        let (start, cache_start, end) = (self.log().start(), self.log().cache_start(), self.log().end());
        let (peer, progress) = self.follower(node);
        if progress.is_paused() || peer.is_reading {
            return false;
        }
        if let Some(conflict) = peer.conflict {
            if let Some(probe) = next_probe(progress.matched, conflict, start, end) {
                progress.pause();
                self.send_append(node, RequestKind::AppendAnew, probe, Vec::new());
                return false;
            }
            peer.conflict = None;
            progress.become_probe();
        }
        let next = progress.next_idx - 1;
        if next < start {
            self.restart_stream(node).1.become_snapshot(start);
            self.request(node, RequestKind::Snapshot, Action::Snapshot(self.vote));
        } else if next < cache_start {
            peer.is_reading = true;
            self.request(node, RequestKind::Append, Action::Read(next..cache_start));
        } else if next < end {
            self.raft.send_append(node);
            assert!(!self.raft.msgs.is_empty(), "raft-rs does not send the cached entry {next}");
            self.translate_appends();
            return true;
        }
        false
    }

    fn on_match(&mut self, node: u64, end: u64) {
        let (peer, progress) = self.follower(node);
        if peer.conflict.is_some() {
            progress.matched = progress.matched.max(end);
            progress.resume();
            self.raft.maybe_commit();
        } else {
            self.step(Message { index: end, ..message(MessageType::MsgAppendResponse, node, self.term()) });
            self.translate_appends();
        }
    }

    fn on_refusal(&mut self, id: RequestId, vote: Vote) {
        if self.is_leader() && vote.term == self.term() && vote.is_committed && vote != self.vote {
            // The term has two leaders, since a voter has forgotten its vote. Only a new term unites their followers.
            self.become_follower(self.vote);
        }
        self.adopt(vote);
        self.on_failure(id);
    }

    fn on_failure(&mut self, id: RequestId) {
        if self.is_current(id) {
            let (peer, progress) = self.restart_stream(id.to);
            // A new connection has no stream yet, so the first failure of one is repeated at once.
            if id.kind != RequestKind::Append {
                peer.is_unreachable = true;
                progress.pause();
            }
        }
    }

    /// Voids the requests in flight to a follower, and probes again.
    fn restart_stream(&mut self, node: u64) -> (&mut Peer, &mut Progress) {
        let stream_start = self.next_request;
        let (peer, progress) = self.follower(node);
        (peer.stream_start, peer.is_reading, peer.commit_sent) = (stream_start, false, 0);
        // A probe that has failed is repeated where it was. `matched` may still be 0.
        if progress.state != ProgressState::Probe {
            progress.snapshot_failure();
            progress.become_probe();
        }
        progress.resume();
        (peer, progress)
    }

    fn lacks_commit(&self, node: u64) -> bool {
        let (peer, progress) = (&self.peers[&node], self.raft.prs().get(node).expect("each peer is tracked"));
        let sent = progress.next_idx - 1;
        let is_idle = progress.matched == self.log().end() && !progress.is_paused();
        self.is_leader()
            && (progress.state == ProgressState::Replicate || is_idle)
            && sent >= self.log().start()
            && peer.commit_sent < sent.min(self.committed())
    }

    /// A released follower drops all appends after one that it has refused, until one begins a new stream.
    fn append_kind(&self, node: u64) -> RequestKind {
        match self.raft.prs().get(node).map(|progress| progress.state) {
            Some(ProgressState::Replicate) => RequestKind::Append,
            _ => RequestKind::AppendAnew,
        }
    }

    /// Sends the entries that follow the end `prev`. Returns the number of the request.
    fn send_append(&mut self, node: u64, kind: RequestKind, prev: u64, entries: Vec<Entry>) -> u64 {
        let commit = self.committed().min(prev + entries.len() as u64);
        let peer = self.follower(node).0;
        peer.commit_sent = peer.commit_sent.max(commit);
        let (prev, commit) = (self.log().id_before(prev), self.log().id_before(commit));
        self.request(node, kind, Action::Append(AppendRequest { leader: self.vote, prev, commit, entries }))
    }

    fn follower(&mut self, node: u64) -> (&mut Peer, &mut Progress) {
        self.peers.get_mut(&node).zip(self.raft.mut_prs().get_mut(node)).expect("each peer is tracked")
    }

    fn for_each_follower(&mut self, visit: impl Fn(&mut Replica, u64)) {
        let mut next = self.peers.keys().next().copied().filter(|_| self.is_leader());
        while let Some(node) = next {
            visit(self, node);
            next = self.peers.range(node..).nth(1).map(|(node, _)| *node);
        }
    }
}

/// The next end to compare with a follower that has `matched` and lacks `conflict`, or `None` if the log has none between them.
/// A conflict carries no hint, so the distance from the log's end doubles until a probe matches, and then the rest is bisected.
fn next_probe(matched: u64, conflict: u64, log_start: u64, log_end: u64) -> Option<u64> {
    let conflict = conflict.min(log_end);
    let doubled = conflict.saturating_sub((log_end - conflict).max(1));
    Some(doubled.max(matched.midpoint(conflict)).max(log_start))
        .filter(|probe| matched < *probe && *probe < conflict)
}
