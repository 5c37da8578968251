//! A whole node as a release left it is verified, read and written to by today's command, for ever.
//!
//! `tests/golden/0.1/` is never written again (docs/format.md, "Golden directories"). It is the working directory of
//! `lsfs up --config lsfs.toml` after SIGTERM, without locks, live pages and the reserve. It has:
//!
//! - `plain`: three records, of which the first was trimmed after both observers had seen it;
//! - `compacted`: five records after a pass. Its tombstone stays for a hundred years, and nothing else expires;
//! - `tiered`: two records that are only in the store;
//! - the group `readers`, which has read two records of `plain`;
//! - the namespace `files` in two versions, the first of them pinned;
//! - the cursors of two observers, a backup of `plain`, and the console's history.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::lsfs;
use crate::support::{Finished, Lsfs, Scratch, copy_files, wait_until};
use crate::up::{stop, wait_until_up};

/// Each topic with its records, and the offset of its next one.
const TOPICS: [(&str, &str, u64); 3] = [
    ("plain", "1 b two\n2 a three\n", 3),
    ("compacted", "2 cy Oslo\n3 ann Rome\n4 bob \n", 5),
    ("tiered", "0 a old\n1 b older\n", 2),
];

fn verify(dir: &Path) {
    for name in ["lsfs-data", "backup"] {
        lsfs!("verify", name).in_dir(dir).run().expect(0);
    }
}

fn copy_of(golden: &str) -> (Scratch, PathBuf) {
    let (scratch, dir) = Scratch::with_path("node");
    copy_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(golden), &dir);
    (scratch, dir)
}

#[test]
fn a_node_of_0_1_is_read_and_written() {
    let (_scratch, dir) = copy_of("0.1");
    verify(&dir);
    // The store has a copy of the meta state.
    let recover = lsfs!(
        "recover",
        "--from",
        "lsfs-data/objects",
        "--data-dir",
        "new",
        "--dry-run",
        "--force",
        "--json"
    );
    assert_eq!(recover.in_dir(&dir).run().expect(0).json()["groups"], 1);

    let up = lsfs!("up", "--config", "lsfs.toml", "--rpc-port", "0", "--bind-addr", "127.0.0.1:0");
    let (running, address) = wait_until_up(up.in_dir(&dir).spawn());
    let at_node = |command: Lsfs| -> Lsfs { command.in_dir(&dir).with("PROGLOG_SERVER", &address) };
    let run = |command: Lsfs| -> Finished { at_node(command).run().expect(0) };

    for (topic, records, next) in TOPICS {
        let consume = || run(lsfs!("consume", topic, "--format", "{offset} {key} {value}\\n"));
        assert_eq!(consume().text(), records, "{topic}");
        at_node(lsfs!("produce", "-q", "-K", ":", topic)).input(b"z:new\n").expect(0);
        assert_eq!(consume().text(), format!("{records}{next} z new\n"), "{topic}");
    }
    let tombstone = run(lsfs!("consume", "compacted", "--from", "4", "-n", "1", "--json")).json();
    assert_eq!((&tombstone["key"], &tombstone["value"]), (&json!("bob"), &Value::Null));
    assert_eq!(run(lsfs!("consume", "plain", "--group", "readers", "-n", "2")).text(), "three\nnew\n");

    // Observers that had lost their cursors would count three: the first record is gone.
    wait_until("both observers going on from their cursors", || {
        let listed = run(lsfs!("proglog", "observer", "list", "--json")).json();
        (0..2).all(|at: usize| listed["observers"][at]["observed"] == 4)
    });
    // This machine's clock may be earlier than the old records. The backup may have the new one by now.
    run(lsfs!("topics", "create", "restored", "-c", "message.timestamp.after.max.ms=36500d"));
    run(lsfs!("proglog", "import", "backup", "restored"));
    assert_eq!(run(lsfs!("consume", "restored", "-n", "3")).text(), "one\ntwo\nthree\n");

    let file =
        |version: &str, path: &str| run(lsfs!("seekfs", "cat", "--ns", "files", "--at", version, path));
    assert_eq!(file("first", "a").text(), "first\n");
    assert_eq!(file("v-2", "a").text(), "second\n");
    fs::write(dir.join("a"), "third\n").unwrap();
    run(lsfs!("publish", "--ns", "files", "a"));
    assert_eq!(file("v-3", "a").text(), "third\n");
    assert_eq!(file("v-3", "b").text(), "kept\n");

    wait_until("an upload after the old files", || {
        run(lsfs!("consume", "--from-store", "lsfs-data/objects", "tiered")).text() == "old\nolder\nnew\n"
    });
    let beyond = lsfs!("consume", "--from-store", "lsfs-data/objects", "tiered", "--from", "99");
    assert_eq!(run(beyond.with("PROGLOG_CLAMP_OFFSETS", "true")).text(), "");
    stop(running);
    verify(&dir);
}

/// Reads `orders`, of which the group `readers` has read the first record, and appends a fourth.
fn read_and_write_orders(server: &str) {
    let consume = lsfs!("consume", "--server", server, "orders", "--format", "{offset} {key} {value}\\n");
    assert_eq!(consume.run().expect(0).text(), "0 a one\n1 b two\n2 c three\n");
    lsfs!("produce", "--server", server, "-q", "orders").input(b"four\n").expect(0);
    let unread = lsfs!("consume", "--server", server, "orders", "--group", "readers", "-n", "3");
    assert_eq!(unread.run().expect(0).text(), "two\nthree\nfour\n");
}

/// Of its three nodes, `n3` was killed before the third record, and the others were stopped after it.
#[test]
fn a_cluster_of_0_1_is_read_and_written() {
    let (_scratch, dir) = copy_of("0.1-cluster");
    let names = ["n1", "n2", "n3"];
    let verify = || names.map(|name| lsfs!("verify", name).in_dir(&dir).run().expect(0));
    let up = |name: &str| {
        lsfs!("up", "--data-dir", name, "--node-name", name, "--rpc-port", "0", "--bind-addr", "127.0.0.1:0")
            .in_dir(&dir)
    };
    verify();

    // They come back on other ports, so the others are told where the first one is.
    let mut first = up("n1").spawn();
    let join = std::iter::from_fn(|| String::from_utf8(first.next_line()?).ok())
        .find_map(|line| Some(line.strip_prefix("  nodes ")?.split_once(',')?.0.trim().to_string()))
        .expect("it prints its address for other nodes");
    let [(second, _), (third, address)] =
        ["n2", "n3"].map(|name| up(name).with("PROGLOG_START_JOIN_ADDRS", &join).spawn()).map(wait_until_up);
    let status = || lsfs!("cluster", "status", "--server", &address, "--json").run();
    wait_until("the killed node catching up", || {
        let status = status();
        status.code == Some(0) && status.json()["may_fail"] == 1
    });
    assert_eq!(status().json()["cluster_id"], "cd6f8443652574acd2bd6a4f");

    read_and_write_orders(&address);
    [first, second, third].into_iter().for_each(stop);
    verify();
}

/// `lsfs recover` made it from `store`, which has two records. The third is only on the node.
#[test]
fn a_recovered_node_of_0_1_is_read_and_written() {
    let (_scratch, dir) = copy_of("0.1-recovered");
    let run = |command: Lsfs| command.in_dir(&dir).run().expect(0);
    let up = lsfs!("up", "--store", "store", "--rpc-port", "0", "--bind-addr", "127.0.0.1:0");
    let (running, address) = wait_until_up(up.with("PROGLOG_NODE_NAME", "recovered").in_dir(&dir).spawn());

    read_and_write_orders(&address);
    run(lsfs!("topics", "alter", "--server", &address, "orders", "-c", "remote.storage.delay.ms=1s"));
    wait_until("an upload after the files of the lost node", || {
        run(lsfs!("consume", "--from-store", "store", "orders")).text().starts_with("one\ntwo\nthree\n")
    });
    stop(running);
    run(lsfs!("verify", "lsfs-data"));
}

/// `lsfs-data` is a node after a power failure: the last record of `journaled` is only in the journal. `backup` was
/// taken just before. `orders` has a schema and a table. `payments` has a committed, an aborted and an open transaction, of
/// which the first commits offset 1 of `orders`, and the others offset 2.
fn read_and_write_node_and_backup(golden: &str) {
    let (_scratch, dir) = copy_of(golden);
    for name in ["lsfs-data", "backup"] {
        let up = lsfs!("up", "--data-dir", name, "--rpc-port", "0", "--bind-addr", "127.0.0.1:0");
        let (running, address) = wait_until_up(up.with("PROGLOG_NODE_NAME", "golden").in_dir(&dir).spawn());
        let at_node = |command: Lsfs| -> Lsfs { command.in_dir(&dir).with("PROGLOG_SERVER", &address) };
        let run = |command: Lsfs| -> Finished { at_node(command).run().expect(0) };
        assert_eq!(run(lsfs!("consume", "journaled")).text(), "synced\nwritten back\nonly in the journal\n");

        // This fails if the transaction has timed out already.
        at_node(lsfs!("transactions", "abort", "billing")).run();
        at_node(lsfs!("produce", "-q", "payments")).input(b"new\n").expect(0);
        wait_until("the abort marker", || run(lsfs!("consume", "payments")).text().ends_with("new\n"));
        assert_eq!(run(lsfs!("consume", "payments")).text(), "committed\nnew\n");

        let produce = lsfs!("produce", "-q", "orders", "--schema", "orders-value");
        at_node(produce).input(b"{\"amount\":3}\n").expect(0);
        let unread = run(lsfs!("consume", "orders", "--group", "billing", "-n", "2"));
        assert_eq!(unread.text(), "{\"amount\":2}\n{\"amount\":3}\n");
        run(lsfs!("tables", "sync", "orders"));
        let table = &run(lsfs!("tables", "--json")).json()["tables"][0];
        assert_eq!((&table["rows"], &table["misfits"]), (&json!(3), &json!(0)));
        stop(running);
    }
    verify(&dir);
}

/// The release 189bf7f wrote them.
#[test]
fn a_node_of_level_9_and_its_backup_are_read_and_written() {
    read_and_write_node_and_backup("level-9");
}

/// The node was restored once before its open transaction, so it has skipped ids.
#[test]
fn a_node_of_level_10_and_its_backup_are_read_and_written() {
    read_and_write_node_and_backup("level-10");
}

/// It is the node of level 10 after an upgrade and a clean stop.
#[test]
fn a_node_of_level_11_and_its_backup_are_read_and_written() {
    read_and_write_node_and_backup("level-11");
}

#[test]
fn a_node_of_level_11_and_its_backup_keep_their_quotas_and_principals() {
    let (_scratch, dir) = copy_of("level-11");
    let (user, subject) = ("ann@corp.example", format!("CN=shop,{}O=Acme", "OU=Department,".repeat(20)));
    fs::write(dir.join("password"), "only-for-this-test").unwrap();
    for name in ["lsfs-data", "backup"] {
        let up = lsfs!("up", "--data-dir", name, "--rpc-port", "0", "--bind-addr", "127.0.0.1:0");
        let (running, address) = wait_until_up(up.with("PROGLOG_NODE_NAME", "golden").in_dir(&dir).spawn());
        let run = |command: Lsfs| -> Finished {
            command.in_dir(&dir).with("PROGLOG_SERVER", &address).run().expect(0)
        };
        let consume = lsfs!("consume", "journaled", "-n", "1", "--user", user, "--password-file", "password");
        assert_eq!(run(consume).text(), "synced\n");
        // This fails unless exactly that ACL exists.
        run(lsfs!("proglog", "acl", "remove", &subject, "orders", "produce", "--deny"));

        run(lsfs!("proglog", "quota", "set", "--client-id", "bulk", "--consumer-byte-rate", "3000"));
        let quotas = json!([
            {"user": null, "client_id": "bulk", "rates": {"producer_byte_rate": 1000, "consumer_byte_rate": 3000}},
            {"user": user, "client_id": "", "rates": {"consumer_byte_rate": 2_000_000}},
        ]);
        assert_eq!(run(lsfs!("proglog", "quota", "list", "--json")).json()["quotas"], quotas);
        stop(running);
    }
    verify(&dir);
}

/// It is the node of level 11 after an upgrade. Of the six records of `jobs`, the queue `workers` has accepted 0, 1 and 3, released 2,
/// and rejected 4, whose dead letter waits for its topic.
#[test]
fn a_node_of_level_14_and_its_backup_keep_their_queue() {
    read_and_write_node_and_backup("level-14");
    let (_scratch, dir) = copy_of("level-14");
    for name in ["lsfs-data", "backup"] {
        let up = lsfs!("up", "--data-dir", name, "--rpc-port", "0", "--bind-addr", "127.0.0.1:0");
        let (running, address) = wait_until_up(up.with("PROGLOG_NODE_NAME", "golden").in_dir(&dir).spawn());
        let run = |command: Lsfs| -> Finished {
            command.in_dir(&dir).with("PROGLOG_SERVER", &address).run().expect(0)
        };
        assert_eq!(run(lsfs!("consume", "jobs", "--queue", "workers", "-n", "2")).text(), "2\n5\n");
        run(lsfs!("topics", "create", "dlq.jobs", "-c", "errors.deadletterqueue.group.enable=true"));
        wait_until("the dead letter", || run(lsfs!("consume", "dlq.jobs")).text() == "4\n");
        stop(running);
    }
    verify(&dir);
}

/// Asks for the settings of broker 1 by DescribeConfigs 1, and returns the response's bytes as text.
fn broker_settings(address: &str) -> String {
    let request = b"\0\0\0\x17\0\x20\0\x01\0\0\0\0\xff\xff\0\0\0\x01\x04\0\x011\xff\xff\xff\xff\0";
    let (mut stream, mut length) = (TcpStream::connect(address).unwrap(), [0; 4]);
    stream.write_all(request).unwrap();
    stream.read_exact(&mut length).unwrap();
    let mut response = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

/// It is the node of level 14 after an upgrade. The leader's rate is its own, and the follower's is the default.
#[test]
fn a_node_of_level_15_and_its_backup_keep_their_throttles() {
    read_and_write_node_and_backup("level-15");
    let (_scratch, dir) = copy_of("level-15");
    for name in ["lsfs-data", "backup"] {
        let up = lsfs!("up", "--data-dir", name, "--rpc-port", "0", "--bind-addr", "127.0.0.1:0");
        let (running, address) = wait_until_up(up.with("PROGLOG_NODE_NAME", "golden").in_dir(&dir).spawn());
        let settings = broker_settings(&address);
        for (side, rate) in [("leader", "1000000"), ("follower", "2000000")] {
            assert!(
                settings.contains(&format!("{side}.replication.throttled.rate\0\x07{rate}")),
                "{settings:?}"
            );
        }
        stop(running);
    }
}
