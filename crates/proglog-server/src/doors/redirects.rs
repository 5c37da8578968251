//! Remembers which partitions a Kafka connection was told to read from a follower.
//!
//! A client that returns at the same offset has got nothing there: it cannot reach the follower, or the follower cannot read those
//! records. The leader then serves it for a while. Otherwise the two could send it back and forth for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use proglog_node::meta::{PARTITIONS_MAX, Place};
use tokio::time::Instant;

/// How long the leader serves a client that has returned. It is longer than clients wait for a connection.
const PAUSE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Redirects(BTreeMap<Place, Redirect>);

#[derive(Clone, Copy)]
enum Redirect {
    Sent { offset: i64 },
    Paused { until: Instant },
}

impl Redirects {
    /// Takes note of a fetch at the leader, and returns whether the client may be redirected.
    pub(super) fn allows(&mut self, place: Place, fetch_offset: i64, now: Instant) -> bool {
        let Some(last) = self.0.get_mut(&place) else { return true };
        match *last {
            Redirect::Sent { offset } if offset == fetch_offset => {
                *last = Redirect::Paused { until: now + PAUSE };
                false
            }
            Redirect::Sent { .. } => true,
            Redirect::Paused { until } => now >= until,
        }
    }

    pub(super) fn note_sent(&mut self, place: Place, offset: i64) {
        // Only deleted topics make it larger.
        if self.0.len() > PARTITIONS_MAX as usize {
            self.0.clear();
        }
        self.0.insert(place, Redirect::Sent { offset });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_returns_without_progress_stays_with_the_leader_for_a_while() {
        let (mut redirects, place, now) = (Redirects::default(), (1, 0), Instant::now());
        redirects.note_sent(place, 5);
        assert!(redirects.allows(place, 6, now), "it has read from the follower");
        redirects.note_sent(place, 6);
        // The pause begins with its return, however long that has taken.
        let back = now + 2 * PAUSE;
        assert!(!redirects.allows(place, 6, back));
        assert!(redirects.allows((1, 1), 6, back), "another partition");
        assert!(!redirects.allows(place, 9, back + PAUSE / 2));
        assert!(redirects.allows(place, 9, back + PAUSE));
    }
}
