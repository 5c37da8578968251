//! The repair of what follows from other bytes: file headers and block tailers.

use std::path::Path;

use lsfs::io::SimDisk;
use lsfs::repair::{RepairMode, plan};
use lsfs::{RecordStream, StreamOptions};
use lsfs_proof::sim_env;

use crate::fuzz_segments::{Place, WITHOUT_CHECKSUMS, check, sound};
use crate::golden::DIR;
use crate::manifest_rebuild::{open, segment};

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

#[test]
fn a_cut_at_the_start_of_a_segment_rewrites_its_damaged_file_header() {
    let disk = SimDisk::new(1);
    let stream = open(&disk, 1);
    stream.append(1, b"kept").unwrap();
    stream.rotate().unwrap();
    stream.append_batch(&[(1, [7; 400]); 3]).unwrap();
    stream.close().unwrap();
    for byte in [45, 512 + 200] {
        disk.flip_bit(&segment(1), 8 * byte).unwrap();
    }
    plan(&sim_env(&disk, 2), DIR, RepairMode::Cut).unwrap().apply().unwrap();
    assert_eq!(open(&disk, 3).append(1, b"next").unwrap(), 1);
}
