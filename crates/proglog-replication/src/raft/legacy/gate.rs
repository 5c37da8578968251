//! Stands between a replica and the others. Raft assumes that a log has all that it has acknowledged, so the gate keeps from it
//! every message that it could answer wrongly if that is not so.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use lsfs_raft::RaftLog;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use proglog_wire::threads::{blocking, lock};

use super::entry::{Entry, Types};
use super::lease::Liveness;
use crate::raft::liveness::pings::Leader;
use crate::raft::planted::Bug;
use crate::raft::recovery::ledger::Ledger;
use crate::raft::recovery::promise::{End, Promise, Promised};

pub(crate) struct Gate {
    pub(crate) log: RaftLog,
    pub(crate) promise: Arc<Promise>,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) liveness: Liveness,
    /// The latest leader that has called. Raft knows it only once the disk has the new term.
    latest: Mutex<Option<Leader>>,
    /// A leader that lacks entries which were committed.
    pub(crate) rival: Mutex<Option<Leader>>,
    has_given_way: AtomicBool,
    /// By node: the last index of the newest snapshot sent to it, and the most bytes of it that the node has confirmed.
    pub(crate) snapshots_sent: Mutex<BTreeMap<u64, (u64, u64)>>,
}

impl Gate {
    pub(crate) fn new(
        log: RaftLog,
        promise: Arc<Promise>,
        ledger: Arc<Ledger>,
        liveness: Liveness,
    ) -> Arc<Gate> {
        let (latest, rival, has_given_way, snapshots_sent) = Default::default();
        Arc::new(Gate { log, promise, ledger, liveness, latest, rival, has_given_way, snapshots_sent })
    }

    /// Closes the gate until the log is opened again, because it must be copied from the other nodes.
    pub(crate) fn give_way(&self) {
        self.has_given_way.store(true, Ordering::Release);
    }

    pub(crate) fn has_given_way(&self) -> bool {
        self.has_given_way.load(Ordering::Acquire)
    }

    /// Changes the promise; durable on return.
    pub(crate) async fn change(&self, change: impl FnOnce(&mut Promised)) -> lsfs::Result<()> {
        self.promise.change(change);
        let ledger = Arc::clone(&self.ledger);
        blocking(move || ledger.save()).await
    }

    /// The promise, if this replica may say anything to a node.
    fn promised_to(&self, node: u64) -> Option<Promised> {
        let may_speak = self.ledger.has_met(node) && !self.has_given_way();
        Some(self.promise.get()).filter(|promised| may_speak && promised.takes_part())
    }

    /// Whether the replica would take entries.
    pub(crate) fn is_open(&self) -> bool {
        !self.has_given_way() && self.promise.get().takes_part() && lock(&self.rival).is_none()
    }

    pub(crate) fn may_stand(&self) -> bool {
        let promised = self.promise.get();
        promised.is_kept() || promised.takes_part() && Bug::StandsWhileShort.is_planted()
    }

    pub(crate) fn may_ask_for_vote(&self, node: u64) -> bool {
        self.promised_to(node).is_some() && self.may_stand()
    }

    pub(crate) fn may_vote_for(&self, request: &VoteRequest<Types>) -> bool {
        self.promised_to(request.vote.leader_id.voted_for).is_some_and(|promised| {
            End::after_id(request.last_log_id) >= promised.floor.max(promised.borrowed.unwrap_or_default())
                || Bug::VotesWhileShort.is_planted()
        })
    }

    pub(crate) fn may_append(&self, request: &AppendEntriesRequest<Types>) -> bool {
        self.may_follow(
            request.vote,
            request.prev_log_id.into_iter().chain(request.entries.iter().map(Entry::log_id)),
        )
    }

    /// Whether Raft may hear a leader whose log has these entries.
    pub(crate) fn may_follow(
        &self,
        vote: VoteOf<Types>,
        entries: impl IntoIterator<Item = LogIdOf<Types>>,
    ) -> bool {
        let leader @ (node, term) = (vote.leader_id.voted_for, vote.leader_id.term);
        let Some(promised) = self.promised_to(node) else { return false };
        if term < promised.term {
            // Raft tells it that its time is over.
            return true;
        }
        let is_new = lock(&self.latest).replace(leader) != Some(leader);
        let is_rival = is_new && self.has_other_leader(leader)
            || entries.into_iter().any(|id| self.contradicts(End::after_id(Some(id)), promised.committed));
        let mut rival = lock(&self.rival);
        if is_rival && !Bug::FollowsAnyLeader.is_planted() {
            *rival = Some(leader);
            self.promise.trouble.notify_one();
        }
        rival.take_if(|(_, earlier)| *earlier < term);
        let follows = *rival != Some(leader);
        lock(&self.liveness.notes).called_at = follows.then(tokio::time::Instant::now);
        if is_new {
            self.liveness.timer.notify_one();
        }
        follows
    }

    /// Whether another node has won the same term. Then a voter has forgotten its vote.
    pub(crate) fn has_other_leader(&self, (node, term): Leader) -> bool {
        let own = self.log.vote().ok().flatten();
        own.is_some_and(|own| own.is_committed && own.term == term && own.candidate != node)
    }

    /// Whether a log with an entry that ends here lacks a committed one. Terms never fall along a log.
    fn contradicts(&self, entry: End, committed: End) -> bool {
        if entry.next >= committed.next {
            return entry.term < committed.term
                || entry.next == committed.next && entry.term > committed.term;
        }
        let index = entry.next - 1;
        let own = self
            .log
            .id_of(index)
            .ok()
            .flatten()
            .filter(|_| self.log.commit_index().ok().flatten() >= Some(index));
        entry.term > committed.term || own.is_some_and(|own| own.term != entry.term)
    }

    /// The leader of a later term, if one has called.
    pub(crate) fn leader_after(&self, term: u64) -> Option<Leader> {
        lock(&self.latest).filter(|(_, later)| *later > term)
    }
}
