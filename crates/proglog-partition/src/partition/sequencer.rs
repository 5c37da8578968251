//! Gives batches their offsets, on the leader.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proglog_replication::raft::Sequencer;
use proglog_wire::batch::{BatchHeader, Producer};
use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::command::{Control, Refusal};
use super::producers::Producers;
use super::state::PartitionState;

/// What the log leads to once everything on its way is applied.
///
/// There is one for each term in which the node leads. It begins with the state after the first entry of that term:
/// from there on no other leader can have written anything.
#[derive(Debug)]
pub(super) struct OffsetSequencer {
    term: u64,
    /// When the node has led for the first time in this term.
    since: Instant,
    /// Whether another node may have led before.
    has_others: bool,
    ahead: Mutex<Ahead>,
}

#[derive(Debug)]
struct Ahead {
    next_offset: i64,
    /// The greatest timestamp of all records.
    log_time: i64,
    producers: Producers,
    /// The first batch of each unknown producer, until one has its entry.
    announced: HashMap<i64, Producer>,
    /// Batches until old producers are forgotten.
    forget_in: usize,
}

/// Batches between two looks for producers that are forgotten.
const FORGET_EVERY: usize = 4096;
/// Only those stay announced whose batches were given up.
const ANNOUNCED_MAX: usize = 10_000;
/// Batches wait this long for a new leader to know its log.
pub(super) const NEW_LEADER_TIME: Duration = Duration::from_millis(500);

impl OffsetSequencer {
    pub(super) fn new(term: u64, applied: &PartitionState, has_others: bool) -> Self {
        let mut ahead = Ahead {
            next_offset: applied.next_offset(),
            log_time: applied.end().log_time,
            producers: applied.producers().clone(),
            announced: HashMap::new(),
            forget_in: FORGET_EVERY,
        };
        // Of a compacted log, this copy may have seen only an early batch of a producer that the others have forgotten.
        ahead.producers.forget_old(ahead.log_time);
        OffsetSequencer { term, since: Instant::now(), has_others, ahead: Mutex::new(ahead) }
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    /// Notes a batch before it waits for its entry. An unknown producer may begin anywhere, but not after a batch that was given up.
    pub(super) fn announce(&self, producer: Producer) {
        let mut ahead = lock(&self.ahead);
        if producer.id >= 0 && !ahead.producers.knows(producer.id) && ahead.announced.len() < ANNOUNCED_MAX {
            ahead.announced.entry(producer.id).or_insert(producer);
        }
    }

    /// Whether batches may still come that were sent before this node led.
    pub(super) fn is_new_leader(&self) -> bool {
        self.has_others && self.since.elapsed() < NEW_LEADER_TIME
    }
}

impl Sequencer for OffsetSequencer {
    /// What the entry of a batch says: the batch with its offset, or why it is none.
    fn place(&self, mut batch: BytesMut) -> Bytes {
        let mut ahead = lock(&self.ahead);
        let next = ahead.next_offset;
        let mut header = BatchHeader::decode(&batch).expect("a batch is checked before it is written");
        let found = header.producer.base_sequence;
        let first =
            ahead.announced.get(&header.producer.id).filter(|first| first.epoch == header.producer.epoch);
        let expected = first.map_or(found, |first| first.base_sequence);
        let control = match ahead.producers.check(&header) {
            Ok(None) if found > expected => Control::Refused(Refusal::Gap { found, expected }),
            Ok(Some(base_offset)) => Control::Repeated { base_offset },
            Err(refusal) => Control::Refused(refusal),
            // The batches before it may have come too early, and are sent again.
            Ok(None) if found > 0 && self.is_new_leader() && !ahead.producers.knows(header.producer.id) => {
                Control::Refused(Refusal::Gap { found, expected: 0 })
            }
            Ok(None) => {
                BatchHeader::set_base_offset(&mut batch, next);
                // A term fits: there is at most one election in a millisecond.
                BatchHeader::set_leader_epoch(&mut batch, self.term as i32);
                header.base_offset = next;
                ahead.note(&header);
                return batch.freeze();
            }
        };
        Bytes::copy_from_slice(&control.encode())
    }
}

impl Ahead {
    fn note(&mut self, header: &BatchHeader) {
        self.next_offset = header.next_offset();
        self.log_time = self.log_time.max(header.max_timestamp);
        self.producers.note(header, self.log_time);
        self.announced.remove(&header.producer.id);
        self.forget_in -= 1;
        if self.forget_in == 0 {
            self.forget_in = FORGET_EVERY;
            self.producers.forget_old(self.log_time);
        }
    }
}

#[cfg(test)]
mod tests {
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
        let entry = OffsetSequencer::new(2, &state, false).place(of_producer(9)[..].into());
        state.apply(2, &entry).unwrap();
        assert_eq!(state.next_offset(), 3);
    }

    #[test]
    fn no_batch_passes_the_first_of_its_producer_that_was_given_up() {
        let sequencer = OffsetSequencer::new(1, &PartitionState::default(), false);
        let at = |base_sequence| Producer { id: 7, epoch: 0, base_sequence };
        sequencer.announce(at(0));
        for (sequence, is_taken) in [(1, false), (0, true), (1, true)] {
            sequencer.announce(at(sequence));
            let entry = sequencer.place(batch(at(sequence), 1, 0, b"v")[..].into());
            assert_eq!(BatchHeader::decode(&entry).is_ok(), is_taken, "{sequence}");
        }
    }
}
