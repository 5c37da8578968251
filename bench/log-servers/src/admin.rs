//! proglog's HTTP interface: making topics, and waiting for their partitions.

use std::time::{Duration, Instant};

use crate::api::{ClusterPartitions, PartitionNodes};
use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::door::Door;

/// Nothing is waited for longer.
const PATIENCE: Duration = Duration::from_secs(180);

/// Tries something until it succeeds.
pub(crate) async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let end = Instant::now() + PATIENCE;
    loop {
        let begun = Instant::now();
        match attempt().await {
            Err(_) if begun < end => {}
            result => return result,
        }
        // Asking must not keep the servers from their work.
        let pause = (begun.elapsed() * 5).clamp(Duration::from_millis(10), Duration::from_millis(250));
        tokio::time::sleep(pause).await;
    }
}

/// The body of the answer to a request such as `GET /readyz`.
pub(crate) async fn ask(door: &Door, request: &str, body: &str) -> Result<String> {
    let mut stream = door.connect().await?;
    let headers =
        format!("Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    stream.flush().await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
    ensure!(head.split(' ').nth(1).is_some_and(|status| status.starts_with('2')), "{request}: {body}");
    Ok(body.to_string())
}

pub(crate) async fn create_topic(door: &Door, name: &str, partitions: u32) -> Result<()> {
    let topic = serde_json::json!({ "name": name, "partitions": partitions });
    ask(door, "POST /v1/topics", &topic.to_string()).await.map(drop)
}

pub(crate) fn has_leader(partition: &PartitionNodes) -> bool {
    partition.leader.is_some()
}

/// Whether all its nodes vote, and have everything.
pub(crate) fn is_whole(partition: &PartitionNodes) -> bool {
    partition
        .replicas
        .iter()
        .all(|replica| matches!(&*replica.role, "leader" | "voter") && replica.lag == Some(0))
}

/// Waits until something is true of all partitions and the meta log. Returns the sum of their terms: each election adds one.
pub(crate) async fn wait_for_all(door: &Door, is_done: fn(&PartitionNodes) -> bool) -> Result<u64> {
    retry(async || {
        let all: ClusterPartitions =
            serde_json::from_str(&ask(door, "GET /v1/cluster/partitions", "").await?)?;
        match all.partitions.iter().find(|partition| !is_done(partition)) {
            Some(partition) => bail!("waited in vain for {partition:?}"),
            None => Ok(all.partitions.iter().map(|partition| partition.term).sum()),
        }
    })
    .await
}
