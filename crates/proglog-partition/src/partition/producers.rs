//! What idempotent producers have sent: a repeated batch is recognised, and a missing one noticed.

use std::collections::HashMap;
use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_replication::raft::Bug;
use proglog_wire::batch::{BatchHeader, Producer};

use super::command::Refusal;
use super::marking::ActiveProducer;

/// Batches that are remembered of each producer. Kafka's clients have at most this many on their way.
const BATCHES_MAX: usize = 5;
/// The last batches of three former leaders are remembered as well.
const OF_FORMER_LEADERS_MAX: usize = 3 * BATCHES_MAX;
/// A producer is forgotten after this much time of the log without a batch: a day.
const FORGOTTEN_AFTER_MS: i64 = 24 * 60 * 60 * 1000;
/// The batches of so many expired producers are still recognised. In a backfill, a day of the log can pass before a batch is retried.
const EXPIRED_MAX: usize = 128;
/// If there are more producers, the oldest are forgotten.
const PRODUCERS_MAX: usize = 100_000;
/// Bytes of a producer and of a batch in a snapshot, at least.
const PRODUCER_BYTES: usize = 24;
const BATCH_BYTES: usize = 16;

/// The idempotent producers of a partition. A clone, such as the leader's, shares those that have not written since.
///
/// **Invariant.** Of each known producer there is at least one batch. All are of its greatest epoch, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers(HashMap<i64, Arc<Known>>);

#[derive(Clone, Debug, Eq)]
struct Known {
    epoch: i16,
    /// The log's time when the last batch was appended.
    last_used: i64,
    batches: Vec<Sent>,
    /// The last batches before each change of leader. Java's producer sends any number of later batches to the new leader while it waits for
    /// the old one, and then retries these. They are not saved.
    of_former_leaders: Vec<Sent>,
    /// Compaction may have removed later batches, so these are no reason to refuse one. It is not saved.
    is_expired: bool,
}

/// Compares what a checkpoint saves.
impl PartialEq for Known {
    fn eq(&self, other: &Known) -> bool {
        let saved = |sent: &Sent| Sent { origin: None, ..*sent };
        (self.epoch, self.last_used) == (other.epoch, other.last_used)
            && self.batches.iter().map(saved).eq(other.batches.iter().map(saved))
    }
}

impl Known {
    fn new(epoch: i16, last_used: i64, batches: Vec<Sent>) -> Known {
        Known { epoch, last_used, batches, of_former_leaders: Vec::new(), is_expired: false }
    }

    fn is_continued_by(&self, producer: Producer) -> bool {
        self.epoch == producer.epoch
            && self.batches.last().map(Sent::next_sequence) == Some(producer.base_sequence)
    }

    fn is_repeated_by(&self, header: &BatchHeader) -> bool {
        let this = Sent::new(header);
        // A checkpoint has no checksums, but no stored batch has a timestamp beyond the log's time when the last one was appended.
        self.epoch == header.producer.epoch
            && header.max_timestamp <= self.last_used
            && self.batches.iter().chain(&self.of_former_leaders).any(|sent| {
                (sent.base_sequence, sent.records) == (this.base_sequence, this.records)
                    && sent.origin.is_none_or(|origin| origin.checksum == header.checksum)
            })
    }

    fn last_offset(&self) -> Option<i64> {
        self.batches.last().map(|sent| sent.base_offset)
    }

    fn last_leader_epoch(&self) -> Option<i32> {
        Some(self.batches.last()?.origin?.leader_epoch)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sent {
    base_sequence: i32,
    records: u32,
    base_offset: i64,
    /// `None` if the batch is known from a checkpoint.
    origin: Option<BatchOrigin>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BatchOrigin {
    leader_epoch: i32,
    checksum: u32,
}

impl Sent {
    fn new(header: &BatchHeader) -> Sent {
        let (base_sequence, records) = (header.producer.base_sequence, header.last_offset_delta + 1);
        let origin = Some(BatchOrigin { leader_epoch: header.leader_epoch, checksum: header.checksum });
        Sent { base_sequence, records, base_offset: header.base_offset, origin }
    }

    /// The sequence after the batch. 0 comes after `i32::MAX`.
    fn next_sequence(&self) -> i32 {
        (self.base_sequence as u32).wrapping_add(self.records) as i32 & i32::MAX
    }
}

/// Of producers that were last used at these times, those before the result are forgotten.
pub(super) fn forget_until(now_ms: i64, times: impl ExactSizeIterator<Item = i64>) -> i64 {
    let old = now_ms.saturating_sub(FORGOTTEN_AFTER_MS);
    match times.len().saturating_sub(PRODUCERS_MAX) {
        0 => old,
        excess => old.max(*times.collect::<Vec<_>>().select_nth_unstable(excess).1),
    }
}

impl Producers {
    /// The producer of a batch. An expired one counts only if the batch repeats or continues what it has sent.
    fn sender_of(&self, header: &BatchHeader) -> Option<&Known> {
        let known: &Known = self.0.get(&header.producer.id)?;
        (!known.is_expired || known.is_continued_by(header.producer) || known.is_repeated_by(header))
            .then_some(known)
    }

    fn unexpired(&self) -> impl Iterator<Item = (&i64, &Known)> {
        self.0.iter().filter(|(_, known)| !known.is_expired).map(|(id, known)| (id, &**known))
    }

    /// Looks whether a batch is its producer's next one. If the log has it already, returns its offset there.
    ///
    /// # Errors
    /// If it is neither.
    pub fn check(&self, header: &BatchHeader) -> Result<Option<i64>, Refusal> {
        let Producer { id, epoch, base_sequence: found } = header.producer;
        if id < 0 {
            return Ok(None);
        }
        // The producer may have been forgotten. The sequencer decides whether it can begin with this batch.
        let Some(known) = self.sender_of(header) else { return Ok(None) };
        if epoch < known.epoch {
            return Err(Refusal::Fenced { found: epoch, newest: known.epoch });
        }
        if epoch > known.epoch {
            return if found == 0 { Ok(None) } else { Err(Refusal::Gap { found, expected: 0 }) };
        }
        let this = Sent::new(header);
        let is_same = |sent: &&Sent| (sent.base_sequence, sent.records) == (this.base_sequence, this.records);
        if let Some(same) = known.batches.iter().find(is_same) {
            return Ok(Some(same.base_offset));
        }
        let expected = known.batches.last().map_or(0, Sent::next_sequence);
        if found == expected {
            return Ok(None);
        }
        // An old sequence alone proves nothing: the batch may have been skipped, or its client may have begun to count again.
        let has_checksum =
            |sent: &&Sent| sent.origin.is_some_and(|origin| origin.checksum == header.checksum);
        match known.of_former_leaders.iter().filter(is_same).find(has_checksum) {
            Some(same) => Ok(Some(same.base_offset)),
            None if Bug::FalseDuplicate.is_planted()
                && known.batches.len() == BATCHES_MAX
                && found < expected =>
            {
                Err(Refusal::Old { found, expected })
            }
            None => Err(Refusal::Gap { found, expected }),
        }
    }

    /// The leader epoch of a producer's last batch, unless only a checkpoint tells of that batch.
    pub(super) fn last_leader_epoch(&self, id: i64) -> Option<i32> {
        self.0.get(&id).filter(|known| !known.is_expired)?.last_leader_epoch()
    }

    /// The base offsets of the batches that are remembered.
    pub(super) fn base_offsets(&self) -> impl Iterator<Item = i64> {
        self.unexpired().flat_map(|(_, known)| &known.batches).map(|sent| sent.base_offset)
    }

    /// Whether the batch can be checked against earlier ones of its producer.
    pub(super) fn knows(&self, header: &BatchHeader) -> bool {
        self.sender_of(header).is_some()
    }

    #[cfg(test)]
    pub(super) fn next_sequence(&self, id: i64) -> i32 {
        self.0
            .get(&id)
            .filter(|known| !known.is_expired)
            .and_then(|known| known.batches.last())
            .map_or(0, Sent::next_sequence)
    }

    /// Notes a batch that was appended at this time of the log.
    #[doc(hidden)]
    pub fn note(&mut self, header: &BatchHeader, log_time: i64) {
        let Producer { id, epoch, base_sequence } = header.producer;
        // A marker has no sequence.
        if id < 0 || base_sequence < 0 {
            return;
        }
        let known = self.0.entry(id).or_insert_with(|| Known::new(epoch, log_time, Vec::new()).into());
        let known = Arc::make_mut(known);
        // The leader may have taken it for expired, although this replica has not.
        let was_expired = std::mem::take(&mut known.is_expired) || base_sequence == 0;
        if known.epoch != epoch || was_expired && !known.is_continued_by(header.producer) {
            known.epoch = epoch;
            known.batches.clear();
            known.of_former_leaders.clear();
        }
        if known.last_leader_epoch().is_some_and(|last| last != header.leader_epoch) {
            known.of_former_leaders.extend(&known.batches);
            let excess = known.of_former_leaders.len().saturating_sub(OF_FORMER_LEADERS_MAX);
            known.of_former_leaders.drain(..excess);
        }
        known.last_used = log_time;
        if known.batches.len() == BATCHES_MAX {
            known.batches.remove(0);
        }
        // Short-lived producers stay for a day, and spare capacity would be a third of their memory.
        known.batches.reserve_exact(1);
        known.batches.push(Sent::new(header));
    }

    /// Forgets producers that were not used for long, unless they are needed.
    pub(crate) fn forget_old(&mut self, log_time: i64, is_needed: impl Fn(&i64) -> bool) {
        let until = forget_until(log_time, self.0.values().map(|known| known.last_used));
        let mut expired = Vec::new();
        for (id, known) in &mut self.0 {
            let is_expired = known.last_used < until && !is_needed(id);
            if known.is_expired != is_expired {
                Arc::make_mut(known).is_expired = is_expired;
            }
            if is_expired {
                expired.push((known.last_offset(), *id));
            }
        }
        let kept = EXPIRED_MAX.min(PRODUCERS_MAX.saturating_sub(self.0.len() - expired.len()));
        expired.sort_unstable();
        for (_, id) in expired.iter().rev().skip(kept) {
            self.0.remove(id);
        }
    }

    pub(super) fn active(&self) -> impl Iterator<Item = (i64, ActiveProducer)> {
        self.unexpired().map(|(id, Known { epoch, last_used, batches, .. })| {
            let last_sequence = batches.last().map_or(-1, |last| (last.next_sequence() - 1) & i32::MAX);
            (
                *id,
                ActiveProducer {
                    epoch: *epoch,
                    last_sequence,
                    last_time_ms: *last_used,
                    has_marker: false,
                    open_from: None,
                },
            )
        })
    }

    /// What is known of batches before an offset. With the batches from there on, it leads to this state again.
    pub(crate) fn before(&self, offset: i64) -> Producers {
        let mut known = self.0.clone();
        known.retain(|_, known| {
            if known.last_offset() >= Some(offset) || !known.of_former_leaders.is_empty() {
                let known = Arc::make_mut(known);
                known.batches.retain(|sent| sent.base_offset < offset);
                known.of_former_leaders.clear();
            }
            !known.batches.is_empty()
        });
        Producers(known)
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        let mut known: Vec<_> = self.0.iter().collect();
        known.sort_unstable_by_key(|(id, _)| **id);
        out.put_u32(known.len() as u32);
        for (&id, known) in known {
            let Known { epoch, last_used, batches, .. } = &**known;
            out.put_u64(id as u64);
            out.put_u64(*last_used as u64);
            out.put_u32(*epoch as u32);
            out.put_u32(batches.len() as u32);
            for sent in batches {
                out.put_u32(sent.base_sequence as u32);
                out.put_u32(sent.records);
                out.put_u64(sent.base_offset as u64);
            }
        }
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Producers, StateFault> {
        let mut known = HashMap::new();
        for _ in 0..fields.count(PRODUCER_BYTES, "producers")? {
            let id = fields.u64("producer id")? as i64;
            let last_used = fields.u64("time of a producer")? as i64;
            let epoch = fields.u32("producer epoch")? as i16;
            let mut batches = Vec::new();
            for _ in 0..fields.count(BATCH_BYTES, "batches of a producer")? {
                batches.push(Sent {
                    base_sequence: fields.u32("sequence")? as i32,
                    records: fields.u32("records of a batch")?,
                    base_offset: fields.u64("offset of a batch")? as i64,
                    origin: None,
                });
            }
            known.insert(id, Known::new(epoch, last_used, batches).into());
        }
        Ok(Producers(known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proglog_wire::batch::{BATCH_HEADER_BYTES, Compression};

    fn header(id: i64, epoch: i16, base_sequence: i32, records: u32, base_offset: i64) -> BatchHeader {
        BatchHeader {
            base_offset,
            batch_bytes: BATCH_HEADER_BYTES,
            leader_epoch: 0,
            checksum: 0,
            compression: Compression::None,
            log_append_time: false,
            transactional: false,
            control: false,
            delete_horizon: false,
            last_offset_delta: records - 1,
            base_timestamp: 0,
            max_timestamp: 0,
            producer: Producer { id, epoch, base_sequence },
            record_count: records,
        }
    }

    #[test]
    fn batches_are_new_repeated_or_refused() {
        let mut producers = Producers::default();
        // Seven batches of two records; the first two are forgotten.
        for n in 0..7 {
            producers.note(&header(5, 1, 2 * n, 2, 100 + i64::from(n)), 0);
        }
        let fenced = |found| Err(Refusal::Fenced { found, newest: 1 });
        let gap = |found, expected| Err(Refusal::Gap { found, expected });
        for (id, epoch, base_sequence, records, expected) in [
            (-1, -1, -1, 1, Ok(None)),
            (5, 1, 14, 3, Ok(None)),
            (5, 1, 12, 2, Ok(Some(106))),
            (5, 1, 4, 2, Ok(Some(102))),
            (5, 1, 2, 2, gap(2, 14)),
            (5, 1, 12, 3, gap(12, 14)),
            (5, 1, 15, 1, gap(15, 14)),
            (5, 0, 14, 1, fenced(0)),
            (5, 2, 0, 1, Ok(None)),
            (5, 2, 14, 1, gap(14, 0)),
            (6, 0, 0, 1, Ok(None)),
            (6, 0, 1, 1, Ok(None)),
        ] {
            let found = producers.check(&header(id, epoch, base_sequence, records, 0));
            assert_eq!(found, expected, "{id} {epoch} {base_sequence} {records}");
        }
    }

    #[test]
    fn the_last_batches_of_a_former_leader_are_recognised_by_their_checksums() {
        let (mut producers, at) = (Producers::default(), |n: i32| header(1, 0, n, 1, n.into()));
        for n in 0..50 {
            producers.note(&BatchHeader { leader_epoch: n / 10, ..at(n) }, 0);
        }
        for n in 0..50 {
            assert_eq!(
                producers.check(&at(n)).ok(),
                (n >= 10 && n % 10 >= 5).then_some(Some(n.into())),
                "{n}"
            );
        }
        assert!(producers.check(&BatchHeader { checksum: 1, ..at(39) }).is_err());
    }

    #[test]
    fn sequences_begin_again_at_0() {
        let mut producers = Producers::default();
        producers.note(&header(1, 0, i32::MAX - 1, 3, 7), 0);
        assert_eq!(producers.check(&header(1, 0, 1, 1, 0)), Ok(None));
        assert_eq!(producers.check(&header(1, 0, i32::MAX - 1, 3, 0)), Ok(Some(7)));
        assert_eq!(producers.check(&header(1, 0, 0, 1, 0)), Err(Refusal::Gap { found: 0, expected: 1 }));
    }

    #[test]
    fn a_forgotten_producer_may_go_on() {
        let mut producers = Producers::default();
        producers.note(&header(3, 0, 0, 1, 0), 1000);
        producers.note(&header(4, 0, 0, 1, 1), 2000);
        producers.forget_old(1000 + FORGOTTEN_AFTER_MS, |_| false);
        assert_eq!(producers.active().count(), 2);
        producers.forget_old(1001 + FORGOTTEN_AFTER_MS, |_| false);
        assert_eq!(producers.active().count(), 1);
        assert_eq!(producers.check(&header(3, 0, 9, 1, 0)), Ok(None));
        // The batch with sequence 8 was refused while the disk was full, and comes again after the next one.
        producers.note(&header(3, 0, 9, 1, 2), 3000);
        assert_eq!(producers.check(&header(3, 0, 8, 1, 0)), Err(Refusal::Gap { found: 8, expected: 10 }));
    }

    #[test]
    fn only_the_same_batches_of_the_latest_expired_producers_are_duplicates() {
        let mut producers = Producers::default();
        for id in 0..=EXPIRED_MAX as i64 {
            producers.note(&header(id, 0, 0, 1, 2 * id), 0);
            producers.note(&header(id, 0, 1, 1, 2 * id + 1), 0);
        }
        producers.forget_old(2 * FORGOTTEN_AFTER_MS, |_| false);
        assert_eq!((producers.0.len(), producers.base_offsets().count()), (EXPIRED_MAX, 0));
        assert_eq!([0, 1].map(|id| producers.check(&header(id, 0, 0, 1, 0))), [Ok(None), Ok(Some(2))]);

        // This client has begun to count again.
        let other = BatchHeader { checksum: 1, ..header(1, 0, 0, 1, 1000) };
        assert_eq!(producers.check(&other), Ok(None));
        for is_expired in [true, false] {
            let mut replica = producers.clone();
            Arc::make_mut(replica.0.get_mut(&1).unwrap()).is_expired = is_expired;
            replica.note(&other, 2 * FORGOTTEN_AFTER_MS);
            assert_eq!(replica.check(&header(1, 0, 1, 1, 0)), Ok(None));
        }
    }

    #[test]
    fn newer_records_of_an_expired_producer_are_no_duplicate_after_a_checkpoint() {
        let stored = BatchHeader { max_timestamp: 7, ..header(1, 0, 0, 1, 40) };
        let known = Known::new(0, 7, vec![Sent { origin: None, ..Sent::new(&stored) }]);
        let mut producers = Producers([(1, known.into())].into());
        producers.forget_old(2 * FORGOTTEN_AFTER_MS, |_| false);
        assert_eq!(producers.check(&stored), Ok(Some(40)));
        assert_eq!(producers.check(&BatchHeader { max_timestamp: 8, ..stored }), Ok(None));
    }

    #[test]
    fn too_many_producers_are_not_kept() {
        let mut producers = Producers::default();
        for id in 0..PRODUCERS_MAX as i64 + 10 {
            producers.note(&header(id, 0, 0, 1, id), id);
        }
        producers.forget_old(0, |_| false);
        assert!(producers.0.len() == PRODUCERS_MAX && !producers.0.contains_key(&9));
    }

    #[test]
    fn batches_of_an_older_epoch_are_no_repetitions() {
        let mut producers = Producers::default();
        for sequence in 0..3 {
            producers.note(&header(1, 0, sequence, 1, i64::from(sequence)), 0);
        }
        producers.note(&header(1, 1, 0, 1, 3), 0);
        assert_eq!(producers.check(&header(1, 1, 1, 1, 0)), Ok(None));
    }
}
