//! Where the history of a reader says that a partition was cut, whatever leader epochs, retention and compaction follow.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use lsfs_proof::{Choices, budget};
use proglog_wire::batch::{BatchBuilder, BatchHeader, BatchHistory, Compression, NewRecord, Producer};

fn at_once<T>(future: impl Future<Output = Result<T, Infallible>>) -> T {
    let Poll::Ready(Ok(value)) = pin!(future).poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("no read waits");
    };
    value
}

/// Adds batches, the first of which begins a leader epoch.
fn extend(log: &mut Vec<BatchHeader>, count: u64, checksum: u32, choices: &mut Choices) {
    let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
    builder.push(&NewRecord::default()).unwrap();
    let model = BatchHeader::decode(builder.finish(Producer::NONE).unwrap()).unwrap();
    for at in 0..count {
        let (base_offset, epoch) = log.last().map_or((0, 0), |last| (last.next_offset(), last.leader_epoch));
        let step = if at == 0 || choices.below(4) == 0 { 1 + choices.below(2) as i32 } else { 0 };
        let last_offset_delta = choices.below(3) as u32;
        let (leader_epoch, record_count) = (epoch + step, last_offset_delta + 1);
        log.push(BatchHeader {
            base_offset,
            leader_epoch,
            last_offset_delta,
            record_count,
            checksum,
            ..model
        });
    }
}

#[test]
fn a_reader_neither_misses_nor_repeats_a_batch_unless_it_names_those_offsets() {
    const OLD: u32 = 1;
    const NEW: u32 = 2;
    for seed in 0..budget("TABLE_LOSSES", 20_000, 1_000_000) {
        let (choices, mut log, mut history) = (&mut Choices::new(seed), Vec::new(), BatchHistory::default());
        let [forgets, is_trimmed, is_compacted] = [(); 3].map(|()| choices.below(3) == 0);
        let read = 1 + choices.below(20);
        extend(&mut log, read, OLD, choices);
        log.iter().for_each(|header| history.note(header, if forgets { 4 } else { 100 }));
        let end_of = |log: &[BatchHeader]| log.last().map_or(0, BatchHeader::next_offset);
        let position = end_of(&log);
        log.truncate(choices.below(read + 3) as usize);
        let cut = end_of(&log);
        extend(&mut log, choices.below(20), NEW, choices);
        let offsets =
            if is_trimmed { choices.below(end_of(&log) as u64 + 1) as i64 } else { 0 }..end_of(&log);
        log.retain(|it| it.next_offset() == offsets.end || !is_compacted || choices.below(2) == 0);
        log.retain(|it| it.next_offset() > offsets.start);
        let header_at = |offset| {
            assert!(offsets.contains(&offset), "seed {seed}");
            ready(Ok(log.iter().copied().find(|it| it.next_offset() > offset)))
        };

        let has_lost = at_once(history.has_lost(&offsets, header_at));
        let is_visible = !is_compacted && position > offsets.start;
        assert!(has_lost == (cut < position) || !has_lost && !is_visible, "seed {seed}");
        if !has_lost {
            continue;
        }
        let common = at_once(history.common_end(position, &offsets, header_at));
        for batch in &log {
            let is_right = match batch.checksum {
                OLD => batch.next_offset() <= common.offset,
                _ => batch.base_offset.max(offsets.start) >= common.unproven_from,
            };
            assert!(is_right, "seed {seed}: {common:?} after a cut at {cut}");
        }
        if !(forgets || is_trimmed || is_compacted) {
            assert_eq!([common.unproven_from, common.unknown_from, common.offset], [cut; 3], "seed {seed}");
        }
    }
}
