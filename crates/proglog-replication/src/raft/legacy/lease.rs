//! Whom a replica has heard, by the messages of its log or by pings.
//!
//! No promise rests on this: terms and majorities decide what is written, and `confirm_lead` asks a majority each time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::RaftMetrics;
use proglog_wire::threads::lock;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::entry::Types;
use crate::raft::liveness::pings::{Leader, Pings, SILENCE, Seen};
use crate::raft::planted::Bug;

/// A member that was not heard of for this long, or so many heartbeats if it sends no pings, is no successor.
pub(crate) const HEARD_WITHIN: Duration = Duration::from_secs(1);
const HEARTBEATS: u32 = 3;

pub(crate) struct Liveness {
    pub(crate) pings: Arc<Pings>,
    pub(crate) group: u64,
    /// The pace of heartbeats with nodes that send no pings.
    pub(crate) heartbeat: Duration,
    /// Wakes the timer.
    pub(crate) timer: Arc<Notify>,
    pub(crate) waker: std::task::Waker,
    pub(crate) notes: Mutex<Notes>,
}

#[derive(Default)]
pub(crate) struct Notes {
    /// What the pings of this node say of the replica.
    pub(crate) follows: Option<Leader>,
    /// It leads, and the pings of most voters say so.
    pub(crate) is_followed: bool,
    /// When a leader has last called.
    pub(crate) called_at: Option<Instant>,
    /// When each member may last have missed what is committed.
    pub(crate) missed_at: BTreeMap<u64, Instant>,
    /// The term in which it has begun to hand over. It takes no writes in that any more.
    pub(crate) left_term: Option<u64>,
    /// Whether the log of the last candidate that has asked was long enough.
    pub(crate) candidate_can_win: Option<bool>,
}

/// How long a follower waits for its leader.
pub(crate) struct Patience {
    pub(crate) since: Instant,
    pub(crate) time: Duration,
    /// The leader's pings say that it leads, so the time does not run.
    pub(crate) is_pinged: bool,
}

/// How long ago the last request was sent that a member has answered.
pub(crate) fn answer_age(metrics: &RaftMetrics<Types>, node: u64) -> Option<Duration> {
    metrics.heartbeat.as_ref()?.get(&node)?.map(|at| openraft::Instant::elapsed(&*at))
}

/// Whether something is so for most voters, and during a change for most of the old and of the new ones.
pub(crate) fn most_voters(metrics: &RaftMetrics<Types>, is_so: impl Fn(u64) -> bool) -> bool {
    let are_most = |voters: &BTreeSet<u64>| {
        voters.iter().filter(|node| **node == metrics.id || is_so(**node)).count() > voters.len() / 2
    };
    metrics.membership_config.membership().get_joint_config().iter().all(are_most)
}

impl Liveness {
    pub(crate) fn new(pings: Arc<Pings>, group: u64, heartbeat: Duration) -> Liveness {
        struct Notifies(Arc<Notify>);
        impl std::task::Wake for Notifies {
            fn wake(self: Arc<Self>) {
                self.0.notify_one();
            }
        }
        let timer = Arc::<Notify>::default();
        Liveness {
            pings,
            group,
            heartbeat,
            waker: Arc::new(Notifies(Arc::clone(&timer))).into(),
            timer,
            notes: Mutex::default(),
        }
    }

    /// Notes something for the timer, and wakes it.
    pub(crate) fn alert(&self, note: impl FnOnce(&mut Notes)) {
        note(&mut lock(&self.notes));
        self.timer.notify_one();
    }

    pub(crate) fn note_miss(&self, node: u64) {
        self.alert(|notes| notes.missed_at.extend([(node, Instant::now())]));
    }

    /// What the pings of a node say. They do not count if they have ended well before its last message: it may run an older release now.
    fn seen(&self, node: u64, message_age: Option<Duration>) -> Option<Seen> {
        let have_ended = |seen: &Seen| {
            seen.steady_since.is_none()
                && message_age.is_some_and(|age| age + HEARD_WITHIN < seen.heard_at.elapsed())
        };
        self.pings.seen(node, self.group).filter(|seen| !have_ended(seen))
    }

    /// Forgets the last call of a leader that sends no pings. Returns whether there was one.
    pub(crate) fn forget_call(&self, leader: u64) -> bool {
        lock(&self.notes).called_at.take_if(|at| self.seen(leader, Some(at.elapsed())).is_none()).is_some()
    }

    pub(crate) fn patience_with(&self, leader: Leader) -> Option<Patience> {
        let called_at = lock(&self.notes).called_at?;
        let (since, time, is_pinged) = match self.seen(leader.0, Some(called_at.elapsed())) {
            Some(seen) if seen.follows == Some(leader) || Bug::TrustsLivingNodes.is_planted() => {
                (called_at.max(seen.heard_at), seen.patience, seen.steady_since.is_some())
            }
            // Its next ping may say it.
            Some(seen) => (called_at, seen.patience * if seen.steady_since.is_some() { 2 } else { 1 }, false),
            None => (called_at, SILENCE.max(4 * self.heartbeat), false),
        };
        Some(Patience { since, time, is_pinged })
    }

    /// Whether a member has followed this leader within a time, or three heartbeats if only those can show it.
    fn has_heard(&self, metrics: &RaftMetrics<Types>, node: u64, time: Duration) -> bool {
        let (own, age) = (Some((metrics.id, metrics.current_term)), answer_age(metrics, node));
        let is_told = lock(&self.notes).follows == own;
        match self.seen(node, age) {
            Some(seen)
                if is_told && seen.follows == own && seen.heard_at.elapsed() < time.max(seen.patience) =>
            {
                true
            }
            Some(_) => age.is_some_and(|age| age < time),
            None => age.is_some_and(|age| age < time.max(HEARTBEATS * self.heartbeat)),
        }
    }

    /// The other members that have followed this leader lately.
    pub(crate) fn heard(&self, metrics: &RaftMetrics<Types>) -> BTreeSet<u64> {
        let members = metrics.heartbeat.iter().flatten().map(|(node, _)| *node);
        members.filter(|node| self.has_heard(metrics, *node, HEARD_WITHIN)).collect()
    }

    /// Whether most voters have followed this leader no longer ago.
    pub(crate) fn is_heard_within(&self, metrics: &RaftMetrics<Types>, time: Duration) -> bool {
        metrics.membership_config.voter_ids().count() == 1
            || metrics.heartbeat.is_some() && most_voters(metrics, |node| self.has_heard(metrics, node, time))
    }

    /// Whether this leader has reason to think that the others will take its entries.
    pub(crate) fn has_lease(&self, metrics: &RaftMetrics<Types>) -> bool {
        let is_followed = lock(&self.notes).is_followed;
        is_followed || self.is_heard_within(metrics, SILENCE + self.pings.load().0)
    }
}
