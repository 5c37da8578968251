//! Compacted topics as their clients see them.

use std::collections::BTreeMap;
use std::process::Stdio;

use lsfs_proof::{has_programs, python};

use super::command::{Serving, pipe, proglog, text};
use super::foreign::{run, sources};
use super::secure::wait;

/// Writes to the topic `state`, waits for its compaction, and returns a line for each record that is left.
fn compact(serving: &Serving, codecs: [&str; 4]) -> String {
    let settings =
        "cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0 -c delete.retention.ms=0";
    serving.call(&format!("topic create state -c {settings}"), "");
    let (mut last, mut offset) = (BTreeMap::new(), 0);
    // The first batch and the last one lose all their records, and the others some.
    for (codec, keys) in [
        ("none", 0..50),
        (codecs[0], 0..400),
        (codecs[1], 100..300),
        (codecs[2], 150..250),
        (codecs[3], 190..210),
        ("none", 390..400),
    ] {
        let value = |key| if (390..400).contains(&key) { String::new() } else { codec.repeat(9) };
        let lines: String = keys.clone().map(|key| format!("{key}:{}\n", value(key))).collect();
        serving.call(&format!("produce state -K : -Z -z {codec}"), &lines);
        for key in keys {
            last.insert(key, (offset, key, value(key)));
            offset += 1;
        }
    }
    let mut last: Vec<_> = last.into_values().filter(|(.., value)| !value.is_empty()).collect();
    last.sort();
    let expected: String =
        last.iter().map(|(offset, key, value)| format!("{offset} {key} {value}\n")).collect();
    let format = "--format={offset} {key} {value}\\n";
    wait("the compaction", || {
        pipe(&["consume", "state", format, "--server", &serving.server], b"") == expected
    });
    assert_eq!(serving.call("consume state --from 20 --format {offset}\\n", "").lines().next(), Some("50"));
    expected
}

#[test]
fn compaction_is_counted_and_nobody_writes_without_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    compact(&serving, ["gzip", "snappy", "lz4", "zstd"]);
    let page = serving.metrics();
    let zeros = page.lines().filter(|line| line.starts_with("proglog_compaction_") && line.ends_with(" 0"));
    assert!(zeros.eq(["proglog_compaction_failures_total 0"]), "{page}");

    std::fs::write(dir.path().join("line"), "no key\n").unwrap();
    let mut keyless = proglog(&["produce", "state", "--server", &serving.server, "--file"]);
    let refused = keyless.arg(dir.path().join("line")).stdin(Stdio::null()).output().unwrap();
    assert!(!refused.status.success() && text(&refused.stderr).contains("it has no key"), "{refused:?}");
}

#[test]
fn the_last_records_and_the_count_of_a_topic_leave_gaps_out() {
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    let all = compact(&serving, ["gzip", "snappy", "lz4", "zstd"]);
    let offsets: Vec<&str> = all.lines().map(|line| line.split(' ').next().unwrap()).collect();
    let last = |count: usize| offsets[offsets.len().saturating_sub(count)..].to_vec();
    for count in [1, 3, 21, 150, 389, 390, 500] {
        let read = serving.call(&format!("consume state --from -{count} --format {{offset}}\\n"), "");
        assert_eq!(Vec::from_iter(read.lines()), last(count), "{count}");
    }
    wait("a count without the gaps", || {
        let listed: serde_json::Value = serde_json::from_str(&serving.call("topic list --json", "")).unwrap();
        let mut topics = listed["topics"].as_array().unwrap().iter();
        topics.any(|topic| topic["name"] == "state" && topic["records"] == offsets.len())
    });
    serving.call("topic alter state -c cleanup.policy=delete", "");
    serving.call("topic trim state --before -30", "");
    assert_eq!(Vec::from_iter(serving.call("consume state --format {offset}\\n", "").lines()), last(30));
}

#[test]
fn the_last_records_in_the_object_store_leave_gaps_out() {
    let dir = tempfile::tempdir().unwrap();
    let (data, store) = (dir.path().join("data"), dir.path().join("store"));
    std::fs::create_dir(&store).unwrap();
    let (data, store) = (data.to_str().unwrap(), store.to_str().unwrap());
    let serving =
        Serving::spawn(&mut proglog(&["serve", "--data-dir", data, "--store", store, "--rpc-port", "0"]));
    let compacted = "-c cleanup.policy=compact -c segment.ms=1 -c min.cleanable.dirty.ratio=0";
    serving.call(
        &format!("topic create t {compacted} -c remote.storage.enable=true -c remote.storage.delay.ms=0"),
        "",
    );
    serving.call("produce t -K :", "a:1\nb:2\nc:3\nc:4\nc:5\n");
    let stored = |from: &str| {
        text(&proglog(&["consume", "t", "--from-store", store, "--from", from]).output().unwrap().stdout)
    };
    wait("the compacted files", || stored("beginning") == "1\n2\n5\n");
    assert_eq!(stored("-2"), "2\n5\n");
}

#[test]
#[ignore = "interop"]
fn kcat_reads_over_gaps() {
    if !has_programs(&["kcat"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    let expected = compact(&serving, ["gzip", "snappy", "lz4", "zstd"]);
    let line = format!("--foreground 60 kcat -b {} -t state -C -o beginning -e -q -f", serving.server);
    assert_eq!(run(lsfs_proof::command("timeout").args(line.split(' ')).arg("%o %k %s\\n")), expected);
}

#[test]
#[ignore = "interop"]
fn python_clients_read_over_gaps() {
    let Some(python) = python() else { return };
    let dir = tempfile::tempdir().unwrap();
    let serving = Serving::start(dir.path(), 0);
    // For the others, kafka-python needs more packages.
    let expected = compact(&serving, ["gzip", "none", "gzip", "none"]);
    let mut read = lsfs_proof::command("timeout");
    assert_eq!(
        run(read
            .args(["--foreground", "60"])
            .arg(python)
            .arg(sources().join("compacted.py"))
            .args([&serving.server, "state"])),
        expected
    );
}
