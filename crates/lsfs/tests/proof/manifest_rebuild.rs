//! The repair of streams with random histories, in which it must tell live records from truncated ones.

use std::path::PathBuf;

use lsfs::codec::BLOCK_HEADER_BYTES;
use lsfs::io::{CrashStyle, SimDisk};
use lsfs::repair::{RepairMode, RepairPlan, plan};
use lsfs::{RecordStream, StreamOptions};
use lsfs_proof::{Choices, setting, sim_env};

use crate::golden::DIR;

fn open(disk: &SimDisk, seed: u64) -> RecordStream {
    let options = StreamOptions { block_bytes: 512, segment_bytes: 16 << 10, ..StreamOptions::default() };
    RecordStream::open_in(sim_env(disk, seed), DIR, options).unwrap()
}

/// The segment files of a stream whose last call was an append, and its records.
struct History {
    segments: Vec<(PathBuf, Vec<u8>)>,
    records: Vec<Vec<u8>>,
    /// All files before the stream was closed.
    killed: SimDisk,
}

impl History {
    fn random(choices: &mut Choices) -> History {
        let disk = SimDisk::new(1);
        let (mut stream, mut records) = (open(&disk, 0), Vec::new());
        for step in (0..2 + choices.below(24)).rev() {
            match if step == 0 { u64::MAX } else { choices.below(10) } {
                0 => stream.rotate().unwrap(),
                1 => {
                    stream.close().unwrap();
                    stream = open(&disk, step);
                }
                2 | 3 if !records.is_empty() => {
                    records.truncate(1 + choices.below(records.len() as u64) as usize);
                    stream.truncate_after(records.len() as u64 - 1).unwrap();
                }
                _ => {
                    let bytes = [8, 30, 200, 700][choices.below(4) as usize];
                    let payload = Vec::from_iter((0..bytes).map(|_| choices.next() as u8));
                    stream.append(1, &payload).unwrap();
                    records.push(payload);
                }
            }
        }
        let killed = disk.power_fail(CrashStyle::EverythingUnsynced, 0);
        stream.close().unwrap();
        let paths = disk.paths().into_iter().filter(|path| path.extension().is_some_and(|end| end == "seg"));
        let segments = paths.map(|path| (path.clone(), disk.contents(&path).unwrap())).collect();
        History { segments, records, killed }
    }

    fn without_manifest(&self) -> SimDisk {
        let disk = SimDisk::new(2);
        self.segments.iter().for_each(|(path, bytes)| disk.put(path, bytes).unwrap());
        disk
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
        for (payload, index) in self.records.iter().zip(0..) {
            match stream.read(index) {
                Ok(record) => assert!(record.payload == *payload, "{case}: record {index}\n{planned}"),
                // No watermark says that the last write was durable.
                Err(_) if index + 1 == self.records.len() as u64 => {}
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
fn a_lost_manifest_costs_no_record() {
    for seed in 0..setting("LSFS_REBUILD_SEEDS", 200) {
        let history = History::random(&mut Choices::new(seed));
        let planned = history.repair(&history.without_manifest(), &format!("seed {seed}"));
        assert!(planned.lost.is_empty(), "seed {seed}: {planned}");
        assert_eq!(planned.records, Some(0..history.records.len() as u64), "seed {seed}: {planned}");
    }
}

#[test]
fn a_damaged_block_costs_only_listed_records_with_or_without_a_manifest() {
    for seed in 0..setting("LSFS_REBUILD_SEEDS", 200) {
        let mut choices = Choices::new(seed);
        let history = History::random(&mut choices);
        let (path, bytes) = &history.segments[choices.below(history.segments.len() as u64) as usize];
        let blocks = bytes.chunks(512).filter(|block| block.starts_with(b"LBLK")).count() as u64;
        let part = [BLOCK_HEADER_BYTES as u64, 512][choices.below(2) as usize];
        let bit = 8 * 512 * (1 + choices.below(blocks.max(1))) + choices.below(8 * part);
        for (state, disk) in
            [("without a manifest", &history.without_manifest()), ("killed", &history.killed)]
        {
            disk.flip_bit(path, bit).unwrap();
            history.repair(disk, &format!("seed {seed}, {state}, bit {bit} of {}", path.display()));
        }
    }
}
