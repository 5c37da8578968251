//! A follower takes entries and snapshots.

use lsfs_raft::Vote;
use raft::eraftpb::Snapshot;

use super::Replica;
use super::log_tail::raft_entry;
use super::writes::Write;
use crate::raft::entry::{LogId, LoggedConfiguration, index_after};
use crate::raft::transport::messages::{AppendRequest, AppendResponse};

impl Replica {
    /// Also takes heartbeats, whose `prev` shows whether this log has lost its end.
    pub(crate) fn on_append(&mut self, request: AppendRequest) -> AppendResponse {
        if !self.follow(request.leader) {
            return AppendResponse::HigherVote(self.vote);
        }
        let (last, AppendRequest { prev, commit, entries, .. }) = (request.last(), request);
        if index_after(last) < self.committed() {
            return AppendResponse::Matched(last);
        }
        // Committed entries may be purged, so raft-rs cannot compare them.
        let (known, new) = entries.split_at(self.committed().saturating_sub(index_after(prev)) as usize);
        let before = known.last().map(|entry| entry.id).or(prev);
        let appended = self.raft.raft_log.maybe_append(
            index_after(before),
            before.map_or(0, |id| id.term + 1),
            index_after(commit),
            &Vec::from_iter(new.iter().map(raft_entry)),
        );
        let Some((first_new, _)) = appended else {
            return AppendResponse::Conflict(prev.or(before).expect("every log matches at its beginning"));
        };
        if let Some(first_new) = first_new.checked_sub(1) {
            if first_new < self.log().end() {
                self.truncate(first_new);
            }
            self.store(entries.into_iter().skip_while(|entry| entry.id.index < first_new));
        }
        AppendResponse::Matched(last)
    }

    /// Takes a snapshot that has arrived whole. Returns whether it is needed, and so a [`Write::InstallSnapshot`] follows.
    pub(crate) fn on_snapshot(
        &mut self,
        leader: Vote,
        last: LogId,
        configuration: LoggedConfiguration,
    ) -> bool {
        let end = last.index + 1;
        if !self.follow(leader) || end <= self.committed() {
            return false;
        }
        if self.log().id_before(end) == Some(last) {
            self.raft.raft_log.commit_to(end);
            return false;
        }
        self.writes.void_from(self.committed());
        // `Raft::restore` would ignore a snapshot from before this node became a member.
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = end;
        self.raft.raft_log.restore(snapshot);
        self.raft.raft_log.stable_snap(end);
        self.log_mut().reset(last, configuration);
        self.queue(Write::InstallSnapshot(last));
        self.track_members();
        true
    }

    /// Returns whether the sender of a request is the leader.
    fn follow(&mut self, leader: Vote) -> bool {
        let is_newer = (leader.term, leader.is_committed) > (self.vote.term, self.vote.is_committed);
        if !leader.is_committed || leader.candidate == self.node() || !is_newer && leader != self.vote {
            return false;
        }
        if is_newer {
            self.become_follower(leader);
        }
        self.pre_votes = None;
        true
    }

    fn truncate(&mut self, end: u64) {
        self.log_mut().truncate(end);
        self.writes.void_from(end);
        self.queue(Write::Truncate(self.log().last_id()));
        self.track_members();
    }
}
