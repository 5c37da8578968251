//! proglog with old records in a bucket: what uploads cost producers, how fast and how cheaply they are read, and how soon a new node is in step.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::api::TopicInfo;
use anyhow::{Result, ensure};
use proglog_kafka::client::{Client, ProducerOptions, Start};
use serde_json::json;

use crate::admin::{ask, is_whole, retry, wait_for_all};
use crate::bucket::Bucket;
use crate::door::Door;
use crate::producers::{self, record};
use crate::servers::{Kind, Running};
use crate::{Args, WARM_UP, median};

const PRODUCERS: usize = 64;
/// The topic of `log.v1`.
const TOPIC: &str = "default";
const RECORD_BYTES: usize = 4096;
/// So many records at the beginning of the topic are in small batches: 300 MB.
const SMALL_RECORDS: i64 = 75_000;
/// What two readers read one after the other. The cache of the node has room for it.
const TWICE_BYTES: usize = 100_000_000;

async fn set(door: &Door, settings: serde_json::Value) -> Result<()> {
    ask(door, &format!("PATCH /v1/topics/{TOPIC}"), &json!({ "settings": settings }).to_string())
        .await
        .map(drop)
}

/// The first offset on the disk, the offset after those in the store, and the one after all.
async fn offsets(door: &Door) -> Result<(i64, i64, i64)> {
    let topic: TopicInfo = serde_json::from_str(&ask(door, &format!("GET /v1/topics/{TOPIC}"), "").await?)?;
    Ok((
        topic.partitions[0].local_start_offset,
        topic.partitions[0].tiered_offset,
        topic.partitions[0].next_offset,
    ))
}

async fn start(kind: &Kind, dir: &Path, nodes: usize, bucket: &Bucket) -> Result<Running> {
    Running::start_with(kind, dir, nodes, &["--store", &bucket.url]).await
}

/// Records a second with and without uploads, by turns.
pub(crate) async fn produce(args: &Args, kind: &Kind) -> Result<()> {
    println!("bytes  records/s off        on  on to off  uploaded when they stop");
    for &size in &args.sizes {
        let mut rounds = Vec::new();
        for round in 0..args.rounds {
            let mut both = [(0.0, 0.0); 2];
            for is_on in [round % 2 == 0, round % 2 == 1] {
                let dir = tempfile::tempdir_in(&args.dir)?;
                let mut server =
                    start(kind, dir.path(), args.nodes, &*Bucket::start(dir.path(), true)?).await?;
                let door = server.door(server.leader);
                // Small files and a short delay, so that uploads go on all through a short run instead of waiting for its end.
                let settings = json!({
                    "remote.storage.enable": is_on.to_string(),
                    "remote.storage.delay.ms": "1000",
                    "segment.bytes": "16777216",
                });
                set(&door, settings).await?;
                let clients = server.clients(args.connections).await?;
                producers::run(&clients, PRODUCERS, size, WARM_UP * 2).await?;
                let records =
                    producers::run(&clients, PRODUCERS, size, Duration::from_secs_f64(args.seconds))
                        .await?
                        .len();
                let (_, tiered, next) = offsets(&door).await?;
                ensure!(tiered > 0 || !is_on, "nothing was uploaded while the producers ran");
                both[usize::from(is_on)] = (records as f64 / args.seconds, tiered as f64 / next as f64);
                drop(clients);
                server.stop().await?;
            }
            rounds.push(both);
        }
        let of = |figure: fn(&[(f64, f64); 2]) -> f64| median(rounds.iter().map(figure));
        let ratios: Vec<String> = rounds.iter().map(|both| format!("{:.2}", both[1].0 / both[0].0)).collect();
        println!(
            "{size:>5}  {:>13.0}  {:>8.0}  {:>8.2}x  {:>3.0} %   (rounds: {})",
            of(|both| both[0].0),
            of(|both| both[1].0),
            of(|both| both[1].0 / both[0].0),
            of(|both| both[1].1) * 100.0,
            ratios.join(" ")
        );
    }
    Ok(())
}

/// Reads the batches of some offsets, and returns MB a second. Their checksums are compared.
async fn consume(client: &Client, offsets: std::ops::Range<i64>) -> Result<f64> {
    let mut consumer = client.consumer(TOPIC, Start::Offset(offsets.start)).await?;
    let (begun, mut bytes) = (Instant::now(), 0);
    while consumer.positions()[&0] < offsets.end {
        consumer.fetch().await?.each_header(|header| bytes += header.batch_bytes)?;
    }
    Ok(bytes as f64 / 1e6 / begun.elapsed().as_secs_f64())
}

/// Empties the cache of the node. It knows the version when this returns.
async fn restart(server: &mut Running) -> Result<Client> {
    server.end_node(0, "TERM").await?;
    server.start_node(0)?;
    retry(async || offsets(&server.door(0)).await).await?;
    tokio::time::sleep(Duration::from_secs(4)).await;
    server.door(0).kafka().await
}

/// A topic with many partitions, all in the bucket, is read by one consumer.
pub(crate) async fn read_many(args: &Args, kind: &Kind, partitions: i32) -> Result<()> {
    const RECORDS: i64 = 250_000;
    let dir = tempfile::tempdir_in(&args.dir)?;
    let bucket = Bucket::start(dir.path(), false)?;
    let mut server = start(kind, dir.path(), 1, &bucket).await?;
    let door = server.door(0);
    let settings = json!({"remote.storage.enable": "true", "remote.storage.delay.ms": "10000", "local.retention.bytes": "0"});
    let topic = json!({"name": "many", "partitions": partitions, "settings": settings});
    ask(&door, "POST /v1/topics", &topic.to_string()).await?;
    let mut producer = door.kafka().await?.producer("many", ProducerOptions::default()).await?;
    for _ in 0..RECORDS {
        producer.send(&record(&[b'x'; RECORD_BYTES])).await?;
    }
    producer.flush().await?;
    retry(async || {
        let topic: TopicInfo = serde_json::from_str(&ask(&door, "GET /v1/topics/many", "").await?)?;
        ensure!(
            topic.partitions.iter().all(|one| one.local_start_offset == one.next_offset),
            "records have not moved"
        );
        Ok(())
    })
    .await?;
    bucket.sync()?;
    for _ in 0..args.rounds {
        let mut consumer = restart(&mut server).await?.consumer("many", Start::Offset(0)).await?;
        bucket.take_counts();
        let (begun, mut bytes) = (Instant::now(), 0);
        while consumer.positions().values().sum::<i64>() < RECORDS {
            consumer.fetch().await?.each_header(|header| bytes += header.batch_bytes)?;
        }
        let (rate, (requests, fetched)) =
            (bytes as f64 / 1e6 / begun.elapsed().as_secs_f64(), bucket.take_counts());
        let fetched = fetched as f64 / bytes as f64;
        println!(
            "{partitions} partitions, cold: {rate:.0} MB/s, {requests} requests, {fetched:.2} bytes fetched for each one read"
        );
    }
    server.stop().await
}

/// A topic with 100 MB on the disk and the rest in the bucket is read, and gets a new replica.
pub(crate) async fn read(args: &Args, kind: &Kind, gigabytes: f64) -> Result<()> {
    let dir = tempfile::tempdir_in(&args.dir)?;
    ensure!(gigabytes >= 1.0, "the topic needs at least 1 GB");
    let bucket = Bucket::start(dir.path(), false)?;
    let mut server = start(kind, dir.path(), 1, &bucket).await?;
    let door = server.door(0);
    let settings = json!({"remote.storage.enable": "true", "remote.storage.delay.ms": "10000", "local.retention.bytes": "100000000"});
    set(&door, settings).await?;
    let (begun, records) = (Instant::now(), (gigabytes * 1e9) as i64 / RECORD_BYTES as i64);
    // The first ones are in batches as Java's producer makes them. Large ones are written faster.
    for (count, batch_bytes) in [(SMALL_RECORDS, 16 << 10), (records - SMALL_RECORDS, 1 << 20)] {
        let options = ProducerOptions { batch_bytes, ..ProducerOptions::default() };
        let mut producer = door.kafka().await?.producer(TOPIC, options).await?;
        for _ in 0..count {
            producer.send(&record(&[b'x'; RECORD_BYTES])).await?;
        }
        producer.flush().await?;
    }
    let written = begun.elapsed();
    let local_start = retry(async || {
        let (local_start, tiered, next) = offsets(&door).await?;
        ensure!(
            tiered == next && (next - local_start) * (RECORD_BYTES as i64) < 180_000_000,
            "records have not moved"
        );
        Ok(local_start)
    });
    let local_start = local_start.await?;
    let local_mb = (records - local_start) * RECORD_BYTES as i64 / 1_000_000;
    println!(
        "{gigabytes} GB written in {written:.1?}, in the bucket after {:.1?}; {local_mb} MB on the disk",
        begun.elapsed()
    );
    println!("memory of the node: {} MB", server.memory()? / 1_000_000);
    bucket.sync()?;

    let client = restart(&mut server).await?;
    let mut consumer = client.consumer(TOPIC, Start::Offset(SMALL_RECORDS * 9 / 10)).await?;
    bucket.take_counts();
    let begun = Instant::now();
    consumer.fetch().await?;
    let (took, (requests, bytes)) = (begun.elapsed(), bucket.take_counts());
    println!("one old record: {took:.0?}, {requests} requests, {} KiB", bytes >> 10);
    drop(consumer);

    for reader in ["first", "second"] {
        let rate = consume(&client, 0..(TWICE_BYTES / RECORD_BYTES) as i64).await?;
        // What was fetched ahead arrives.
        tokio::time::sleep(Duration::from_secs(1)).await;
        println!(
            "the {reader} reader of the same 100 MB: {rate:.0} MB/s, {} requests",
            bucket.take_counts().0
        );
    }

    let (mut cold, mut local) = (Vec::new(), Vec::new());
    for _ in 0..args.rounds {
        let client = restart(&mut server).await?;
        cold.push(consume(&client, 0..local_start.min(2_000_000_000 / RECORD_BYTES as i64)).await?);
        local.push(consume(&client, local_start..records).await?);
    }
    println!(
        "cold, in order: {:.0} MB/s {cold:.0?}; from the disk: {:.0} MB/s",
        median(cold.iter().copied()),
        median(local.into_iter())
    );
    println!("memory of the node: {} MB", server.memory()? / 1_000_000);

    let begun = Instant::now();
    server.add_node(dir.path(), &["--store", &bucket.url])?;
    wait_for_all(&door, |partition| partition.replicas.len() == 2 && is_whole(partition)).await?;
    println!("a new replica is in step {:.2?} after its start", begun.elapsed());
    server.stop().await
}
