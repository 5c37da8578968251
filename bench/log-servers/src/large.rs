//! Three nodes of proglog with a large log, and with many partitions.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use proglog_kafka::client::{Producer, ProducerOptions};
use proglog_wire::batch::NewRecord;

use crate::admin::{ask, create_topic, has_leader, is_whole, retry, wait_for_all};
use crate::disk;
use crate::door::Door;
use crate::producers::{NAME, record};
use crate::servers::{Kind, Running};

/// Nodes are watched at rest for this long.
const REST: Duration = Duration::from_secs(10);

/// A follower is away while the log is written. It catches up, and is restarted.
pub(crate) async fn catch_up(kind: &Kind, dir: &Path, gigabytes: f64) -> Result<()> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut server = Running::start(kind, dir.path(), 3).await?;
    let (door, follower) = (server.door(server.leader), server.follower());
    let rate = |begun: Instant| gigabytes * 1000.0 / begun.elapsed().as_secs_f64();
    wait_for_all(&door, is_whole).await?;
    server.end_node(follower, "KILL").await?;

    let client = door.kafka().await?;
    let mut producer = client.producer("default", ProducerOptions::default()).await?;
    let (begun, value) = (Instant::now(), [b'x'; 4096]);
    for _ in 0..(gigabytes * 1e9) as usize / value.len() {
        producer.send(&record(&value)).await?;
    }
    producer.flush().await?;
    println!("{gigabytes} GB written to two nodes: {:.0} MB/s", rate(begun));

    let begun = Instant::now();
    server.start_node(follower)?;
    wait_for_all(&door, is_whole).await?;
    println!("the third has caught up: {:.0} MB/s", rate(begun));
    println!("memory of all nodes: {} MB", server.memory()? / 1_000_000);

    for signal in ["KILL", "TERM"] {
        server.end_node(follower, signal).await?;
        // With this record, it shows that it takes part again.
        producer.append(&record(&value)).await?;
        let begun = Instant::now();
        server.start_node(follower)?;
        retry(async || ask(&server.door(follower), "GET /readyz", "").await).await?;
        let ready = begun.elapsed();
        wait_for_all(&door, is_whole).await?;
        println!(
            "restart after SIG{signal}: ready after {ready:.0?}, has all records after {:.2?}",
            begun.elapsed()
        );
    }
    server.stop().await?;
    println!("stored per payload: {:.2}", disk::bytes_below(dir.path())? as f64 / (gigabytes * 1e9));
    Ok(())
}

/// One topic with many partitions.
pub(crate) async fn partitions(kind: &Kind, dir: &Path, count: u32) -> Result<()> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut server = Running::start(kind, dir.path(), 3).await?;
    let door = server.door(0);

    let terms = wait_for_all(&door, is_whole).await?;
    let begun = Instant::now();
    create_topic(&door, NAME, count).await?;
    elected("made", &door, begun, terms).await?;
    let terms = rest(&server).await?;

    let begun = Instant::now();
    server.end_node(2, "KILL").await?;
    let terms = elected("a node killed", &door, begun, terms).await?;

    server.stop().await?;
    let begun = Instant::now();
    (0..3).try_for_each(|node| server.start_node(node))?;
    // Before that, it may not know of the topic.
    retry(async || ask(&door, "GET /readyz", "").await).await?;
    elected("all nodes started", &door, begun, terms).await?;
    rest(&server).await?;

    let client = door.kafka().await?;
    let mut producer = client.producer(NAME, ProducerOptions::default()).await?;
    for turn in ["first", "more"] {
        let begun = Instant::now();
        write_to_all(&mut producer, count).await?;
        println!("{turn} records for all partitions: acknowledged after {:.2?}", begun.elapsed());
    }
    rest(&server).await?;
    println!("on the disks of all nodes: {} MB", disk::bytes_below(dir.path())? / 1_000_000);

    let begun = Instant::now();
    server.end_node(1, "KILL").await?;
    write_to_all(&mut producer, count).await?;
    println!("a node killed: records for all partitions acknowledged after {:.2?}", begun.elapsed());
    server.stop().await
}

/// Waits until all partitions have leaders, and returns the sum of their terms.
async fn elected(what: &str, door: &Door, begun: Instant, terms_before: u64) -> Result<u64> {
    let terms = wait_for_all(door, has_leader).await?;
    println!("{what}: all have leaders after {:.2?} and {} elections", begun.elapsed(), terms - terms_before);
    Ok(terms)
}

/// Watches nodes that have no clients, and returns the sum of all terms.
async fn rest(server: &Running) -> Result<u64> {
    let terms_before = wait_for_all(&server.door(server.leader), is_whole).await?;
    let before = server.processor_seconds()?;
    tokio::time::sleep(REST).await;
    let taken = server.processor_seconds()?.into_iter().zip(before);
    let cores: Vec<f64> = taken.map(|(now, before)| (now - before) / REST.as_secs_f64()).collect();
    let terms = wait_for_all(&server.door(server.leader), has_leader).await?;
    let (memory, elections) = (server.memory()? / 1_000_000, terms - terms_before);
    println!("  {REST:?} at rest: {cores:.2?} cores, {memory} MB together, {elections} elections");
    Ok(terms)
}

/// Writes so many keys that hardly a partition is left out.
async fn write_to_all(producer: &mut Producer, partitions: u32) -> Result<()> {
    for key in 0..partitions * 16 {
        producer.send(&NewRecord { key: Some(&key.to_le_bytes()), ..record(b"x") }).await?;
    }
    Ok(producer.flush().await?)
}
