//! Members of a consumer group share partitions, and others go on where one has stopped.

use std::collections::BTreeSet;
use std::time::Duration;

use proglog::batch::NewRecord;
use proglog::client::{Client, Consumer, ProducerOptions, Start};

use super::running::{Running, until};

async fn produce(client: &Client, count: usize) {
    let mut producer = client.producer("jobs", ProducerOptions::default()).await.unwrap();
    for at in 0..count {
        let key = at.to_string();
        let record =
            NewRecord { timestamp: 1000, key: Some(key.as_bytes()), value: Some(b"v"), headers: &[] };
        producer.send(&record).await.unwrap();
    }
    producer.flush().await.unwrap();
}

/// Reads until this many records have come.
async fn read(consumer: &mut Consumer, wanted: usize) -> BTreeSet<(i32, i64)> {
    let mut seen = BTreeSet::new();
    while seen.len() < wanted {
        for record in consumer.fetch().await.unwrap().records().unwrap() {
            assert!(seen.insert((record.partition, record.offset)), "{record:?} came twice");
        }
    }
    seen
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_goes_on_where_it_stopped_also_after_a_restart_of_the_server() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("jobs", 4, Vec::new(), false).await.unwrap();
    let client = running.client().await;
    produce(&client, 100).await;
    let mut consumer = client.group_consumer("jobs", "workers", Start::Beginning).await.unwrap();
    let first = read(&mut consumer, 100).await;
    consumer.close().await.unwrap();
    running.stop().await;

    let running = Running::start(dir.path()).await;
    let client = running.client().await;
    produce(&client, 30).await;
    let mut consumer = client.group_consumer("jobs", "workers", Start::Beginning).await.unwrap();
    let second = read(&mut consumer, 30).await;
    assert!(first.is_disjoint(&second));
    consumer.close().await.unwrap();
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn two_members_share_and_one_that_dies_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("jobs", 4, Vec::new(), false).await.unwrap();
    let client = running.client().await;
    let mut one = client.group_consumer("jobs", "workers", Start::Beginning).await.unwrap();
    let mut other = client.group_consumer("jobs", "workers", Start::Beginning).await.unwrap();
    let (tell, mut partitions_of_other) = tokio::sync::watch::channel(BTreeSet::new());
    let reading = tokio::spawn(async move {
        loop {
            other.fetch().await.unwrap();
            tell.send_replace(other.positions().keys().copied().collect());
        }
    });
    while one.positions().len() != 2 || partitions_of_other.borrow_and_update().len() != 2 {
        one.fetch().await.unwrap();
    }
    assert!(one.positions().keys().all(|partition| !partitions_of_other.borrow().contains(partition)));
    // It says nothing any more. After its session, the other has all partitions.
    reading.abort();
    produce(&client, 40).await;
    let seen = read(&mut one, 40).await;
    assert_eq!(seen.iter().map(|(partition, _)| *partition).collect::<BTreeSet<_>>().len(), 4);
    one.close().await.unwrap();
    until("the group is empty", async || {
        running.node.meta().read(|state| state.group("workers").unwrap().generation.members.is_empty())
    })
    .await;
    assert!(tokio::time::timeout(Duration::from_secs(20), running.stop()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_group_may_read_different_topics_and_go_on_after_deleted_records() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let client = running.client().await;
    for topic in ["jobs", "events"] {
        running.node.create_topic(topic, 2, Vec::new(), false).await.unwrap();
        let mut producer = client.producer(topic, ProducerOptions::default()).await.unwrap();
        for n in 0..20u8 {
            producer
                .append(&NewRecord { key: Some(&[n]), value: Some(b"v"), ..NewRecord::default() })
                .await
                .unwrap();
        }
    }
    let group = async |topic| client.group_consumer(topic, "mixed", Start::Beginning).await.unwrap();
    let (mut jobs, mut events) = (group("jobs").await, group("events").await);
    let (found_jobs, found_events) = tokio::join!(read(&mut jobs, 20), read(&mut events, 20));
    assert_eq!((found_jobs.len(), found_events.len()), (20, 20));
    let (left, also_left) = tokio::join!(jobs.close(), events.close());
    left.unwrap();
    also_left.unwrap();

    // Ten more that nobody has read, of which most are deleted.
    let mut producer = client.producer("jobs", ProducerOptions::default()).await.unwrap();
    let mut kept = BTreeSet::new();
    for _ in 0..10 {
        let place = producer.append(&NewRecord { value: Some(b"w"), ..NewRecord::default() }).await.unwrap();
        kept.insert((place.partition, place.offset));
    }
    let last = *kept.last().unwrap();
    kept.retain(|place| place.0 != last.0 || *place == last);
    running.node.trim("jobs", last.0, last.1).await.unwrap();
    let mut jobs = group("jobs").await;
    assert_eq!(read(&mut jobs, kept.len()).await, kept);
    jobs.close().await.unwrap();
    running.stop().await;
}
