//! Several processes at one store.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::{Duration, Instant};

use kvs::KvStore;
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{command, kvs, kvs_with_input, spawn};

#[test]
fn a_locked_store_is_waited_for_and_then_given_up() {
    let dir = tempfile::tempdir().unwrap();
    let store = KvStore::open(dir.path()).unwrap();
    let started = Instant::now();
    store.put("here", "now").unwrap();
    kvs(dir.path(), &["get", "here"]).expect(0, "now\n");
    kvs(dir.path(), &["set", "a", "1"]).fails(5, &["is locked by process"]);
    assert!(started.elapsed() >= Duration::from_secs(2));
    let waiting = spawn(&mut command(dir.path(), &["set", "a", "2"]));
    store.put("b", "3").unwrap();
    drop(store);
    let output = waiting.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    kvs(dir.path(), &["get", "a"]).expect(0, "2\n");
    kvs(dir.path(), &["get", "b"]).expect(0, "3\n");
}

/// Sets a key beside other writers. The command may give up, as on a busy machine, but only after its 2 s of patience.
fn set_in_turn(dir: &Path, key: &str, value: &str) {
    for _ in 0..30 {
        let begun = Instant::now();
        let set = kvs(dir, &["set", key, value]);
        if begun.elapsed() < Duration::from_secs(2) || !set.stderr().contains("is locked") {
            set.expect(0, "");
            return;
        }
    }
    panic!("{key} never had its turn");
}

#[test]
fn writers_at_the_same_time_come_one_after_the_other() {
    let dir = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let dir = dir.path();
            scope.spawn(move || {
                for n in 0..8 {
                    set_in_turn(dir, &format!("key {writer} {n}"), &n.to_string());
                }
            });
        }
    });
    let store = KvStore::open(dir.path()).unwrap();
    assert_eq!(store.stats().keys, 32);
    for writer in 0..4 {
        for n in 0..8 {
            let value = store.get(format!("key {writer} {n}")).unwrap();
            assert_eq!(value, Some(n.to_string()));
        }
    }
}

#[test]
fn load_makes_durable_what_it_has_read_before_it_waits() {
    let dir = tempfile::tempdir().unwrap();
    kvs(dir.path(), &["set", "begun", "yes"]).expect(0, "");
    let mut watching = spawn(&mut command(dir.path(), &["watch", "--from", "first"]));
    let mut changes = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut wait_for = |key: &str| assert!(changes.next().unwrap().unwrap().contains(key), "{key}");
    wait_for("begun");
    let mut loading = spawn(&mut command(dir.path(), &["load"]));
    let mut stdin = loading.stdin.take().unwrap();
    for n in 0..5 {
        // The next line has begun, and is longer than what is read at a time.
        let part = format!("{{\"key\":\"half {n}\",\"value\":\"{}", "x".repeat(100_000));
        write!(stdin, "{{\"key\":\"whole {n}\",\"value\":\"1\"}}\n{part}").unwrap();
        wait_for(&format!("whole {n}"));
        writeln!(stdin, "\"}}").unwrap();
        wait_for(&format!("half {n}"));
    }
    loading.kill().unwrap();
    loading.wait().unwrap();
    assert_eq!(kvs(dir.path(), &["list", "--keys"]).stdout().lines().count(), 11);
    kill_process(Pid::from_child(&watching), Signal::TERM).unwrap();
    watching.wait().unwrap();
}

#[test]
fn a_feed_goes_on_from_the_position_of_a_dump_a_restore_and_the_stats() {
    let root = tempfile::tempdir().unwrap();
    let (dir, restored) = (root.path().join("store"), root.path().join("restored"));
    let [dir, restored] = [&dir, &restored].map(|dir| dir.to_str().unwrap());
    let run = |arguments: &[&str]| kvs(root.path(), arguments);
    let changes_after = |dir: &str, position: &str| {
        let lines = run(&["--dir", dir, "watch", "--from", position.trim(), "--no-wait"]).stdout();
        lines.lines().map(|line| line.split('"').nth(3).unwrap().to_string()).collect::<Vec<_>>()
    };
    run(&["--dir", dir, "set", "a", "1"]).expect(0, "");
    let of_dump = run(&["--dir", dir, "dump", "--position"]).fails(0, &[]).stderr();
    let stats = run(&["--dir", dir, "stats", "--json"]).stdout();
    let stats: serde_json::Value = serde_json::from_str(&stats).unwrap();
    run(&["--dir", dir, "set", "b", "2"]).expect(0, "");
    assert_eq!(changes_after(dir, &of_dump), ["b"]);
    assert_eq!(changes_after(dir, stats["position"].as_str().unwrap()), ["b"]);
    let report = run(&["--dir", restored, "restore", "--json", dir]).stdout();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    run(&["--dir", restored, "set", "c", "3"]).expect(0, "");
    assert_eq!(changes_after(restored, report["position"].as_str().unwrap()), ["c"]);
}

/// The lines that a `kvs watch` with these arguments prints, and its exit code.
fn watched(dir: &Path, arguments: &[&str]) -> (Vec<serde_json::Value>, i32) {
    let arguments: Vec<&str> = ["watch"].iter().chain(arguments).copied().collect();
    let output = command(dir, &arguments).output().unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    let lines = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    (lines, output.status.code().unwrap())
}

#[test]
fn watch_prints_changes_of_other_processes_as_they_are_made() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    kvs(dir, &["watch"]).fails(3, &["not a key-value store"]);
    kvs(dir, &["watch", "--from", "yesterday"]).fails(2, &["yesterday", "not a position"]);
    kvs(dir, &["set", "user/1", "a"]).expect(0, "");
    let mut watching =
        spawn(&mut command(dir, &["watch", "--from", "first", "--prefix", "user/", "--count", "4"]));
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut next = || serde_json::from_str::<serde_json::Value>(&lines.next().unwrap().unwrap()).unwrap();
    let first = next();
    assert_eq!((&first["key"], &first["value"]), (&"user/1".into(), &"a".into()));
    // Each line is there before the next change is made.
    kvs(dir, &["set", "other", "b"]).expect(0, "");
    kvs(dir, &["set", "user/2", "c"]).expect(0, "");
    let second = next();
    assert_eq!((&second["key"], &second["value"]), (&"user/2".into(), &"c".into()));
    kvs(dir, &["rm", "user/1"]).expect(0, "");
    let third = next();
    assert_eq!((&third["key"], &third["value"]), (&"user/1".into(), &serde_json::Value::Null));
    let bytes: [OsString; 3] = ["set".into(), OsString::from_vec(b"user/\xff".to_vec()), "d".into()];
    kvs(dir, &bytes).expect(0, "");
    assert_eq!(next()["key_base64"], "dXNlci//");
    assert!(watching.wait().unwrap().success(), "after four lines");

    let position = first["position"].as_str().unwrap();
    let (lines, code) = watched(dir, &["--from", position, "--no-wait"]);
    let keys: Vec<_> = lines.iter().map(|line| line["key"].as_str().unwrap_or("bytes")).collect();
    assert_eq!((keys, code), (vec!["other", "user/2", "user/1", "bytes"], 0));
    assert_eq!(watched(dir, &["--no-wait"]), (Vec::new(), 0));
    // What it prints can be loaded.
    let copy = tempfile::tempdir().unwrap();
    let text = command(dir, &["watch", "--from", "first", "--no-wait"]).output().unwrap().stdout;
    kvs_with_input(copy.path(), &["load"], &text).expect(0, "5\n");
    let sorted = |dir| {
        let dump = kvs(dir, &["dump"]).stdout();
        let mut lines: Vec<_> = dump.lines().map(str::to_string).collect();
        lines.sort();
        lines
    };
    assert_eq!(sorted(copy.path()), sorted(dir));
    // Compaction leaves a watcher behind, and it says so.
    let lines: String = (0..3000).map(|n| format!("{{\"key\":\"k\",\"value\":\"{n:01000}\"}}\n")).collect();
    kvs_with_input(dir, &["load"], lines.as_bytes()).expect(0, "3000\n");
    kvs(dir, &["compact"]).fails(0, &[]);
    kvs(dir, &["watch", "--from", position, "--no-wait"]).fails(1, &["given back", "backup", position]);
    // In another store the position means nothing.
    kvs(copy.path(), &["watch", "--from", position]).fails(2, &["not a position of this store"]);
}

#[test]
fn watch_ends_when_nobody_reads_or_when_it_is_told_to() {
    let dir = tempfile::tempdir().unwrap();
    kvs(dir.path(), &["set", "a", "1"]).expect(0, "");
    let mut watching = spawn(&mut command(dir.path(), &["watch"]));
    drop(watching.stdout.take());
    assert!(watching.wait().unwrap().success());
    let mut watching = spawn(&mut command(dir.path(), &["watch", "--from", "first"]));
    // It watches once it has printed what is there.
    let mut line = String::new();
    BufReader::new(watching.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    assert!(line.contains("\"a\""), "{line}");
    // Not SIGINT: where the tests run in the background of a shell without job control, every process ignores it.
    kill_process(Pid::from_child(&watching), Signal::TERM).unwrap();
    assert!(watching.wait().unwrap().success(), "to be told to end is the usual end of a watch");
}

#[test]
fn backup_and_restore_beside_a_writer() {
    let (root, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let place = |name: &str| root.path().join(name).to_str().unwrap().to_string();
    let (backup, restored) = (place("b/1"), place("restored"));
    kvs(dir.path(), &["backup", &backup]).fails(3, &["not a key-value store"]);
    assert!(!Path::new(&backup).exists());
    // The store is locked all the time.
    let store = KvStore::open(dir.path()).unwrap();
    for n in 0..100 {
        store.put(format!("key {n}"), n.to_string()).unwrap();
    }
    let said = kvs(dir.path(), &["backup", &backup, "--json"]).stdout();
    let report: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!(report["keys"], 100);
    store.put("later", "1").unwrap();
    kvs(dir.path(), &["--dir", &backup, "get", "key 7"]).expect(0, "7\n");
    kvs(dir.path(), &["backup", &backup]).fails(3, &["is not empty"]);
    let said = kvs(dir.path(), &["--dir", &restored, "restore", &backup]).stdout();
    assert!(said.starts_with("100 keys, "), "{said}");
    kvs(dir.path(), &["--dir", &restored, "restore", &backup]).fails(3, &["is not empty"]);
    kvs(dir.path(), &["--dir", &restored, "get", "key 99"]).expect(0, "99\n");
    kvs(dir.path(), &["--dir", &restored, "get", "later"]).expect(0, "Key not found\n");
    kvs(dir.path(), &["--dir", &restored, "verify"]).fails(0, &[]);
    let position = report["position"].as_str().unwrap();
    let (lines, code) = watched(dir.path(), &["--from", position, "--no-wait"]);
    assert_eq!((lines.len(), lines[0]["key"].as_str(), code), (1, Some("later"), 0));
}

#[test]
fn a_signal_ends_a_watch_and_a_bench_in_good_order() {
    let dir = tempfile::tempdir().unwrap();
    kvs(dir.path(), &["set", "first", "value"]).expect(0, "");
    let mut watching = spawn(&mut command(dir.path(), &["watch", "--from", "first"]));
    let mut lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("first"));
    kill_process(Pid::from_child(&watching), Signal::INT).unwrap();
    assert_eq!(watching.wait().unwrap().code(), Some(0));
    let there = || std::fs::read_dir(dir.path()).unwrap().count();
    let before = there();
    let mut measuring = spawn(&mut command(dir.path(), &["bench", "--seconds", "3000"]));
    while there() == before {
        assert_eq!(measuring.try_wait().unwrap(), None);
        std::thread::yield_now();
    }
    kill_process(Pid::from_child(&measuring), Signal::TERM).unwrap();
    assert_eq!(measuring.wait().unwrap().code(), Some(3));
    assert_eq!(there(), before, "nothing is left");
}

#[test]
fn many_processes_may_create_one_store_at_the_same_time() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path();
    std::thread::scope(|scope| {
        for n in 0..24 {
            scope.spawn(move || set_in_turn(store, &format!("key {n}"), "here"));
        }
    });
    assert_eq!(kvs(store, &["list", "--keys"]).stdout().lines().count(), 24);
}
