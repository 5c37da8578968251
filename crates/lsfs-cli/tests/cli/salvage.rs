//! A single node with a damaged metadata log keeps all that verifies, and lists what it has lost.

use std::fs;
use std::path::Path;

use rustix::process::Signal;

use crate::backup::{at, numbers, start};
use crate::damage::flip_bit;
use crate::lsfs;
use crate::support::{Running, Scratch, files_with, wait_until};
use crate::up::stop;

const TOPICS: [&str; 3] = ["earlier", "orders", "later"];

/// Starts a node whose topics each hold their position in [`TOPICS`].
fn with_topics(data: &Path) -> (Running, String) {
    let (running, address) = start(data);
    for (number, topic) in TOPICS.iter().enumerate() {
        at(&address, &format!("produce {topic}")).input(format!("{number}\n").as_bytes()).expect(0);
    }
    (running, address)
}

fn expect_topics(address: &str) {
    for (number, topic) in (0..).zip(TOPICS) {
        assert_eq!(numbers(address, &format!("consume {topic}")), [number], "{topic}");
    }
}

fn kill(mut running: Running) {
    running.signal(Signal::KILL);
    running.wait();
}

/// Damages the first metadata entry that has this text.
fn damage(data: &Path, text: &str) {
    damage_log(&data.join("meta"), text);
}

fn damage_log(log: &Path, text: &str) {
    let segment = &files_with(&log.join("entries"), "seg")[0];
    let position = fs::read(segment).unwrap().windows(text.len()).position(|bytes| bytes == text.as_bytes());
    flip_bit(segment, position.unwrap() as u64);
}

#[test]
fn a_topic_whose_creation_is_lost_is_adopted() {
    for is_rescued in [false, true] {
        let (_scratch, data) = Scratch::with_path("data");
        kill(with_topics(&data).0);
        fs::remove_dir_all(data.join("meta/checkpoint")).unwrap();
        damage(&data, "orders");
        match is_rescued {
            true => drop(lsfs!("cluster", "rescue", &data, "--yes").run().expect(0)),
            false => drop(lsfs!("repair", &data.join("meta"), "--yes").run().expect(0)),
        }
        kill(start(&data).0);
        let (running, address) = start(&data);
        expect_topics(&address);
        at(&address, "status").run().expect(1).prints(&["Lost metadata entries"]);
        at(&address, "cluster losses").run().expect(1).prints(&["adopted", "orders", "revoked"]);
        at(&address, "cluster losses --clear").run().expect(0);
        at(&address, "topics delete orders").run().expect(0);
        wait_until("its folder is removed", || !data.join("topics/orders-2").exists());
        stop(running);
        lsfs!("verify", &data.join("meta")).run().expect(0);
    }
}

#[test]
fn damage_that_the_checkpoint_covers_loses_nothing() {
    let (_scratch, data) = Scratch::with_path("data");
    stop(with_topics(&data).0);
    damage(&data, "orders");
    lsfs!("repair", &data.join("meta"), "--yes").run().expect(0);
    kill(start(&data).0);
    fs::remove_dir_all(data.join("meta/checkpoint")).unwrap();
    let (running, address) = start(&data);
    expect_topics(&address);
    at(&address, "cluster losses").run().expect(0);
    stop(running);
}

#[test]
fn damaged_records_are_still_reported_after_a_restart() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    at(&address, "topics create orders --config segment.bytes=1048576").run().expect(0);
    // An open reads only the last segment.
    let filler = format!("{}\n", "x".repeat(600_000));
    for record in ["first\n", "damaged\n", &filler, &filler, &filler] {
        at(&address, "produce orders --compression none").input(record.as_bytes()).expect(0);
    }
    stop(running);
    let partition = data.join("topics/orders-1/0");
    damage_log(&partition, "damaged");
    let (running, address) = start(&data);
    let is_reported = |address: &str| at(address, "status").run().text().contains("has lost records");
    let consumer = at(&address, "consume orders").spawn();
    wait_until("the damage is found", || is_reported(&address));
    wait_until("a checkpoint lists it", || {
        let saved = ::lsfs::FinalData::read(partition.join("checkpoint"));
        saved.ok().flatten().is_some_and(|saved| saved.bytes[0] == 2)
    });
    drop(consumer);
    kill(running);
    for _ in 0..2 {
        let (running, address) = start(&data);
        assert!(is_reported(&address));
        stop(running);
    }
}

#[test]
fn a_lost_acl_is_restored_from_the_audit_topic() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = with_topics(&data);
    at(&address, "proglog acl add anonymous * admin").run().expect(0);
    at(&address, "proglog acl add anonymous orders consume --deny").run().expect(0);
    wait_until("the event is stored", || at(&address, "consume _audit").run().text().contains("deny"));
    kill(running);
    fs::remove_dir_all(data.join("meta/checkpoint")).unwrap();
    damage(&data, "deny");
    lsfs!("repair", &data.join("meta"), "--yes").run().expect(0);
    let (running, address) = start(&data);
    at(&address, "proglog acl list").run().expect(0).prints(&["deny"]);
    at(&address, "cluster losses").run().expect(1).prints(&["restored from the audit topic: acl.change"]);
    stop(running);
}
