//! Repair: records that verified before are still there, all others are named as lost, and a crash during a repair
//! loses nothing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use lsfs::codec::BLOCK_HEADER_BYTES;
use lsfs::io::{CrashStyle, Disk, SimDisk};
use lsfs::repair::{RepairMode, RepairStep, plan};
use lsfs::{Error, Reader, RecordStream, StreamOptions};
use lsfs_proof::sim_env;

const DIR: &str = "/stream";
const BLOCK: usize = 512;

fn options() -> StreamOptions {
    StreamOptions {
        block_bytes: BLOCK,
        segment_bytes: (BLOCK * 12) as u64,
        in_flight_bytes: BLOCK * 4,
        cache_bytes: BLOCK * 4,
        ..StreamOptions::default()
    }
}

fn open(disk: &SimDisk, seed: u64) -> lsfs::Result<RecordStream> {
    RecordStream::open_in(sim_env(disk, seed), DIR, options())
}

fn copy_of(disk: &SimDisk) -> SimDisk {
    disk.power_fail(CrashStyle::EverythingUnsynced, 0)
}

fn payload(index: u64) -> Vec<u8> {
    let mut bytes = vec![index as u8; (index * 37 % 400) as usize];
    bytes.extend(index.to_le_bytes());
    bytes
}

/// A stream of several segments, either closed or as a killed writer leaves it.
fn recorded(seed: u64, records: u64, closed: bool) -> SimDisk {
    let disk = SimDisk::new(seed);
    let stream = open(&disk, seed).unwrap();
    for index in 0..records {
        stream.append(index % 5, &payload(index)).unwrap();
    }
    if closed {
        stream.close().unwrap();
    }
    disk.restart()
}

fn files(disk: &SimDisk, end: &str) -> Vec<PathBuf> {
    let is_wanted = |path: &PathBuf| {
        path.parent() == Some(Path::new(DIR)) && path.extension().is_some_and(|extension| extension == end)
    };
    disk.paths().into_iter().filter(is_wanted).collect()
}

/// The records that a reader returns, each read by its index.
fn readable(disk: &SimDisk, seed: u64) -> BTreeMap<u64, Vec<u8>> {
    let Ok(reader) = Reader::open_in(sim_env(disk, seed), DIR) else { return BTreeMap::new() };
    let Ok(held) = reader.bounds() else { return BTreeMap::new() };
    held.filter_map(|index| reader.read(index).ok().map(|record| (index, record.payload))).collect()
}

fn is_in(ranges: &[Range<u64>], index: u64) -> bool {
    ranges.iter().any(|range| range.contains(&index))
}

/// Checks a repaired stream against the appended records, and against those that could be read before.
#[track_caller]
fn check(disk: &SimDisk, seed: u64, before: &BTreeMap<u64, Vec<u8>>, context: &str) -> Vec<Range<u64>> {
    let again = plan(&sim_env(disk, seed), DIR, RepairMode::Keep).unwrap();
    assert_eq!(again.steps, [], "{context}: a second repair finds nothing: {again}");
    let stream = open(disk, seed + 1).unwrap_or_else(|error| panic!("{context}: {error}"));
    let lost = stream.lost_ranges();
    for index in stream.first_index()..stream.next_index() {
        match stream.read(index) {
            Ok(record) => {
                assert!(!is_in(&lost, index), "{context}: record {index} is called lost: {lost:?}");
                assert_eq!(record.payload, payload(index), "{context}: record {index}");
            }
            Err(Error::Corrupt(damage)) => {
                let named = lost.iter().find(|range| range.contains(&index)).cloned();
                assert!(named.is_some(), "{context}: record {index} is not called lost ({lost:?}): {damage}");
                assert_eq!(damage.records, named, "{context}");
            }
            // It was left out when its segment was rewritten.
            Err(Error::LeftOut { .. }) => assert!(!before.contains_key(&index), "{context}: {index}"),
            Err(error) => panic!("{context}: record {index}: {error}"),
        }
    }
    for (index, bytes) in before {
        assert_eq!(
            stream.read(*index).map(|record| record.payload).ok().as_ref(),
            Some(bytes),
            "{context}: {index}"
        );
    }
    // The stream can be written, and a reopen changes nothing.
    let next = stream.next_index();
    stream.append(1, b"on it goes").unwrap();
    stream.close().unwrap();
    let disk = disk.restart();
    let reader = Reader::open_in(sim_env(&disk, seed + 2), DIR).unwrap();
    assert_eq!(reader.lost_ranges().unwrap(), lost, "{context}");
    assert_eq!(reader.read(next).unwrap().payload, b"on it goes");
    let report = lsfs::verify(&sim_env(&disk, seed), Path::new(DIR), |_| {}).unwrap();
    assert_eq!(report.damage, [], "{context}");
    assert_eq!(report.lost, lost);
    lost
}

#[test]
fn a_sound_stream_needs_nothing() {
    for closed in [true, false] {
        let disk = recorded(1, 200, closed);
        let before = disk.fingerprint();
        let plan = plan(&sim_env(&disk, 2), DIR, RepairMode::Keep).unwrap();
        assert_eq!((&plan.steps[..], &plan.findings[..], &plan.lost[..]), (&[][..], &[][..], &[][..]));
        assert_eq!(plan.records, Some(0..200));
        plan.apply().unwrap();
        assert_eq!(disk.fingerprint(), before, "nothing is changed");
    }
}

#[test]
fn every_damaged_block_costs_its_own_records_and_no_others() {
    for closed in [true, false] {
        let sound = recorded(3, 60, closed);
        for path in files(&sound, "seg") {
            let sectors = sound.contents(&path).unwrap().len() as u64 / 512;
            for sector in 0..sectors {
                let disk = copy_of(&sound);
                disk.zero_sector(&path, sector).unwrap();
                let context = format!("closed {closed}, {} sector {sector}", path.display());
                let before = readable(&disk, 5);
                let could_open = open(&copy_of(&disk), 6).map(drop);
                let plan = plan(&sim_env(&disk, 7), DIR, RepairMode::Keep)
                    .unwrap_or_else(|error| panic!("{context}: {error}"));
                if let Err(error) = could_open {
                    assert!(!plan.steps.is_empty(), "{context}: nothing is planned for {error}");
                }
                plan.apply().unwrap_or_else(|error| panic!("{context}: {error}\n{plan}"));
                let lost = check(&disk, 8, &before, &context);
                assert_eq!(lost, plan.lost, "{context}");
            }
        }
    }
}

/// Records that lie in one block with a damaged one can be read, and no repair names them.
#[test]
#[ignore = "slow"]
fn a_damaged_byte_costs_one_record() {
    let sound = recorded(3, 60, false);
    let path = &files(&sound, "seg")[0];
    let slices = BLOCK + BLOCK_HEADER_BYTES..2 * BLOCK;
    for at in slices {
        let disk = copy_of(&sound);
        disk.flip_bit(path, at as u64 * 8 + 5).unwrap();
        let context = format!("byte {at}");
        let before = readable(&disk, 5);
        assert!(before.len() >= 59, "{context}: {} of 60 records can be read", before.len());
        plan(&sim_env(&disk, 7), DIR, RepairMode::Keep).unwrap().apply().unwrap();
        check(&disk, 8, &before, &context);
    }
}

/// Record 4 begins in the first block, after a damaged record, and ends in the second.
#[test]
fn a_record_between_two_damaged_places_is_lost_with_them() {
    let disk = recorded(3, 60, true);
    let path = &files(&disk, "seg")[0];
    for byte in [BLOCK + BLOCK_HEADER_BYTES + 60, 2 * BLOCK + BLOCK_HEADER_BYTES + 20] {
        disk.flip_bit(path, byte as u64 * 8).unwrap();
    }
    let before = readable(&disk, 5);
    plan(&sim_env(&disk, 7), DIR, RepairMode::Keep).unwrap().apply().unwrap();
    assert_eq!(check(&disk, 8, &before, "two bytes"), [1..2, 4..5]);
}

/// A stream with damage whose repair needs every kind of step.
fn damaged(seed: u64, kind: usize) -> SimDisk {
    let disk = recorded(seed, 60, seed.is_multiple_of(2));
    let segments = files(&disk, "seg");
    let (middle, active) = (&segments[1], segments.last().unwrap());
    match kind {
        // The end of the active segment is damaged, and a file is missing.
        0 => {
            disk.zero_sector(active, 1).unwrap();
            disk.truncate_raw(middle, 0).unwrap();
        }
        // Both manifests and a file header are damaged.
        1 => {
            for path in files(&disk, "a").iter().chain(&files(&disk, "b")) {
                let sectors = disk.contents(path).unwrap().len() as u64 / 512;
                (0..sectors).for_each(|sector| disk.zero_sector(path, sector).unwrap());
                disk.flip_bit(path, 3).unwrap();
            }
            disk.flip_bit(middle, 8 * 50).unwrap();
        }
        // A file header and a record in the middle are damaged.
        _ => {
            disk.flip_bit(active, 8 * 20).unwrap();
            disk.zero_sector(middle, 3).unwrap();
        }
    }
    disk
}

#[test]
#[ignore = "slow"]
fn a_crash_at_any_moment_of_a_repair_costs_nothing() {
    for mode in [RepairMode::Keep, RepairMode::Cut] {
        for kind in 0..3 {
            let seed = 10 + kind as u64;
            let disk = damaged(seed, kind);
            let whole = copy_of(&disk);
            let wanted = plan(&sim_env(&whole, 20), DIR, mode).unwrap();
            wanted.apply().unwrap_or_else(|error| panic!("{mode:?} {kind}: {error}\n{wanted}"));
            let repaired = readable(&whole, 21);
            assert!(!wanted.steps.is_empty() && !repaired.is_empty(), "{mode:?} {kind}: {wanted}");

            disk.start_trace();
            plan(&sim_env(&disk, 20), DIR, mode).unwrap().apply().unwrap();
            let trace = disk.stop_trace();
            let mut images = trace.images();
            let mut round = 0;
            loop {
                let point = images.crash_point();
                // Every third crash style at each point, and the others at the points next to it.
                for &style in CrashStyle::ALL.iter().skip(point % 3).step_by(3) {
                    round += 1;
                    let image = images.image(style, round);
                    let context = format!("{mode:?} {kind} {style:?} {}", trace.describe(point));
                    let again = plan(&sim_env(&image, 30 + round), DIR, mode)
                        .unwrap_or_else(|error| panic!("{context}: {error}"));
                    again.apply().unwrap_or_else(|error| panic!("{context}: {error}\n{again}"));
                    assert_eq!(readable(&image, 31), repaired, "{context}");
                    if round % 16 == 0 {
                        check(&image, 1000 + round, &repaired, &context);
                    }
                }
                if !images.advance() {
                    break;
                }
            }
        }
    }
}

/// After a kill nothing says that the last write was durable. But its first sector is there or not, so a header that does
/// not verify is no torn one.
#[test]
fn a_damaged_header_of_the_last_block_is_not_taken_for_a_torn_write() {
    let disk = SimDisk::new(1);
    let stream = open(&disk, 1).unwrap();
    (0..8).for_each(|index| assert_eq!(stream.append(1, b"durable").unwrap(), index));
    let disk = disk.restart();
    drop(stream);
    let segment = &files(&disk, "seg")[0];
    for byte in 0..BLOCK_HEADER_BYTES {
        let disk = copy_of(&disk);
        disk.flip_bit(segment, 8 * (BLOCK + byte) as u64 + 3).unwrap();
        assert!(open(&disk, 2).is_err_and(|error| error.is_corruption()), "byte {byte}");
        let plan = plan(&sim_env(&disk, 3), DIR, RepairMode::Keep).unwrap();
        assert_eq!(plan.lost, std::slice::from_ref(&(0..8)), "byte {byte}: {plan}");
        plan.apply().unwrap();
        check(&disk, 4, &BTreeMap::new(), &format!("byte {byte}"));
        let stream = open(&disk.restart(), 5).unwrap();
        assert!(stream.append(1, b"next").unwrap() >= 8, "no index is given again");
    }
}

#[test]
fn a_writer_notices_that_a_sealed_segment_lacks_its_last_block() {
    let disk = recorded(1, 60, true);
    let info = lsfs::inspect(&sim_env(&disk, 2), Path::new(DIR)).unwrap();
    let sealed = &info.segments[0];
    disk.truncate_raw(&sealed.path, sealed.used_bytes.next_multiple_of(BLOCK as u64) - 1).unwrap();
    assert!(open(&disk, 3).is_err_and(|error| error.is_corruption()));
}

/// Whenever power fails, the bytes as they were are in the directory: in their place or in a copy.
#[test]
fn what_a_repair_changes_is_copied_before() {
    for kind in 0..3 {
        let disk = damaged(10 + kind as u64, kind);
        let before: BTreeMap<PathBuf, Vec<u8>> =
            disk.paths().into_iter().filter_map(|path| Some((path.clone(), disk.contents(&path)?))).collect();
        let plan = plan(&sim_env(&disk, 20), DIR, RepairMode::Cut).unwrap();
        disk.start_trace();
        plan.apply().unwrap();
        let trace = disk.stop_trace();
        let mut images = trace.images();
        let mut changed = 0;
        while images.advance() {
            let image = images.image(CrashStyle::NothingUnsynced, 1);
            for step in &plan.steps {
                let RepairStep::Copy { from, bytes, to } = step else { continue };
                let range = bytes.start as usize..bytes.end as usize;
                let wanted = &before[from][range.clone()];
                if image.contents(from).is_none_or(|now| now.get(range) != Some(wanted)) {
                    assert_eq!(image.contents(to).as_deref(), Some(wanted), "{kind}: {step}");
                    changed += 1;
                }
            }
        }
        assert!(changed > 0, "{kind}: {plan}");
    }
}

#[test]
fn a_repair_without_room_for_its_copies_leaves_none() {
    let disk = damaged(10, 0);
    let repair = || plan(&sim_env(&disk, 20), DIR, RepairMode::Keep).unwrap().apply();
    let before = disk.used_bytes();
    for _ in 0..3 {
        disk.set_capacity(before + 600);
        assert!(matches!(repair(), Err(Error::NoSpace { .. })));
        assert_eq!(disk.used_bytes(), before);
    }
    disk.set_capacity(u64::MAX);
    repair().unwrap();
    assert!(disk.paths().iter().any(|path| path.ends_with("repair-0001/plan.txt")));
}

/// A stream whose second and third segments were rewritten as one that keeps a third of their records.
fn rewritten(seed: u64) -> SimDisk {
    let disk = recorded(seed, 60, true);
    let stream = open(&disk, seed + 1).unwrap();
    let bases: Vec<u64> = files(&disk, "seg")
        .iter()
        .map(|path| path.file_stem().unwrap().to_str().unwrap().parse().unwrap())
        .collect();
    let run = bases[1]..bases[3];
    let kept: Vec<_> = run.clone().filter(|index| index % 3 == 1).map(|index| stream.read(index)).collect();
    stream.replace_sealed(run, &mut kept.into_iter()).unwrap();
    stream.close().unwrap();
    disk.restart()
}

#[test]
fn a_damaged_block_of_a_rewritten_segment_costs_its_own_records_and_no_others() {
    let sound = rewritten(20);
    let path = files(&sound, "seg").into_iter().find(|path| path.to_str().unwrap().contains('-')).unwrap();
    let sectors = sound.contents(&path).unwrap().len() as u64 / 512;
    for (mode, lose_manifest) in
        [(RepairMode::Keep, false), (RepairMode::Cut, false), (RepairMode::Keep, true)]
    {
        for sector in 0..sectors {
            let disk = copy_of(&sound);
            disk.zero_sector(&path, sector).unwrap();
            let context = format!("{mode:?}, manifest lost {lose_manifest}, sector {sector}");
            let mut before = readable(&disk, 25);
            if lose_manifest {
                for path in files(&disk, "a").iter().chain(&files(&disk, "b")) {
                    disk.truncate_raw(path, 0).unwrap();
                }
            }
            let plan =
                plan(&sim_env(&disk, 27), DIR, mode).unwrap_or_else(|error| panic!("{context}: {error}"));
            plan.apply().unwrap_or_else(|error| panic!("{context}: {error}\n{plan}"));
            if let Some(cut) = &plan.cut {
                before.retain(|index, _| *index < cut.start);
            }
            let lost = check(&disk, 28, &before, &context);
            assert_eq!(lost, plan.lost, "{context}");
        }
    }
}

#[test]
fn a_cut_leaves_no_holes() {
    let disk = damaged(11, 0);
    let before = readable(&disk, 12);
    let planned = plan(&sim_env(&disk, 12), DIR, RepairMode::Cut).unwrap();
    let cut = planned.cut.clone().expect("records are lost");
    planned.apply().unwrap();
    let kept: BTreeMap<_, _> = readable(&disk, 13);
    assert_eq!(kept.keys().copied().collect::<Vec<_>>(), (0..cut.start).collect::<Vec<_>>());
    assert!(before.range(..cut.start).all(|(index, bytes)| kept.get(index) == Some(bytes)));
    assert_eq!(check(&disk, 14, &kept, "cut"), []);
}

#[test]
fn after_an_active_file_was_cut_records_go_into_a_new_segment() {
    let sound = recorded(9, 60, false);
    let active = files(&sound, "seg").pop().unwrap();
    let blocks = sound.contents(&active).unwrap().len() as u64 / BLOCK as u64;
    for kept in 0..blocks {
        let context = format!("{kept} of {blocks} blocks");
        let disk = copy_of(&sound);
        disk.truncate_raw(&active, kept * BLOCK as u64).unwrap();
        assert!(open(&disk, 5).is_err_and(|error| error.is_corruption()), "{context}");
        let before = readable(&disk, 5);
        let plan = plan(&sim_env(&disk, 6), DIR, RepairMode::Keep).unwrap();
        assert!(!plan.findings.is_empty() && !plan.steps.is_empty(), "{context}: {plan}");
        plan.apply().unwrap_or_else(|error| panic!("{context}: {error}\n{plan}"));
        assert_eq!(check(&disk, 7, &before, &context), plan.lost, "{context}");
    }
}

#[test]
fn the_loss_of_an_active_file_is_reported_though_its_end_is_unknown() {
    for (closed, has_manifest) in [(true, true), (false, true), (true, false)] {
        let disk = recorded(4, 60, closed);
        let manifests = [files(&disk, "a"), files(&disk, "b")].concat();
        manifests.iter().filter(|_| !has_manifest).for_each(|path| disk.put(path, b"damaged").unwrap());
        disk.truncate_raw(files(&disk, "seg").last().unwrap(), 0).unwrap();
        let planned = plan(&sim_env(&disk, 7), DIR, RepairMode::Keep).unwrap();
        let next = planned.records.as_ref().unwrap().end;
        let warning = format!("any records from {next} on are lost, and new ones reuse their indexes");
        assert_eq!(planned.to_string().contains(&warning), next < 60, "{planned}");
        assert_eq!(next == 60, closed && has_manifest, "{planned}");
    }
}

#[test]
fn a_plan_that_no_longer_holds_is_refused() {
    let disk = damaged(11, 0);
    let old = plan(&sim_env(&disk, 12), DIR, RepairMode::Keep).unwrap();
    old.apply().unwrap();
    assert!(matches!(old.apply(), Err(Error::PlanOutdated { .. })));
}

#[test]
fn truncated_or_purged_records_are_no_longer_named_lost() {
    let disk = damaged(11, 0);
    plan(&sim_env(&disk, 12), DIR, RepairMode::Keep).unwrap().apply().unwrap();
    let stream = open(&disk, 13).unwrap();
    let lost = stream.lost_ranges();
    assert!(lost.len() > 1, "{lost:?}");
    let (first, last) = (lost[0].clone(), lost[lost.len() - 1].clone());
    stream.truncate_after(last.start - 1).unwrap();
    assert_eq!(stream.lost_ranges(), lost[..lost.len() - 1]);
    assert_eq!(stream.append(1, &payload(last.start)).unwrap(), last.start);
    assert_eq!(stream.read(last.start).unwrap().payload, payload(last.start));
    stream.purge_before(first.start + 1).unwrap();
    assert_eq!(stream.lost_ranges()[0], first.start + 1..first.end);
    let verified = lsfs::verify(&sim_env(&disk.new_process(), 14), Path::new(DIR), |_| {}).unwrap();
    assert_eq!(verified.damage, [], "what is left of a lost range stays known");
    stream.reset_to(5).unwrap();
    assert_eq!(stream.lost_ranges(), []);
}

#[test]
fn damage_that_cost_only_purged_records_is_none() {
    let disk = recorded(1, 200, true).restart();
    let stream = open(&disk, 2).unwrap();
    let segment = stream.segments()[1];
    stream.purge_before(segment.next_index - 1).unwrap();
    stream.close().unwrap();
    let path = Path::new(DIR).join(format!("{:020}.seg", segment.base_index));
    disk.zero_sector(&path, 3).unwrap();
    let verified = lsfs::verify(&sim_env(&disk, 3), Path::new(DIR), |_| {}).unwrap();
    assert_eq!(verified.damage, []);
    let plan = plan(&sim_env(&disk, 4), DIR, RepairMode::Keep).unwrap();
    assert!(plan.steps.is_empty() && plan.findings.is_empty() && !plan.is_beyond_repair(), "{plan}");
}

/// Whatever is damaged besides: without a manifest nobody begins a new stream over segments that were written.
#[test]
fn no_stream_is_begun_over_damaged_segments_without_a_manifest() {
    let sound = recorded(300, 10, true);
    for path in files(&sound, "a").into_iter().chain(files(&sound, "b")) {
        sound.remove(&path).unwrap();
    }
    let segments = files(&sound, "seg");
    for sector in [0, 1] {
        let flipped = sound.restart();
        segments.iter().for_each(|path| flipped.flip_bit(path, sector * 512 * 8 + 8 * 9).unwrap());
        let zeroed = sound.restart();
        segments.iter().for_each(|path| zeroed.zero_sector(path, sector).unwrap());
        for disk in [flipped, zeroed] {
            let before = disk.contents(&segments[0]);
            assert!(open(&disk, 301).is_err_and(|error| error.is_corruption()), "sector {sector}");
            assert_eq!(disk.contents(&segments[0]), before, "sector {sector}: nothing is overwritten");
            let read = Reader::open_in(sim_env(&disk, 302), DIR);
            assert!(read.is_err_and(|error| error.is_corruption()), "sector {sector}");
        }
    }
}
