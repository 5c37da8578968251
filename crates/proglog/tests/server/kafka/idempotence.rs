//! No batch of an idempotent producer overtakes an earlier one.

use proglog::client::Start;
use proglog::observers::{Forward, LogEventPublisher, ObserverOptions};

use super::transactions::Transactional;
use super::*;
use crate::running::until;

const RETRY: &str = "NotLeaderOrFollower";

fn numbered(base_sequence: i32) -> Vec<u8> {
    batch_of(Compression::None, Producer { id: 1, epoch: 0, base_sequence }, &[(None, 1)])
}

/// The offset, or the error.
async fn send(at: &str, batch: Vec<u8>) -> String {
    let answer = produce(at, "t", batch).await;
    if answer.error_code == 0 { answer.base_offset.to_string() } else { said(answer.error_code) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_continues_in_order_in_a_recreated_topic() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    assert_eq!(send(&at, numbered(0)).await, "0");
    running.node.delete_topic("t").await.unwrap();
    create(&at, "t", "").await;
    for (sequence, expected) in [(1, RETRY), (2, RETRY), (1, "0"), (2, "1"), (0, "OutOfOrderSequenceNumber")]
    {
        assert_eq!(send(&at, numbered(sequence)).await, expected, "sequence {sequence}");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_is_refused_before_it_is_queued_is_not_overtaken() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let mut damaged = numbered(0);
    *damaged.last_mut().unwrap() ^= 1;
    for _ in 0..3 {
        assert_eq!(send(&at, damaged.clone()).await, "CorruptMessage");
        assert_eq!(send(&at, numbered(1)).await, RETRY);
    }
    assert_eq!([send(&at, numbered(0)).await, send(&at, numbered(1)).await], ["0", "1"]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_transaction_begins_with_its_first_batch() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    let mut writer = Transactional::new(&running, "writer", 600_000).await;
    for first_offset in [0, 3] {
        writer.producer.base_sequence = 1;
        for _ in 0..6 {
            writer.write("early").await.unwrap_err();
        }
        // Not even when it proves to be the oldest batch that its producer has.
        writer.producer.base_sequence = 1;
        assert_eq!(writer.write("early").await.unwrap_err(), "OutOfOrderSequenceNumber");
        writer.producer.base_sequence = 0;
        assert_eq!(writer.write("first").await, Ok(first_offset));
        assert_eq!(writer.write("second").await, Ok(first_offset + 1));
        assert_eq!(writer.end(true).await, "ok");
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_forwarder_fences_its_batches_in_flight() {
    let (_dir, running, at) = start().await;
    create(&at, "t", "").await;
    create(&at, "source", "").await;
    assert_eq!(produce(&at, "source", batch_at(&[1])).await.error_code, 0);
    let publisher = LogEventPublisher::new(running.node.clone());
    let forward = Forward { server: at.clone(), to_topic: Some("t".into()), ..Forward::default() };
    publisher.add("mirror", ObserverOptions::of("source"), move |_| forward.open()).unwrap();
    let offsets = async || publisher.describe("mirror").await.unwrap().offsets;
    until("the first copy", || async { offsets().await == [1, 0] }).await;
    let active_producer = async || {
        let topic = describe_producers_request::TopicRequest::default()
            .with_name(name("t"))
            .with_partition_indexes(vec![0]);
        let described = call(&at, 0, DescribeProducersRequest::default().with_topics(vec![topic])).await;
        let first = &described.topics[0].partitions[0].active_producers[0];
        Producer { id: first.producer_id.0, epoch: first.producer_epoch as i16, base_sequence: 1 }
    };
    let late = active_producer().await;

    publisher.replay("mirror", Start::Beginning).await.unwrap();
    assert_eq!(produce(&at, "source", batch_at(&[2])).await.error_code, 0);
    until("the second copy", || async { offsets().await == [2, 0] }).await;
    assert_eq!(send(&at, batch_of(Compression::None, late, &[(None, 1)])).await, "InvalidProducerEpoch");

    // In a topic with another id, the old producer id could be somebody else's.
    running.node.delete_topic("t").await.unwrap();
    create(&at, "t", "").await;
    publisher.replay("mirror", Start::Beginning).await.unwrap();
    assert_eq!(produce(&at, "source", batch_at(&[3])).await.error_code, 0);
    until("the third copy", || async { offsets().await == [3, 0] }).await;
    assert_ne!(active_producer().await.id, late.id);
    publisher.stop().await;
    running.stop().await;
}
