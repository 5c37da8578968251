//! Fuzz target for what a partition stores: log entries, checkpoints and snapshots, and the segments, indexes and paths of
//! tiered storage. The first byte selects the parser.

use proglog_wire::batch::{
    BatchBuilder, BatchHeader, Compression, Marker, NewRecord, Producer, TRANSACTIONAL_IDS,
};

use super::layout::{Index, Mark, first_offset_of, topic_of};
use crate::partition::{CONTROL_BYTES, Control, PartitionState, Tiered};

const LOG: u8 = 0;
const STATE: u8 = 1;
const SEGMENT: u8 = 2;
const INDEX: u8 = 3;
const PATH: u8 = 4;

/// An aborted transaction and an open one.
fn batches() -> Vec<u8> {
    let producer_id = TRANSACTIONAL_IDS.start;
    let record = |base_sequence| {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
        builder.push(&NewRecord::default()).unwrap();
        let batch = builder.finish(Producer { id: producer_id, epoch: 0, base_sequence }).unwrap();
        BatchHeader::decode(batch).unwrap().flagged(batch, true)
    };
    let abort = Marker { producer_id, epoch: 0, commits: false, number: 1, first_offset: Some(0) };
    let mut batches = [record(0), abort.encode(0), record(1)];
    for (offset, batch) in (0..).zip(&mut batches) {
        BatchHeader::set_base_offset(batch, offset);
    }
    batches.concat()
}

/// Applies concatenated entries, up to the first invalid one.
fn replay(mut log: &[u8]) -> PartitionState {
    let mut state = PartitionState::default();
    loop {
        let length = BatchHeader::decode(log).map_or(CONTROL_BYTES, |header| header.batch_bytes);
        let Some(entry) = log.split_off(..length) else { return state };
        if state.apply(state.end().index, entry).is_err() {
            return state;
        }
    }
}

fn check(input: &[u8]) {
    match input {
        [LOG, log @ ..] => {
            let checkpoint = replay(log);
            for state in [checkpoint.at_first_place(), checkpoint] {
                assert_eq!(PartitionState::decode(&state.encode()), Ok(state));
            }
        }
        [STATE, bytes @ ..] => {
            let Ok(state) = PartitionState::decode(bytes) else { return };
            for encoded in [state.at_first_place().encode(), state.encode()] {
                assert_eq!(PartitionState::decode(&encoded).unwrap().encode(), encoded);
            }
        }
        [SEGMENT, bytes @ ..] => {
            if let Ok((index, _)) = Index::of(1, bytes)
                && index.bytes == bytes.len() as u64
            {
                assert_eq!(Index::decode(&index.encode()), Ok(index));
            }
        }
        [INDEX, bytes @ ..] => {
            let Ok(index) = Index::decode(bytes) else { return };
            assert_eq!(index.encode(), bytes);
            for mark in &index.marks {
                let range = index.range(index.mark_of(mark.offset), 1 << 16);
                assert!(range.start < range.end && range.end <= index.bytes);
            }
        }
        [PATH, bytes @ ..] => {
            let path = String::from_utf8_lossy(bytes);
            assert!(first_offset_of(&path).is_none_or(|offset| offset >= 0));
            assert!(topic_of(&path).is_none_or(|topic| path.starts_with(topic)));
        }
        _ => {}
    }
}

#[test]
fn partition_logs_states_and_indexes() {
    let mut log = batches();
    log.extend(Control::Tiered(Tiered { offset: 2, version: 1 }).encode());
    log.extend(Control::Trim { start_offset: 1 }.encode());
    let state = replay(&log);
    assert_eq!((state.start_offset(), state.next_offset()), (1, 3));
    let marks =
        [0, 1, 2].map(|offset: i64| Mark { offset, max_timestamp: 7, position: 70_000 * offset as u64 });
    let index = Index { topic_id: 1, next_offset: 3, bytes: 150_000, marks: marks.to_vec() };
    let seeds = [
        (LOG, log),
        (STATE, state.encode()),
        (STATE, PartitionState::default().encode()),
        (SEGMENT, batches()),
        (INDEX, index.encode()),
        (PATH, b"t/0/00000000000000000012.log".to_vec()),
    ];
    lsfs_proof::fuzz_target(&seeds.map(|(parser, seed)| [vec![parser], seed].concat()), check);
}
