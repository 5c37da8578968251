//! The repair of what follows from other bytes: file headers, block tailers and the manifest.

use std::path::{Path, PathBuf};

use lsfs::codec::BLOCK_HEADER_BYTES;
use lsfs::io::{CrashStyle, SimDisk};
use lsfs::repair::{RepairMode, plan};
use lsfs::{RecordStream, StreamOptions};
use lsfs_proof::sim_env;

use crate::fuzz_segments::{Place, WITHOUT_CHECKSUMS, check, sound};
use crate::golden::DIR;

/// Also at the end that the manifest knows, and in the last write, which no watermark covers.
#[test]
fn the_repair_mends_each_block_tailer_that_verify_reports() {
    let segments = |disk: &SimDisk| {
        Vec::from_iter(
            disk.paths().into_iter().filter(|path| path.extension().is_some_and(|end| end == "seg")),
        )
    };
    let mut reported = Vec::new();
    for (name, golden) in &sound().directories {
        for appended_bytes in [0, 2000] {
            let disk = || {
                let disk = golden.on_disk();
                if appended_bytes == 0 {
                    return disk;
                }
                let stream = RecordStream::open_in(sim_env(&disk, 1), DIR, StreamOptions::default()).unwrap();
                stream
                    .append(
                        1,
                        &Vec::from_iter((0..appended_bytes).map(|at: u32| at.pow(2).wrapping_mul(at) as u8)),
                    )
                    .unwrap();
                disk.restart()
            };
            let verify = |disk: &SimDisk| lsfs::verify(&sim_env(disk, 1), Path::new(DIR), |_| {}).unwrap();
            let whole = disk();
            let records = verify(&whole).records;
            for path in &segments(&whole) {
                let bytes = whole.contents(path).unwrap();
                for at in (0..bytes.len()).filter(|at| bytes[*at..].starts_with(b"blkE")) {
                    let damaged = disk();
                    damaged.flip_bit(path, 8 * at as u64).unwrap();
                    let before = verify(&damaged).damage;
                    if before.is_empty() {
                        continue;
                    }
                    let case = (*name, appended_bytes, at);
                    let planned = plan(&sim_env(&damaged, 3), DIR, RepairMode::Keep).unwrap();
                    assert_eq!(planned.findings, before, "{case:?}");
                    planned.apply().unwrap();
                    let after = verify(&damaged);
                    assert_eq!((after.records, after.damage), (records, Vec::new()), "{case:?}");
                    assert!(damaged.contents(path).unwrap() == bytes, "{case:?}");
                    assert_eq!(segments(&damaged), segments(&whole), "{case:?}");
                    reported.push(case);
                }
            }
        }
    }
    assert!(reported.contains(&("records-truncated", 0, 3580)), "the known end: {reported:?}");
    assert!(reported.contains(&("records-reopened", 2000, 1532)), "the last write: {reported:?}");
}

/// The first segment of a golden directory, and its bytes with a damaged file header.
fn with_damaged_header(name: &str) -> (&'static Place, Vec<u8>) {
    let place = sound().places.iter().find(|place| sound().directories[place.golden].0 == name).unwrap();
    let mut bytes = place.bytes.clone();
    bytes[30] ^= 1;
    (place, bytes)
}

/// Taken for a file without checksums, it would have its damaged records returned.
#[test]
fn a_rewritten_file_header_keeps_checksums_on_although_no_block_verifies() {
    // A bit of the watermark, a zero checksum, and both checksums of a block without slices.
    let damages: [fn(&mut [u8]); 3] = [
        |block| block[33] ^= 4,
        |block| block[4..8].fill(0),
        |block| {
            block[4..8].fill(0);
            if block[16] == 2 {
                block[48..50].copy_from_slice(&50u16.to_le_bytes());
            }
        },
    ];
    for damage in damages {
        let (place, mut bytes) = with_damaged_header("records-truncated");
        bytes.chunks_mut(512).filter(|block| block.starts_with(b"LBLK")).for_each(damage);
        bytes[512 + 100] ^= 1;
        check(place, false, &bytes);
    }
}

#[test]
fn a_rewritten_file_header_keeps_checksums_off_although_their_fields_are_damaged() {
    let (place, mut bytes) = with_damaged_header(WITHOUT_CHECKSUMS);
    bytes.chunks_mut(512).filter(|block| block.starts_with(b"LBLK")).for_each(|block| block[5] ^= 1);
    let (disk, path) = (sound().directories[place.golden].1.on_disk(), Path::new(DIR).join(&place.file));
    disk.put(&path, &bytes).unwrap();
    let planned = plan(&sim_env(&disk, 3), DIR, RepairMode::Keep).unwrap();
    planned.apply().unwrap();
    assert!(planned.lost.is_empty(), "{planned}");
    assert_eq!(disk.contents(&path).unwrap()[17], place.bytes[17], "the checksum kind");
}

#[test]
fn a_rewritten_file_header_does_not_take_a_damaged_epoch() {
    let place = sound().places.iter().find(|place| place.file.starts_with("00000000000000000019")).unwrap();
    let mut bytes = place.bytes[..1024].to_vec();
    bytes.resize(place.bytes.len(), 0);
    bytes[30] ^= 1;
    bytes[512 + 23] = 0xDA;
    check(place, false, &bytes);
}

fn segment(base_index: u64) -> PathBuf {
    Path::new(DIR).join(format!("{base_index:020}.seg"))
}

fn open(disk: &SimDisk, seed: u64) -> RecordStream {
    let options = StreamOptions { block_bytes: 512, ..StreamOptions::default() };
    RecordStream::open_in(sim_env(disk, seed), DIR, options).unwrap()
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
    let outdated = disk.power_fail(CrashStyle::EverythingUnsynced, 0);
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

#[test]
fn a_bad_tailer_in_a_torn_record_is_no_damage() {
    let disk = SimDisk::new(1);
    let stream = open(&disk, 1);
    stream.append(1, &Vec::from_iter((0..1200).map(|at: u32| at.pow(3) as u8))).unwrap();
    let disk = disk.restart();
    let damage = || lsfs::verify(&sim_env(&disk, 2), Path::new(DIR), |_| {}).unwrap().damage;
    disk.flip_bit(&segment(0), 8 * (2 * 512 - 1)).unwrap();
    assert_eq!(damage().len(), 1, "the record is whole");
    disk.flip_bit(&segment(0), 8 * (3 * 512 + 100)).unwrap();
    assert_eq!(damage(), []);
}
