//! The longest time without an acknowledgement when the leader is killed.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::producers::{Client, Producer};
use crate::servers::{Kind, Running};
use crate::{WARM_UP, median};

const PRODUCERS: usize = 8;
/// So many acknowledgements after the kill show that there is a new leader, and that it stays.
const RECORDS_AFTER: usize = 1000;

pub(crate) async fn run(kinds: &[Kind], dir: &Path, rounds: usize) -> Result<()> {
    println!("server    shortest gap     median    longest");
    for kind in kinds {
        let mut gaps = Vec::new();
        for _ in 0..rounds {
            gaps.push(gap(kind, dir).await?.as_secs_f64() * 1000.0);
        }
        let gaps = gaps.into_iter();
        let (least, most) = (gaps.clone().fold(f64::NAN, f64::min), gaps.clone().fold(f64::NAN, f64::max));
        println!("{:<8}  {least:>9.0} ms  {:>6.0} ms  {most:>6.0} ms", kind.name(), median(gaps));
    }
    Ok(())
}

async fn gap(kind: &Kind, dir: &Path) -> Result<Duration> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut server = Running::start(kind, dir.path(), 3).await?;
    // It passes records on to whoever leads, so no client has to look for the leader.
    let client = server.client_of(server.follower()).await?;
    let (sender, mut acknowledged) = mpsc::unbounded_channel();
    let mut producers = JoinSet::new();
    for number in 0..PRODUCERS {
        producers.spawn(produce(client.clone(), number, sender.clone()));
    }
    sleep(WARM_UP).await;
    let (before, mut last, mut gap) = (acknowledged.len(), Instant::now(), Duration::ZERO);
    server.end_node(server.leader, "KILL").await?;
    for _ in 0..before + RECORDS_AFTER {
        let next = timeout(Duration::from_secs(60), acknowledged.recv()).await;
        let at = next.ok().flatten().with_context(|| format!("{} takes no more records", kind.name()))?;
        (gap, last) = (gap.max(at.saturating_duration_since(last)), last.max(at));
    }
    producers.shutdown().await;
    for other in 1..3 {
        server.end_node((server.leader + other) % 3, "KILL").await?;
    }
    Ok(gap)
}

/// Appends for ever, and tells when each record was acknowledged.
async fn produce(client: Client, number: usize, acknowledged: mpsc::UnboundedSender<Instant>) -> Result<()> {
    // What went to the dead leader may never be answered. Each gives up at another moment, so one is always about to try.
    let patience = Duration::from_millis(100 + 13 * number as u64);
    let value = Bytes::from_static(&[b'x'; 256]);
    loop {
        if let Ok(mut producer) = Producer::new(&client, number).await {
            while let Ok(Ok(())) = timeout(patience, producer.append(value.clone())).await {
                acknowledged.send(Instant::now())?;
            }
        }
        sleep(Duration::from_millis(10)).await;
    }
}
