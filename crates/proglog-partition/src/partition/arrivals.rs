//! Finds a producer's oldest unacknowledged batch from the order in which its batches arrive.
//!
//! A batch that does not continue the log is ambiguous. Earlier batches may still be in flight, for example to a former leader. Or none
//! will come, because the partition has forgotten the producer or lost its records. Only the producer knows, and its retries tell:
//! Kafka's clients always resend their oldest unacknowledged batch first. So the leader answers with a retriable error, and decides when
//! the same batch begins the next round.

use std::collections::HashMap;

use proglog_wire::batch::Producer;

/// Producers that never return leave their entries behind. Dropping an entry costs its producer one more retry.
const PRODUCERS_MAX: usize = 100_000;

/// Where a batch stands in its *round*: the batches of one producer epoch that arrive with rising sequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// The batch begins a round. Earlier batches may have gone to another node.
    First,
    /// The batch began the previous round too, so its producer has no earlier one to send.
    Oldest,
    /// The batch follows another one.
    Later,
}

/// The current rounds, by producer id and epoch.
#[derive(Debug, Default)]
pub(super) struct Arrivals(HashMap<(i64, i16), Round>);

/// Base sequences.
#[derive(Debug)]
struct Round {
    first: i32,
    last: i32,
}

impl Arrivals {
    pub(super) fn is_tracked(&self, producer: Producer) -> bool {
        self.0.contains_key(&(producer.id, producer.epoch))
    }

    pub(super) fn note(&mut self, producer: Producer) -> Arrival {
        let (key, sequence) = ((producer.id, producer.epoch), producer.base_sequence);
        let arrival = match self.0.get_mut(&key) {
            Some(round) if sequence == round.first => Arrival::Oldest,
            Some(round) if is_after(sequence, round.last) => {
                round.last = sequence;
                return Arrival::Later;
            }
            _ => Arrival::First,
        };
        if self.0.len() >= PRODUCERS_MAX {
            self.0 = HashMap::new();
        }
        self.0.insert(key, Round { first: sequence, last: sequence });
        arrival
    }

    /// Notes that the log holds a batch. If no later batch has arrived, the round is over.
    pub(super) fn note_stored(&mut self, producer: Producer) {
        let key = (producer.id, producer.epoch);
        if self.0.get(&key).is_some_and(|round| round.last == producer.base_sequence) {
            self.0.remove(&key);
        }
    }
}

/// Sequences wrap from `i32::MAX` to 0, so half of them lie after any one.
fn is_after(sequence: i32, other: i32) -> bool {
    (1..=i32::MAX / 2).contains(&(sequence.wrapping_sub(other) & i32::MAX))
}

#[cfg(test)]
mod tests {
    use super::Arrival::{First, Later, Oldest};
    use super::*;

    #[test]
    fn only_a_batch_that_begins_two_rounds_is_the_oldest() {
        for (what, sequences, expected) in [
            ("a pipeline is resent", [5, 6, 5, 6], [First, Later, Oldest, Later]),
            ("an earlier batch turns up", [5, 4, 5, 4], [First, First, Later, Oldest]),
            ("the first batch has expired", [5, 6, 6, 6], [First, Later, First, Oldest]),
            ("reversed", [4, 3, 2, 1], [First; 4]),
            ("wrapping", [i32::MAX, 0, 1, i32::MAX], [First, Later, Later, Oldest]),
        ] {
            let mut arrivals = Arrivals::default();
            let found =
                sequences.map(|base_sequence| arrivals.note(Producer { id: 1, epoch: 0, base_sequence }));
            assert_eq!(found, expected, "{what}");
        }
    }

    #[test]
    fn producers_that_never_return_are_dropped() {
        let mut arrivals = Arrivals::default();
        for id in 0..=PRODUCERS_MAX as i64 {
            arrivals.note(Producer { id, epoch: 0, base_sequence: 1 });
        }
        assert!(arrivals.0.len() <= PRODUCERS_MAX);
    }
}
