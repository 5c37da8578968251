//! Gives batches their offsets, on the leader.

use std::sync::{Arc, Mutex};

use bytes::{Bytes, BytesMut};
use proglog_replication::raft::{Bug, Sequencer};
use proglog_wire::batch::{BatchHeader, Marker, Producer};
use proglog_wire::threads::lock;

use super::arrivals::{Arrival, Arrivals};
use super::command::{Control, Refusal};
use super::producers::Producers;
use super::state::PartitionState;
use super::transactions::Transactions;

/// What the log leads to once everything on its way is applied.
///
/// There is one for each term in which the node leads. It begins with the state after the first entry of that term:
/// from there on no other leader can have written anything.
#[derive(Debug)]
pub(super) struct OffsetSequencer {
    term: u64,
    ahead: Mutex<Ahead>,
}

#[derive(Debug)]
struct Ahead {
    next_offset: i64,
    /// The greatest timestamp of all records.
    log_time: i64,
    producers: Producers,
    transactions: Transactions,
    /// Of producers that have not yet written in this term, or have a refused batch to send again.
    arrivals: Arrivals,
    /// Batches until old producers are forgotten.
    forget_in: usize,
}

/// Batches between two looks for producers that are forgotten.
const FORGET_EVERY: usize = 4096;

/// How a producer sends its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// As Kafka's clients do: earlier batches may be in flight to other nodes, and retries begin with the oldest.
    Pipelined,
    /// The same in KIP-890, where each transaction has a new epoch, and so begins with sequence 0.
    EpochPerTransaction,
    /// By calls that follow each other, so no earlier batch is in flight to another node.
    Sequential,
}

/// What the leader has found out about a batch before it is queued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Admission {
    /// The number of the transaction that the batch may open.
    pub(super) transaction: Option<u64>,
    /// An earlier batch may still come, so this one is taken only if it continues its producer's batches in the log.
    pub(super) may_overtake: bool,
    /// The same, because its transaction has earlier batches. They cannot have been forgotten while it is open.
    needs_predecessor: bool,
}

impl OffsetSequencer {
    pub(super) fn new(term: u64, applied: &PartitionState) -> Self {
        let mut ahead = Ahead {
            next_offset: applied.next_offset(),
            log_time: applied.end().log_time,
            producers: applied.producers().clone(),
            transactions: applied.transactions.clone(),
            arrivals: Arrivals::default(),
            forget_in: FORGET_EVERY,
        };
        // Of a compacted log, this copy may have seen only an early batch of a producer that the others have forgotten.
        ahead.forget_old();
        OffsetSequencer { term, ahead: Mutex::new(ahead) }
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Notes the arrival of a batch, before it is queued.
    pub(super) fn admit(
        &self,
        producer: Producer,
        delivery: Delivery,
        transaction: Option<u64>,
    ) -> Admission {
        let may_overtake = producer.id >= 0 && !Bug::FalseDuplicate.is_planted() && {
            let mut ahead = lock(&self.ahead);
            // Once a producer has written in this term, this leader sees all its batches.
            let is_in_order = ahead.producers.last_leader_epoch(producer.id) == Some(self.term as i32)
                && !ahead.arrivals.is_tracked(producer);
            !is_in_order
                && match ahead.arrivals.note(producer) {
                    Arrival::First => producer.base_sequence != 0 && delivery != Delivery::Sequential,
                    Arrival::Oldest => false,
                    Arrival::Later => true,
                }
        };
        let needs_predecessor =
            delivery == Delivery::EpochPerTransaction && transaction.is_some() && producer.base_sequence != 0;
        Admission { transaction, may_overtake, needs_predecessor }
    }

    /// Notes the arrival of a batch that is not queued, and that its producer will send again.
    pub(super) fn note_refused(&self, producer: Producer) {
        if producer.id >= 0 {
            lock(&self.ahead).arrivals.note(producer);
        }
    }

    pub(super) fn is_open(&self, producer: Producer) -> bool {
        lock(&self.ahead).transactions.is_open(producer)
    }

    /// What the entry of a batch says: the batch with its offset, or why it is none.
    fn place_in(&self, mut batch: BytesMut, admission: Admission) -> Bytes {
        let mut ahead = lock(&self.ahead);
        let mut header = BatchHeader::decode(&batch).expect("a batch is checked before it is written");
        let marker = Marker::decode(&header, &batch);
        let checked = match marker.map(|marker| ahead.transactions.complete(marker)) {
            Some(Some(complete)) => {
                batch = complete.encode(header.max_timestamp)[..].into();
                Ok(None)
            }
            // Nobody asks for the offset of a marker.
            Some(None) => Ok(Some(-1)),
            None => ahead.check(&header, admission).inspect(|_| ahead.arrivals.note_stored(header.producer)),
        };
        let control = match checked {
            Ok(Some(base_offset)) => Control::Repeated { base_offset },
            Err(refusal) => Control::Refused(refusal),
            Ok(None) => {
                header.base_offset = ahead.next_offset;
                BatchHeader::set_base_offset(&mut batch, header.base_offset);
                // A term fits: there is at most one election in a millisecond.
                header.leader_epoch = self.term as i32;
                BatchHeader::set_leader_epoch(&mut batch, header.leader_epoch);
                ahead.note(&header, marker);
                return batch.freeze();
            }
        };
        Bytes::copy_from_slice(&control.encode())
    }
}

impl Sequencer for OffsetSequencer {
    fn place(&self, batch: BytesMut) -> Bytes {
        self.place_in(batch, Admission::default())
    }
}

/// The sequencer for one batch whose admission is not the default.
pub(super) struct Admitted(pub(super) Arc<OffsetSequencer>, pub(super) Admission);

impl Sequencer for Admitted {
    fn place(&self, batch: BytesMut) -> Bytes {
        self.0.place_in(batch, self.1)
    }
}

impl Ahead {
    /// As [`Producers::check`], with what only a leader knows.
    fn check(&self, header: &BatchHeader, admission: Admission) -> Result<Option<i64>, Refusal> {
        if header.transactional {
            self.transactions.admit(header.producer, admission.transaction)?;
        }
        if (admission.may_overtake || admission.needs_predecessor) && !self.producers.knows(header) {
            return Err(Refusal::Gap { found: header.producer.base_sequence, expected: 0 });
        }
        self.producers.check(header)
    }

    fn note(&mut self, header: &BatchHeader, marker: Option<Marker>) {
        self.next_offset = header.next_offset();
        self.log_time = self.log_time.max(header.max_timestamp);
        self.producers.note(header, self.log_time);
        // The index of the entry is not known here, nor needed.
        self.transactions.note(0, header, marker);
        self.forget_in -= 1;
        if self.forget_in == 0 {
            self.forget_old();
        }
    }

    fn forget_old(&mut self) {
        self.forget_in = FORGET_EVERY;
        self.producers.forget_old(self.log_time, |id| self.transactions.open.contains_key(id));
        self.transactions.forget_old();
    }
}

#[cfg(test)]
mod tests {
    use super::super::Command;
    use super::super::state::tests::{batch, produce};
    use super::*;
    use proglog_wire::batch::Producer;

    /// So it is on a new copy of a compacted log, which has lost the later batches of that producer.
    #[test]
    fn a_new_leader_forgets_a_producer_of_long_ago() {
        let of_producer = |base_sequence| batch(Producer { id: 1, epoch: 0, base_sequence }, 1, 0, b"a");
        let mut state = PartitionState::default();
        produce(&mut state, of_producer(0));
        produce(&mut state, batch(Producer::NONE, 1, 2 * 24 * 60 * 60 * 1000, b"two days later"));
        let entry = OffsetSequencer::new(2, &state).place(of_producer(9)[..].into());
        state.apply(2, &entry).unwrap();
        assert_eq!(state.next_offset(), 3);
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Outcome {
        Stored(i64),
        Duplicate(i64),
        Retry,
        OutOfOrder,
    }
    use Outcome::{Duplicate, OutOfOrder, Retry, Stored};

    fn at(base_sequence: i32) -> Producer {
        Producer { id: 7, epoch: 0, base_sequence }
    }

    fn send_as(sequencer: &OffsetSequencer, producer: Producer, delivery: Delivery) -> Outcome {
        let admission = sequencer.admit(producer, delivery, None);
        match Command::decode(&sequencer.place_in(batch(producer, 1, 0, b"v")[..].into(), admission)).unwrap()
        {
            Command::Batch(header) => Stored(header.base_offset),
            Command::Control(Control::Repeated { base_offset }) => Duplicate(base_offset),
            Command::Control(Control::Refused(Refusal::Gap { .. })) if admission.may_overtake => Retry,
            Command::Control(Control::Refused(Refusal::Gap { .. })) => OutOfOrder,
            other => panic!("{other:?}"),
        }
    }

    fn send<const N: usize>(sequencer: &OffsetSequencer, sequences: [i32; N]) -> [Outcome; N] {
        sequences.map(|sequence| send_as(sequencer, at(sequence), Delivery::Pipelined))
    }

    fn empty() -> OffsetSequencer {
        OffsetSequencer::new(1, &PartitionState::default())
    }

    /// A new leader that knows these batches from a checkpoint.
    fn after_checkpoint(sequences: std::ops::Range<i32>) -> OffsetSequencer {
        let mut state = PartitionState::default();
        for sequence in sequences {
            produce(&mut state, batch(at(sequence), 1, 0, b"v"));
        }
        OffsetSequencer::new(2, &PartitionState::decode(&state.encode()).unwrap())
    }

    #[test]
    fn no_batch_passes_the_first_of_its_producer_that_was_given_up() {
        for delivery in [Delivery::Pipelined, Delivery::Sequential] {
            let sequencer = empty();
            sequencer.admit(at(0), delivery, None);
            let found = [1, 0, 1].map(|sequence| send_as(&sequencer, at(sequence), delivery));
            assert_eq!(found, [Retry, Stored(0), Stored(1)], "{delivery:?}");
        }
    }

    #[test]
    fn later_batches_wait_for_those_that_went_to_another_node() {
        let sequencer = empty();
        assert_eq!(send(&sequencer, [1, 2, 3, 4, 5, 6]), [Retry; 6]);
        assert_eq!(send(&sequencer, [0, 1, 0, 3]), [Stored(0), Stored(1), Duplicate(0), OutOfOrder]);
        assert!(!lock(&sequencer.ahead).arrivals.is_tracked(at(0)));
    }

    #[test]
    fn a_retry_in_a_backfill_is_a_duplicate_after_days_of_record_time() {
        let mut state = PartitionState::default();
        for sequence in 0..3 {
            produce(&mut state, batch(at(sequence), 1, 0, b"v"));
        }
        produce(&mut state, batch(Producer::NONE, 1, 3 * 24 * 60 * 60 * 1000, b"three days later"));
        state.apply(state.end().index, &Control::Trim { start_offset: 4 }.encode()).unwrap();
        assert_eq!(state.producers().active().count(), 0);
        for state in [PartitionState::decode(&state.encode()).unwrap(), state] {
            let outcomes = send(&OffsetSequencer::new(2, &state), [1, 2, 3, 2]);
            assert_eq!(outcomes, [Duplicate(1), Duplicate(2), Stored(4), Duplicate(2)]);
        }
    }

    #[test]
    fn a_forgotten_producer_continues_with_its_oldest_batch() {
        assert_eq!(send(&empty(), [9, 8, 9, 8, 9]), [Retry, Retry, Retry, Stored(0), Stored(1)]);
        assert_eq!(send(&empty(), [i32::MAX, 0, i32::MAX, 0]), [Retry, Retry, Stored(0), Stored(1)]);
        assert_eq!(send_as(&empty(), at(9), Delivery::Sequential), Stored(0));
    }

    #[test]
    fn no_batch_overtakes_one_that_is_refused_again_and_again() {
        let sequencer = empty();
        for first in [8, 10] {
            for _ in 0..3 {
                sequencer.note_refused(at(first));
                assert_eq!(send(&sequencer, [first + 1]), [Retry]);
            }
            let offset = i64::from(first - 8);
            assert_eq!(send(&sequencer, [first, first + 1]), [Stored(offset), Stored(offset + 1)]);
        }
    }

    #[test]
    fn a_batch_of_another_producer_epoch_is_no_retry() {
        let sequencer = empty();
        let found = [(0, 1), (1, 1), (1, 0)].map(|(epoch, sequence)| {
            send_as(&sequencer, Producer { epoch, ..at(sequence) }, Delivery::Pipelined)
        });
        assert_eq!(found, [Retry, Retry, Stored(0)]);
    }

    #[test]
    fn a_new_leader_reports_a_gap_only_before_the_oldest_batch() {
        assert_eq!(send(&after_checkpoint(0..2), [3, 1, 2, 3]), [Retry, Duplicate(1), Stored(2), Stored(3)]);
        // The log has lost sequence 2, as after a restore.
        assert_eq!(send(&after_checkpoint(0..2), [3, 4, 3]), [Retry, Retry, OutOfOrder]);
    }

    #[test]
    fn a_batch_that_an_earlier_release_has_skipped_is_no_duplicate() {
        assert_eq!(send(&after_checkpoint(2..9), [0, 1, 1, 1]), [OutOfOrder, Retry, Retry, OutOfOrder]);
    }
}
