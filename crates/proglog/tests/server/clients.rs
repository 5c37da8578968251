//! What is produced is consumed, by every way to name a place, and is still there after a restart.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use proglog::batch::{Compression, NewRecord, RecordHeader};
use proglog::client::{Client, ClientError, Consumer, Fetched, FetchedRecord, Place, ProducerOptions, Start};
use proglog::doors::ServerOptions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::running::{PATIENCE, Running, record_of};

/// All records up to the present end.
pub(crate) async fn read_all(consumer: &mut Consumer) -> Vec<FetchedRecord> {
    let ends = consumer.ends().await.unwrap();
    let mut records = Vec::new();
    while consumer.positions().iter().any(|(partition, next)| next < &ends[partition]) {
        records.extend(consumer.fetch().await.unwrap().records().unwrap());
    }
    records
}

pub(crate) fn value(text: &str) -> NewRecord<'_> {
    record_of(text.as_bytes())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_come_back_whole_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let client = running.client().await;
    let headers =
        [RecordHeader { key: b"kind", value: Some(b"1") }, RecordHeader { key: b"none", value: None }];
    for (at, compression) in (0..).zip(Compression::ALL) {
        let options = ProducerOptions { compression, ..ProducerOptions::default() };
        let mut producer = client.producer("orders", options).await.unwrap();
        let record =
            NewRecord { timestamp: 1000 + at, key: Some(b"user7"), value: Some(b"paid"), headers: &headers };
        assert_eq!(producer.append(&record).await.unwrap(), Place { partition: 0, offset: at });
    }
    let mut producer = client.producer("orders", ProducerOptions::default()).await.unwrap();
    // A value that is empty, none at all, and one that is larger than a usual batch.
    let large = "x".repeat(3 << 20);
    producer.append(&value("")).await.unwrap();
    producer.append(&NewRecord { timestamp: 1000, ..NewRecord::default() }).await.unwrap();
    producer.append(&value(&large)).await.unwrap();

    let check = async |running: &Running| {
        let client = running.client().await;
        let records = read_all(&mut client.consumer("orders", Start::Beginning).await.unwrap()).await;
        assert!(records.iter().map(|record| record.offset).eq(0..8));
        for (at, record) in (0..5).zip(&records) {
            assert_eq!((record.timestamp, record.key.as_deref()), (1000 + at, Some(&b"user7"[..])));
            assert_eq!(record.value.as_deref(), Some(&b"paid"[..]));
            assert_eq!(
                record.headers,
                [("kind".to_string(), Some(b"1".to_vec())), ("none".to_string(), None)]
            );
        }
        assert_eq!((records[5].value.as_deref(), &records[6].value), (Some(&b""[..]), &None));
        assert_eq!(records[7].value.as_deref(), Some(large.as_bytes()));
    };
    check(&running).await;
    running.stop().await;
    let running = Running::start(dir.path()).await;
    check(&running).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_begins_where_it_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let client = running.client().await;
    let mut producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    for at in 0..50 {
        // Some of them share a batch.
        producer
            .send(&NewRecord { timestamp: 1000 + 10 * at, value: Some(b"v"), ..NewRecord::default() })
            .await
            .unwrap();
        if at % 7 == 0 {
            producer.flush().await.unwrap();
        }
    }
    producer.flush().await.unwrap();
    for (start, first) in [
        (Start::Beginning, Some(0)),
        (Start::Offset(33), Some(33)),
        (Start::Last(5), Some(45)),
        (Start::Last(500), Some(0)),
        (Start::Time(0), Some(0)),
        (Start::Time(1101), Some(11)),
        (Start::Time(1490), Some(49)),
        (Start::Time(1491), None),
        (Start::End, None),
    ] {
        let mut consumer = client.consumer("t", start).await.unwrap();
        let records = read_all(&mut consumer).await;
        assert_eq!(records.first().map(|record| record.offset), first, "{start:?}");
        assert_eq!(consumer.positions()[&0], 50, "{start:?}");
    }
    let mut consumer = client.consumer("t", Start::Offset(51)).await.unwrap();
    assert_eq!(consumer.positions()[&0], 50);
    consumer.seek(0, 51);
    assert_eq!(read_all(&mut consumer).await.len(), 0);
    consumer.fetch().await.unwrap();
    assert_eq!(read_all(&mut consumer).await.first().map(|record| record.offset), Some(0));
    let error = client.consumer("nowhere", Start::End).await.map(drop).unwrap_err();
    assert!(error.is_not_found(), "{error}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_stay_together_and_a_waiting_consumer_hears_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("wide", 5, Vec::new(), false).await.unwrap();
    let client = running.client().await;
    let mut consumer = client.consumer("wide", Start::End).await.unwrap();
    let waiting = tokio::spawn(async move {
        let mut records = Vec::new();
        while records.len() < 200 {
            records.extend(consumer.fetch().await.unwrap().records().unwrap());
        }
        records
    });
    let mut producer = client.producer("wide", ProducerOptions::default()).await.unwrap();
    for at in 0..200 {
        let key = format!("key {}", at % 10);
        let value = at.to_string();
        let record = NewRecord {
            timestamp: 1000,
            key: Some(key.as_bytes()),
            value: Some(value.as_bytes()),
            headers: &[],
        };
        producer.send(&record).await.unwrap();
    }
    producer.flush().await.unwrap();
    let records = waiting.await.unwrap();
    for key in 0..10 {
        let of_key =
            records.iter().filter(|record| record.key.as_deref() == Some(format!("key {key}").as_bytes()));
        let (partitions, values): (Vec<_>, Vec<_>) = of_key
            .map(|record| (record.partition, String::from_utf8_lossy(record.value.as_deref().unwrap())))
            .unzip();
        assert!(partitions.windows(2).all(|pair| pair[0] == pair[1]), "{partitions:?}");
        assert!(values.into_iter().eq((0..20).map(|at| (10 * at + key).to_string())));
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_go_on_after_records_that_were_deleted_before_they_came_to_them() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let client = running.client().await;
    let mut producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    for _ in 0..10 {
        producer.append(&value("v")).await.unwrap();
    }
    let mut consumer = client.consumer("t", Start::Beginning).await.unwrap();
    running.node.trim("t", 0, 7).await.unwrap();
    let records = read_all(&mut consumer).await;
    assert!(records.iter().map(|record| record.offset).eq(7..10), "{records:?}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn partitions_that_are_added_are_written_and_read() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    running.node.create_topic("t", 1, Vec::new(), false).await.unwrap();
    let client = running.client().await;
    let mut producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let mut alone = client.consumer("t", Start::Beginning).await.unwrap();
    let mut member = client.group_consumer("t", "g", Start::Beginning).await.unwrap();
    member.fetch().await.unwrap();
    running.node.add_partitions("t", 3, false).await.unwrap();
    let (large, begun) = ("x".repeat(400_000), Instant::now());
    let (mut seen_alone, mut seen_in_group) = (false, false);
    let has_new = |fetched: Fetched| fetched.records().unwrap().iter().any(|record| record.partition == 2);
    while !(seen_alone && seen_in_group) {
        assert!(begun.elapsed() < PATIENCE, "read alone: {seen_alone}, in a group: {seen_in_group}");
        // Records without a key take turns, a batch to each partition.
        for _ in 0..10 {
            producer.send(&value(&large)).await.unwrap();
        }
        producer.flush().await.unwrap();
        seen_alone |= has_new(alone.fetch().await.unwrap());
        seen_in_group |= has_new(member.fetch().await.unwrap());
    }
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_records_fit_though_the_topic_takes_only_small_batches() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let setting = vec![("max.message.bytes".to_string(), "2000".to_string())];
    running.node.create_topic("small", 1, setting, false).await.unwrap();
    let mut producer = running.client().await.producer("small", ProducerOptions::default()).await.unwrap();
    for _ in 0..1000 {
        producer.send(&value("a short line")).await.unwrap();
    }
    producer.flush().await.unwrap();
    assert_eq!(producer.records(), 1000);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_topic_does_not_allow_is_refused_and_named() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let setting = |name: &str, value: &str| vec![(name.to_string(), value.to_string())];
    running.node.create_topic("small", 1, setting("max.message.bytes", "1024"), false).await.unwrap();
    running
        .node
        .create_topic("stamped", 1, setting("message.timestamp.type", "LogAppendTime"), false)
        .await
        .unwrap();
    let client = running.client().await;
    let refused = |error: ClientError, name: &str| assert!(error.to_string().contains(name), "{error}");

    let mut producer = client.producer("small", ProducerOptions::default()).await.unwrap();
    refused(producer.append(&value(&"x".repeat(2000))).await.unwrap_err(), "max.message.bytes");
    let mut producer = client.producer("small", ProducerOptions::default()).await.unwrap();
    let of_the_future = NewRecord { timestamp: running.node.now_ms() + 7_200_000, ..value("v") };
    refused(producer.append(&of_the_future).await.unwrap_err(), "ahead of the server");

    let mut producer = client.producer("stamped", ProducerOptions::default()).await.unwrap();
    let before = running.node.now_ms();
    producer.append(&of_the_future).await.unwrap();
    let records = read_all(&mut client.consumer("stamped", Start::Beginning).await.unwrap()).await;
    assert!((before..=running.node.now_ms()).contains(&records[0].timestamp), "{records:?}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_made_anew_is_read_from_its_beginning() {
    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path()).await;
    let client = running.client().await;
    let produce = async |count: usize| {
        let mut producer = client.producer("orders", ProducerOptions::default()).await.unwrap();
        for _ in 0..count {
            producer.append(&value("v")).await.unwrap();
        }
    };
    produce(10).await;
    let mut consumer = client.consumer("orders", Start::Beginning).await.unwrap();
    assert_eq!(read_all(&mut consumer).await.len(), 10);
    running.node.delete_topic("orders").await.unwrap();
    produce(3).await;
    let mut offsets = Vec::new();
    let read = async {
        while offsets.len() < 3 {
            match consumer.fetch().await {
                Ok(fetched) => offsets.extend(fetched.records().unwrap().iter().map(|record| record.offset)),
                Err(error) => assert!(error.is_not_found(), "{error}"),
            }
        }
    };
    timeout(PATIENCE, read).await.expect("the new records come");
    assert_eq!(offsets, [0, 1, 2]);
    running.stop().await;
}

/// Passes bytes on between clients and a server. If it `breaks`, it ends the connection that gets the next records, and takes no other
/// until it does not.
async fn pass_on(listener: TcpListener, server: SocketAddr, breaks: Arc<AtomicBool>) {
    let is_broken = Arc::new(AtomicBool::new(false));
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        while is_broken.load(Ordering::Relaxed) && breaks.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let (breaks, is_broken) = (Arc::clone(&breaks), Arc::clone(&is_broken));
        let mut server = TcpStream::connect(server).await.unwrap();
        tokio::spawn(async move {
            let (mut asked, mut answered) = ([0; 4096], [0; 64 << 10]);
            loop {
                tokio::select! {
                    Ok(count @ 1..) = client.read(&mut asked) => server.write_all(&asked[..count]).await.unwrap(),
                    Ok(count @ 1..) = server.read(&mut answered) => {
                        client.write_all(&answered[..count]).await.unwrap();
                        if count > 1000 && breaks.load(Ordering::Relaxed) {
                            return is_broken.store(true, Ordering::Relaxed);
                        }
                    }
                    else => return,
                }
            }
        });
    }
}

#[tokio::test]
async fn a_caller_that_gives_up_misses_no_records() {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let options = ServerOptions {
        advertised: Some((address.ip().to_string(), address.port())),
        ..ServerOptions::default()
    };
    let running = Running::start_with(dir.path(), options).await;
    let breaks = Arc::new(AtomicBool::new(false));
    let passing = tokio::spawn(pass_on(listener, running.server.address(), Arc::clone(&breaks)));
    let client = Client::connect(&address.to_string()).await.unwrap();
    let mut producer = client.producer("orders", ProducerOptions::default()).await.unwrap();
    for _ in 0..3 {
        producer.append(&value(&"v".repeat(2000))).await.unwrap();
    }
    let mut consumer = client.consumer("orders", Start::Beginning).await.unwrap();
    breaks.store(true, Ordering::Relaxed);
    let mut offsets = Vec::new();
    let read = async {
        while offsets.len() < 3 {
            match timeout(Duration::from_millis(300), consumer.fetch()).await {
                Ok(fetched) => {
                    offsets.extend(fetched.unwrap().records().unwrap().iter().map(|record| record.offset));
                }
                Err(_gave_up) => breaks.store(false, Ordering::Relaxed),
            }
        }
    };
    timeout(PATIENCE, read).await.expect("all records come");
    assert_eq!(offsets, [0, 1, 2]);
    passing.abort();
    drop((client, producer, consumer));
    running.stop().await;
}
