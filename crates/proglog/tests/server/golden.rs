//! Directories of nodes as earlier versions left them are opened, read and written to by today's code, for ever.
//!
//! `tests/golden/vN/NAME/` is a directory of format version N, `NAME.txt` beside it lists what is inside. What is there is
//! never written anew. `PROGLOG_WRITE_GOLDEN=1 cargo test -p lsfs-proglog --test server golden` adds what is missing.

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};

use proglog::batch::{Compression, NewRecord};
use proglog::client::{Client, Credentials, ProducerOptions, Security, Start};
use proglog::meta::{CommittedOffset, MetaCommand};

use super::clients::read_all;
use super::kafka::operators::{SALTED, logs_in, set_password};
use super::kafka::transactions::{Transactional, joining};
use super::kafka::wire::call;
use super::registry::{IMPORT, ask, converse};
use super::registry_contracts::CONTEXTS;
use super::running::{Running, record_of};

/// The folder of the version that is written now.
const VERSION: &str = "v6";
/// The folders that are no version.
const ACCESS: &str = "access";
const TABLES: [&str; 2] = ["tables", "tables-v2"];
/// Without the process that held them they mean nothing.
const LEFT_OUT: [&str; 4] = ["reserve", "lock", "live", "address"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        match source.is_dir() {
            true => copy(&source, &target),
            false if LEFT_OUT.iter().any(|name| entry.file_name() == *name) => {}
            false => drop(fs::copy(&source, &target).unwrap()),
        }
    }
}

/// All that clients can see.
async fn list(running: &Running) -> String {
    let mut text = String::new();
    let identity = running.node.identity();
    writeln!(text, "node {} of cluster {}", identity.name, identity.cluster_id).unwrap();
    let (topics, groups) = running.node.meta().read(|state| {
        let topics = state.topics().map(|(name, topic)| {
            let settings: Vec<_> =
                topic.settings.explicit().map(|(name, value)| format!("{name}={value}")).collect();
            (name.to_string(), format!("{}, {} partitions, {settings:?}", topic.id, topic.partitions))
        });
        let groups = state.groups().map(|(id, group)| {
            let offsets: Vec<_> = group.offsets.iter().map(|(at, offset)| (at, offset.offset)).collect();
            format!("group {id}: {offsets:?}")
        });
        (topics.collect::<Vec<_>>(), groups.collect::<Vec<_>>())
    });
    running.node.meta().read(|state| {
        for (id, one) in state.transactions().all() {
            writeln!(
                text,
                "transaction {id}: {} of {}/{} in {:?}, {:?}",
                one.phase.name(),
                one.holder.id,
                one.holder.epoch,
                one.partitions,
                one.groups
            )
            .unwrap();
        }
        for (id, member) in state.assigned_groups().values().flat_map(|group| &group.members) {
            writeln!(text, "member {id}: epoch {}, {:?}", member.epoch, member.granted).unwrap();
        }
    });
    if logs_in(&running.address(), "password").await {
        running.node.meta().read(|state| {
            let rules: Vec<_> = state.access().listed().map(|(rule, _)| rule.to_string()).collect();
            writeln!(
                text,
                "{rules:?}; {} deferred; offsets in {:?}",
                state.deferred().len(),
                state.offsets_topic()
            )
            .unwrap();
        });
    }
    if ask(running, "GET /subjects").await.get(0).is_some() {
        for path in ["schemas", "schemas?deleted=true", "config/a", "mode/a"] {
            let mut answer = ask(running, &format!("GET /{path}")).await;
            // The listings up to v5 have only the fields of their time.
            for version in answer.as_array_mut().into_iter().flatten().filter_map(|it| it.as_object_mut()) {
                version.retain(|name, value| {
                    !matches!(name.as_str(), "guid" | "ts" | "deleted") && value != "AVRO"
                });
            }
            writeln!(text, "{path}: {answer}").unwrap();
        }
    }
    if ask(running, "GET /contexts").await.get(1).is_some() {
        for path in ["schemas?subjectPrefix=:*:&deleted=true&aliases=true", "mode/:.dev:"] {
            writeln!(text, "{path}: {}", ask(running, &format!("GET /{path}")).await).unwrap();
        }
    }
    let client = running.client().await;
    for (name, about) in topics {
        writeln!(text, "topic {name}: {about}").unwrap();
        if running.node.meta().read(|state| state.is_internal(&name)) {
            continue;
        }
        let mut consumer = client.consumer(&name, Start::Beginning).await.unwrap();
        for record in read_all(&mut consumer).await {
            let value = record.value.as_deref().map(String::from_utf8_lossy);
            writeln!(text, "  {}/{} {} {value:?}", record.partition, record.offset, record.timestamp)
                .unwrap();
        }
    }
    groups.iter().for_each(|group| writeln!(text, "{group}").unwrap());
    text
}

async fn write(dir: &Path) -> Running {
    let running = Running::start(dir).await;
    let setting = ("retention.bytes".to_string(), "1000000000".to_string());
    let of_level_4 = ("compression.zstd.level".to_string(), "9".to_string());
    running.node.create_topic("orders", 1, vec![setting, of_level_4], false).await.unwrap();
    running.node.create_topic("gone", 1, Vec::new(), false).await.unwrap();
    running.node.delete_topic("gone").await.unwrap();
    let client = running.client().await;
    for compression in Compression::ALL {
        let options = ProducerOptions { compression, ..ProducerOptions::default() };
        let mut producer = client.producer("orders", options).await.unwrap();
        for at in 0..3 {
            let value = format!("{compression:?} {at}");
            let record =
                NewRecord { timestamp: 1000 + at, value: Some(value.as_bytes()), ..NewRecord::default() };
            producer.append(&record).await.unwrap();
        }
    }
    running.node.trim("orders", 0, 2).await.unwrap();
    let offset = CommittedOffset { offset: 5, leader_epoch: 1, metadata: "here".to_string() };
    let command = MetaCommand::CommitOffsets {
        group: "readers".to_string(),
        generation: None,
        time_ms: 7,
        offsets: vec![(1, 0, offset)],
    };
    running.node.meta().write(&command).await.unwrap();
    running.node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    for (offset, id) in (1..).zip(["aborted", "committed", "open"]) {
        let mut producer = Transactional::new(&running, id, 3_600_000).await;
        producer.write(id).await.unwrap();
        producer.commit_offset(offset).await;
        assert!(id == "open" || producer.end(id == "committed").await == "ok");
    }
    assert_eq!(call(&running.address(), 1, joining("member", 60_000)).await.error_code, 0);
    assert_eq!(set_password(&running.address(), Some(SALTED)).await, "ok");
    let policy =
        proglog::access::Policy::parse("p, anonymous, *, admin\np, app, t, alter-configs@10.0.0.1").unwrap();
    running.node.set_policy(policy).await.unwrap();
    running.node.admin().want_offsets_topic().await;
    running.node.create_topic("wide", 100, Vec::new(), false).await.unwrap();
    crate::cluster::append_when_led(&running.node, "wide", b"awake").await.unwrap();
    converse(&running, IMPORT).await;
    converse(&running, CONTEXTS).await;
    running
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn golden_directories_are_read_and_written() {
    let present = root().join(VERSION);
    if std::env::var_os("PROGLOG_WRITE_GOLDEN").is_some() && !present.exists() {
        let dir = tempfile::tempdir().unwrap();
        let running = write(dir.path()).await;
        let listing = list(&running).await;
        copy(dir.path(), &present.join("killed"));
        running.stop().await;
        copy(dir.path(), &present.join("stopped"));
        for name in ["killed", "stopped"] {
            fs::write(present.join(name).with_extension("txt"), &listing).unwrap();
            // With it, each copy would count as a restored backup.
            fs::remove_file(present.join(name).join("stamp")).unwrap();
        }
    }
    let mut checked = 0;
    let folders = fs::read_dir(root()).unwrap().map(|entry| entry.unwrap().path());
    for version in
        folders.filter(|path| !path.ends_with(ACCESS) && !TABLES.iter().any(|name| path.ends_with(name)))
    {
        for golden in
            fs::read_dir(&version).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir())
        {
            let dir = tempfile::tempdir().unwrap();
            copy(&golden, dir.path());
            let running = Running::start(dir.path()).await;
            let expected = fs::read_to_string(golden.with_extension("txt")).unwrap();
            assert_eq!(list(&running).await, expected, "{}", golden.display());
            let mut producer =
                running.client().await.producer("orders", ProducerOptions::default()).await.unwrap();
            let place = producer.append(&record_of(b"new")).await;
            assert_eq!(place.unwrap().offset, 15, "{}", golden.display());
            running.stop().await;
            checked += 1;
        }
    }
    assert!(checked >= 2);
}

/// `tests/golden/access/` is a node that was killed, with users and rules in its checkpoint and after it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn golden_users_log_in_and_have_their_rules() {
    let dir = tempfile::tempdir().unwrap();
    copy(&root().join(ACCESS), dir.path());
    let running = Running::start(dir.path()).await;
    for (user, expected) in [("early", true), ("late", true), ("barred", false)] {
        let credentials =
            Some(Credentials::Password { user: user.to_string(), password: "golden".to_string() });
        let client =
            Client::connect_with(&running.address(), Security { tls: None, credentials }).await.unwrap();
        assert_eq!(client.consumer("default", Start::End).await.is_ok(), expected, "{user}");
    }
    running.stop().await;
}
