//! A node and its directory: topics come and go with their files, and nothing foreign is touched.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use lsfs::Env;
use lsfs::io::{CrashStyle, Disk, DiskFault, FaultKind, SimDisk};
use lsfs_proof::{Choices, budget, setting};
use proglog::batch::{BatchBuilder, Compression, NewRecord, Producer};
use proglog::meta::{CommittedOffset, MetaCommand};
use proglog::node::{AppendFault, Node, NodeError, NodeOptions};
use proglog::threads::Threads;

use super::running::{Running, until};

fn options(dir: &Path, name: Option<&str>) -> NodeOptions {
    NodeOptions {
        store: None,
        env: Env::default(),
        dir: dir.to_path_buf(),
        name: name.map(str::to_string),
        threads: Threads::here(),
        scrub_days: 0,
        cluster: None,
    }
}

pub(crate) fn batch(value: &[u8]) -> bytes::BytesMut {
    let mut builder = BatchBuilder::new(Compression::None, 64 << 20);
    builder.push(&NewRecord { timestamp: 1000, value: Some(value), ..NewRecord::default() }).unwrap();
    bytes::BytesMut::from(builder.finish(Producer::NONE).unwrap())
}

async fn append(node: &Node, topic: &str, value: &[u8]) -> i64 {
    node.append(topic, 0, batch(value)).await.unwrap().offset().await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_takes_its_files_along_and_a_new_one_begins_anew() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("logs", 3, Vec::new(), false).await.unwrap();
    append(&running.node, "logs", b"old").await;
    let files = dir.path().join("topics/logs-1");
    assert!(files.join("2").exists());
    running.node.delete_topic("logs").await.unwrap();
    until("the files are gone", async || !files.exists()).await;
    running.node.create_topic("logs", 1, Vec::new(), false).await.unwrap();
    assert_eq!(append(&running.node, "logs", b"new").await, 0);
    // The node was killed before the files of a deleted topic were gone; and one directory is somebody else's.
    for name in ["topics/gone-1", "topics/notes", "topics/later-99"] {
        std::fs::create_dir_all(dir.path().join(name).join("0")).unwrap();
    }
    running.stop().await;
    let running = Running::start(dir.path()).await;
    until("the rest is removed", async || !dir.path().join("topics/gone-1").exists()).await;
    assert!(dir.path().join("topics/notes").exists() && dir.path().join("topics/later-99").exists());
    assert_eq!(append(&running.node, "logs", b"more").await, 1);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_cluster_reports_a_damaged_journal_until_that_is_cleared() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(options(dir.path(), None)).await.unwrap();
    append(&node, "default", b"one").await;
    node.stop().await.unwrap();
    drop(node);
    for name in ["manifest.a", "manifest.b"] {
        std::fs::write(dir.path().join("journal").join(name), [7; 4096]).unwrap();
    }
    for expected in [&["default"][..], &[]] {
        let node = Node::open(options(dir.path(), None)).await.unwrap();
        let losses = node.admin().health_now().losses;
        assert_eq!(Vec::from_iter(losses.iter().map(|loss| &*loss.topic)), expected);
        node.admin().clear_losses().await.unwrap();
        node.stop().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_somebody_else_is_refused() {
    let foreign = tempfile::tempdir().unwrap();
    std::fs::write(foreign.path().join("thesis.txt"), "x").unwrap();
    let refused = Node::open(options(foreign.path(), None)).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("thesis.txt"), "{refused}");
    assert_eq!(std::fs::read_dir(foreign.path()).unwrap().count(), 1, "nothing was made there");

    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(options(dir.path(), Some("one"))).await.unwrap();
    let locked = Node::open(options(dir.path(), Some("one"))).await.map(drop).unwrap_err();
    assert!(matches!(locked, NodeError::Engine(lsfs::Error::Locked { .. })), "{locked}");
    node.stop().await.unwrap();
    let refused = Node::open(options(dir.path(), Some("two"))).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("\"one\"") && refused.contains("\"two\""), "{refused}");
    std::fs::rename(dir.path().join("meta"), foreign.path().join("meta")).unwrap();
    let refused = Node::open(options(dir.path(), None)).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("meta is missing"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_damaged_partition_leaves_the_others_alone() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("bad", 1, Vec::new(), false).await.unwrap();
    append(&running.node, "bad", b"v").await;
    append(&running.node, "default", b"v").await;
    running.stop().await;
    let state = dir.path().join("topics/bad-1/0/state");
    for entry in std::fs::read_dir(state).unwrap().map(Result::unwrap) {
        let mut bytes = std::fs::read(entry.path()).unwrap();
        bytes.iter_mut().for_each(|byte| *byte ^= 0x55);
        std::fs::write(entry.path(), bytes).unwrap();
    }
    let running = Running::start(dir.path()).await;
    assert_eq!(append(&running.node, "default", b"w").await, 1);
    let refused = running.node.append("bad", 0, batch(b"w")).await.map(drop).unwrap_err().to_string();
    assert!(refused.contains("could not be opened"), "{refused}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_two_producers_get_the_same_id() {
    let dir = tempfile::tempdir().unwrap();
    let mut ids = std::collections::BTreeSet::new();
    for _life in 0..2 {
        let node = Node::open(options(dir.path(), None)).await.unwrap();
        for _ in 0..2001 {
            assert!(ids.insert(node.producer_id().await.unwrap()));
        }
        node.stop().await.unwrap();
    }
}

/// What a client knows of a node.
#[derive(Clone, Debug, Default, PartialEq)]
struct Known {
    operations: usize,
    /// Topics with the number of their records.
    topics: Vec<(String, i64)>,
    committed: i64,
}

async fn open(disk: &SimDisk) -> Arc<Node> {
    let env = Env { disk: Arc::new(disk.clone()), ..Env::default() };
    Node::open(NodeOptions { env, ..options(Path::new("/node"), Some("n")) }).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_goes_on_after_its_disk_has_failed() {
    let disk = SimDisk::new(1);
    let node = open(&disk).await;
    assert_eq!(append(&node, "default", b"before").await, 0);
    disk.inject(DiskFault::nth(0, "", FaultKind::Eio).forever());
    let refused = node.append("default", 0, batch(b"lost")).await;
    assert!(match refused {
        Ok(producing) => producing.offset().await.is_err(),
        Err(_) => true,
    });
    disk.clear_faults();
    let appended = async || match node.append("default", 0, batch(b"after")).await {
        Ok(producing) => producing.offset().await.is_ok(),
        Err(_) => {
            node.open_again().await;
            false
        }
    };
    until("it takes records again", appended).await;
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_that_fail_while_others_are_opened_again_go_on_too() {
    let disk = SimDisk::new(1);
    let node = open(&disk).await;
    let topics = (0..8).map(|number| format!("t{number}")).collect::<Vec<_>>();
    for topic in &topics {
        node.create_topic(topic, 1, Vec::new(), false).await.unwrap();
        append(&node, topic, b"before").await;
    }
    for round in 0..40 {
        disk.inject(DiskFault::nth(0, "", FaultKind::Eio).forever());
        let fail = async |topic: &String| {
            if let Ok(producing) = node.append(topic, 0, batch(b"lost")).await {
                let _failed = producing.offset().await;
            }
        };
        // Some have failed before, and some fail meanwhile, sooner or later.
        join_all(topics[..4].iter().map(fail)).await;
        let later = async {
            for topic in &topics[4..] {
                for _ in 0..round {
                    tokio::task::yield_now().await;
                }
                fail(topic).await;
            }
        };
        tokio::join!(later, node.open_again());
        disk.clear_faults();
        for topic in &topics {
            let appended = async || match node.append(topic, 0, batch(b"after")).await {
                Ok(producing) => producing
                    .offset()
                    .await
                    .inspect_err(|fault| eprintln!("{topic}, round {round}: {fault}"))
                    .is_ok(),
                Err(fault) => {
                    eprintln!("{topic}, round {round}: {fault}");
                    node.open_again().await;
                    false
                }
            };
            until("each takes records again", appended).await;
        }
    }
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_space_put_by_is_kept_for_what_gives_space_back() {
    let (disk, held) = (SimDisk::new(1), Path::new("/node/reserve"));
    let node = open(&disk).await;
    assert_eq!(append(&node, "default", b"old").await, 0);
    assert!(disk.exists(held));
    // Others fill the disk.
    disk.set_capacity(disk.used_bytes());
    let is_refused =
        async || matches!(node.append("default", 0, batch(b"v")).await, Err(AppendFault::DiskFull));
    until("records are refused", is_refused).await;
    assert!(disk.exists(held), "a record is no reason to use it");
    let next = node.partition("default", 0).await.unwrap().next_offset();
    assert_eq!(node.trim("default", 0, -1).await.unwrap(), next);
    assert!(!disk.exists(held));
    disk.set_capacity(u64::MAX);
    until("there is room again", async || node.append("default", 0, batch(b"new")).await.is_ok()).await;
    node.stop().await.unwrap();
    let node = open(&disk).await;
    assert!(disk.exists(held), "it is put by again");
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_marker_of_the_journal_is_retried_after_a_full_disk_and_goes_with_a_clean_stop() {
    let (disk, marker) = (SimDisk::new(1), Path::new("/node/node/needs-journal"));
    disk.inject(DiskFault::nth(0, "needs-journal", FaultKind::Enospc).forever());
    let first = open(&disk).await;
    assert_eq!(append(&first, "default", b"one").await, 0);
    assert!(!disk.exists(marker));
    disk.clear_faults();
    let is_durable = async || disk.power_fail(CrashStyle::NothingUnsynced, 0).exists(marker);
    until("the marker is durable", async || disk.exists(marker) && is_durable().await).await;
    first.stop().await.unwrap();
    assert!(!is_durable().await);

    let second = open(&disk).await;
    first.stop().await.unwrap();
    assert!(is_durable().await, "only the node that has the lock removes it");
    second.stop().await.unwrap();
}

async fn live(disk: &SimDisk, choices: &mut Choices) -> Vec<Known> {
    let (mut history, mut known) = (vec![Known::default()], Known::default());
    for _life in 0..2 {
        let node = open(disk).await;
        node.wait_until_ready().await.unwrap();
        for _ in 0..8 {
            match choices.below(6) {
                0 => {
                    let name = format!("t{}", choices.next());
                    node.create_topic(&name, 1, Vec::new(), false).await.unwrap();
                    known.topics.push((name, 0));
                }
                1 if !known.topics.is_empty() => {
                    let (name, _) = known.topics.remove(choices.below(known.topics.len() as u64) as usize);
                    node.delete_topic(&name).await.unwrap();
                }
                2 => {
                    known.committed += 1;
                    let offset = CommittedOffset { offset: known.committed, ..CommittedOffset::default() };
                    let command = MetaCommand::CommitOffsets {
                        group: "g".to_string(),
                        generation: None,
                        time_ms: 1,
                        offsets: vec![(0, 0, offset)],
                    };
                    node.meta().write(&command).await.unwrap();
                }
                _ if !known.topics.is_empty() => {
                    let at = choices.below(known.topics.len() as u64) as usize;
                    let (name, next) = &mut known.topics[at];
                    assert_eq!(append(&node, name, name.as_bytes()).await, *next);
                    *next += 1;
                }
                _ => {}
            }
            known.operations = disk.trace_len();
            history.push(known.clone());
        }
        node.stop().await.unwrap();
    }
    history
}

/// Longer: `PROGLOG_NODE_IMAGES=3000 cargo xtask test full power`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_power_failure_loses_a_topic_a_record_or_an_offset() {
    let (wanted, mut seed) = (budget("PROGLOG_NODE_IMAGES", 10, 60), setting("PROGLOG_NODE_SEED", 1));
    let mut images = 0;
    while images < wanted {
        let (disk, mut choices) = (SimDisk::new(seed), Choices::new(seed));
        disk.start_trace();
        let history = live(&disk, &mut choices).await;
        let trace = disk.stop_trace();
        let mut crash_images = trace.images();
        loop {
            let point = crash_images.crash_point();
            if choices.below(12) == 0 {
                let at = history.partition_point(|known| known.operations <= point);
                let (before, after) = (&history[at - 1], &history[at.min(history.len() - 1)]);
                let style = CrashStyle::ALL[choices.below(CrashStyle::ALL.len() as u64) as usize];
                let image = crash_images.image(style, choices.next());
                let context = format!("seed {seed}, {}, {style:?}", trace.describe(point));
                check(&image, before, after, &context).await;
                images += 1;
            }
            if images == wanted || !crash_images.advance() {
                break;
            }
        }
        seed += 1;
    }
    eprintln!("{images} crash images of nodes, seeds up to {seed}");
}

async fn check(disk: &SimDisk, before: &Known, after: &Known, context: &str) {
    let node = open(disk).await;
    let committed = node.meta().read(|state| {
        state.group("g").and_then(|group| group.offsets.get(&(0, 0))).map_or(0, |offset| offset.offset)
    });
    assert!((before.committed..=after.committed).contains(&committed), "{context}: {committed}");
    for (name, records) in &before.topics {
        let is_there = node.meta().read(|state| state.topic(name).is_some());
        let may_be_gone = !after.topics.iter().any(|(other, _)| other == name);
        assert!(is_there || may_be_gone, "{context}: topic {name} is gone");
        if is_there {
            let partition =
                node.partition(name, 0).await.unwrap_or_else(|fault| panic!("{context}: {fault}"));
            let most = after
                .topics
                .iter()
                .find(|(other, _)| other == name)
                .map_or(*records, |(_, records)| *records);
            let next = partition.next_offset();
            assert!((*records..=most).contains(&next), "{context}: {name} has {next} records, not {records}");
            append(&node, name, b"more").await;
        }
    }
    node.stop().await.unwrap_or_else(|error| panic!("{context}: {error}"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_of_a_background_task_is_a_fault_of_its_node() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::open(options(dir.path(), None)).await.unwrap();
    assert_eq!(node.fault(), None);
    let task = node.supervisor().watch("retention", async { assert_eq!(1 + 1, 3, "planted") });
    assert!(tokio::spawn(task).await.unwrap_err().is_panic());
    let fault = node.fault().unwrap();
    assert!(fault.contains("\"retention\" panicked") && fault.contains("planted"), "{fault}");
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_loses_nothing_to_a_read_error_that_passes() {
    let written = SimDisk::new(1);
    let node = open(&written).await;
    for _ in 0..3 {
        append(&node, "default", &[7; 6000]).await;
    }
    let entries = node.partition("default", 0).await.unwrap().dir().join("entries");
    node.stop().await.unwrap();
    for block in 0..6 {
        let disk = written.power_fail(CrashStyle::EverythingUnsynced, 1);
        disk.make_unreadable(&entries.join(format!("{:020}.seg", 0)), block * 8).unwrap();
        let node = open(&disk).await;
        let has_all = async || {
            let Ok(partition) = node.partition("default", 0).await else {
                node.open_again().await;
                return false;
            };
            let reads = join_all((0..3).map(|offset| partition.peek(offset, 1, 1 << 20))).await;
            let begins_at =
                |offset: i64, batch: &[u8]| batch.len() > 6000 && batch.starts_with(&offset.to_be_bytes());
            (0..).zip(reads).all(|(offset, read)| read.is_ok_and(|batch| begins_at(offset, &batch)))
        };
        assert!(!has_all().await, "block {block}");
        disk.clear_faults();
        until("all records are back", has_all).await;
        node.stop().await.unwrap();
    }
}
