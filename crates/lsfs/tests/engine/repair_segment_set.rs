//! Repair of segment sets: a set that refuses writers takes them again, entries that verify are there, and a crash
//! during a repair loses nothing.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use lsfs::codec::Pointer;
use lsfs::io::{CrashStyle, Disk, SimDisk};
use lsfs::repair::{RepairMode, RepairStep, plan};
use lsfs::{Durability, Error, SegmentSet, SegmentSetReader, SetKind, SetOptions};
use lsfs_proof::sim_env;

const DIR: &str = "/set";

fn options() -> SetOptions {
    SetOptions { segment_bytes: 32 << 10, in_flight_bytes: 8 << 10, spares: false, ..SetOptions::default() }
}

fn body(number: usize) -> Vec<u8> {
    (0..number * 137 % 1500).map(|at| (number * 7 + at) as u8).collect()
}

/// The entries of a set, with those that were reclaimed.
#[derive(Clone, Debug, Default)]
struct Entries {
    live: Vec<(Pointer, Vec<u8>)>,
    reclaimed: Vec<Pointer>,
}

/// A set of several segments after two opens. Its second segment was reclaimed.
fn appended(seed: u64, closed: bool) -> (SimDisk, Entries) {
    let disk = SimDisk::new(seed);
    let mut entries = Entries::default();
    let set = SegmentSet::open_in(sim_env(&disk, seed), DIR, options()).unwrap();
    append(&set, &mut entries, 100);
    set.reclaim(&[2]).unwrap();
    set.close().unwrap();
    let set = SegmentSet::open_in(sim_env(&disk, seed + 1), DIR, options()).unwrap();
    append(&set, &mut entries, 58);
    if closed {
        set.close().unwrap();
    }
    let restarted = disk.restart();
    drop(set);
    let is_reclaimed = |(pointer, _): &(Pointer, Vec<u8>)| pointer.segment == 2;
    entries.reclaimed =
        entries.live.extract_if(.., |entry| is_reclaimed(entry)).map(|entry| entry.0).collect();
    assert!(!entries.reclaimed.is_empty());
    (restarted, entries)
}

fn append(set: &SegmentSet, entries: &mut Entries, count: usize) {
    for _ in 0..count {
        let body = body(entries.live.len());
        entries.live.push((set.append(0, &body, Durability::Sync).unwrap(), body));
    }
}

fn segment(number: u32) -> PathBuf {
    Path::new(DIR).join(format!("data-{number:05}.seg"))
}

fn copy_of(disk: &SimDisk) -> SimDisk {
    disk.power_fail(CrashStyle::EverythingUnsynced, 0)
}

fn can_open(disk: &SimDisk) -> bool {
    SegmentSet::open_in(sim_env(&copy_of(disk), 5), DIR, options()).is_ok()
}

/// Repairs the set, and returns whether there was something to do.
fn repair(disk: &SimDisk, seed: u64, context: &str) -> bool {
    let plan = plan(&sim_env(disk, seed), DIR, RepairMode::Keep)
        .unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_eq!(plan.steps.is_empty(), plan.findings.is_empty(), "{context}: {plan}");
    if !plan.steps.is_empty() {
        plan.apply().unwrap_or_else(|error| panic!("{context}: {error}\n{plan}"));
    }
    !plan.steps.is_empty()
}

/// Checks a repaired set. Entries for which `may_be_lost` is true may be unreadable; all others are there. Returns the
/// number of unreadable ones.
fn check(
    disk: &SimDisk,
    seed: u64,
    entries: &Entries,
    may_be_lost: impl Fn(&Pointer) -> bool,
    context: &str,
) -> usize {
    let again = plan(&sim_env(disk, seed), DIR, RepairMode::Keep).unwrap();
    assert_eq!(again.steps, [], "{context}: a second repair finds something: {again}");
    let set = SegmentSet::open_in(sim_env(disk, seed + 1), DIR, options())
        .unwrap_or_else(|error| panic!("{context}: {error}"));
    let (mut lost, mut used) = (0, BTreeSet::new());
    for (pointer, body) in &entries.live {
        match set.read(*pointer) {
            Ok(entry) => {
                assert!(entry.body == *body, "{context}: {pointer:?}");
                used.insert((pointer.segment, pointer.position));
            }
            Err(error) => {
                assert!(may_be_lost(pointer), "{context}: {pointer:?}: {error}");
                lost += 1;
            }
        }
    }
    for pointer in &entries.reclaimed {
        assert!(matches!(set.read(*pointer), Err(Error::Gone { .. })), "{context}: {pointer:?} came back");
    }
    // It takes entries again, at places that no other entry has.
    let pointer = set.append(0, b"on it goes", Durability::Sync).unwrap();
    assert!(!used.contains(&(pointer.segment, pointer.position)), "{context}: {pointer:?}");
    set.close().unwrap();
    let reader = SegmentSetReader::open_in(sim_env(disk, seed + 2), DIR).unwrap();
    assert_eq!(&reader.read(pointer).unwrap().body[..], b"on it goes", "{context}");
    let mut cursor = reader.iter();
    let mut seen = 0;
    loop {
        match cursor.next_entry() {
            Ok(Some(_)) => seen += 1,
            Ok(None) => break,
            Err(error) => assert!(cursor.skip_damage().unwrap().is_some(), "{context}: {error}"),
        }
    }
    assert_eq!(seen, entries.live.len() - lost + 1, "{context}: a cursor sees every entry that verifies");
    lost
}

#[test]
fn a_sound_set_needs_nothing() {
    for closed in [true, false] {
        let (disk, entries) = appended(1, closed);
        let before = disk.fingerprint();
        assert!(!repair(&disk, 3, "sound"));
        assert_eq!(disk.fingerprint(), before, "nothing is changed");
        assert_eq!(check(&disk, 4, &entries, |_| false, "sound"), 0);
    }
}

#[test]
fn damage_before_a_sync_marker_costs_the_entry_that_was_hit() {
    let (sound, entries) = appended(2, false);
    let active = entries.live.last().unwrap().0.segment;
    let in_active: Vec<Pointer> =
        entries.live.iter().map(|(at, _)| *at).filter(|at| at.segment == active).collect();
    assert!(in_active.len() > 5, "{in_active:?}");
    let mut refused = 0;
    for hit in &in_active {
        for byte in [hit.position.into(), hit.end() - 1] {
            let disk = copy_of(&sound);
            disk.flip_bit(&segment(active), byte * 8 + 3).unwrap();
            let context = format!("byte {byte}");
            let is_refused = !can_open(&disk);
            refused += usize::from(is_refused);
            assert_eq!(repair(&disk, 7, &context), is_refused, "{context}");
            assert_eq!(check(&disk, 8, &entries, |at| at == hit, &context), 1, "{context}");
        }
    }
    assert!(refused > 5, "{refused}");
}

/// Sets with damaged lists. A damaged one may leave an older list.
#[test]
fn a_damaged_list_costs_no_entry() {
    for closed in [true, false] {
        let (sound, entries) = appended(3, closed);
        let mut repaired = 0;
        let files = ["set.a", "set.b"].map(|name| Path::new(DIR).join(name));
        let sectors = sound.contents(&files[0]).unwrap().len() as u64 / 512;
        type Harm = Box<dyn Fn(&SimDisk, &Path)>;
        let harms: [(&str, Harm); 4] = [
            ("header", Box::new(|disk, path| disk.flip_bit(path, 8 * 30).unwrap())),
            (
                "all of it",
                Box::new(move |disk, path| (0..sectors).for_each(|at| disk.zero_sector(path, at).unwrap())),
            ),
            (
                "states",
                Box::new(move |disk, path| (8..sectors).for_each(|at| disk.zero_sector(path, at).unwrap())),
            ),
            ("cut", Box::new(|disk, path| disk.truncate_raw(path, 0).unwrap())),
        ];
        for (name, harm) in &harms {
            for hit in [&files[..1], &files[1..], &files[..]] {
                let disk = copy_of(&sound);
                hit.iter().for_each(|path| harm(&disk, path));
                let context = format!("closed {closed}, {name} of {hit:?}");
                let is_refused = !can_open(&disk);
                let is_repaired = repair(&disk, 17, &context);
                assert!(is_repaired || !is_refused, "{context}");
                repaired += usize::from(is_repaired);
                assert_eq!(check(&disk, 18, &entries, |_| false, &context), 0, "{context}");
            }
        }
        assert!(repaired >= 6, "{repaired}");
    }
}

/// After one write, only the list of the close says that its entries were durable.
#[test]
fn without_the_latest_list_entries_after_damage_count_without_a_sync_marker() {
    let (sound, mut entries) = (SimDisk::new(5), Entries::default());
    let set = SegmentSet::open_in(sim_env(&sound, 5), DIR, options()).unwrap();
    entries.live.extend(
        (1..8).map(|number| (set.append(0, &body(number), Durability::Buffer).unwrap(), body(number))),
    );
    set.close().unwrap();
    let hit = entries.live[3].0;
    for lost in [&["set.a"][..], &["set.b"], &["set.a", "set.b"]] {
        let (disk, context) = (copy_of(&sound), format!("without {lost:?}"));
        lost.iter().for_each(|name| disk.put(&Path::new(DIR).join(name), &[]).unwrap());
        disk.flip_bit(&segment(hit.segment), 8 * (hit.end() - 1)).unwrap();
        repair(&disk, 6, &context);
        assert_eq!(check(&disk, 7, &entries, |at| *at == hit, &context), 1, "{context}");
    }
}

#[test]
fn missing_short_and_headless_segments_cost_their_own_entries() {
    for closed in [true, false] {
        let (sound, entries) = appended(4, closed);
        let last = entries.live.last().unwrap().0.segment;
        for number in [1, 3, last] {
            let in_it = entries.live.iter().filter(|(at, _)| at.segment == number).count();
            let context = format!("closed {closed}, segment {number} of {last}");

            let disk = copy_of(&sound);
            disk.flip_bit(&segment(number), 8 * 45).unwrap();
            assert!(repair(&disk, 20, &context), "{context}: the header is damaged");
            assert_eq!(check(&disk, 21, &entries, |_| false, &context), 0, "{context}: its header is known");

            let disk = copy_of(&sound);
            disk.truncate_raw(&segment(number), 8192).unwrap();
            assert!(repair(&disk, 22, &context), "{context}: it is short");
            let is_cut = |at: &Pointer| at.segment == number && at.end() > 8192;
            let lost = check(&disk, 23, &entries, is_cut, &context);
            assert!(lost > 0 && lost < in_it, "{context}: {lost} of {in_it}");

            let disk = copy_of(&sound);
            disk.put(&segment(number), b"something else").unwrap();
            let planned = plan(&sim_env(&disk, 24), DIR, RepairMode::Keep).unwrap().to_string();
            let count = if number == last { "or more".to_string() } else { format!("its {in_it}") };
            assert!(planned.contains(&format!("{count} entries are lost")), "{context}: {planned}");
            assert!(repair(&disk, 24, &context), "{context}: it is another file");
            assert_eq!(check(&disk, 25, &entries, |at| at.segment == number, &context), in_it, "{context}");
            let kept = disk
                .paths()
                .iter()
                .any(|path| disk.contents(path).is_some_and(|bytes| bytes.starts_with(b"something else")));
            assert!(kept, "{context}: what was there is copied");
        }
    }
}

#[test]
fn a_damaged_file_header_or_list_does_not_bring_back_a_part_of_a_torn_batch() {
    let (header, list) = ("data-00001.seg", "set.a");
    for (opens, closed, file) in [(0, false, header), (1, false, header), (1, true, header), (1, true, list)]
    {
        let mut disk = SimDisk::new(25);
        let mut entries = Entries::default();
        let set = SegmentSet::open_in(sim_env(&disk, 25), DIR, options()).unwrap();
        append(&set, &mut entries, 3);
        let torn = set.append_batch(&[(0, body(1)), (0, body(2))], Durability::Sync).unwrap()[1];
        disk = disk.restart();
        disk.flip_bit(&segment(torn.segment), 8 * (torn.end() - 1)).unwrap();
        for _ in 0..opens {
            let set = SegmentSet::open_in(sim_env(&disk, 26), DIR, options()).unwrap();
            if closed {
                set.close().unwrap();
            }
            disk = disk.restart();
        }
        disk.flip_bit(&Path::new(DIR).join(file), 8 * 45).unwrap();
        let context = format!("{file} after {opens} opens, closed {closed}");
        assert!(repair(&disk, 27, &context), "{context}");
        assert_eq!(check(&disk, 28, &entries, |_| false, &context), 0, "{context}");
    }
}

#[test]
fn a_damaged_file_header_hides_no_damage_at_the_end() {
    let (disk, entries) = appended(26, false);
    let first = entries.live.iter().rev().map(|(at, _)| *at).nth(2).unwrap();
    let hit = |at: &Pointer| at.segment == first.segment && at.position >= first.position;
    // Only the header of the last entry says that those before it were durable.
    for (at, _) in entries.live.iter().filter(|(at, _)| hit(at)) {
        disk.flip_bit(&segment(at.segment), 8 * (at.end() - 1)).unwrap();
    }
    let findings = || plan(&sim_env(&disk, 27), DIR, RepairMode::Keep).unwrap().findings;
    let of_entry = findings();
    assert_eq!(of_entry.len(), 1, "{of_entry:?}");
    disk.flip_bit(&segment(first.segment), 8 * 45).unwrap();
    assert_eq!(findings()[1..], of_entry);
    assert!(repair(&disk, 28, "both"));
    assert_eq!(check(&disk, 29, &entries, hit, "both"), 3);
}

#[test]
fn a_crash_at_any_moment_of_a_repair_costs_nothing() {
    for kind in 0..3u64 {
        let (disk, entries) = appended(30 + kind, false);
        let last = entries.live.last().unwrap().0.segment;
        let hit = entries.live.iter().map(|(at, _)| *at).find(|at| at.segment == last).unwrap();
        let is_hit = move |at: &Pointer| kind == 0 && *at == hit;
        match kind {
            0 => disk.flip_bit(&segment(last), (hit.end() - 1) * 8).unwrap(),
            // The epoch of the new header is not the old one.
            1 => disk.flip_bit(&segment(last), 8 * 45).unwrap(),
            _ => ["set.a", "set.b"]
                .iter()
                .for_each(|name| disk.flip_bit(&Path::new(DIR).join(name), 8 * 30).unwrap()),
        }
        disk.start_trace();
        assert!(repair(&disk, 40, "whole"));
        let trace = disk.stop_trace();
        let mut images = trace.images();
        let mut round = 0;
        loop {
            let point = images.crash_point();
            for &style in CrashStyle::ALL.iter().skip(point % 3).step_by(3) {
                round += 1;
                let image = images.image(style, round);
                let context = format!("{kind} {style:?} {}", trace.describe(point));
                // A crash before the list leaves the damage, one after it a set that opens.
                assert!(can_open(&image) || repair(&copy_of(&image), 50 + round, &context), "{context}");
                repair(&image, 50 + round, &context);
                assert_eq!(check(&image, 60 + round, &entries, is_hit, &context), usize::from(kind == 0));
            }
            if !images.advance() {
                break;
            }
        }
    }
}

#[test]
fn a_cache_goes_on_after_a_damaged_list() {
    let options = SetOptions { kind: SetKind::Cache, ..options() };
    let disk = SimDisk::new(50);
    let mut pointers = Vec::new();
    // Each open writes to the other file of the list.
    for seed in 50..53 {
        let set = SegmentSet::open_in(sim_env(&disk, seed), DIR, options.clone()).unwrap();
        for number in pointers.len()..pointers.len() + 40 {
            pointers.push(set.append(0, &body(number), Durability::Buffer).unwrap());
        }
        set.close().unwrap();
    }
    for name in ["set.a", "set.b"] {
        let disk = copy_of(&disk);
        disk.flip_bit(&Path::new(DIR).join(name), 8 * 30).unwrap();
        assert!(repair(&disk, 54, name), "{name}");
        let set = SegmentSet::open_in(sim_env(&disk, 55), DIR, options.clone()).unwrap();
        for (number, pointer) in pointers.iter().enumerate() {
            assert_eq!(set.read(*pointer).unwrap().body, body(number), "{name}");
        }
        set.close().unwrap();
    }
}

#[test]
fn a_set_is_not_cut() {
    let (disk, _) = appended(60, false);
    assert!(matches!(plan(&sim_env(&disk, 61), DIR, RepairMode::Cut), Err(Error::InvalidOption { .. })));
}

/// What the plan says is what is done.
#[test]
fn the_new_list_names_every_segment_and_a_new_one() {
    let (disk, entries) = appended(70, false);
    let last = entries.live.last().unwrap().0.segment;
    disk.flip_bit(&segment(last), 4100 * 8).unwrap();
    let plan = plan(&sim_env(&disk, 71), DIR, RepairMode::Keep).unwrap();
    let lists = plan.steps.iter().filter_map(|step| match step {
        RepairStep::SetSegmentList { list } => Some(list),
        _ => None,
    });
    let lists: Vec<_> = lists.collect();
    assert_eq!(lists.len(), 1, "{plan}");
    let numbers: Vec<u32> = lists[0].segments.iter().map(|segment| segment.number).collect();
    let mut wanted: Vec<u32> = entries.live.iter().map(|(at, _)| at.segment).collect();
    wanted.dedup();
    assert_eq!(numbers[..numbers.len() - 1], wanted, "{plan}");
    let read = plan.segment_set().unwrap();
    let damage = read.verify(|_| {}, |_| {}).unwrap().damage;
    assert_eq!(damage.len(), 1, "{damage:?}");
    plan.apply().unwrap();
    let opened = SegmentSetReader::open_in(sim_env(&disk, 72), DIR).unwrap();
    assert_eq!(opened.segments().unwrap().iter().map(|info| info.number).collect::<Vec<_>>(), numbers);
}

#[test]
fn a_segment_of_which_less_than_a_page_is_left_is_left_out() {
    for closed in [true, false] {
        let (sound, entries) = appended(80, closed);
        let last = entries.live.last().unwrap().0.segment;
        for number in [1, last] {
            let in_it = entries.live.iter().filter(|(at, _)| at.segment == number).count();
            for bytes in [0, 100, 2071, 4095] {
                let context = format!("closed {closed}, {bytes} bytes of segment {number}");
                let disk = copy_of(&sound);
                disk.truncate_raw(&segment(number), bytes).unwrap();
                assert!(repair(&disk, 81, &context), "{context}");
                let lost = check(&disk, 82, &entries, |at| at.segment == number, &context);
                assert_eq!(lost, in_it, "{context}");
            }
        }
    }
}

/// The pair holds two copies of an older list, and the header of a later segment is damaged.
#[test]
fn a_headless_segment_that_only_a_lost_list_named_is_copied_and_not_removed() {
    let disk = SimDisk::new(90);
    let mut entries = Entries::default();
    let set = SegmentSet::open_in(sim_env(&disk, 90), DIR, options()).unwrap();
    append(&set, &mut entries, 5);
    set.close().unwrap();
    let lists = ["set.a", "set.b"].map(|name| Path::new(DIR).join(name));
    let older = lists.each_ref().map(|path| disk.contents(path).unwrap());
    let set = SegmentSet::open_in(sim_env(&disk, 91), DIR, options()).unwrap();
    append(&set, &mut entries, 100);
    set.close().unwrap();
    let disk = disk.restart();
    lists.iter().zip(&older).for_each(|(path, bytes)| disk.put(path, bytes).unwrap());
    let headless = entries.live.last().unwrap().0.segment;
    for byte in [44, 45] {
        disk.flip_bit(&segment(headless), 8 * byte).unwrap();
    }
    let bytes = disk.contents(&segment(headless)).unwrap();

    assert!(!can_open(&disk));
    let plan = plan(&sim_env(&disk, 92), DIR, RepairMode::Keep).unwrap();
    let name = segment(headless);
    assert!(plan.findings.iter().any(|damage| damage.path == name), "it is named: {plan}");
    plan.apply().unwrap();
    check(&disk, 93, &entries, |at| at.segment == headless, "older lists");
    let is_copy = |path: &PathBuf| *path != name && disk.contents(path).as_ref() == Some(&bytes);
    assert!(disk.paths().iter().any(is_copy), "what was there is copied");
}

#[test]
fn a_damaged_byte_in_the_file_header_of_an_unlisted_segment_costs_no_entry() {
    let (sound, entries) = appended(95, true);
    let last = entries.live.last().unwrap().0.segment;
    for byte in 0..lsfs::codec::FILE_HEADER_BYTES as u64 {
        let (disk, context) = (copy_of(&sound), format!("byte {byte}"));
        ["set.a", "set.b"].iter().for_each(|name| disk.put(&Path::new(DIR).join(name), &[]).unwrap());
        disk.flip_bit(&segment([1, last][byte as usize % 2]), 8 * byte + 5).unwrap();
        assert!(repair(&disk, 96, &context), "{context}");
        assert_eq!(check(&disk, 97, &entries, |_| false, &context), 0, "{context}");
    }
}

#[test]
fn a_segment_of_a_newer_version_is_not_taken_for_a_damaged_one() {
    let (disk, _) = appended(98, true);
    for byte in [9, 12] {
        disk.flip_bit(&segment(1), 8 * byte).unwrap();
    }
    let planned = plan(&sim_env(&disk, 99), DIR, RepairMode::Keep);
    assert!(matches!(planned, Err(Error::Format { .. })), "{planned:?}");
}

/// Whatever is damaged besides: without a list nobody begins a new set over segments that were written.
#[test]
fn no_set_is_begun_over_damaged_segments_without_a_list() {
    let disk = SimDisk::new(100);
    let mut entries = Entries::default();
    let set = SegmentSet::open_in(sim_env(&disk, 100), DIR, options()).unwrap();
    append(&set, &mut entries, 10);
    set.close().unwrap();
    let sound = disk.restart();
    for name in ["set.a", "set.b"] {
        sound.remove(&Path::new(DIR).join(name)).unwrap();
    }
    for sector in [0, 8] {
        let flipped = copy_of(&sound);
        flipped.flip_bit(&segment(1), sector * 512 * 8 + 8 * 9).unwrap();
        let zeroed = copy_of(&sound);
        zeroed.zero_sector(&segment(1), sector).unwrap();
        for disk in [flipped, zeroed] {
            let opened = SegmentSet::open_in(sim_env(&disk, 101), DIR, options());
            assert!(opened.is_err_and(|error| error.is_corruption()), "sector {sector}");
            let read = SegmentSetReader::open_in(sim_env(&disk, 102), DIR);
            assert!(read.is_err_and(|error| error.is_corruption()), "sector {sector}");
        }
    }
}

#[test]
fn a_file_with_the_highest_number_is_no_panic() {
    let (disk, _) = appended(110, true);
    disk.put(&segment(u32::MAX), b"").unwrap();
    disk.flip_bit(&Path::new(DIR).join("set.a"), 8 * 30).unwrap();
    disk.flip_bit(&Path::new(DIR).join("set.b"), 8 * 30).unwrap();
    let planned = plan(&sim_env(&disk, 111), DIR, RepairMode::Keep);
    assert!(planned.is_err_and(|error| error.is_corruption()));
}
