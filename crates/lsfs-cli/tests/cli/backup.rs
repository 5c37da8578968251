//! `lsfs backup`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::damage::flip_bit;
use crate::lsfs;
use crate::support::{Lsfs, Running, Scratch, files_with, wait_until};
use crate::up::{get, make_node, stop, wait_until_up};

/// The records of a round, and the keys.
const KEYS: u64 = 100;

pub(crate) fn start(dir: &Path) -> (Running, String) {
    wait_until_up(lsfs!("up", "--rpc-port", "0", "--bind-addr", "127.0.0.1:0", "--data-dir", dir).spawn())
}

pub(crate) fn at(address: &str, line: &str) -> Lsfs {
    let words: Vec<_> = line.split(' ').chain(["--server", address]).map(std::ffi::OsStr::new).collect();
    Lsfs::new(&words)
}

pub(crate) fn numbers(address: &str, line: &str) -> Vec<u64> {
    let consumed = at(address, line).run().expect(0);
    consumed.text().lines().map(|line| line.trim().parse().unwrap()).collect()
}

fn one_round(address: &str, round: u64) {
    let lines: Vec<_> = (0..KEYS).map(|key| format!("{key}:{:<3000}\n", round * KEYS + key)).collect();
    for topic in ["tiered", "trimmed", "compacted", "brief"] {
        at(address, &format!("produce -q -K : {topic}")).input(lines.concat().as_bytes()).expect(0);
    }
    at(address, &format!("topics trim trimmed --before {}", round * KEYS)).run().expect(0);
    at(address, "topics delete brief").run().expect(0);
}

#[test]
#[ignore = "slow"]
fn a_busy_node_is_copied_with_all_that_it_had_acknowledged() {
    let (scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    for topic in [
        "tiered --config remote.storage.enable=true --config remote.storage.delay.ms=1s \
         --config local.retention.bytes=0",
        "trimmed",
        "compacted --config cleanup.policy=compact --config min.cleanable.dirty.ratio=0.01",
    ] {
        at(&address, &format!("topics create {topic} --config segment.bytes=1048576")).run().expect(0);
    }
    let rounds = AtomicU64::new(0);
    let backups = std::thread::scope(|scope| {
        let backups = scope.spawn(|| {
            wait_until("the store has a version", || data.join("objects/namespaces/topics/HEAD").exists());
            [4, 8, 12].map(|least: u64| {
                wait_until("more is written", || rounds.load(Ordering::SeqCst) >= least);
                let (copy, acknowledged) =
                    (scratch.path(&format!("copy-{least}")), rounds.load(Ordering::SeqCst) * KEYS);
                lsfs!("backup", &data, &copy).run().expect(0);
                (copy, acknowledged)
            })
        });
        while !backups.is_finished() {
            one_round(&address, rounds.load(Ordering::SeqCst));
            rounds.fetch_add(1, Ordering::SeqCst);
        }
        backups.join().unwrap()
    });
    stop(running);
    for (copy, acknowledged) in backups {
        lsfs!("verify", &copy).run().expect(0);
        let (running, address) = start(&copy);
        let tiered = numbers(&address, "consume tiered");
        assert!(tiered.iter().copied().eq(0..acknowledged.max(tiered.len() as u64)));
        let trimmed = numbers(&address, "consume trimmed");
        assert!(trimmed.iter().copied().eq(trimmed[0]..acknowledged.max(trimmed[0] + trimmed.len() as u64)));
        let compacted = numbers(&address, "consume compacted");
        let last: BTreeMap<u64, u64> = compacted.into_iter().map(|number| (number % KEYS, number)).collect();
        assert!((0..KEYS).all(|key| last[&key] + KEYS >= acknowledged), "{last:?}");
        one_round(&address, acknowledged / KEYS);
        stop(running);
    }
}

#[test]
fn a_stopped_node_is_copied_with_what_it_has_noted() {
    let (scratch, data) = Scratch::with_path("data");
    make_node(&data);
    let replaced = data.join("aside/7-damaged/1-0");
    fs::create_dir_all(&replaced).unwrap();
    fs::write(data.join("aside/file"), "kept").unwrap();
    let copy = scratch.path("new/copy");
    let report = lsfs!("backup", "--json", &data, &copy).run().expect(0).json();
    assert!(report["partitions"].as_u64().unwrap() >= 1, "{report}");
    assert_eq!(copy.metadata().unwrap().mode() & 0o777, 0o700);
    assert_eq!(fs::read_to_string(copy.join("aside/file")).unwrap(), "kept");
    assert!(copy.join("promises/saved").exists() && !copy.join("unfinished").exists());
    assert!(!copy.join("aside/7-damaged").exists());
    let (running, address) = start(&copy);
    lsfs!("proglog", "import", &replaced, "--server", &address).run().expect(3).says(&["a replaced log"]);
    at(&address, "consume greetings").run().expect(0).prints(&["world"]);
    stop(running);
}

#[test]
fn a_damaged_backup_is_kept_on_request() {
    let (scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    at(&address, "produce -q orders").input(format!("{:<20000}\n", 0).as_bytes()).expect(0);
    at(&address, "produce -q orders").input(b"1\n").expect(0);
    stop(running);
    // This block holds only a part of the first record.
    flip_bit(&files_with(&data.join("topics/orders-1/0/entries"), "seg")[0], 3 * 4096 + 500);
    let kept = scratch.path("kept");
    lsfs!("backup", "--keep-damaged", &data, &kept).run().expect(4).says(&["was made, and is damaged"]);
    lsfs!("repair", "--yes", &kept.join("topics/orders-1/0")).run().expect(0);
    lsfs!("verify", &kept).run().expect(0);
}

#[test]
fn wrong_directories_and_damage_leave_no_backup() {
    let (scratch, data) = Scratch::with_path("data");
    make_node(&data);
    let copy = scratch.path("copy");
    symlink(&data, scratch.path("link")).unwrap();
    for inside in ["data", "data/copy", "link/a/b", "new/../data/copy"] {
        lsfs!("backup", &data, &scratch.path(inside)).run().expect(2).says(&["lies inside"]);
    }
    fs::write(scratch.path("file"), "").unwrap();
    for used in [".", "file"] {
        lsfs!("backup", &data, &scratch.path(used)).run().expect(2).says(&["not an empty directory"]);
    }
    for no_node in ["nothing", "file", "data/meta"] {
        lsfs!("backup", &scratch.path(no_node), &copy).run().expect(3);
    }
    assert!(!copy.exists());

    flip_bit(&files_with(&data.join("meta/entries"), "seg")[0], 4096 + 70);
    lsfs!("backup", &data, &copy).run().expect(4).says(&["no backup"]);
    assert_eq!(fs::read_dir(&copy).unwrap().count(), 0);

    // What a killed command leaves.
    fs::create_dir(copy.join("unfinished")).unwrap();
    lsfs!("verify", &copy).run().expect(3).says(&["unfinished"]);
    let started = lsfs!("up", "--rpc-port", "0", "--bind-addr", "127.0.0.1:0", "--data-dir", &copy).run();
    assert_ne!(started.says(&["unfinished"]).code, Some(0));
}

#[test]
fn a_restored_node_enforces_the_quotas_of_its_backup() {
    let (scratch, data) = Scratch::with_path("data");
    let ((running, address), copy) = (start(&data), scratch.path("copy"));
    at(&address, "proglog quota set --default-principal --consumer-byte-rate 1").run().expect(0);
    at(&address, "produce -q orders").input(&[b'x'; 1000]).expect(0);
    lsfs!("backup", &data, &copy).run().expect(0);
    at(&address, "proglog quota delete --default-principal").run().expect(0);
    stop(running);

    let (running, address) = start(&copy);
    wait_until("a reader exceeding the quota", || {
        get(&address, "/v1/topics/orders/records").contains("consumer_byte_rate is exceeded")
    });
    stop(running);
}
