//! What is wrong with the input is said clearly, with the right exit code, and costs nothing that was acknowledged.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use lsfs_proof::SmallDisk;

use crate::lsfs;
use crate::support::{self, Scratch, cat, files_with, record};

fn segments(dir: &Path) -> Vec<PathBuf> {
    files_with(dir, "seg")
}

fn manifests(dir: &Path) -> Vec<PathBuf> {
    ["manifest.a", "manifest.b"].into_iter().map(|name| dir.join(name)).filter(|path| path.exists()).collect()
}

/// Names and bytes of all files, but for those that every writer touches.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let all = support::contents(dir).into_iter();
    all.filter(|(path, _)| !path.ends_with("lock") && !path.ends_with("live")).collect()
}

#[test]
fn wrong_usage_exits_with_2() {
    let (_scratch, dir) = Scratch::with_path("stream");
    lsfs!("record").run().expect(2);
    lsfs!("recrod", &dir).run().expect(2);
    lsfs!("record", &dir, "--sync", "sometimes").run().expect(2).says(&["each, batch, none"]);
    lsfs!("record", &dir, "--segment-size", "64X").run().expect(2).says(&["MiB"]);
    lsfs!("record", &dir, "--segment-size", "1").run().expect(2).says(&["segment_bytes"]);
    lsfs!("record", &dir, "--record-limit", "2GiB").run().expect(2).says(&["record_limit_bytes"]);
    lsfs!("record", &dir, "--type", "-1").run().expect(2);
    lsfs!("cat", &dir, "--follow", "--reverse").run().expect(2).says(&["cannot be used with"]);
    lsfs!("data", "write", &dir, "--resume", "--append").run().expect(2);
    lsfs!("data", "write", &dir, "--mark-every", "0").run().expect(2);
    lsfs!("cat", &dir, "--log", "lsfs=loudly").run().expect(2);
    assert!(!dir.exists(), "wrong usage creates nothing");
}

#[test]
fn help_version_and_completions_exit_with_0() {
    let version = lsfs!("--version").run().expect(0);
    let short = format!("lsfs {}", env!("CARGO_PKG_VERSION"));
    assert_eq!(version.text(), format!("{short} ({})\n", env!("LSFS_BUILT_COMMIT")));
    assert_eq!(lsfs!("-V").run().expect(0).text(), format!("{short}\n"));
    for command in [
        "record",
        "cat",
        "data",
        "state",
        "inspect",
        "verify",
        "dump",
        "repair",
        "truncate",
        "purge",
        "bench",
        "completions",
    ] {
        lsfs!(command, "--help").run().expect(0);
    }
    for shell in ["bash", "zsh", "fish"] {
        assert!(lsfs!("completions", shell).run().expect(0).text().contains("lsfs"), "{shell}");
    }
}

#[test]
fn a_missing_directory_is_named() {
    let (_scratch, dir) = Scratch::with_path("nowhere");
    for command in ["cat", "inspect", "verify"] {
        lsfs!(command, &dir).run().expect(3).says(&["nowhere", "lsfs: "]);
    }
    lsfs!("data", "read", &dir).run().expect(3).says(&["nowhere"]);
    assert!(!dir.exists(), "reading creates nothing");
}

#[test]
fn a_directory_of_somebody_else_is_left_alone() {
    let (_scratch, dir) = Scratch::with_path("photos");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("cat.jpg"), "meow").unwrap();
    lsfs!("record", &dir).input(b"line").expect(3).says(&["photos", "cat.jpg"]);
    lsfs!("data", "write", &dir).input(b"line").expect(3).says(&["photos", "cat.jpg"]);
    lsfs!("state", "set", &dir).input(b"line").expect(3).says(&["photos", "cat.jpg"]);
    for command in ["cat", "inspect", "verify"] {
        lsfs!(command, &dir).run().expect(3).says(&["photos", "nothing that lsfs"]);
    }
    assert_eq!(contents(&dir), [(dir.join("cat.jpg"), b"meow".to_vec())]);
}

#[test]
fn a_directory_of_another_kind_is_left_alone() {
    let scratch = Scratch::new();
    let (records, data, state) = (scratch.path("records"), scratch.path("data"), scratch.path("state"));
    record(&records, &[b"one"]);
    lsfs!("data", "write", "-q", &data).input(b"one").expect(0);
    lsfs!("state", "set", "-q", &state).input(b"one").expect(0);
    let before = [contents(&records), contents(&data), contents(&state)];
    for other in [&data, &state] {
        lsfs!("record", other).input(b"two").expect(3).says(&["look at it with: lsfs "]);
        lsfs!("cat", other).run().expect(3).says(&["look at it with: lsfs "]);
    }
    for other in [&records, &state] {
        lsfs!("data", "write", "--append", other).input(b"two").expect(3).says(&["look at it with: lsfs "]);
        lsfs!("data", "read", other).run().expect(3).says(&["look at it with: lsfs "]);
    }
    for other in [&records, &data] {
        lsfs!("state", "set", other).input(b"two").expect(3).says(&["look at it with: lsfs "]);
        lsfs!("state", "get", other).run().expect(3).says(&["look at it with: lsfs "]);
    }
    assert_eq!(before, [contents(&records), contents(&data), contents(&state)]);
}

#[test]
fn a_file_instead_of_a_directory_is_refused() {
    let (_scratch, file) = Scratch::with_path("notes.txt");
    fs::write(&file, "notes").unwrap();
    for command in ["record", "cat", "verify"] {
        lsfs!(command, &file).input(b"line").expect(3).says(&["notes.txt", "file"]);
    }
    lsfs!("inspect", &file).run().expect(3).says(&["notes.txt"]);
    assert_eq!(fs::read(&file).unwrap(), b"notes");
}

#[test]
fn a_foreign_file_is_told_from_a_damaged_one() {
    let scratch = Scratch::new();
    for (name, bytes, reason) in [
        ("long", vec![b'x'; 10_000], "not an lsfs file"),
        ("short", b"x".to_vec(), "cut short"),
        ("empty", Vec::new(), "cut short"),
        ("zeros", vec![0; 10_000], "never written"),
    ] {
        let file = scratch.path(name);
        fs::write(&file, bytes).unwrap();
        lsfs!("inspect", &file).run().expect(3).says(&[name, reason]);
    }
}

#[test]
fn a_newer_version_asks_for_a_newer_program() {
    let scratch = Scratch::new();
    for (name, files) in [("manifest", manifests as fn(&Path) -> Vec<PathBuf>), ("segment", segments)] {
        let dir = scratch.path(name);
        record(&dir, &[b"one", b"two"]);
        for path in files(&dir) {
            // The version is the u32 at byte 8 of each file, and the checksum comes after it.
            let newer = [200, 0, 0, 0, 1, 2, 3, 4];
            fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(&newer, 8).unwrap();
        }
        let before = contents(&dir);
        for command in ["record", "cat", "inspect", "verify"] {
            lsfs!(command, &dir).input(b"three").expect(3).says(&["format version 200", "newer"]);
        }
        lsfs!("repair", "--yes", &dir).run().expect(3).says(&["format version 200", "newer"]);
        assert_eq!(contents(&dir), before, "a newer {name} is not touched");
    }
}

/// A version that changed on the disk does not send anybody to look for a newer program.
#[test]
fn a_damaged_version_is_corruption_and_can_be_repaired() {
    let scratch = Scratch::new();
    for (name, files) in [("manifest", manifests as fn(&Path) -> Vec<PathBuf>), ("segment", segments)] {
        let dir = scratch.path(name);
        record(&dir, &[b"one", b"two"]);
        for path in files(&dir) {
            fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(&[200], 8).unwrap();
        }
        lsfs!("record", &dir).input(b"three").expect(4).says(&[name, "checksum"]);
        lsfs!("repair", "--yes", &dir).run().expect(0);
        assert_eq!(lsfs!("cat", &dir).run().expect(0).text(), "one\ntwo\n");
    }
}

#[test]
fn emptied_manifests_are_corruption_and_cost_no_record() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"one", b"two"]);
    for path in manifests(&dir) {
        fs::OpenOptions::new().write(true).open(path).unwrap().set_len(0).unwrap();
    }
    let before = segments(&dir).into_iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
    for command in ["record", "cat", "inspect"] {
        lsfs!(command, &dir).input(b"three").expect(4).says(&["manifest"]);
    }
    lsfs!("verify", &dir).run().expect(4).prints(&["manifest"]);
    let after = segments(&dir).into_iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
    assert!(before == after, "the segments are still there");
}

#[test]
fn removed_manifests_are_corruption_and_cost_no_record() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"one", b"two"]);
    manifests(&dir).into_iter().for_each(|path| fs::remove_file(path).unwrap());
    let before = segments(&dir).into_iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
    lsfs!("record", &dir).input(b"three").expect(4).says(&["manifest"]);
    let after = segments(&dir).into_iter().map(|path| fs::read(path).unwrap()).collect::<Vec<_>>();
    assert!(before == after, "the segments are still there");
}

/// The other file has an older manifest, which does not know of the last session.
#[test]
fn one_missing_manifest_is_corruption_and_costs_no_record() {
    let scratch = Scratch::new();
    for sessions in 1..=3 {
        for missing in [0, 1] {
            let dir = scratch.path(&format!("{sessions}-{missing}"));
            let lines: String = (0..sessions).map(|n| format!("session {n}\n")).collect();
            lines.lines().for_each(|line| record(&dir, &[line.as_bytes()]));
            let path = manifests(&dir).remove(missing);
            fs::remove_file(&path).unwrap();
            for command in ["record", "cat"] {
                lsfs!(command, &dir)
                    .input(b"more")
                    .expect(4)
                    .says(&[path.to_str().unwrap(), "bytes are left"]);
            }
            lsfs!("repair", "--yes", &dir).run().expect(0);
            assert_eq!(lsfs!("cat", &dir).run().expect(0).text(), lines, "{sessions} sessions, {missing}");
        }
    }
}

#[test]
fn an_emptied_segment_is_corruption() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"one", b"two"]);
    fs::OpenOptions::new().write(true).open(&segments(&dir)[0]).unwrap().set_len(0).unwrap();
    for command in ["record", "cat", "inspect", "verify"] {
        let finished = lsfs!(command, &dir).input(b"three").expect(4);
        let said = format!("{}{}", finished.text(), finished.stderr);
        assert!(said.contains("00000000000000000000.seg"), "{command}: {said}");
    }
}

#[test]
fn a_missing_middle_segment_is_corruption_that_names_it() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input = "some words to fill segments with\n".repeat(60_000);
    lsfs!("record", "-q", "--segment-size", "512KiB", &dir).input(input.as_bytes()).expect(0);
    let middle = segments(&dir).remove(2);
    let name = middle.file_name().unwrap().to_str().unwrap().to_string();
    fs::remove_file(&middle).unwrap();
    lsfs!("record", &dir).input(b"three").expect(4).says(&[&name]);
    lsfs!("cat", &dir).run().expect(4).says(&[&name]);
    for command in ["inspect", "verify"] {
        let finished = lsfs!(command, &dir).run().expect(4);
        assert!(finished.text().contains(&name), "{command}: {finished:?}");
    }
}

#[test]
fn a_second_writer_learns_who_is_writing() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let mut first = lsfs!("record", "--ack", &dir).spawn();
    first.feed(b"one\n");
    first.next_index().unwrap();
    let second = lsfs!("record", &dir).input(b"two\n").expect(5);
    second.says(&[&format!("process {}", first.pid()), "is locked by"]);
    assert_eq!(cat(&dir), b"one\n");
    first.feed(b"three\n");
    first.next_index().unwrap();
    first.finish().expect(0);
    assert_eq!(cat(&dir), b"one\nthree\n");
}

#[test]
fn a_read_only_file_system_can_be_read() {
    let Some(disk) = SmallDisk::mount("32m") else { return };
    let dir = disk.path("stream");
    record(&dir, &[b"one", b"two"]);
    lsfs!("data", "write", "-q", &disk.path("data")).input(b"bytes").expect(0);
    lsfs!("state", "set", "-q", &disk.path("state")).input(b"state").expect(0);
    disk.remount(true, "32m");
    for arguments in ["record stream", "record new", "data-write data", "state-set state"] {
        let (command, name) = arguments.split_once(' ').unwrap();
        let command: Vec<_> = command.split('-').map(std::ffi::OsStr::new).collect();
        let path = disk.path(name);
        let finished = crate::support::Lsfs::new(&[&command[..], &[path.as_os_str()]].concat()).input(b"x");
        finished.expect(3).says(&[path.to_str().unwrap(), "Read-only file system"]);
    }
    assert_eq!(cat(&dir), b"one\ntwo\n");
    assert_eq!(lsfs!("data", "read", &disk.path("data")).run().expect(0).stdout, b"bytes");
    assert_eq!(lsfs!("state", "get", &disk.path("state")).run().expect(0).stdout, b"state");
    for name in ["stream", "data", "state"] {
        lsfs!("verify", &disk.path(name)).run().expect(0);
        lsfs!("inspect", &disk.path(name)).run().expect(0);
    }
}

#[test]
fn a_read_only_directory_is_named() {
    use std::os::unix::fs::PermissionsExt;
    let (_scratch, dir) = Scratch::with_path("parent");
    fs::create_dir(&dir).unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o555)).unwrap();
    if fs::write(dir.join("probe"), "").is_ok() {
        eprintln!("skipped: this user (root?) may write in a read-only directory");
        return;
    }
    lsfs!("record", &dir.join("stream")).input(b"x").expect(3).says(&["parent", "ermission denied"]);
    lsfs!("record", &dir).input(b"x").expect(3).says(&["parent", "ermission denied"]);
}

#[test]
fn a_full_disk_keeps_what_was_acknowledged() {
    let Some(disk) = SmallDisk::mount("8m") else { return };
    let dir = disk.path("stream");
    let line = [&[b'x'; 999][..], b"\n"].concat();
    let finished = lsfs!("record", "--ack", &dir).input(&line.repeat(20_000)).expect(3);
    let acked = finished.text().lines().count();
    assert!(finished.text().lines().map(str::to_string).eq((0..acked).map(|index| index.to_string())));
    assert!(acked > 1000, "{acked} acknowledged");
    finished.says(&["no space left for", dir.to_str().unwrap(), "bytes needed", "are durable"]);
    let kept = cat(&dir);
    assert!(kept.len() >= acked * line.len(), "{} of {acked} lines kept", kept.len() / line.len());
    assert!(kept.chunks(line.len()).all(|kept| kept == line));
    lsfs!("verify", &dir).run().expect(0);
    // Still full: reading works, writing says so again. With more space it goes on.
    disk.remount(false, "64m");
    lsfs!("record", "-q", &dir).input(&line.repeat(5_000)).expect(0);
    assert_eq!(cat(&dir).len(), kept.len() + 5_000 * line.len());
}

#[test]
fn a_full_disk_does_not_cost_data_streams_and_states() {
    let Some(disk) = SmallDisk::mount("8m") else { return };
    let (data, state) = (disk.path("data"), disk.path("state"));
    lsfs!("state", "set", "-q", &state).input(b"before").expect(0);
    let bytes = vec![7; 20 << 20];
    let finished = lsfs!("data", "write", "--mark-every", "1MiB", &data).input(&bytes).expect(3);
    finished.says(&["no space left for", "bytes needed"]);
    let kept = lsfs!("data", "read", &data).run().expect(0).stdout;
    assert!(kept.len() >= 1 << 20 && kept == bytes[..kept.len()], "{} bytes kept", kept.len());
    lsfs!("state", "set", &state).input(&vec![1; 16 << 20]).expect(3).says(&["no space left for"]);
    assert_eq!(lsfs!("state", "get", &state).run().expect(0).stdout, b"before");
    disk.remount(false, "128m");
    lsfs!("data", "write", "-q", "--resume", &data).input(&bytes).expect(0);
    assert!(lsfs!("data", "read", &data).run().expect(0).stdout == bytes);
}
