//! Sends the heartbeats of a log, and begins its elections. It sleeps while the pings of the nodes say that all is well.

use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::lease::most_voters;
use super::pings::{Leader, SILENCE};
use crate::raft::random::random;
use crate::raft::recovery::gate::Gate;
use crate::raft::replica::Replica;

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
/// A leadership transfer that has not succeeded by then is aborted. Without heartbeats, any follower that can has campaigned.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(3);

pub(crate) struct Timer {
    gate: Arc<Gate>,
    /// The node that campaigns first, until a leader is known.
    preferred: Option<u64>,
    transfer_deadline: Option<Instant>,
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
    /// To these members.
    Heartbeat(Vec<u64>),
    Stand,
}

impl Timer {
    pub(crate) fn new(gate: Arc<Gate>, preferred: Option<u64>) -> Timer {
        Timer {
            gate,
            preferred,
            transfer_deadline: None,
            role: None,
            due: None,
            tries: 0,
            lost_terms: 0,
            write: None,
            pinged_by: None,
        }
    }

    /// Does what is due, and returns when to run again. It must also run when it is woken, and when the replica's role changes.
    pub(crate) fn run(&mut self, replica: &mut Replica, now: Instant) -> Option<Instant> {
        self.watch_transfer(replica, now);
        match self.look(replica, now) {
            Next::Sleep(until) => return until,
            Next::Heartbeat(members) => _ = replica.heartbeat(|node| members.contains(&node)),
            Next::Stand => replica.pre_campaign(),
        }
        self.due
    }

    /// Aborts a transfer that takes too long, and begins one for a leader that is no voter any more.
    fn watch_transfer(&mut self, replica: &mut Replica, now: Instant) {
        let has_expired = self.transfer_deadline.take_if(|deadline| *deadline <= now).is_some();
        if has_expired && replica.is_leader() {
            replica.abort_transfer();
            // Replication to the target may be paused until it answers one.
            replica.heartbeat(|_| true);
        }
        if replica.takes_proposals()
            && !replica.members().is_voter(replica.node())
            && replica.is_configuration_committed()
            && let Some(successor) = replica.members().voters().max_by_key(|node| replica.matched(*node))
        {
            replica.transfer_to(successor);
        }
        self.transfer_deadline =
            replica.transferee().map(|_| self.transfer_deadline.unwrap_or(now + TRANSFER_TIME_MAX));
    }

    fn look(&mut self, replica: &Replica, now: Instant) -> Next {
        let (gate, term, leads) = (Arc::clone(&self.gate), replica.term(), replica.is_leader());
        let (liveness, before) = (&gate.liveness, self.role.replace((term, leads)));
        if leads && replica.is_only_member() {
            liveness.pings.withdraw(liveness.group, &liveness.timer);
            lock(&liveness.notes).is_followed = true;
            return Next::Sleep(None);
        }
        let waiting = gate.promise.writes().next();
        self.write = self.write.filter(|(write, _)| Some(*write) == waiting).or(waiting.zip(Some(now)));
        let stuck_after = || STUCK_AFTER + liveness.pings.busy().write_allowance();
        let is_sound = gate.is_open() && self.write.is_none_or(|(_, since)| now - since < stuck_after());
        let leader =
            if leads { Some((replica.node(), term)) } else { gate.leader_after(term.saturating_sub(1)) };
        self.preferred.take_if(|_| leader.is_some());
        let mut notes = lock(&liveness.notes);
        let follows = leader.filter(|leader| is_sound && leader.1 == term && replica.transferee().is_none());
        (notes.follows, notes.is_followed) = (follows, leads && notes.is_followed);
        let candidate_can_win = notes.candidate_can_win.take();
        drop(notes);
        liveness.pings.tell(liveness.group, follows, &liveness.timer);

        if before != self.role {
            // The first entry of a term serves as its first heartbeat.
            (self.due, self.tries) = (leads.then(|| now + SILENCE / 2), 0);
            if leader.is_none() && (before.is_some() || term == 0) {
                // An election is under way, or the first node of a new log is about to begin one.
                let time = match term {
                    0 => self.wait_for_first_leader(replica.node()),
                    _ => Some(self.election_time() * (2 << self.lost_terms.min(3))),
                };
                (self.due, self.lost_terms) =
                    (time.map(|time| now + spread(time)), self.lost_terms + u32::from(term > 0));
            }
        }
        if leads {
            self.lost_terms = 0;
            return self.lead(replica, follows, now);
        }
        match leader.and_then(|leader| self.follow(leader, now)) {
            Some(next) => {
                (self.due, self.tries, self.lost_terms) = (None, 0, 0);
                next
            }
            None => self.elect(replica, candidate_can_win, now),
        }
    }

    /// Sends heartbeats until the pings of each member say that it follows, and it has answered since anything could be missed.
    fn lead(&mut self, replica: &Replica, own: Option<Leader>, now: Instant) -> Next {
        let liveness = &self.gate.liveness;
        let seen = |node| liveness.pings.seen(node, liveness.group);
        let follows_since =
            |node| seen(node).filter(|seen| own.is_some() && seen.follows == own)?.steady_since;
        lock(&liveness.notes).is_followed = most_voters(replica, |node| follows_since(node).is_some());
        if self.transfer_deadline.is_some() {
            // If the target fails, the silence lets another follower campaign.
            return Next::Sleep(self.transfer_deadline);
        }
        let is_current = |node: u64| {
            let since = follows_since(node).filter(|_| !replica.is_unreachable(node));
            since
                .zip(replica.acked_at(node))
                .is_some_and(|(since, acked_at)| since <= acked_at && now - acked_at <= HEARTBEAT_MAX)
        };
        let others = replica.members().nodes.iter().copied().filter(|node| *node != replica.node());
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
        if now < due { Next::Sleep(self.due) } else { Next::Heartbeat(lacking) }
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
        let end = (!patience.is_pinged).then_some(patience.since + patience.time);
        end.is_none_or(|end| now < end).then_some(Next::Sleep(end))
    }

    /// The voters stand one after the other, so that they do not split the votes. Each log has another order.
    fn elect(&mut self, replica: &Replica, candidate_can_win: Option<bool>, now: Instant) -> Next {
        let (liveness, turn) = (&self.gate.liveness, self.election_time());
        let is_there = |node: &u64| {
            liveness.pings.seen(*node, liveness.group).is_none_or(|seen| seen.steady_since.is_some())
        };
        let voters: Vec<u64> = replica.members().voters().filter(is_there).collect();
        let position = |wanted: u64| voters.iter().position(|node| *node == wanted);
        let shift =
            self.preferred.and_then(position).map_or(liveness.group, |first| (voters.len() - first) as u64);
        let rank =
            position(replica.node()).map_or(0, |at| shift.wrapping_add(at as u64) % voters.len() as u64);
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
        // New logs have their elections a few at a time.
        let others = if replica.term() == 0 { 0 } else { liveness.pings.load().1 };
        let first_pause = ASK_AGAIN_AFTER + ASK_AGAIN_FOR_EACH_LOG * others;
        let pause = (first_pause * (1 << self.tries.min(8))).min(turn).min(PAUSE_MAX);
        (self.due, self.tries) = (Some(now + spread(pause)), self.tries.saturating_add(1));
        // With a vote on its way to the disk, it would disturb its own election.
        if self.gate.may_stand() && self.write.is_none() { Next::Stand } else { Next::Sleep(self.due) }
    }

    /// How long a new log waits for its preferred leader. `None` if that is down, so that the others campaign in their order.
    fn wait_for_first_leader(&self, here: u64) -> Option<Duration> {
        let liveness = &self.gate.liveness;
        match self.preferred.and_then(|node| liveness.pings.seen(node, liveness.group)) {
            _ if self.preferred == Some(here) => Some(Duration::ZERO),
            Some(seen) => seen.steady_since.map(|_| (2 * liveness.heartbeat).clamp(2 * SILENCE, PAUSE_MAX)),
            None => Some(2 * SILENCE),
        }
    }

    fn election_time(&self) -> Duration {
        let (round_trip, logs) = self.gate.liveness.pings.load();
        ELECTION_TIME + 2 * round_trip + ELECTION_TIME_FOR_EACH_LOG * logs
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        let liveness = &self.gate.liveness;
        liveness.pings.withdraw(liveness.group, &liveness.timer);
        lock(&liveness.notes).follows = None;
    }
}

/// A time, and up to half of it more.
fn spread(time: Duration) -> Duration {
    time + time * (random() as u32 % 512) / 1024
}
