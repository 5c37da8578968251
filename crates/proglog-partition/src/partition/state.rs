//! What the log of a partition comes to.

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_wire::batch::{BatchFault, BatchHeader, Marker};

use super::aborted::Aborted;
use super::command::{Command, CommandFault, Control, Tiered};
use super::digests::{Digests, RoundSums};
use super::places::{Place, Places};
use super::producers::Producers;
use super::recent_markers::RecentMarkers;
use super::transactions::Transactions;

/// The layout of an encoded state.
const VERSION: u32 = 4;
/// It is written until there is a transaction.
const VERSION_WITHOUT_TRANSACTIONS: u32 = 3;
/// It is written until a compacted batch is applied.
const VERSION_WITHOUT_GAPS: u32 = 2;
/// It is written until the store has a record: older nodes read it.
const VERSION_WITHOUT_STORE: u32 = 1;

/// The state of a partition after some entry of its log. It has no records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionState {
    start_offset: i64,
    tiered: Tiered,
    end: Place,
    places: Places,
    producers: Producers,
    pub(super) transactions: Transactions,
    pub(super) aborted: Aborted,
    /// Entries before this index were not all applied as they were written. 0 if all were.
    pub(super) compacted_before: u64,
    round_sums: RoundSums,
    pub(super) recent_markers: RecentMarkers,
}

/// Why an entry does not follow the ones before it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyFault {
    /// The entry is no command.
    #[error("entry {index}: {fault}")]
    Command {
        /// The entry.
        index: u64,
        /// What is wrong with it.
        fault: CommandFault,
    },
    /// Two records would have the same offset.
    #[error("entry {index} begins with offset {found}, but the next offset is {expected}")]
    Offset {
        /// The entry.
        index: u64,
        /// Its offset.
        found: i64,
        /// The offset after the batch before.
        expected: i64,
    },
}

impl Default for PartitionState {
    fn default() -> Self {
        PartitionState {
            start_offset: 0,
            tiered: Tiered::default(),
            end: Place::START,
            places: Places::new(Place::START),
            producers: Producers::default(),
            transactions: Transactions::default(),
            aborted: Aborted::default(),
            compacted_before: 0,
            recent_markers: RecentMarkers::default(),
            round_sums: RoundSums::default(),
        }
    }
}

impl PartitionState {
    /// The first offset that can be read.
    pub fn start_offset(&self) -> i64 {
        self.start_offset
    }

    /// The first offset that this node has. Those before it, from the start offset on, are only in the store.
    pub fn local_start_offset(&self) -> i64 {
        self.start_offset.max(self.places.first().offset)
    }

    /// How far the store has the partition.
    pub fn tiered(&self) -> Tiered {
        self.tiered
    }

    /// Bytes of the log from an offset on, at least: those up to the next place do not count.
    #[doc(hidden)]
    pub fn bytes_from(&self, offset: i64) -> u64 {
        self.places.after_offset(offset).map_or(0, |place| self.end.bytes - place.bytes)
    }

    /// Lets this node's log begin at the last place before an offset that the store has. Each node decides that alone.
    #[doc(hidden)]
    pub fn begin_locally_at(&mut self, offset: i64) {
        let latest = self.places.first().offset.max(self.tiered.offset);
        self.places.begin_at(offset.min(self.tiered.offset));
        assert!(
            self.places.first().offset <= latest,
            "a replica drops records from {latest} on, which are not tiered"
        );
        self.aborted.forget_before(self.places.first().offset);
    }

    /// Lets the log begin where that of a snapshot does. No entry says so if this node has decided it.
    pub(crate) fn begin_as(&mut self, snapshot: &PartitionState) {
        self.places.begin_with(snapshot.places.first());
        self.aborted.forget_before(self.places.first().offset);
        self.start_offset = self.start_offset.max(snapshot.start_offset);
    }

    /// The offset that the next record gets.
    pub fn next_offset(&self) -> i64 {
        self.end.offset
    }

    /// The last stable offset: all records before it are committed or aborted.
    pub fn stable_offset(&self) -> i64 {
        self.transactions.first_open().map_or(self.end.offset, |first| first.offset.max(self.start_offset))
    }

    /// As [`PartitionState::bytes_from`], of the records before the stable offset.
    #[doc(hidden)]
    pub fn stable_bytes_from(&self, offset: i64) -> u64 {
        let end =
            self.transactions.first_open().map_or(self.end, |first| self.places.before_offset(first.offset));
        self.bytes_from(offset).saturating_sub(self.end.bytes - end.bytes)
    }

    /// Whether an aborted transaction has records before an offset, and its marker at or after it.
    #[doc(hidden)]
    pub fn has_abort_across(&self, offset: i64) -> bool {
        self.aborted.all().any(|[_, last, first]| first < offset && offset <= last)
    }

    /// The producer id and epoch of each open transaction.
    #[doc(hidden)]
    pub fn open_epochs(&self) -> impl Iterator<Item = (i64, i16)> {
        self.transactions.open.iter().map(|(id, open)| (*id, open.epoch))
    }

    #[doc(hidden)]
    pub fn has_transactions(&self) -> bool {
        self.transactions != Transactions::default()
    }

    /// The producer id and the transaction number of each recent producer's last marker.
    #[doc(hidden)]
    pub fn last_markers(&self) -> impl Iterator<Item = (i64, u64)> {
        self.transactions.marked.iter().map(|(id, last)| (*id, last.number))
    }

    /// The producer id and the first offset of each open transaction.
    #[doc(hidden)]
    pub fn open_offsets(&self) -> impl Iterator<Item = (i64, i64)> {
        self.transactions.open.iter().map(|(id, open)| (*id, open.first.offset))
    }

    /// The end of the log.
    #[doc(hidden)]
    pub fn end(&self) -> Place {
        self.end
    }

    /// The offset before which retention deletes: see [`Places::retained_from`]. If all records are too old, it is the end.
    #[doc(hidden)]
    pub fn retained_offset(&self, keep_bytes: Option<u64>, keep_from: Option<i64>) -> i64 {
        let from = self.places.retained_from(self.end.bytes, keep_bytes, keep_from);
        let last_is_old = keep_from.is_some_and(|keep_from| self.end.max_timestamp < keep_from);
        if last_is_old && from == self.places.last() { self.end.offset } else { from.offset }
    }

    /// Known places of the log.
    #[doc(hidden)]
    pub fn places(&self) -> &Places {
        &self.places
    }

    /// Sums up to the end and the last places. Copies of a compacted log need more to have two in common.
    pub(super) fn digests(&self, has_compacted: bool) -> Digests {
        let places = [self.end, self.places.last(), self.places.before_last()];
        let round = self.round_sums.all().filter(|_| has_compacted || self.compacted_before > 0);
        let sums = places.iter().map(|place| (place.index, place.digest)).chain(round).collect();
        Digests { sums, compacted_before: self.compacted_before }
    }

    /// The idempotent producers.
    pub fn producers(&self) -> &Producers {
        &self.producers
    }

    /// Applies the entry with this index, which holds a command.
    ///
    /// # Errors
    /// If the entry is not what a leader writes next. Nothing has changed then.
    pub fn apply(&mut self, index: u64, command: &[u8]) -> Result<Command, ApplyFault> {
        let decoded = Command::decode(command).map_err(|fault| ApplyFault::Command { index, fault })?;
        // It looks at every open transaction, so optimised builds leave out batches of records.
        let is_checked =
            cfg!(debug_assertions) || !matches!(&decoded, Command::Batch(header) if !header.control);
        let before = is_checked.then(|| self.ordered_offsets()).flatten();
        match &decoded {
            Command::Batch(header) => {
                // Compaction leaves gaps, and so do records that were lost and that no other node had.
                if header.base_offset < self.end.offset {
                    let (found, expected) = (header.base_offset, self.end.offset);
                    return Err(ApplyFault::Offset { index, found, expected });
                }
                let marker = Marker::decode(header, command);
                if header.control && marker.is_none() {
                    return Err(ApplyFault::Command { index, fault: BatchFault::Control.into() });
                }
                if header.base_offset > self.end.offset || header.is_compacted() {
                    self.compacted_before = index + 1;
                    self.transactions.note_gap();
                    self.recent_markers = RecentMarkers::starting_at(header.next_offset());
                }
                self.note(index, header, marker);
            }
            Command::Control(Control::Trim { start_offset }) => {
                self.start_offset = self.start_offset.max((*start_offset).min(self.end.offset));
                self.places.begin_at(self.start_offset);
                self.aborted.forget_before(self.places.first().offset);
            }
            Command::Control(Control::Tiered(tiered)) => self.tiered = *tiered,
            Command::Control(Control::Repeated { .. } | Control::Refused(_)) => {}
        }
        self.round_sums.note(index, self.end.digest);
        self.end.index = index + 1;
        self.end.bytes += command.len() as u64;
        self.end.digest = self.end.digest.wrapping_add(digest_of(index, &decoded));
        if self.note_place(&decoded) {
            self.end.max_timestamp = i64::MIN;
            self.producers.forget_old(self.end.log_time, |id| self.transactions.open.contains_key(id));
            self.transactions.forget_old();
        }
        if let Some(before) = before {
            let after = self.ordered_offsets();
            assert!(
                after.is_some_and(|after| before.iter().zip(&after).all(|(before, after)| before <= after)),
                "entry {index}: start offset, last stable offset and high watermark must grow in order: {before:?} became {after:?}"
            );
        }
        Ok(decoded)
    }

    /// The start offset, the last stable offset and the high watermark, if they are in this order. No entry can break the order, but a
    /// decoded state may lack it, and must not cause a panic.
    fn ordered_offsets(&self) -> Option<[i64; 3]> {
        let offsets = [self.start_offset, self.stable_offset(), self.end.offset];
        let are_in_log = self.transactions.open.values().all(|open| open.first.offset <= self.end.offset);
        (are_in_log && offsets.is_sorted()).then_some(offsets)
    }

    /// Notes the end as a place after a command, if it is one.
    fn note_place(&mut self, command: &Command) -> bool {
        match command {
            // No record is left, so the log can begin again here.
            Command::Control(Control::Trim { start_offset }) if *start_offset >= self.end.offset => {}
            // The log was recovered from the store, and goes on where that ends.
            Command::Control(Control::Tiered(tiered)) if tiered.offset > self.end.offset => {
                self.end.offset = tiered.offset;
                self.recent_markers = RecentMarkers::starting_at(tiered.offset);
            }
            // So a quiet partition has a place up to which its records can go.
            Command::Control(Control::Tiered(_)) => return self.places.note_records(self.end),
            _ => return self.places.note(self.end),
        }
        self.places = Places::new(self.end);
        self.aborted = Aborted::default();
        true
    }

    fn note(&mut self, index: u64, header: &BatchHeader, marker: Option<Marker>) {
        let ended = self.transactions.note(index, header, marker);
        if let Some(marker) = marker {
            let aborted_before = self.aborted.len();
            self.aborted.note(marker, header.base_offset, ended.map(|open| open.first.offset));
            match self.aborted.len() == aborted_before {
                true => self.recent_markers.push(header.base_offset),
                false => self.recent_markers = RecentMarkers::starting_at(header.next_offset()),
            }
        }
        self.end.offset = header.next_offset();
        self.end.note_timestamp(header.max_timestamp);
        self.producers.note(header, self.end.log_time);
    }

    /// Passes over an entry of Raft's own.
    pub fn skip(&mut self, index: u64) {
        self.end.index = index + 1;
    }

    /// The state at the first place of the log. With the entries from there on, it leads to this state again.
    pub(crate) fn at_first_place(&self) -> PartitionState {
        let first = self.places.first();
        PartitionState {
            // Neither lies beyond the log: one that is rescued gives those offsets to other records. Later entries say the rest.
            start_offset: self.start_offset.min(first.offset),
            tiered: Tiered { offset: self.tiered.offset.min(first.offset), ..self.tiered },
            end: first,
            places: Places::new(first),
            producers: self.producers.before(first.offset),
            transactions: self.transactions.before(first.offset),
            // Their markers follow, and say where they begin.
            aborted: Aborted::default(),
            compacted_before: self.compacted_before.min(first.index),
            recent_markers: RecentMarkers::starting_at(first.offset),
            round_sums: RoundSums::default(),
        }
    }

    /// The state's bytes, for checkpoints and snapshots.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::default();
        let version = match self.compacted_before {
            _ if self.has_transactions() => VERSION,
            0 if self.tiered == Tiered::default() => VERSION_WITHOUT_STORE,
            0 => VERSION_WITHOUT_GAPS,
            _ => VERSION_WITHOUT_TRANSACTIONS,
        };
        out.put_u32(version);
        if version >= VERSION_WITHOUT_TRANSACTIONS {
            out.put_u64(self.compacted_before);
        }
        if version != VERSION_WITHOUT_STORE {
            out.put_u64(self.tiered.offset as u64);
            out.put_u64(self.tiered.version);
        }
        out.put_u64(self.start_offset as u64);
        self.end.encode(&mut out);
        self.places.encode(&mut out);
        self.producers.encode(&mut out);
        if version == VERSION {
            self.transactions.encode(&mut out);
            self.aborted.encode(&mut out);
        }
        out.into_bytes()
    }

    /// Reads a state back.
    ///
    /// # Errors
    /// If a later version has written it, or these are not the bytes of a state.
    pub fn decode(bytes: &[u8]) -> Result<PartitionState, StateFault> {
        let mut fields = FieldReader::new(bytes);
        let version = fields.u32("version of a partition's state")?;
        let compacted_before = if matches!(version, VERSION | VERSION_WITHOUT_TRANSACTIONS) {
            fields.u64("end of compacted entries")?
        } else {
            0
        };
        let tiered = match version {
            VERSION_WITHOUT_GAPS..=VERSION => {
                Tiered { offset: fields.u64("tiered offset")? as i64, version: fields.u64("tiered version")? }
            }
            VERSION_WITHOUT_STORE => Tiered::default(),
            found => return Err(StateFault::Version { found, known: VERSION }),
        };
        let (start_offset, end) = (fields.u64("start offset")? as i64, Place::decode(&mut fields)?);
        let state = PartitionState {
            tiered,
            start_offset,
            end,
            recent_markers: RecentMarkers::starting_at(end.offset),
            places: Places::decode(&mut fields)?,
            producers: Producers::decode(&mut fields)?,
            transactions: if version == VERSION {
                Transactions::decode(&mut fields)?
            } else {
                Transactions::default()
            },
            aborted: if version == VERSION { Aborted::decode(&mut fields)? } else { Aborted::default() },
            compacted_before,
            round_sums: RoundSums::default(),
        };
        fields.end()?;
        Ok(state)
    }
}

/// A number for an entry, so that two logs with equal sums hold the same entries.
fn digest_of(index: u64, command: &Command) -> u64 {
    let content = match command {
        Command::Batch(header) => u64::from(header.checksum) | (header.base_offset as u64) << 32,
        Command::Control(control) => {
            let bytes = control.encode();
            bytes.iter().fold(0, |hash: u64, &byte| hash.rotate_left(7) ^ u64::from(byte))
        }
    };
    // The finalizer of splitmix64: each bit of the input changes half of the output's bits.
    let mut mixed = content ^ index.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ mixed >> 31
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;
    use proglog_wire::batch::{BatchBuilder, Compression, NewRecord, Producer};

    /// A batch as a client sends it.
    pub(crate) fn batch(producer: Producer, records: usize, timestamp: i64, value: &[u8]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(Compression::None, 64 << 20);
        for _ in 0..records {
            builder.push(&NewRecord { timestamp, value: Some(value), ..NewRecord::default() }).unwrap();
        }
        builder.finish(producer).unwrap().to_vec()
    }

    pub(crate) fn produce(state: &mut PartitionState, mut batch: Vec<u8>) -> Vec<u8> {
        let header = BatchHeader::decode(&batch).unwrap();
        let entry = match state.producers().check(&header) {
            Ok(None) => {
                BatchHeader::set_base_offset(&mut batch, state.next_offset());
                batch
            }
            Ok(Some(base_offset)) => Control::Repeated { base_offset }.encode().to_vec(),
            Err(refusal) => Control::Refused(refusal).encode().to_vec(),
        };
        state.apply(state.end().index, &entry).unwrap();
        entry
    }

    #[test]
    fn offsets_follow_each_other() {
        let mut state = PartitionState::default();
        state.skip(0);
        produce(&mut state, batch(Producer::NONE, 3, 10, b"a"));
        produce(&mut state, batch(Producer::NONE, 2, 5, b"b"));
        assert_eq!((state.next_offset(), state.end().index, state.end().log_time), (5, 3, 10));
        let wrong = batch(Producer::NONE, 1, 5, b"c");
        assert_eq!(state.apply(3, &wrong), Err(ApplyFault::Offset { index: 3, found: 0, expected: 5 }));
        state.apply(3, &Control::Trim { start_offset: 4 }.encode()).unwrap();
        assert_eq!(state.start_offset(), 4);
        state.apply(4, &Control::Trim { start_offset: 2 }.encode()).unwrap();
        assert_eq!(state.start_offset(), 4, "it never goes back");
        state.apply(5, &Control::Trim { start_offset: 100 }.encode()).unwrap();
        assert_eq!((state.start_offset(), state.next_offset()), (5, 5));
    }

    #[test]
    fn a_decoded_state_with_offsets_out_of_order_causes_no_panic() {
        let stored = PartitionState { start_offset: 9, ..PartitionState::default() }.encode();
        let mut state = PartitionState::decode(&stored).unwrap();
        produce(&mut state, batch(Producer::NONE, 3, 10, b"a"));
        state.apply(1, &Control::Trim { start_offset: 2 }.encode()).unwrap();
    }

    #[test]
    fn producers_are_forgotten_also_where_all_records_are() {
        let mut state = PartitionState::default();
        produce(&mut state, batch(Producer { id: 1, epoch: 0, base_sequence: 0 }, 3, 0, b"a"));
        assert_eq!(state.producers().next_sequence(1), 3);
        produce(&mut state, batch(Producer::NONE, 1, 2 * 24 * 60 * 60 * 1000, b"two days later"));
        let trim = Control::Trim { start_offset: state.next_offset() };
        state.apply(state.end().index, &trim.encode()).unwrap();
        assert_eq!(state.producers().next_sequence(1), 0);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Produce { producer: i64, sequence_back: i32, records: usize, kib: usize },
        Trim { back: i64 },
        Tiered { back: i64, local_back: i64 },
        Own,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            8 => (-1..6i64, 0..4i32, 1..4usize, 1..900usize).prop_map(
                |(producer, sequence_back, records, kib)| Step::Produce { producer, sequence_back, records, kib }
            ),
            1 => (0..40i64).prop_map(|back| Step::Trim { back }),
            1 => (0..9i64, 0..9i64).prop_map(|(back, local_back)| Step::Tiered { back, local_back }),
            1 => Just(Step::Own),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// A snapshot at the first place and the entries after it lead to the same state, and so does a checkpoint.
        #[test]
        fn a_state_is_rebuilt_from_a_snapshot(steps in proptest::collection::vec(step(), 1..120)) {
            let (mut state, mut log) = (PartitionState::default(), Vec::new());
            for (at, step) in steps.into_iter().enumerate() {
                let entry = match step {
                    Step::Produce { producer, sequence_back, records, kib } => {
                        let known = state.producers().next_sequence(producer);
                        let base_sequence = (known - sequence_back).max(0);
                        let producer = if producer < 0 { Producer::NONE } else { Producer { id: producer, epoch: 0, base_sequence } };
                        Some(produce(&mut state, batch(producer, records, at as i64, &vec![7; kib << 10])))
                    }
                    Step::Trim { back } => {
                        let trim = Control::Trim { start_offset: state.next_offset() - back }.encode().to_vec();
                        state.apply(state.end().index, &trim).unwrap();
                        Some(trim)
                    }
                    Step::Tiered { back, local_back } => {
                        let offset = state.tiered().offset.max(state.next_offset() - back);
                        let tiered = Control::Tiered(Tiered { offset, version: at as u64 }).encode().to_vec();
                        state.apply(state.end().index, &tiered).unwrap();
                        let checkpoint = state.clone();
                        state.begin_locally_at(state.next_offset() - local_back);
                        prop_assert!(state.local_start_offset() <= offset.max(state.start_offset()));
                        let snapshot = state.at_first_place();
                        prop_assert!(snapshot.tiered().offset.max(snapshot.start_offset()) <= snapshot.next_offset());
                        let mut reopened = checkpoint;
                        reopened.begin_as(&snapshot);
                        prop_assert_eq!(&reopened, &state);
                        Some(tiered)
                    }
                    Step::Own => {
                        state.skip(state.end().index);
                        None
                    }
                };
                log.push(entry);
            }
            prop_assert_eq!(PartitionState::decode(&state.encode()).unwrap(), state.clone());

            let mut rebuilt = PartitionState::decode(&state.at_first_place().encode()).unwrap();
            for (index, entry) in log.iter().enumerate().skip(rebuilt.end().index as usize) {
                match entry {
                    Some(entry) => drop(rebuilt.apply(index as u64, entry).unwrap()),
                    None => rebuilt.skip(index as u64),
                }
            }
            prop_assert_eq!(rebuilt, state);
        }
    }

    #[test]
    fn a_state_of_a_later_version_is_no_damage() {
        use proglog_replication::raft::{GroupError, State};

        let mut later = State::encode(&PartitionState::default());
        later[0] = 99;
        let error = |bytes: &[u8]| {
            let source = <PartitionState as State>::decode(bytes).unwrap_err();
            GroupError::State { dir: Default::default(), source }
        };
        assert!(!error(&later).is_corruption() && error(&later).to_string().contains("version 99"));
        assert!(error(&later[..2]).is_corruption());
    }
}
