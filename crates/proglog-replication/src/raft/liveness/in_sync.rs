//! Which members have the entries of a log, as its leader sees it. Kafka's ISR, health reports and changes of voters all go by this.
//!
//! Under load a follower always lacks the newest entries. So it gets a goal, what is committed at some moment, and has caught up with
//! that moment when it has reached it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A follower comes into sync when it is no further behind, and stays there until it is further behind than [`LAG_TIME_MAX`].
const JOIN_TIME_MAX: Duration = Duration::from_secs(2);
pub const LAG_TIME_MAX: Duration = Duration::from_secs(10);

/// The living followers of one term.
#[derive(Default)]
pub(crate) struct Followers {
    pub(crate) term: u64,
    pub(crate) known: BTreeMap<u64, Follower>,
}

#[derive(Default)]
pub(crate) struct Follower {
    /// The last index that was committed at some time.
    goal: Option<(u64, Instant)>,
    /// While it is in sync: it has all that was committed at this time.
    caught_up: Option<Instant>,
    /// The process of its node, once that is known.
    incarnation: Option<u64>,
}

impl Follower {
    /// Returns whether its node is up, and has not restarted. Otherwise it has to come into sync again.
    pub(crate) fn note_incarnation(&mut self, incarnation: Option<u64>) -> bool {
        incarnation.is_some_and(|now| *self.incarnation.get_or_insert(now) == now)
    }

    /// Notes the last index that it has, if it answers, and returns whether it is in sync.
    pub(crate) fn note(&mut self, matched: Option<u64>, committed: u64, now: Instant) -> bool {
        let time_max = if self.caught_up.is_some() { LAG_TIME_MAX } else { JOIN_TIME_MAX };
        let goals = [(committed, now), *self.goal.get_or_insert((committed, now))];
        if let Some((_, at)) = goals.into_iter().find(|(index, _)| matched >= Some(*index)) {
            (self.caught_up, self.goal) = (Some(at), Some((committed, now)));
        }
        self.caught_up.take_if(|at| now - *at > time_max);
        self.caught_up.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_between_two_looks_is_noticed() {
        let mut follower = Follower::default();
        assert_eq!(
            [Some(7), Some(7), Some(8), None].map(|it| follower.note_incarnation(it)),
            [true, true, false, false]
        );
    }

    #[test]
    fn a_follower_is_in_sync_when_it_has_the_entries() {
        let (mut follower, begun) = (Follower::default(), Instant::now());
        for (second, matched, committed, expected, why) in [
            (0, Some(5), 100, false, "it returns, and has missed much"),
            (1, Some(99), 100, false, "one entry can be large"),
            (5, Some(150), 600, false, "it has reached an old goal"),
            (6, Some(690), 700, true, "it lacks only the newest"),
            (14, None, 900, true, "a pause"),
            (16, Some(695), 900, false, "it stands still"),
            (17, Some(900), 900, true, "it has all"),
        ] {
            assert_eq!(
                follower.note(matched, committed, begun + Duration::from_secs(second)),
                expected,
                "{why}"
            );
        }
    }
}
