//! A damaged stream made usable again, as an operator does it.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use lsfs_proof::SmallDisk;

use crate::damage::{flip_bit, recorded};
use crate::lsfs;
use crate::support::{Scratch, cat, contents, inspection, record};

fn segments(dir: &Path) -> Vec<PathBuf> {
    let inspected = lsfs!("inspect", "--json", dir).run().expect(0).json();
    let segments = inspected["segments"].as_array().unwrap();
    segments.iter().map(|segment| dir.join(segment["file"].as_str().unwrap())).collect()
}

/// The bytes in use of the last segment.
fn used_of_last(inspected: &serde_json::Value) -> u64 {
    inspected["segments"].as_array().unwrap().last().unwrap()["used_bytes"].as_u64().unwrap()
}

fn range_of(value: &serde_json::Value) -> Range<u64> {
    value["first_index"].as_u64().unwrap()..value["next_index"].as_u64().unwrap()
}

/// The lines of an input but for a range of them.
fn without(input: &str, lost: &Range<u64>) -> String {
    let kept = (0u64..).zip(input.lines()).filter(|(index, _)| !lost.contains(index));
    kept.map(|(_, line)| format!("{line}\n")).collect()
}

/// Everything that can be printed, with the lost records left out by hand.
fn cat_around(dir: &Path, lost: &Range<u64>) -> String {
    let count = lost.start.to_string();
    let before = lsfs!("cat", "--count", &count, dir).run().expect(0);
    let behind = lsfs!("cat", "--from", &lost.end.to_string(), dir).run().expect(0);
    format!("{}{}", before.text(), behind.text())
}

#[test]
fn nothing_is_done_to_a_sound_stream() {
    let scratch = Scratch::new();
    let (dir, data, state) = (scratch.path("stream"), scratch.path("data"), scratch.path("state"));
    recorded(&dir);
    lsfs!("data", "write", "-q", &data).input(b"some bytes").expect(0);
    lsfs!("state", "set", "-q", &state).input(b"a state").expect(0);
    for dir in [&dir, &data, &state] {
        let before = contents(dir);
        lsfs!("repair", dir).run().expect(0).prints(&["nothing to repair"]);
        lsfs!("repair", "--yes", dir).run().expect(0);
        lsfs!("repair", "--yes", "--cut", dir).run().expect(0);
        let json = lsfs!("repair", "--json", dir).run().expect(0).json();
        assert_eq!((&json["steps"], &json["applied"]), (&serde_json::json!([]), &false.into()));
        assert_eq!(contents(dir), before);
    }
}

#[test]
fn damage_at_the_end_costs_its_records_and_no_others() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input = recorded(&dir);
    let active = segments(&dir).pop().unwrap();
    let used = used_of_last(&inspection(&dir));
    flip_bit(&active, (used - 1) / 4096 * 4096 + 20);
    lsfs!("record", &dir).input(b"refused").expect(4);

    // Without a terminal or --yes nothing is done.
    let before = contents(&dir);
    let planned = lsfs!("repair", &dir).run().expect(4).says(&["not repaired", "--yes"]);
    assert!(planned.text().contains("begin the segment"), "{}", planned.text());
    assert!(planned.text().contains("records 0 to 29999 (30000), "), "{}", planned.text());
    assert!(planned.text().contains(" of them lost; copies take"), "{}", planned.text());
    lsfs!("repair", "--dry-run", &dir).run().expect(4);
    assert_eq!(contents(&dir), before);

    let done = lsfs!("repair", "--yes", "--json", &dir).run().expect(0).json();
    assert_eq!(done["applied"], true);
    let lost = range_of(&done["lost"][0]);
    assert!(lost.end == 30_000 && lost.start > 29_000, "{lost:?}");
    // What was changed is in the copies, byte for byte.
    let copies = PathBuf::from(done["copies_in"][0].as_str().unwrap());
    assert!(copies.starts_with(&dir));
    for (name, bytes) in before.iter().filter(|(path, _)| path.to_str().unwrap().contains("manifest.")) {
        let name = name.file_name().unwrap().to_str().unwrap();
        let copy = copies.join(format!("{name}.0-{}", bytes.len()));
        assert_eq!(&fs::read(&copy).unwrap(), bytes, "{}", copy.display());
    }
    assert!(fs::read_to_string(copies.join("plan.txt")).unwrap().contains("set the manifest"));

    // It can be written, and what is lost stays named.
    lsfs!("record", "-q", &dir).input(b"one more\n").expect(0);
    assert_eq!(cat_around(&dir, &lost), format!("{}one more\n", without(&input, &lost)));
    let first_lost = lost.start.to_string();
    lsfs!("cat", "--from", &first_lost, &dir)
        .run()
        .expect(4)
        .says(&[&format!("records {} to {} exclusive", lost.start, lost.end), "lost"]);
    let inspected = inspection(&dir);
    assert_eq!(range_of(&inspected["lost"][0]), lost);
    lsfs!("verify", &dir).run().expect(0).prints(&["no further damage"]);
    assert!(lsfs!("repair", &dir).run().expect(0).text().contains("nothing to repair"));
}

#[test]
fn cat_reads_on_after_every_loss_if_it_is_asked_to() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input = recorded(&dir);
    let segments = segments(&dir);
    flip_bit(&segments[0], 100_000);
    flip_bit(&segments[0], 300_000);
    fs::remove_file(&segments[1]).unwrap();
    let used = used_of_last(&lsfs!("inspect", "--json", &dir).run().json());
    flip_bit(segments.last().unwrap(), (used - 1) / 4096 * 4096 + 20);
    let planned = lsfs!("repair", "--json", &dir).run().expect(4).json();
    let lost: Vec<_> = planned["lost"].as_array().unwrap().iter().map(range_of).collect();
    assert!(lost.len() == 4 && lost[3].end == 30_000, "{lost:?}");
    let is_kept = |index: u64| !lost.iter().any(|lost| lost.contains(&index));
    let kept: String =
        (0..).zip(input.lines()).filter(|(n, _)| is_kept(*n)).map(|(_, line)| format!("{line}\n")).collect();
    let names = lost.iter().map(|lost| match lost.end - lost.start {
        1 => format!("record {}", lost.start),
        _ => format!("records {} to {}", lost.start, lost.end - 1),
    });
    let names: Vec<_> = names.collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();

    lsfs!("cat", &dir).run().expect(4).says(&["--skip-lost"]);
    let printed = lsfs!("cat", "--skip-lost", &dir).run().expect(4).says(&names).says(&["lsfs repair"]);
    assert!(printed.text() == kept);
    let count = kept.lines().count().to_string();
    let followed = lsfs!("cat", "--skip-lost", "--follow", "--count", &count, &dir).run().expect(4);
    assert!(followed.text() == kept);

    let repaired = lsfs!("repair", "--yes", &dir).run().expect(0);
    let last = repaired.text().lines().last().unwrap();
    assert!(last.ends_with(&format!("lsfs cat --skip-lost {}", dir.display())), "{last}");
    let printed = lsfs!("cat", "--skip-lost", &dir).run().expect(0).says(&names);
    assert!(printed.text() == kept);
    assert_eq!(printed.stderr.lines().count(), 4, "one line for each loss: {}", printed.stderr);
    lsfs!("record", "-q", &dir).input(b"one more\n").expect(0);
    let count = (kept.lines().count() + 1).to_string();
    let followed = lsfs!("cat", "--skip-lost", "--follow", "--count", &count, &dir).run().expect(0);
    assert!(followed.says(&names).text() == format!("{kept}one more\n"));
}

#[test]
fn a_cut_ends_the_stream_at_the_damage_and_keeps_a_copy() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input = recorded(&dir);
    let path = segments(&dir).remove(1);
    flip_bit(&path, 200_000);
    let damaged = fs::read(&path).unwrap();
    let planned = lsfs!("repair", "--cut", "--json", &dir).run().expect(4).json();
    let cut = range_of(&planned["cut"]);
    assert_eq!(cut.end, 30_000);
    lsfs!("repair", "--cut", "--yes", &dir).run().expect(0);
    let kept = without(&input, &cut);
    assert!(cat(&dir) == kept.as_bytes());
    // Everything from the cut on is in the copies.
    let copies = PathBuf::from(planned["copies_in"][0].as_str().unwrap());
    let of_cut = contents(&copies).into_iter().find(|(copy, _)| {
        copy.file_name().unwrap().to_str().unwrap().starts_with(path.file_name().unwrap().to_str().unwrap())
    });
    let (copy, bytes) = of_cut.expect("the cut part of the segment is copied");
    let name = copy.to_str().unwrap().rsplit_once('.').unwrap().1.to_string();
    let (start, end) = name.split_once('-').unwrap();
    let (start, end): (usize, usize) = (start.parse().unwrap(), end.parse().unwrap());
    assert!(start <= 200_000 && bytes == damaged[start..end]);
    lsfs!("record", "-q", &dir).input(b"after the cut\n").expect(0);
    assert_eq!(cat(&dir), format!("{kept}after the cut\n").as_bytes());
    lsfs!("verify", &dir).run().expect(0);
}

#[test]
fn lost_files_cost_only_what_was_in_them() {
    let scratch = Scratch::new();
    for (name, lose) in [
        ("removed", (|path| fs::remove_file(path)) as fn(&Path) -> std::io::Result<()>),
        ("emptied", |path| fs::OpenOptions::new().write(true).open(path)?.set_len(0)),
        ("replaced", |path| fs::write(path, "not a segment".repeat(1000))),
    ] {
        let dir = scratch.path(name);
        let input = recorded(&dir);
        let inspected = inspection(&dir);
        let gone = range_of(&inspected["segments"][1]);
        lose(&segments(&dir)[1]).unwrap();
        lsfs!("verify", &dir).run().expect(4);
        lsfs!("repair", "--yes", &dir).run().expect(0);
        assert_eq!(cat_around(&dir, &gone), without(&input, &gone), "{name}");
        lsfs!("verify", &dir).run().expect(0);
        lsfs!("record", "-q", &dir).input(b"on\n").expect(0);
    }
}

#[test]
fn a_lost_manifest_is_made_from_the_segments() {
    let scratch = Scratch::new();
    for (name, lose) in [
        ("removed", (|path| fs::remove_file(path)) as fn(&Path) -> std::io::Result<()>),
        ("emptied", |path| fs::OpenOptions::new().write(true).open(path)?.set_len(0)),
        ("damaged", |path| fs::OpenOptions::new().write(true).open(path)?.write_all_at(&[0xAA; 65536], 0)),
    ] {
        let dir = scratch.path(name);
        let input = recorded(&dir);
        for end in ["a", "b"] {
            let path = dir.join(format!("manifest.{end}"));
            if path.exists() {
                lose(&path).unwrap();
            }
        }
        lsfs!("repair", &dir).run().expect(4);
        lsfs!("repair", "--yes", &dir).run().expect(0);
        assert!(cat(&dir) == input.as_bytes(), "{name}");
        lsfs!("verify", &dir).run().expect(0);
        lsfs!("record", "-q", &dir).input(b"on\n").expect(0);
        assert!(cat(&dir) == format!("{input}on\n").as_bytes(), "{name}");
    }
}

#[test]
fn a_state_comes_from_the_file_that_is_left() {
    let (_scratch, dir) = Scratch::with_path("state");
    for state in ["one", "two", "three"] {
        lsfs!("state", "set", "-q", &dir).input(state.as_bytes()).expect(0);
    }
    // Each run of the command changes files: the third state is in A, the second in B.
    fs::OpenOptions::new().write(true).open(dir.join("state.a")).unwrap().write_all_at(&[9; 80], 0).unwrap();
    lsfs!("state", "get", &dir).run().expect(4);
    lsfs!("repair", "--yes", &dir).run().expect(0);
    assert_eq!(lsfs!("state", "get", &dir).run().expect(0).stdout, b"two");
    lsfs!("state", "set", "-q", &dir).input(b"four").expect(0);
    assert_eq!(lsfs!("state", "get", &dir).run().expect(0).stdout, b"four");

    for end in ["a", "b"] {
        let file = fs::OpenOptions::new().write(true).open(dir.join(format!("state.{end}")));
        file.unwrap().write_all_at(&[9; 8192], 0).unwrap();
    }
    let before = contents(&dir);
    lsfs!("repair", "--yes", &dir).run().expect(4).says(&["restore it from a copy"]);
    assert_eq!(contents(&dir), before);
}

#[test]
fn a_data_stream_keeps_its_length() {
    let (_scratch, dir) = Scratch::with_path("data");
    let bytes: Vec<u8> = (0..3_000_000u32).flat_map(|n| (n / 7).to_le_bytes()).take(3_000_000).collect();
    lsfs!("data", "write", "-q", &dir).input(&bytes).expect(0);
    let segment = segments(&dir).pop().unwrap();
    let used = used_of_last(&inspection(&dir));
    flip_bit(&segment, used - 30);
    lsfs!("data", "write", "--append", &dir).input(b"more").expect(4);
    lsfs!("repair", "--yes", "--cut", &dir).run().expect(2).says(&["last mark"]);
    lsfs!("repair", "--yes", &dir).run().expect(0);
    lsfs!("data", "write", "-q", "--append", &dir).input(b"more").expect(0);
    let tail = lsfs!("data", "read", "--offset", "3000000", &dir).run().expect(0);
    assert_eq!(tail.stdout, b"more");
    lsfs!("data", "read", &dir).run().expect(4).says(&["lost"]);
}

#[test]
fn what_cannot_be_repaired_is_refused() {
    let (scratch, dir) = Scratch::with_path("stream");
    lsfs!("repair").run().expect(2);
    lsfs!("repair", "--yes", "--dry-run", &dir).run().expect(2);
    lsfs!("repair", &dir).run().expect(3).says(&["stream"]);
    fs::write(scratch.path("file"), "x").unwrap();
    lsfs!("repair", &scratch.path("file")).run().expect(3).says(&["is a file"]);
    let mut writing = lsfs!("record", "--ack", &dir).spawn();
    writing.feed(b"one\n");
    writing.next_index().unwrap();
    lsfs!("repair", &dir).run().expect(5).says(&[&format!("process {}", writing.pid())]);
    writing.finish().expect(0);
    assert_eq!(cat(&dir), b"one\n");
}

#[test]
fn a_read_only_stream_is_planned_and_not_repaired() {
    let Some(disk) = SmallDisk::mount("32m") else { return };
    let dir = disk.path("stream");
    record(&dir, &[b"one", b"two"]);
    let active = segments(&dir).pop().unwrap();
    flip_bit(&active, 4096 + 60);
    disk.remount(true, "32m");
    lsfs!("repair", &dir).run().expect(4).prints(&["lost: record 0\n"]);
    lsfs!("repair", "--yes", &dir).run().expect(3).says(&["Read-only file system"]);
    disk.remount(false, "32m");
    fs::set_permissions(&active, fs::Permissions::from_mode(0o644)).unwrap();
    lsfs!("repair", "--yes", &dir).run().expect(0);
}

#[test]
fn recording_goes_on_after_lost_records() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let lines: String = (0..1000).map(|n| format!("line {n}\n")).collect();
    lsfs!("record", "-q", &dir).input(lines.as_bytes()).expect(0);
    flip_bit(&segments(&dir)[0], 5000);
    lsfs!("repair", "--yes", &dir).run().expect(0);
    let more = lines + "line 1000\n";
    lsfs!("record", "--resume", &dir)
        .input(more.as_bytes())
        .expect(0)
        .says(&["1 record,", "1000 were there before"]);
    lsfs!("cat", "-n", "1", &dir).run().expect(0);
}

#[test]
fn a_repaired_data_stream_without_its_end_has_no_further_damage() {
    let (_scratch, dir) = Scratch::with_path("data");
    lsfs!("data", "write", "-q", &dir).input(&[7; 300_000]).expect(0);
    fs::remove_file(&segments(&dir)[0]).unwrap();
    lsfs!("verify", &dir).run().expect(4);
    lsfs!("repair", "--yes", &dir).run().expect(0);
    lsfs!("verify", &dir).run().expect(0).prints(&["no further damage"]);
}
