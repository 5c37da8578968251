//! Partitions that get their logs with their first records.

use std::path::Path;

use super::records::{fetch, fetching, from, look_up};
use super::transactions::Transactional;
use super::wire::{connect, hear, send};
use super::*;
use crate::cluster::ready;
use crate::running::{stop_all, until};

const MANY: u32 = 120;

fn logs_in(node: &Path) -> usize {
    node.join("topics/t-1").read_dir().map_or(0, Iterator::count)
}

async fn leader_of<'a>(nodes: &'a [Running], at: &str) -> Option<&'a Running> {
    let leader = describe(at, "t").await.partitions.first()?.leader_id.0;
    nodes.iter().find(|running| running.node.identity().id as i32 == leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn looking_makes_no_files_and_a_waiting_consumer_gets_the_first_record() {
    let (dir, running, at) = start().await;
    running.node.create_topic("t", MANY, Vec::new(), false).await.unwrap();
    assert!(
        describe(&at, "t").await.partitions.iter().all(|it| it.leader_id == 1 && it.isr_nodes.len() == 1)
    );
    assert_eq!(
        (look_up(&at, -1, 0).await.1, look_up(&at, -2, 0).await.1, look_up(&at, 5, 0).await.1),
        (0, 0, -1)
    );
    let empty = fetch(&at, "t", from(0)).await;
    assert_eq!((empty.error_code, empty.high_watermark), (0, 0));
    assert_eq!(running.node.trim("t", 0, -1).await.unwrap(), 0);
    assert!(running.node.health().await.works() && running.node.has_lost_nothing().await);
    assert_eq!(look_up(&at, -1, 0).await.2, -1, "there is no epoch to validate");
    let page = running.http("GET /v1/topics/t/records HTTP/1.0\r\n\r\n").await;
    assert!(page.contains("200 OK"), "{page}");
    assert_eq!(logs_in(dir.path()), 0);

    let (mut consumer, mut producer) = (connect(&running).await, connect(&running).await);
    send(&mut consumer, 12, &fetching("t", vec![from(0)]).with_min_bytes(1).with_max_wait_ms(300_000)).await;
    for sent in 0..30 {
        send(&mut producer, 9, &producing("t", sent % 3, batch_at(&[1]))).await;
    }
    for sent in 0..30 {
        assert_eq!(produced(hear::<ProduceRequest>(&mut producer, 9).await.unwrap()).base_offset, sent / 3);
    }
    let first =
        hear::<FetchRequest>(&mut consumer, 12).await.unwrap().responses.remove(0).partitions.remove(0);
    assert!(!first.records.unwrap().is_empty());
    assert_eq!(logs_in(dir.path()), 3);
    for offset in [7, -1] {
        assert_eq!(
            said(fetch(&at, "t", from(offset).with_partition(9)).await.error_code),
            "OffsetOutOfRange"
        );
    }
    assert_eq!(logs_in(dir.path()), 3);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_count_although_an_older_meta_log_takes_their_partition_for_dormant() {
    let ((dir, running, _), backup) = (start().await, tempfile::tempdir().unwrap());
    running.node.create_topic("t", MANY, Vec::new(), false).await.unwrap();
    running.stop().await;
    crate::golden::copy(dir.path(), backup.path());
    let running = Running::start(dir.path()).await;
    let mut producer = Transactional::new(&running, "id", 60_000).await;
    producer.write("first").await.unwrap();
    assert_eq!(producer.end(true).await, "ok");
    running.stop().await;
    crate::golden::copy(&dir.path().join("topics/t-1"), &backup.path().join("topics/t-1"));
    let running = Running::start(backup.path()).await;
    assert_eq!(look_up(&running.address(), -1, 0).await.1, 2);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_spread_to_new_nodes_and_wake_without_their_first_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut nodes = crate::cluster::start(dir.path(), 1).await;
    nodes[0].node.create_topic("t", MANY, Vec::new(), false).await.unwrap();
    for name in ["2", "3"] {
        nodes.push(Running::join(&dir.path().join(name), name, &[&nodes[0].nodes_address]).await);
    }
    ready(&nodes).await;
    until("a node may fail", async || nodes[0].node.cluster_partitions().await.may_fail == 1).await;
    assert_eq!(["1", "2", "3"].map(|name| logs_in(&dir.path().join(name))), [0; 3]);
    let first = leader_of(&nodes, &nodes[0].address()).await.unwrap().node.identity().id;
    nodes.remove(first as usize - 1).stop().await;
    until("another node takes the record", async || match leader_of(&nodes, &nodes[0].address()).await {
        Some(leader) => produce(&leader.address(), "t", batch_at(&[1])).await.error_code == 0,
        None => false,
    })
    .await;
    for running in &nodes {
        assert_ne!(look_up(&running.address(), -1, 0).await.1, 0, "no node takes it for empty");
        assert_eq!(logs_in(running.node.dir()), 1);
    }
    until("the dead node is removed", async || nodes[0].node.remove_node(&first.to_string()).await.is_ok())
        .await;
    stop_all(nodes).await;
}
