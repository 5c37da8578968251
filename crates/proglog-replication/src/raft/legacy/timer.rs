//! Sends the heartbeats of a log, and begins its elections. It sleeps while the pings of the nodes say that all is well.

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use proglog_wire::threads::lock;
use rand_core::Rng;
use tokio::time::{Instant, sleep_until};

use super::consensus::Consensus;
use super::entry::Types;
use super::gate::Gate;
use super::lead::stand;
use super::lease::{answer_age, most_voters};
use super::machine::State;
use super::runtime::Random;
use crate::raft::liveness::pings::{Leader, SILENCE};

/// A leader sends a heartbeat this often in any case.
const HEARTBEAT_MAX: Duration = Duration::from_secs(60);
/// With a write that has waited this long, Raft may stand still. Only heartbeats can show that it does not.
const STUCK_AFTER: Duration = Duration::from_millis(900);
/// What an election takes beside its round trips, and more for each log that may have one at the same time.
const ELECTION_TIME: Duration = Duration::from_millis(100);
const ELECTION_TIME_FOR_EACH_LOG: Duration = Duration::from_micros(500);
/// The first pause between two tries. The others may only be about to open a new log, or to give up their leader.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// An answer may wait behind those for all other logs.
const ASK_AGAIN_FOR_EACH_LOG: Duration = Duration::from_micros(300);
/// The longest wait for a first leader, and between two tries.
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Timer<S: State> {
    consensus: Arc<Consensus<S>>,
    gate: Arc<Gate>,
    /// The log is new, and this node should lead it.
    is_first: bool,
    /// The term at the last look, and whether the replica led in it.
    role: Option<(u64, bool)>,
    /// The next heartbeat or request for votes, and how many there were in a row.
    due: Option<Instant>,
    tries: u32,
    /// Terms that have begun since there was a leader.
    lost_terms: u32,
    /// The oldest write that waits for the disk, and when it was first seen.
    write: Option<(u64, Instant)>,
    /// The leader whose pings have said that it leads, at the last look.
    pinged_by: Option<Leader>,
}

enum Next {
    Sleep(Option<Instant>),
    Heartbeat,
    Stand,
}

impl<S: State> Timer<S> {
    pub(crate) fn new(consensus: Arc<Consensus<S>>, gate: Arc<Gate>, is_first: bool) -> Timer<S> {
        Timer {
            consensus,
            gate,
            is_first,
            role: None,
            due: None,
            tries: 0,
            lost_terms: 0,
            write: None,
            pinged_by: None,
        }
    }

    /// Runs until the log stops.
    pub(crate) async fn run(mut self) {
        let Ok(raft) = self.consensus.started().await.cloned() else { return };
        let (metrics, mut role) = (raft.metrics(), raft.server_metrics());
        loop {
            let next = {
                let (mut metrics, role) = (metrics.borrow_watched().clone(), role.borrow_and_update());
                if metrics.vote != role.vote
                    || metrics.state != role.state
                    || metrics.membership_config != role.membership_config
                {
                    // openraft sends these first, and the rest in a moment.
                    (metrics.state, metrics.current_term) = (role.state, role.vote.leader_id.term);
                    metrics.membership_config = Arc::clone(&role.membership_config);
                }
                drop(role);
                self.look(&metrics, Instant::now())
            };
            let runs = match next {
                Next::Heartbeat => raft.trigger().heartbeat().await.is_ok(),
                Next::Stand => stand(&raft).await.is_ok(),
                Next::Sleep(until) => tokio::select! {
                    biased;
                    changed = role.changed() => changed.is_ok(),
                    () = self.gate.liveness.timer.notified() => true,
                    () = sleep_until(until.unwrap_or_else(Instant::now)), if until.is_some() => true,
                },
            };
            if !runs {
                return;
            }
        }
    }

    fn look(&mut self, metrics: &RaftMetrics<Types>, now: Instant) -> Next {
        let (gate, term, leads) = (Arc::clone(&self.gate), metrics.current_term, metrics.state.is_leader());
        let (liveness, before) = (&gate.liveness, self.role.replace((term, leads)));
        if leads {
            self.consensus.note_won(term);
        }
        if leads && metrics.membership_config.nodes().count() == 1 {
            liveness.pings.withdraw(liveness.group, &liveness.waker);
            lock(&liveness.notes).is_followed = true;
            return Next::Sleep(None);
        }
        let waiting = gate.promise.writes().next();
        self.write = self.write.filter(|(write, _)| Some(*write) == waiting).or(waiting.zip(Some(now)));
        let stuck_after = || STUCK_AFTER + liveness.pings.busy().write_allowance();
        let is_sound = gate.is_open() && self.write.is_none_or(|(_, since)| now - since < stuck_after());
        let leader = if leads { Some((metrics.id, term)) } else { gate.leader_after(term.saturating_sub(1)) };
        let mut notes = lock(&liveness.notes);
        let follows = leader.filter(|leader| is_sound && leader.1 == term && notes.left_term != Some(term));
        (notes.follows, notes.is_followed) = (follows, leads && notes.is_followed);
        let candidate_can_win = notes.candidate_can_win.take();
        drop(notes);
        liveness.pings.tell(liveness.group, follows, &liveness.waker);

        if before != self.role {
            // The first entry of a term serves as its first heartbeat.
            (self.due, self.tries) = (leads.then(|| now + SILENCE / 2), 0);
            if leader.is_none() && (before.is_some() || term == 0) {
                // An election is under way, or the first node of a new log is about to begin one.
                let time = match term {
                    0 if self.is_first => Duration::ZERO,
                    0 => (2 * liveness.heartbeat).clamp(2 * SILENCE, PAUSE_MAX),
                    _ => self.election_time() * (2 << self.lost_terms.min(3)),
                };
                (self.due, self.lost_terms) =
                    (Some(now + spread(time)), self.lost_terms + u32::from(term > 0));
            }
        }
        if leads {
            self.lost_terms = 0;
            return self.lead(metrics, follows, now);
        }
        match leader.and_then(|leader| self.follow(leader, now)) {
            Some(next) => {
                (self.due, self.tries, self.lost_terms) = (None, 0, 0);
                next
            }
            None => self.elect(metrics, candidate_can_win, now),
        }
    }

    /// Sends heartbeats until the pings of each member say that it follows, and it has answered since anything could be missed.
    fn lead(&mut self, metrics: &RaftMetrics<Types>, own: Option<Leader>, now: Instant) -> Next {
        let liveness = &self.gate.liveness;
        let seen = |node| liveness.pings.seen(node, liveness.group);
        let follows_since =
            |node| seen(node).filter(|seen| own.is_some() && seen.follows == own)?.steady_since;
        lock(&liveness.notes).is_followed = most_voters(metrics, |node| follows_since(node).is_some());
        let is_current = |node: u64| {
            let missed_at = lock(&liveness.notes).missed_at.get(&node).copied();
            let since = follows_since(node).map(|since| since.max(missed_at.unwrap_or(since)));
            since
                .zip(answer_age(metrics, node))
                .is_some_and(|(since, age)| age <= since.elapsed().min(HEARTBEAT_MAX))
        };
        let others =
            metrics.membership_config.nodes().map(|(node, _)| *node).filter(|node| *node != metrics.id);
        let lacking: Vec<u64> = others.filter(|node| !is_current(*node)).collect();
        if lacking.is_empty() {
            (self.due, self.tries) = (None, 0);
            return Next::Sleep(None);
        }
        let is_up = |node: &u64| seen(*node).is_some_and(|seen| seen.steady_since.is_some());
        let pause = match lacking.iter().any(is_up) {
            // They hear of this leader in no other way.
            true if own.is_none() => SILENCE / 2,
            true => (SILENCE / 2 * (1 << self.tries.min(4))).min(PAUSE_MAX),
            false => {
                self.tries = 0;
                liveness.heartbeat
            }
        };
        let next = now + pause.min(liveness.heartbeat);
        // When a node goes down, the elections for its logs come first.
        let are_down = lacking.iter().all(|node| seen(*node).is_some() && !is_up(node));
        let due = self.due.map_or(if are_down { next } else { now }, |due| due.min(next));
        (self.due, self.tries) =
            if now < due { (Some(due), self.tries) } else { (Some(next), self.tries.saturating_add(1)) };
        if now < due { Next::Sleep(self.due) } else { Next::Heartbeat }
    }

    /// `None` if the leader is given up.
    fn follow(&mut self, leader: Leader, now: Instant) -> Option<Next> {
        let liveness = &self.gate.liveness;
        let still_says_so =
            || liveness.pings.seen(leader.0, liveness.group).is_some_and(|seen| seen.follows == Some(leader));
        if self.pinged_by.take() == Some(leader) && !still_says_so() {
            // Heartbeats take over from here.
            lock(&liveness.notes).called_at = Some(now);
        }
        let patience = liveness.patience_with(leader)?;
        self.pinged_by = patience.is_pinged.then_some(leader);
        let end = Some(patience.since + patience.time).filter(|_| !patience.is_pinged);
        end.is_none_or(|end| now < end).then_some(Next::Sleep(end))
    }

    /// The voters stand one after the other, so that they do not split the votes. Each log has another order.
    fn elect(&mut self, metrics: &RaftMetrics<Types>, candidate_can_win: Option<bool>, now: Instant) -> Next {
        let (liveness, turn) = (&self.gate.liveness, self.election_time());
        let is_there = |node: &u64| {
            liveness.pings.seen(*node, liveness.group).is_none_or(|seen| seen.steady_since.is_some())
        };
        let voters: Vec<u64> = metrics.membership_config.voter_ids().filter(is_there).collect();
        let at = voters.iter().position(|node| *node == metrics.id);
        let rank = at.map_or(0, |at| liveness.group.wrapping_add(at as u64) % voters.len() as u64);
        let due = self.due.unwrap_or(now + turn * rank as u32);
        let due = match candidate_can_win {
            // Only once: one that asks again and again may not hear the answers.
            Some(true) if self.tries == 0 => due.max(now + turn),
            Some(false) if self.tries == 0 && self.lost_terms == 0 => now,
            _ => due,
        };
        self.tries = self.tries.max(candidate_can_win.is_some().into());
        if now < due {
            return Next::Sleep(Some(*self.due.insert(due)));
        }
        let first_pause = ASK_AGAIN_AFTER + ASK_AGAIN_FOR_EACH_LOG * liveness.pings.load().1;
        let pause = (first_pause * (1 << self.tries.min(8))).min(turn).min(PAUSE_MAX);
        (self.due, self.tries) = (Some(now + spread(pause)), self.tries.saturating_add(1));
        // With a vote on its way to the disk, it would disturb its own election.
        if self.gate.may_stand() && self.write.is_none() { Next::Stand } else { Next::Sleep(self.due) }
    }

    fn election_time(&self) -> Duration {
        let (round_trip, logs) = self.gate.liveness.pings.load();
        ELECTION_TIME + 2 * round_trip + ELECTION_TIME_FOR_EACH_LOG * logs
    }
}

impl<S: State> Drop for Timer<S> {
    fn drop(&mut self) {
        let liveness = &self.gate.liveness;
        liveness.pings.withdraw(liveness.group, &liveness.waker);
        lock(&liveness.notes).follows = None;
    }
}

/// A time, and up to half of it more.
fn spread(time: Duration) -> Duration {
    time + time * (Random.next_u32() % 512) / 1024
}
