//! What a node saves of an observer, and what becomes of that in a replay and at a start.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cursor::Cursor;

/// What the operator is told of an observer that may have missed tombstones.
pub(super) const MISSED_TOMBSTONES: &str = "it has lagged so far that tombstones may have been removed before it read them. It goes on, \
    but its copy may keep deleted keys: start a new backup, or empty the target and replay the observer";

/// The first line of an observer's file. Its state follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Saved {
    pub(super) topic: String,
    pub(super) cursor: Cursor,
    pub(super) observed: u64,
    pub(super) skipped: u64,
    /// It has read all that its topic had at this time, or has begun then. It is kept up only if the observer needs tombstones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) caught_up_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) missed_tombstones: bool,
    /// Where it may have missed records: each has a partition, a first offset and the one after the last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missed_records: Vec<(usize, i64, i64)>,
    /// In the same form, the offsets of lost records that it has seen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) reused: Vec<(usize, i64, i64)>,
    /// By partition, the offsets by which the observer's own cursor was ahead of this one, until their records are compared.
    /// The first offset is `None` if this cursor had none, as under a new name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) unverified: BTreeMap<usize, (Option<i64>, i64)>,
    /// Set from a replay until the next save: the offsets of a replay do not say what the observer has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) before_replay: Option<LastRead>,
    /// The observer's own cursor has counted the last replay. One that has not is then from an older copy of its store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) replay_stored: bool,
}

/// How far an observer had read, as [`Saved`] has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastRead {
    offsets: Vec<i64>,
    caught_up_ms: Option<i64>,
}

impl Saved {
    /// What is left after a replay to this cursor.
    pub(super) fn replayed(self, cursor: Cursor, now_ms: i64) -> Saved {
        let replays = self.cursor.replays + 1;
        let former = if self.cursor.topic_id == cursor.topic_id { self.clone() } else { Saved::default() };
        Saved {
            topic: self.topic,
            cursor: Cursor { replays, ..cursor },
            caught_up_ms: Some(now_ms),
            before_replay: Some(former.last_read()),
            reused: former.reused,
            unverified: former.unverified,
            ..Saved::default()
        }
    }

    /// Reconciles the cursor with the one that an observer keeps itself.
    pub(super) fn resume(&mut self, own: Option<Cursor>, keeps_records: bool) {
        let (last_read, replays) = (self.last_read(), self.cursor.replays);
        self.before_replay = None;
        match own {
            Some(own) if !own.has_begun() => self.cursor = Cursor { replays, ..own },
            Some(own) if own.replays >= replays || self.replay_stored => {
                if keeps_records {
                    self.continue_after(&last_read, &own);
                }
                self.cursor = own;
            }
            // A replay does not bring again what the copy has.
            Some(own) if keeps_records && own.has_same_records(&self.cursor) => {
                self.continue_after(&last_read, &own);
                (self.cursor.histories, self.cursor.starts) = (own.histories, own.starts);
                for (partition, next) in self.cursor.offsets.iter_mut().enumerate() {
                    let copied = own.offsets.get(partition).copied().unwrap_or(0);
                    if *next > copied {
                        self.cursor.starts.insert(partition, *next);
                    }
                    *next = copied.max(*next);
                }
            }
            _ => self.unverified.clear(),
        }
    }

    fn last_read(&self) -> LastRead {
        let present = || LastRead { offsets: self.cursor.offsets.clone(), caught_up_ms: self.caught_up_ms };
        self.before_replay.clone().unwrap_or_else(present)
    }

    /// Notes where a copy's own cursor is ahead. So it is after a crash, but also after a rollback of the data directory.
    fn continue_after(&mut self, last_read: &LastRead, own: &Cursor) {
        self.caught_up_ms = last_read.caught_up_ms;
        for (partition, &next) in own.offsets.iter().enumerate() {
            let saved = last_read.offsets.get(partition).copied();
            if saved.unwrap_or(0) < next {
                // An earlier range does not grow over offsets that a replay has skipped.
                let adjacent = self.unverified.get(&partition).filter(|(_, until)| saved <= Some(*until));
                self.unverified.insert(partition, (adjacent.map_or(saved, |(from, _)| *from), next));
            }
        }
    }

    /// Why it counts as failing although it goes on.
    pub(super) fn alarm(&self) -> Option<String> {
        let missed_records = self.missed_records.split_first().map(|((partition, from, until), others)| {
            let more = if others.is_empty() { String::new() } else { format!(", and in {} more ranges", others.len()) };
            format!(
                "partition {partition} may have lost records, and the observer may not have seen those that are now at \
                 offsets {from}..{until}{more}. It goes on after them: start a new backup, or replay any other observer"
            )
        });
        missed_records.or_else(|| self.missed_tombstones.then(|| MISSED_TOMBSTONES.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(next: i64, replays: u64) -> Cursor {
        Cursor {
            cluster_id: "c".into(),
            topic_id: Some(1),
            replays,
            offsets: vec![next],
            ..Cursor::default()
        }
    }

    #[test]
    fn a_replay_outlasts_starts_until_the_observer_has_stored_it() {
        for keeps_records in [true, false] {
            let mut saved = Saved { cursor: at(10, 0), ..Saved::default() }.replayed(at(20, 0), 0);
            for (replay_stored, next) in [(false, 20), (false, 20), (true, 10)] {
                saved.replay_stored = replay_stored;
                saved.resume(Some(at(10, 0)), keeps_records);
                assert_eq!(saved.cursor.offsets(), [next]);
            }
        }
    }

    #[test]
    fn offsets_that_a_replay_has_skipped_are_never_unverified() {
        let mut saved = Saved { cursor: at(8, 0), ..Saved::default() }.replayed(at(20, 0), 0);
        saved.resume(Some(at(10, 0)), true);
        assert_eq!((saved.cursor.offsets(), saved.unverified[&0]), (&[20][..], (Some(8), 10)));
        // Crashes after the first flush, and after later ones.
        for (copied, unverified) in [(20, (Some(8), 10)), (25, (Some(20), 25)), (30, (Some(20), 30))] {
            saved.resume(Some(at(copied, 1)), true);
            assert_eq!(saved.unverified[&0], unverified);
        }
    }
}
