//! Directories that come back: their ids, and the transactions of backups.

use std::collections::BTreeSet;
use std::path::Path;

use lsfs::Env;
use proglog::client::Start;
use proglog::node::{BackupCut, BackupMetadata, NotedEnd};
use proglog::raft::LocalGroups;

use super::transactions::Transactional;
use super::*;
use crate::clients::read_all;
use crate::running::{stop_all, until};

/// Runs a shell command in a directory. `$LSFS` is the program.
pub(crate) fn sh(dir: &Path, line: &str) -> tokio::task::JoinHandle<String> {
    let mut command = lsfs_proof::command("sh");
    let program = Path::new(env!("CARGO_BIN_EXE_proglog")).with_file_name("lsfs");
    command.args(["-ec", line]).current_dir(dir).env("LSFS", program);
    tokio::task::spawn_blocking(move || crate::foreign::run(&mut command))
}

/// Takes a producer, a topic and a schema id.
async fn take_ids(running: &Running, name: &str) -> [i64; 3] {
    let producer = running.node.producer_id().await.unwrap();
    let topic = running.node.create_topic(name, 1, Vec::new(), false).await.unwrap().id;
    let schema = serde_json::json!({"schema": format!(r#"{{"type":"fixed","size":1,"name":"{name}"}}"#)});
    let answer = crate::registry::ask(running, &format!("POST /subjects/{name}/versions {schema}")).await;
    [producer, topic.into(), answer["id"].as_i64().unwrap()]
}

async fn coordinator(nodes: &[Running]) -> usize {
    let find = || nodes.iter().position(|it| it.node.meta().coordinating_term().is_some());
    until("a node coordinates", async || find().is_some()).await;
    find().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_id_is_reused_however_a_directory_comes_back() {
    let (dir, mut seen) = (tempfile::tempdir().unwrap(), BTreeSet::new());
    let ways = [
        "true",
        "cp -a data copy; $LSFS backup data backup",
        // In place, as rsync does when the stamp is the same.
        "rm -r data/meta data/topics data/journal; cp -a copy/meta copy/topics copy/journal data",
        "rm -r data; cp -a copy data",
        "rm -r data; cp -r copy data",
        "rm -r data; cp -a backup data",
        "$LSFS backup data second; rm -r data; mv second data",
        // The backup of a stopped node of an older release.
        "rm -r data; mv backup data; rm data/copied",
    ];
    for (round, way) in ways.into_iter().enumerate() {
        sh(dir.path(), way).await.unwrap();
        let running = Running::start(&dir.path().join("data")).await;
        let ids = take_ids(&running, &format!("n{round}")).await;
        assert!(ids.into_iter().enumerate().all(|id| seen.insert(id)), "{way}: {ids:?}");
        if round == 1 && Env::default().disk.provenance(dir.path()).unwrap().mount_id.is_some() {
            assert_eq!(ids, [1000, 2, 2], "a restart skips nothing");
        }
        running.stop().await;
    }
}

async fn two_nodes(dir: &Path) -> [Running; 2] {
    let first = Running::join(&dir.join("n1"), "n1", &[]).await;
    let second = Running::join(&dir.join("n2"), "n2", &[&first.nodes_address]).await;
    [first, second]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_id_is_reused_when_all_nodes_of_a_cluster_are_restored() {
    let (dir, mut seen) = (tempfile::tempdir().unwrap(), BTreeSet::new());
    let restore = "rm -r live; cp -a copy live";
    for (round, way) in ["mkdir live", "cp -a live copy", restore, restore].into_iter().enumerate() {
        sh(dir.path(), way).await.unwrap();
        let nodes = two_nodes(&dir.path().join("live")).await;
        let follower = &nodes[1 - coordinator(&nodes).await];
        let ids = take_ids(follower, &format!("n{round}")).await;
        assert!(ids.into_iter().enumerate().all(|id| seen.insert(id)), "round {round}: {ids:?}");
        stop_all(nodes).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_node_skips_ids_beside_an_older_leader() {
    let dir = tempfile::tempdir().unwrap();
    let old = Running::join_with_level(9, "127.0.0.1:0", &dir.path().join("n1"), "n1", &[]).await.unwrap();
    let new = Running::join(&dir.path().join("n2"), "n2", &[&old.nodes_address]).await;
    let before = take_ids(&new, "before").await;
    new.stop().await;
    sh(dir.path(), "touch n2/copied").await.unwrap();
    let new = Running::join(&dir.path().join("n2"), "n2", &[&old.nodes_address]).await;
    until("the restore is resolved", async || !dir.path().join("n2/copied").exists()).await;
    let after = take_ids(&new, "after").await;
    assert!((0..3).all(|kind| after[kind] > before[kind] + 10_000), "{before:?}, {after:?}");
    stop_all([old, new]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_that_is_put_back_without_the_stamp_jumps_by_its_own_age() {
    let dir = tempfile::tempdir().unwrap();
    Running::start(dir.path()).await.stop().await;
    sh(dir.path(), "touch -d '2 days ago' meta/entries/*.seg").await.unwrap();
    let running = Running::start(dir.path()).await;
    let ids = take_ids(&running, "after").await;
    assert!(ids.iter().all(|id| *id > 86_400), "{ids:?}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_is_moved_without_its_stamp_keeps_open_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(&dir.path().join("data")).await;
    let mut producer = begin(&running).await;
    for topic in ["t", "u"] {
        producer.write_first(topic, "2").await.unwrap();
    }
    producer.commit_offset(2).await;
    running.stop().await;
    sh(dir.path(), "cp -a data moved; rm -r data moved/stamp").await.unwrap();
    let running = Running::start(&dir.path().join("moved")).await;
    let request = with!(EndTxnRequest, transactional_id: name("id"), producer_id: producer.producer.id.into(),
        producer_epoch: producer.producer.epoch, committed: true);
    assert_eq!(call(&running.address(), 5, request).await.error_code, 0);
    expect_whole(running).await;
}

/// Commits a record in each of `t` and `u`, with its number as an offset.
async fn commit(producer: &mut Transactional, number: i64) {
    for topic in ["t", "u"] {
        producer.write_first(topic, &number.to_string()).await.unwrap();
    }
    producer.commit_offset(number).await;
    assert_eq!(producer.end(true).await, "ok");
}

async fn begin(running: &Running) -> Transactional {
    for topic in ["t", "u"] {
        running.node.create_topic(topic, 1, Vec::new(), false).await.unwrap();
    }
    let mut producer = Transactional::new(running, "id", 600_000).await;
    commit(&mut producer, 1).await;
    producer
}

async fn expect_whole(running: Running) {
    let meta = running.node.meta();
    until("all have ended", async || meta.read(|state| state.transactions().busy().count()) == 0).await;
    let offset = meta.read(|state| state.group("readers").unwrap().offsets[&(1, 0)].offset);
    for topic in ["t", "u"] {
        let mut consumer = running.client().await.consumer(topic, Start::Beginning).await.unwrap();
        assert_eq!(read_all(&mut consumer).await.len() as i64, offset, "{topic}");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_has_each_transaction_whole_with_its_offset() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(&dir.path().join("data")).await;
    let mut producer = begin(&running).await;
    let backup = sh(dir.path(), "$LSFS backup data backup");
    for number in (2..).take_while(|_| !backup.is_finished()) {
        commit(&mut producer, number).await;
    }
    backup.await.unwrap();
    running.stop().await;
    expect_whole(Running::start(&dir.path().join("backup")).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_catches_up_for_its_backup() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    begin(&first).await;
    let second = Running::join(&dir.path().join("n2"), "n2", &[&first.nodes_address]).await;
    let replicas = |topic| second.node.meta().read(|state| state.topic(topic).map(|it| it.replicas[0].len()));
    until("it is given replicas", async || ["t", "u"].map(replicas) == [Some(2); 2]).await;
    sh(dir.path(), "$LSFS backup n2 backup; $LSFS cluster rescue --yes backup").await.unwrap();
    stop_all([first, second]).await;
    expect_whole(Running::join(&dir.path().join("backup"), "n2", &[]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_catch_up_is_copied_and_its_rescue_names_torn_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    let mut producer = begin(&first).await;
    let is_idle = || first.node.meta().read(|state| state.transactions().busy().count()) == 0;
    until("the first has ended", async || is_idle()).await;
    sh(dir.path(), "$LSFS backup n1 early").await.unwrap();
    commit(&mut producer, 2).await;
    until("the second has ended", async || is_idle()).await;
    let second = Running::join(&dir.path().join("n2"), "n2", &[&first.nodes_address]).await;
    // Not even root can write the request through this link.
    let line = "ln -s missing/file n1/backup.sync; $LSFS backup n1 whole 2>&1";
    let said = sh(dir.path(), line).await.unwrap();
    assert!(said.contains("could not write"), "{said}");
    stop_all([first, second]).await;

    let line = "cp -a whole torn; rm -r torn/topics/u-2; cp -a early/topics/u-2 torn/topics";
    sh(dir.path(), line).await.unwrap();
    let torn = torn_after_rescue(dir.path(), "whole").await;
    assert!(torn.is_empty(), "{torn:?}");
    let torn = torn_after_rescue(dir.path(), "torn").await;
    assert!(
        matches!(&torn[..], [(2, detail)] if detail.ends_with("partition: id (transaction 2)")),
        "{torn:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescue_names_the_commits_that_its_metadata_log_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    let mut producer = begin(&first).await;
    let is_idle = || first.node.meta().read(|state| state.transactions().busy().count()) == 0;
    until("the first has ended", async || is_idle()).await;
    sh(dir.path(), "$LSFS backup n1 torn").await.unwrap();
    commit(&mut producer, 2).await;
    until("the second has ended", async || is_idle()).await;
    first.stop().await;
    let old = Running::join(&dir.path().join("torn"), "n1", &[]).await;
    let peer = Running::join(&dir.path().join("n2"), "n2", &[&old.nodes_address]).await;
    stop_all([old, peer]).await;

    let line = "$LSFS backup torn mixed; $LSFS backup n1 late; rm -r mixed/topics/t-1; mv late/topics/t-1 mixed/topics";
    sh(dir.path(), line).await.unwrap();
    let torn = torn_after_rescue(dir.path(), "mixed").await;
    let expected = "(transaction 2) at offsets 2 to 3 of t/0";
    assert!(matches!(&torn[..], [(_, detail)] if detail.ends_with(expected)), "{torn:?}");
}

/// The first offset and the description of each loss that names transactions.
async fn torn_after_rescue(dir: &Path, node: &str) -> Vec<(u64, String)> {
    let said = sh(dir, &format!("$LSFS cluster rescue --yes {node}")).await.unwrap();
    assert!(said.contains("can miss older transactions"), "{said}");
    let groups = LocalGroups::open(&Env::default(), &dir.join(node)).unwrap();
    groups.close().unwrap();
    let losses = groups.losses.all();
    losses.into_iter().filter_map(|loss| Some((loss.first_offset, loss.torn_transactions?))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_transaction_is_cut_off_unless_its_records_have_left_the_log() {
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::default());
    let log = |node: &str| dir.path().join(node).join("topics/t-1/0");
    let running = Running::start(&dir.path().join("data")).await;
    let mut producer = begin(&running).await;
    let noted = NotedEnd::of(&env, &log("data")).unwrap();
    sh(dir.path(), "$LSFS backup data early").await.unwrap();
    commit(&mut producer, 2).await;
    sh(dir.path(), "$LSFS backup data late").await.unwrap();
    running.node.trim("t", 0, -1).await.unwrap();
    until("the log is purged", async || {
        lsfs_raft::inspect(&env, &log("data")).is_ok_and(|it| it.purged.is_some())
    })
    .await;
    running.stop().await;

    let cut = |meta: &str, node| {
        let metadata = BackupMetadata::read(&env, &dir.path().join(meta).join("meta")).unwrap();
        metadata.find_cut(&env, &log(node), &noted).unwrap()
    };
    assert_eq!([cut("late", "late"), cut("early", "data")], [BackupCut::Nothing, BackupCut::Overtaken]);
    assert!(matches!(cut("early", "late"), BackupCut::From(_)));
    cut("early", "late").apply(&env, &log("late")).unwrap();
    assert_eq!(cut("early", "late"), BackupCut::Nothing);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_restored_from_unknown_moments_reports_its_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("n1"), "n1", &[]).await;
    begin(&first).await;
    let second = Running::join(&dir.path().join("n2"), "n2", &[&first.nodes_address]).await;
    until("it replicates metadata", async || second.node.meta().read(|state| state.nodes().len()) == 2).await;
    stop_all([first, second]).await;
    let label = sh(dir.path(), "$LSFS backup n1 backup; cat backup/copied").await.unwrap();
    assert!(label.contains(r#""transactions":[1,0]"#), "{label}");

    sh(dir.path(), "touch n1/copied n2/copied").await.unwrap();
    let nodes = two_nodes(dir.path()).await;
    until("the restore is reported", async || {
        nodes[0].node.health().await.losses.iter().any(|loss| loss.cause.contains("separate backups"))
    })
    .await;
    stop_all(nodes).await;
}
