//! The repair of streams whose manifest is lost or outdated, in which it must tell live records from truncated ones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use lsfs::codec::BLOCK_HEADER_BYTES;
use lsfs::io::{CrashStyle, SimDisk};
use lsfs::repair::{RepairMode, RepairPlan, plan};
use lsfs::{Reader, RecordStream, StreamOptions};
use lsfs_proof::{Choices, setting, sim_env};

use crate::golden::DIR;

const MANIFESTS: [&str; 2] = ["manifest.a", "manifest.b"];

pub(crate) fn segment(base_index: u64) -> PathBuf {
    Path::new(DIR).join(format!("{base_index:020}.seg"))
}

pub(crate) fn open(disk: &SimDisk, seed: u64) -> RecordStream {
    let options = StreamOptions { block_bytes: 512, segment_bytes: 16 << 10, ..StreamOptions::default() };
    RecordStream::open_in(sim_env(disk, seed), DIR, options).unwrap()
}

fn copy_of(disk: &SimDisk) -> SimDisk {
    disk.power_fail(CrashStyle::EverythingUnsynced, 0)
}

fn lose(disk: &SimDisk, manifests: &[&str]) {
    for name in manifests {
        disk.put(&Path::new(DIR).join(name), &[]).unwrap();
    }
}

/// A stream whose last call was an append.
struct History {
    killed: SimDisk,
    closed: SimDisk,
    indexes: Range<u64>,
    records: BTreeMap<u64, Vec<u8>>,
}

impl History {
    fn random(choices: &mut Choices) -> History {
        let disk = SimDisk::new(1);
        let (mut stream, mut records) = (open(&disk, 0), BTreeMap::new());
        for step in (0..2 + choices.below(30)).rev() {
            let held = records.keys().nth(choices.below(records.len() as u64 + 1) as usize).copied();
            match (if step == 0 { u64::MAX } else { choices.below(24) }, held) {
                (0..=2, _) => stream.rotate().unwrap(),
                (3..=5, _) => {
                    stream.close().unwrap();
                    stream = open(&disk, step);
                }
                (6..=8, Some(index)) => stream.truncate_after(index).unwrap(),
                (9, Some(index)) => stream.purge_before(index).unwrap(),
                (10, _) => stream.reset_to(choices.below(stream.next_index() + 2)).unwrap(),
                (11, _) if stream.segments().len() > 1 => {
                    let segments = stream.segments();
                    let last = choices.below(segments.len() as u64 - 1) as usize;
                    let run = segments[choices.below(last as u64 + 1) as usize].base_index
                        ..segments[last].next_index;
                    records.retain(|index, _| !run.contains(index) || choices.below(3) > 0);
                    let kept =
                        Vec::from_iter(records.range(run.clone()).map(|(index, _)| stream.read(*index)));
                    stream.replace_sealed(run, &mut kept.into_iter()).unwrap();
                }
                _ => {
                    let bytes = [8, 30, 200, 700][choices.below(4) as usize];
                    let payload = Vec::from_iter((0..bytes).map(|_| choices.next() as u8));
                    records.insert(stream.append(1, &payload).unwrap(), payload);
                }
            }
            records.retain(|index, _| (stream.first_index()..stream.next_index()).contains(index));
        }
        let (killed, indexes) = (copy_of(&disk), stream.first_index()..stream.next_index());
        stream.close().unwrap();
        History { killed, closed: disk, indexes, records }
    }

    /// Repairs the stream. Each record that is not listed as lost must have its payload.
    fn repair(&self, disk: &SimDisk, case: &str) -> RepairPlan {
        let planned = plan(&sim_env(disk, 100), DIR, RepairMode::Keep).unwrap();
        if !planned.steps.is_empty() {
            planned.apply().unwrap();
        }
        let again = plan(&sim_env(disk, 101), DIR, RepairMode::Keep).unwrap();
        assert!(again.steps.is_empty(), "{case}: {planned}a second repair finds more:\n{again}");
        let stream = open(disk, 102);
        for (&index, payload) in &self.records {
            match stream.read(index) {
                Ok(record) => assert!(record.payload == *payload, "{case}: record {index}\n{planned}"),
                // No watermark says that the last write was durable.
                Err(_) if index + 1 == self.indexes.end => {}
                Err(error) => assert!(
                    planned.lost.iter().any(|lost| lost.contains(&index)),
                    "{case}: {error}\n{planned}"
                ),
            }
        }
        planned
    }
}

#[test]
fn lost_manifests_cost_no_record() {
    for seed in 0..setting("LSFS_REBUILD_SEEDS", 100) {
        let history = History::random(&mut Choices::new(seed));
        for manifests in [&MANIFESTS[..1], &MANIFESTS[1..], &MANIFESTS] {
            let disk = copy_of([&history.killed, &history.closed][seed as usize % 2]);
            lose(&disk, manifests);
            let case = format!("seed {seed}, without {manifests:?}");
            let planned = history.repair(&disk, &case);
            // A purge may be undone.
            let Range { start, end } = history.indexes;
            assert!(planned.lost.iter().all(|lost| lost.end <= start), "{case}: {planned}");
            let records = planned.records.clone().unwrap();
            assert!(records.start <= start && records.end == end, "{case}: {planned}");
        }
    }
}

#[test]
fn a_damaged_block_costs_only_listed_records_with_or_without_manifests() {
    for seed in 0..setting("LSFS_REBUILD_SEEDS", 100) {
        let mut choices = Choices::new(seed);
        let history = History::random(&mut choices);
        let mut paths = history.killed.paths();
        paths.retain(|path| path.extension().is_some_and(|end| end == "seg"));
        let path = &paths[choices.below(paths.len() as u64) as usize];
        let bytes = history.killed.contents(path).unwrap();
        let blocks = bytes.chunks(512).filter(|block| block.starts_with(b"LBLK")).count() as u64;
        if blocks == 0 {
            continue;
        }
        let part = [BLOCK_HEADER_BYTES as u64, 512][choices.below(2) as usize];
        let bit = 8 * 512 * (1 + choices.below(blocks)) + choices.below(8 * part);
        for manifests in [&[], &MANIFESTS[..1], &MANIFESTS[1..], &MANIFESTS] {
            let disk = copy_of(&history.killed);
            lose(&disk, manifests);
            disk.flip_bit(path, bit).unwrap();
            history.repair(
                &disk,
                &format!("seed {seed}, without {manifests:?}, bit {bit} of {}", path.display()),
            );
        }
    }
}

#[test]
fn a_watermark_from_before_a_truncation_does_not_cost_the_next_segment() {
    let disk = SimDisk::new(1);
    let stream = open(&disk, 1);
    (0..6).for_each(|index| assert_eq!(stream.append(1, b"old").unwrap(), index));
    stream.truncate_after(1).unwrap();
    stream.append(1, b"new").unwrap();
    stream.rotate().unwrap();
    stream.append(1, b"last").unwrap();
    stream.close().unwrap();
    lose(&disk, &MANIFESTS);
    plan(&sim_env(&disk, 2), DIR, RepairMode::Keep).unwrap().apply().unwrap();
    assert_eq!(open(&disk, 3).read(3).unwrap().payload, b"last");
}

#[test]
fn a_damaged_block_header_does_not_hide_a_segment_from_an_outdated_manifest() {
    for manifest in MANIFESTS {
        let disk = SimDisk::new(1);
        open(&disk, 1).close().unwrap();
        let stream = open(&disk, 2);
        stream.reset_to(7).unwrap();
        stream.append(1, b"hidden").unwrap();
        stream.close().unwrap();
        lose(&disk, &[manifest]);
        disk.flip_bit(&segment(7), 8 * 512).unwrap();
        let planned = plan(&sim_env(&disk, 3), DIR, RepairMode::Keep).unwrap();
        assert!(planned.lost.iter().any(|lost| lost.contains(&7)), "without {manifest}: {planned}");
    }
}

#[test]
fn a_crash_in_a_rewrite_and_lost_manifest_files_cost_no_record() {
    for seed in 0..setting("LSFS_REBUILD_SEEDS", 100) / 32 {
        let (mut choices, disk) = (Choices::new(seed), SimDisk::new(1));
        let mut stream = open(&disk, seed);
        let payload = |index: u64| vec![index as u8; 300];
        for base in [0, 4, 8] {
            stream.append_batch(&Vec::from_iter((base..base + 4).map(|index| (1, payload(index))))).unwrap();
            stream.rotate().unwrap();
        }
        let mut kept = Vec::from_iter((0..12).map(|index| stream.read(index).unwrap()));
        let mut rewrite = |stream: &RecordStream, run: Range<u64>, choices: &mut Choices| {
            kept.retain(|record| !run.contains(&record.index) || choices.below(5) > 0);
            let mut records = kept.iter().filter(|record| run.contains(&record.index)).cloned().map(Ok);
            stream.replace_sealed(run.clone(), &mut records).unwrap();
        };
        for base in [0, 4] {
            if choices.below(2) == 0 {
                rewrite(&stream, base..base + 4, &mut choices);
            }
        }
        if choices.below(2) == 0 {
            stream.close().unwrap();
            stream = open(&disk, 100);
        }
        disk.start_trace();
        rewrite(&stream, 0..4 * (1 + seed % 3), &mut choices);
        let trace = disk.stop_trace();
        let mut images = trace.images();
        loop {
            for (style, round) in CrashStyle::ALL.into_iter().zip(0..) {
                let crashed = images.image(style, seed + round);
                for manifests in [&MANIFESTS[..1], &MANIFESTS[1..], &MANIFESTS] {
                    let disk = copy_of(&crashed);
                    lose(&disk, manifests);
                    let planned = plan(&sim_env(&disk, 101), DIR, RepairMode::Keep).unwrap();
                    if !planned.steps.is_empty() {
                        planned.apply().unwrap();
                    }
                    let (repaired, point) = (open(&disk, 102), trace.describe(images.crash_point()));
                    let case = format!("seed {seed}, {style:?} {point}, without {manifests:?}: {planned}");
                    assert_eq!(repaired.next_index(), 12, "{case}");
                    for index in kept.iter().map(|record| record.index) {
                        let is_there =
                            repaired.read(index).is_ok_and(|record| record.payload == payload(index));
                        assert!(is_there, "record {index}, {case}");
                    }
                }
            }
            if !images.advance() {
                break;
            }
        }
    }
}

#[test]
fn a_purged_stream_without_manifests_does_not_reuse_its_indexes() {
    let disk = SimDisk::new(1);
    open(&disk, 1).close().unwrap();
    let stream = open(&disk, 2);
    stream.append_batch(&[(1, b"purged"); 3]).unwrap();
    stream.rotate().unwrap();
    stream.purge_before(3).unwrap();
    stream.close().unwrap();
    lose(&disk, &MANIFESTS);
    let opened = RecordStream::open_in(sim_env(&disk, 3), DIR, StreamOptions::default());
    assert!(opened.is_err_and(|error| error.is_corruption()));
    plan(&sim_env(&disk, 4), DIR, RepairMode::Keep).unwrap().apply().unwrap();
    assert_eq!(open(&disk, 5).append(1, b"next").unwrap(), 3);
}

#[test]
fn damaged_file_headers_are_reported_and_cost_no_record_with_or_without_manifests() {
    for seed in 0..setting("LSFS_REBUILD_SEEDS", 100) {
        let mut choices = Choices::new(seed);
        let history = History::random(&mut choices);
        let disk = copy_of(&history.closed);
        let has_blocks = |path: &PathBuf| disk.contents(path).unwrap()[512..].starts_with(b"LBLK");
        let mut paths = disk.paths();
        paths.retain(|path| path.extension().is_some_and(|end| end == "seg") && has_blocks(path));
        for path in &paths {
            let mut bytes = disk.contents(path).unwrap();
            match choices.below(2) {
                0 => bytes[..512].fill(0),
                _ => bytes[12 + choices.below(68) as usize] ^= 16,
            }
            disk.put(path, &bytes).unwrap();
        }
        let manifests: &[&str] = if seed % 2 == 0 { &MANIFESTS } else { &[] };
        lose(&disk, manifests);
        let case = format!("seed {seed}, without {manifests:?}");
        let planned = history.repair(&disk, &case);
        assert!(planned.lost.iter().all(|lost| lost.end <= history.indexes.start), "{case}: {planned}");
        assert_eq!(planned.records.as_ref().unwrap().end, history.indexes.end, "{case}: {planned}");
        // A Raft log takes a finding without a range for a lost end.
        let is_reported = |path: &PathBuf| {
            planned
                .findings
                .iter()
                .any(|damage| damage.path == *path && damage.records.as_ref().is_some_and(Range::is_empty))
        };
        assert!(paths.iter().all(is_reported), "{case}: {planned}");
    }
}

#[test]
fn a_rewritten_segment_without_a_manifest_is_not_taken_for_a_new_stream() {
    let (written, disk) = (SimDisk::new(1), SimDisk::new(2));
    let stream = open(&written, 1);
    stream.append_batch(&[(1, b"kept"); 2]).unwrap();
    stream.rotate().unwrap();
    stream.replace_sealed(0..2, &mut [stream.read(1)].into_iter()).unwrap();
    stream.close().unwrap();
    for path in written.paths().iter().filter(|path| path.extension().is_some_and(|end| end == "seg")) {
        disk.put(path, &written.contents(path).unwrap()).unwrap();
    }
    let opened = RecordStream::open_in(sim_env(&disk, 2), DIR, StreamOptions::default());
    assert!(opened.is_err_and(|error| error.is_corruption()));
    assert!(Reader::open_in(sim_env(&disk, 3), DIR).is_err_and(|error| error.is_corruption()));
    plan(&sim_env(&disk, 4), DIR, RepairMode::Keep).unwrap().apply().unwrap();
    assert_eq!(open(&disk, 5).read(1).unwrap().payload, b"kept");
}

/// Each open begins a block, with a new epoch.
#[test]
fn a_rebuilt_manifest_lists_the_records_behind_the_damaged_header_of_the_last_block() {
    let written = SimDisk::new(1);
    for index in 0..3 {
        let stream = open(&written, index);
        stream.append(1, b"durable").unwrap();
        stream.close().unwrap();
        for byte in 0..BLOCK_HEADER_BYTES {
            let mut bytes = written.contents(&segment(0)).unwrap();
            bytes[512 * (index as usize + 1) + byte] ^= 4;
            let disk = SimDisk::new(2);
            disk.put(&segment(0), &bytes).unwrap();
            let planned = plan(&sim_env(&disk, 3), DIR, RepairMode::Keep).unwrap();
            let lost = Vec::from_iter(planned.lost.iter().cloned().flatten());
            assert_eq!(lost, [index], "byte {byte}: {planned}");
        }
    }
}

#[test]
fn damage_in_the_block_before_a_damaged_header_costs_only_its_own_records() {
    let (written, disk) = (SimDisk::new(1), SimDisk::new(2));
    let payload = |index: u8| [0xF0 + index; 8];
    for indexes in [0..6, 6..7] {
        let stream = open(&written, indexes.start.into());
        stream.append_batch(&Vec::from_iter(indexes.map(|index| (1, payload(index))))).unwrap();
        stream.close().unwrap();
    }
    let mut bytes = written.contents(&segment(0)).unwrap();
    for index in [3, 4] {
        let at = bytes.windows(8).position(|window| window == payload(index)).unwrap();
        bytes[at] ^= 1;
    }
    bytes[2 * 512] ^= 1;
    disk.put(&segment(0), &bytes).unwrap();
    let planned = plan(&sim_env(&disk, 3), DIR, RepairMode::Keep).unwrap();
    assert_eq!(planned.lost, [3..5, 6..7], "{planned}");
    planned.apply().unwrap();
    let stream = open(&disk, 4);
    assert_eq!(stream.read(5).unwrap().payload, payload(5));
    assert_eq!(stream.append(1, b"next").unwrap(), 7);
}

#[test]
fn a_damaged_first_index_does_not_cost_the_next_segment() {
    let (written, disk) = (SimDisk::new(1), SimDisk::new(2));
    let stream = open(&written, 1);
    stream.append_batch(&[(1, b"first"); 6]).unwrap();
    stream.close().unwrap();
    let stream = open(&written, 2);
    stream.append(1, b"sixth").unwrap();
    stream.rotate().unwrap();
    stream.append(1, b"last").unwrap();
    stream.close().unwrap();
    for path in [segment(0), segment(7)] {
        disk.put(&path, &written.contents(&path).unwrap()).unwrap();
    }
    for byte in [512 + 150, 2 * 512 + 24] {
        disk.flip_bit(&segment(0), 8 * byte).unwrap();
    }
    plan(&sim_env(&disk, 3), DIR, RepairMode::Keep).unwrap().apply().unwrap();
    assert_eq!(open(&disk, 4).read(7).unwrap().payload, b"last");
}

#[test]
fn a_damaged_epoch_does_not_bring_a_truncated_segment_back() {
    let disk = SimDisk::new(1);
    let stream = open(&disk, 1);
    stream.append_batch(&[(1, b"old"); 2]).unwrap();
    stream.rotate().unwrap();
    stream.append(1, b"old").unwrap();
    stream.close().unwrap();
    let outdated = copy_of(&disk);
    let stream = open(&disk, 2);
    stream.truncate_after(0).unwrap();
    stream.append_batch(&[(1, b"new"); 3]).unwrap();
    stream.rotate().unwrap();
    stream.append(1, b"new").unwrap();
    stream.close().unwrap();
    // The outdated manifest names segment 2, whose removal was lost too.
    for path in [segment(0), segment(4)] {
        outdated.put(&path, &disk.contents(&path).unwrap()).unwrap();
    }
    for byte in [30, 512 + 23] {
        outdated.flip_bit(&segment(2), 8 * byte).unwrap();
    }
    let planned = plan(&sim_env(&outdated, 3), DIR, RepairMode::Keep).unwrap();
    planned.apply().unwrap();
    assert!(planned.lost.is_empty(), "{planned}");
    let stream = open(&outdated, 4);
    (1..5).for_each(|index| assert_eq!(stream.read(index).unwrap().payload, b"new"));
}
