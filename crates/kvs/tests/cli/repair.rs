//! `kvs repair` on stores whose log refuses writers.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use kvs::{KvStore, Options};
use lsfs_proof::files_below;

use crate::support::{copy, kvs};

const KEYS: usize = 300;

fn open(dir: &Path) -> KvStore {
    // Small segments, so that there are several.
    let options = Options { background: false, segment_bytes: 32 << 10, ..Options::default() };
    KvStore::open_with(dir, options).unwrap()
}

fn value(n: usize) -> String {
    format!("value {n:04} {}", "x".repeat(400))
}

/// The files of a store, as a killed writer leaves them: they are copied while it is open and idle.
fn killed(dir: &Path) {
    let living = tempfile::tempdir().unwrap();
    let store = open(living.path());
    (0..KEYS / 2).for_each(|n| store.put(format!("key {n}"), value(n)).unwrap());
    store.close().unwrap();
    drop(store);
    let store = open(living.path());
    (KEYS / 2..KEYS).for_each(|n| store.put(format!("key {n}"), value(n)).unwrap());
    copy(living.path(), dir);
}

/// All files below a directory but locks.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = files_below(dir);
    found.retain(|path, _| !path.ends_with("lock"));
    found
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    contents(&dir.join("log"))
        .into_keys()
        .filter(|path| path.extension().is_some_and(|is| is == "seg"))
        .collect()
}

/// Repairs the store, which refuses writers, and checks that only `lost` keys are gone.
#[track_caller]
fn repair(dir: &Path, named: &str, lost: &[usize]) {
    kvs(dir, &["set", "new", "value"]).fails(4, &["corruption"]);
    repair_refused(dir, named, lost);
}

#[track_caller]
fn repair_refused(dir: &Path, named: &str, lost: &[usize]) {
    let before = contents(dir);
    let planned = kvs(dir, &["repair", "--dry-run"]).fails(4, &[]).stdout();
    assert!(planned.contains("damaged: ") && planned.contains(named), "{planned}");
    assert!(planned.contains("would replace the segment list"), "{planned}");
    assert!(contents(dir) == before, "a dry run changes nothing");

    let repaired = kvs(dir, &["repair"]).expect_done().stdout();
    for line in planned.lines().filter(|line| line.starts_with("damaged: ") || line.starts_with("left out: "))
    {
        assert!(repaired.contains(line), "{line:?} is not in {repaired}");
    }
    let left = KEYS - lost.len();
    assert!(repaired.ends_with(&format!("{left} keys\n")), "{repaired}");
    assert!(kvs(dir, &["verify"]).expect_done().stdout().contains(" 0 damaged"));
    kvs(dir, &["repair", "--dry-run"]).expect(0, "nothing was changed\n");
    kvs(dir, &["set", "new", "value"]).expect(0, "");
    let store = open(dir);
    for n in 0..KEYS {
        let wanted = (!lost.contains(&n)).then(|| value(n).into_bytes());
        assert_eq!(store.get_bytes(format!("key {n}")).unwrap(), wanted, "key {n}");
    }
}

#[test]
fn damage_before_the_end_of_a_killed_store_costs_one_command() {
    let dir = tempfile::tempdir().unwrap();
    killed(dir.path());
    let newest = segments(dir.path()).pop().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    let hit = KEYS - 3;
    let text = format!("value {hit:04}");
    let at = bytes.windows(text.len()).position(|found| found == text.as_bytes()).expect("it lies there");
    bytes[at] ^= 1;
    fs::write(&newest, bytes).unwrap();
    repair(dir.path(), "sync marker", &[hit]);
}

#[test]
fn damaged_segment_lists_cost_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let sound = dir.path().join("sound");
    killed(&sound);
    let copy_without = |name: &str, damage: fn(&Path), files: &[&str]| {
        let damaged = dir.path().join(name);
        copy(&sound, &damaged);
        files.iter().for_each(|file| damage(&damaged.join("log").join(file)));
        damaged
    };
    let flip = |path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        bytes[30] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    repair(&copy_without("one", flip, &["set.b"]), "data-", &[]);
    repair(&copy_without("both", flip, &["set.a", "set.b"]), "set.", &[]);
    // The second open has written the newest list to the second file.
    repair(&copy_without("missing", |path| fs::remove_file(path).unwrap(), &["set.b"]), "data-", &[]);

    let foreign = copy_without("foreign", |path| fs::write(path, [7; 8192]).unwrap(), &["set.a", "set.b"]);
    kvs(&foreign, &["set", "new", "value"]).fails(3, &["not an lsfs file"]);
    repair_refused(&foreign, "set.", &[]);
}

#[test]
fn a_missing_segment_costs_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    killed(dir.path());
    let all = segments(dir.path());
    assert!(all.len() > 3, "{all:?}");
    let bytes = fs::read(&all[1]).unwrap();
    fs::remove_file(&all[1]).unwrap();
    let is_in_it = |n: &usize| {
        let text = format!("value {n:04}");
        bytes.windows(text.len()).any(|found| found == text.as_bytes())
    };
    let lost: Vec<usize> = (0..KEYS).filter(is_in_it).collect();
    assert!(lost.len() > 5, "{lost:?}");
    repair(dir.path(), "are lost", &lost);
}

#[test]
fn a_damaged_file_header_costs_nothing() {
    let dir = tempfile::tempdir().unwrap();
    killed(dir.path());
    let first = &segments(dir.path())[0];
    let mut bytes = fs::read(first).unwrap();
    bytes[45] ^= 1;
    fs::write(first, bytes).unwrap();
    kvs(dir.path(), &["get", "key 0"]).fails(4, &["file header"]);
    let planned = kvs(dir.path(), &["repair", "--dry-run"]).fails(4, &[]).stdout();
    assert!(planned.contains("would write the file header"), "{planned}");
    kvs(dir.path(), &["repair"]).expect_done();
    kvs(dir.path(), &["get", "key 0"]).expect(0, value(0) + "\n");
    assert!(kvs(dir.path(), &["verify"]).expect_done().stdout().contains(" 0 damaged"));
}

/// A key goes back to what it had before, and no change says so. So a replica must begin again.
#[test]
fn who_follows_the_changes_notices_a_repair_that_lost_some() {
    let position = |dir: &Path| {
        let stats = kvs(dir, &["stats", "--json"]).stdout();
        let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
        stats["position"].as_str().unwrap().to_string()
    };
    let flip_value = |path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        let at = bytes.windows(6).position(|found| found == b"value ").unwrap();
        bytes[at] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    let remove = |path: &Path| fs::remove_file(path).unwrap();
    let harms: [&dyn Fn(&Path); 2] = [&flip_value, &remove];
    for harm in harms {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        killed(dir);
        let before = position(dir);
        harm(&segments(dir)[1]);
        kvs(dir, &["repair"]).expect_done();
        let after = position(dir);
        kvs(dir, &["set", "new", "value"]).expect(0, "");
        kvs(dir, &["watch", "--from", &before, "--no-wait"]).fails(1, &["position"]);
        let changes = kvs(dir, &["watch", "--from", &after, "--no-wait"]).expect_done().stdout();
        assert_eq!(changes.lines().count(), 1, "{changes}");
    }
}

/// One batch fills the segment. It was durable as a whole, so what verifies of it counts.
#[test]
fn a_segment_cut_within_a_batch_costs_the_keys_in_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let lines: String = (0..2000).map(|n| format!("{{\"key\":\"key {n}\",\"value\":\"value\"}}\n")).collect();
    crate::support::kvs_with_input(dir.path(), &["load"], lines.as_bytes()).expect_done();
    let position = kvs(dir.path(), &["stats", "--json"]).stdout();
    let position: serde_json::Value = serde_json::from_str(&position).unwrap();
    let position = position["position"].as_str().unwrap();
    let end: u64 = position.rsplit('-').next().unwrap().parse().unwrap();
    fs::File::options().write(true).open(&segments(dir.path())[0]).unwrap().set_len(end - 10).unwrap();
    let repaired = kvs(dir.path(), &["repair"]).expect_done().stdout();
    assert!(repaired.ends_with("1999 commands read, 1999 keys\n"), "{repaired}");
    kvs(dir.path(), &["get", "key 1998"]).expect(0, "value\n");
    kvs(dir.path(), &["watch", "--no-wait", "--from", position]).fails(1, &["position"]);
}

/// As after a kill in the middle of `kvs repair`, or after `lsfs repair` on the log alone.
#[test]
fn an_index_from_before_a_repair_of_the_log_is_not_used() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let store = open(dir);
    for round in 0..3 {
        (0..KEYS).for_each(|n| store.put(format!("key {n}"), value(n + round)).unwrap());
        store.checkpoint().unwrap();
    }
    store.close().unwrap();
    drop(store);
    fs::remove_file(segments(dir).pop().unwrap()).unwrap();
    lsfs::repair::plan(&lsfs::Env::default(), dir.join("log"), Default::default()).unwrap().apply().unwrap();
    let listed = kvs(dir, &["list", "--keys"]).expect_done().stdout();
    let store = open(dir);
    let got = (0..KEYS).filter(|n| store.get_bytes(format!("key {n}")).unwrap().is_some()).count();
    assert_eq!(got, listed.lines().count());
    assert!(got > KEYS / 2, "older values count again: {got}");
}

#[test]
fn a_store_without_its_log_is_damaged_and_not_begun_anew() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    kvs(dir, &["set", "a", "1"]).expect(0, "");
    fs::remove_dir_all(dir.join("log")).unwrap();
    for command in [&["set", "b", "2"][..], &["repair"]] {
        kvs(dir, command).fails(4, &["the log is gone"]);
        assert!(!dir.join("log").exists());
    }
}
