//! What clients hear while other nodes pause, die or are of an older release.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::wire::{connect, hear, send};
use super::*;
use crate::command::{Serving, proglog};
use crate::running::{stop_all, until};

/// Lets the first node lead partition 0 of `t`, with so many replicas in sync. Returns its epoch.
async fn lead(first: &Running, in_sync: usize) -> i32 {
    until("the first node leads", async || {
        let _no_leader = first.node.transfer("t", 0, "n1").await;
        let partition = describe(&first.address(), "t").await.partitions.remove(0);
        partition.leader_id == 1 && partition.isr_nodes.len() == in_sync
    })
    .await;
    describe(&first.address(), "t").await.partitions[0].leader_epoch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_wait_out_a_pause_and_keep_their_order() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    let flags = [
        "serve",
        "--rpc-port=0",
        "--bind-addr=127.0.0.1:0",
        "--start-join-addrs",
        &first.nodes_address,
        "--data-dir",
    ];
    let second = Serving::spawn(proglog(&flags).arg(dir.path().join("2")));
    second.call("cluster status --wait 60 --nodes 2", "");
    create(&first.address(), "t", "").await;
    let signal = |signal| kill_process(Pid::from_child(&second.process), signal).unwrap();
    let partition = first.node.partition("t", 0).await.unwrap();
    until("a pause without an election", async || {
        let (epoch, mut stream) = (lead(&first, 2).await, connect(&first).await);
        signal(Signal::STOP);
        until("the leader misses its follower", async || !partition.group().is_heard()).await;
        for sent in 0..40 {
            send(&mut stream, 9, &producing("t", 0, batch_at(&[1]))).await;
            sleep(Duration::from_millis(2)).await;
            if sent == 20 {
                signal(Signal::CONT);
            }
        }
        let mut offsets = Vec::new();
        for _ in 0..40 {
            offsets.push(produced(hear::<ProduceRequest>(&mut stream, 9).await.unwrap()).base_offset);
        }
        let is_whole = offsets[0] >= 0 && offsets.is_sorted();
        assert!(is_whole || lead(&first, 2).await != epoch, "{offsets:?}");
        is_whole
    })
    .await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_no_broker_and_is_in_sync_again_when_it_has_the_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = crate::cluster::start(dir.path(), 3).await;
    let (at, other) = (nodes[0].address(), nodes[1].address());
    create(&at, "t", "min.insync.replicas=3").await;
    assert!(settings(&at, 2, "default").await.contains(&"min.insync.replicas=2".to_string()));
    let write = async |first: &Running, in_sync, acks, expected: &str| {
        until(expected, async || {
            lead(first, in_sync).await;
            let answer = said(
                produced(call(&at, 9, producing("t", 0, batch_at(&[1; 100])).with_acks(acks)).await)
                    .error_code,
            );
            assert!(answer != "ok" || expected == "ok", "too few have it");
            answer == expected
        })
        .await
    };
    let entries = async |running: &Running| {
        running.node.partition("t", 0).await.unwrap().group().log().next_index().unwrap()
    };
    write(&nodes[0], 3, -1, "ok").await;
    nodes.pop().unwrap().stop().await;
    until("it leaves Metadata", async || call(&other, 12, describing("t")).await.brokers.len() == 2).await;
    write(&nodes[0], 2, -1, "NotEnoughReplicas").await;
    for _ in 0..20 {
        write(&nodes[0], 2, 1, "ok").await;
    }
    let written = entries(&nodes[0]).await;
    nodes.push(Running::join(&dir.path().join("3"), "n3", &[&nodes[0].nodes_address]).await);
    until("a follower calls it in sync", async || {
        describe(&other, "t").await.partitions[0].isr_nodes.len() == 3
    })
    .await;
    assert!(entries(&nodes[2]).await >= written);
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_settings_wait_until_all_nodes_are_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let first = Running::join(&dir.path().join("1"), "n1", &[]).await;
    let join = async |level, name| {
        Running::join_with_level(level, "127.0.0.1:0", &dir.path().join(name), name, &[&first.nodes_address])
            .await
    };
    let old = join(3, "n2").await.unwrap();
    create(&first.address(), "t", "preallocate=TRUE").await;
    let compress =
        || first.node.set_topic("t", vec![("compression.type".into(), Some("zstd".into()))], false);
    assert!(compress().await.unwrap_err().to_string().contains("upgrade all nodes first"));
    assert_eq!(first.node.meta().read(|state| state.encode()[0]), 2, "the old node reads that version");
    old.stop().await;
    let upgraded = join(4, "n2").await.unwrap();
    until("the cluster has the level", async || compress().await.is_ok()).await;
    assert!(join(3, "n3").await.err().unwrap().to_string().contains("level 4"));
    stop_all([first, upgraded]).await;
}
