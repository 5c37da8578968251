//! proglog as the state of things: what a compaction leaves and costs, and what observers cost producers.

use std::fs;
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::api::Observers;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use proglog_kafka::client::ProducerOptions;
use proglog_wire::batch::NewRecord;
use serde_json::json;
use tokio::time::sleep;

use crate::admin::{ask, create_topic};
use crate::door::Door;
use crate::producers::{self, Client, Producer, record};
use crate::servers::{Kind, Running};
use crate::{Args, WARM_UP, disk, median, percentile};

const PRODUCERS: usize = 64;
const KEYS: u64 = 100_000;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 100;

/// Three that keep up, one that is slow, and one that fails.
const OBSERVERS: &str = r#"[observers]
traffic = { kind = "analytics", topic = "default" }
counts = { kind = "metrics", topic = "default", by = "partition" }
safe = { kind = "backup", topic = "default", dir = "DIR/backup" }
slow = { kind = "alerts", topic = "default", command = ["sleep", "1"], rules = [{ name = "all" }] }
failing = { kind = "forward", topic = "default", server = "127.0.0.1:1" }
"#;

async fn metric(door: &Door, name: &str) -> Result<f64> {
    let page = ask(door, "GET /metrics", "").await?;
    Ok(page.lines().find_map(|line| line.strip_prefix(name)).context("no such metric")?.trim().parse()?)
}

/// A topic with updates of random keys, in batches of 256 KiB.
async fn fill(door: &Door, topic: &str, updates: u64) -> Result<()> {
    create_topic(door, topic, 1).await?;
    let options = ProducerOptions { batch_bytes: 256 << 10, ..ProducerOptions::default() };
    let (mut producer, mut random) = (door.kafka().await?.producer(topic, options).await?, 1u64);
    for _ in 0..updates {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        let key = format!("{:0KEY_BYTES$}", (random >> 33) % KEYS);
        producer.send(&NewRecord { key: Some(key.as_bytes()), ..record(&[b'x'; VALUE_BYTES]) }).await?;
    }
    Ok(producer.flush().await?)
}

/// Turns compaction on, and returns when the pass has taken its first step.
async fn begin_pass(door: &Door, topic: &str) -> Result<()> {
    let before = metric(door, "proglog_compaction_read_bytes_total").await?;
    let settings = json!({"settings": {"cleanup.policy": "compact", "segment.ms": "1"}});
    ask(door, &format!("PATCH /v1/topics/{topic}"), &settings.to_string()).await?;
    while metric(door, "proglog_compaction_read_bytes_total").await? == before {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Bytes a second of reading the files of a directory past the page cache, a MiB at a time.
fn read_rate(dir: &Path) -> Result<f64> {
    let mut memory = vec![0; 2 << 20];
    let aligned = memory.as_ptr().align_offset(4096);
    let (buffer, begun, mut bytes) = (&mut memory[aligned..][..1 << 20], Instant::now(), 0);
    for entry in fs::read_dir(dir)? {
        let direct = rustix::fs::OFlags::DIRECT.bits() as i32;
        let mut file = fs::OpenOptions::new().read(true).custom_flags(direct).open(entry?.path())?;
        while file.read(buffer)? == buffer.len() {
            bytes += buffer.len();
        }
    }
    Ok(bytes as f64 / begun.elapsed().as_secs_f64())
}

pub(crate) async fn compaction(args: &Args, kind: &Kind, updates: u64) -> Result<()> {
    println!(
        "log MB  pass  reads MB/s  disk MB/s  to disk  segments to live  all files to live  producers beside a pass"
    );
    for _ in 0..args.rounds {
        let dir = tempfile::tempdir_in(&args.dir)?;
        let mut server = Running::start(kind, dir.path(), 1).await?;
        let (door, files) = (server.door(0), dir.path().join("data-0/topics/quiet-1/0"));
        fill(&door, "quiet", updates).await?;
        let (log_bytes, disk_rate) = (disk::bytes_below(&files)?, read_rate(&files.join("entries"))?);
        begin_pass(&door, "quiet").await?;
        let (begun, first_bytes) =
            (Instant::now(), metric(&door, "proglog_compaction_read_bytes_total").await?);
        while metric(&door, "proglog_compaction_passes_total").await? == 0.0 {
            sleep(Duration::from_millis(20)).await;
        }
        let seconds = begun.elapsed().as_secs_f64();
        let rate = (metric(&door, "proglog_compaction_read_bytes_total").await? - first_bytes) / seconds;
        // The small segments that are left are merged by the next pass, and files go in the background.
        sleep(Duration::from_secs(3)).await;
        let topic: crate::api::TopicInfo =
            serde_json::from_str(&ask(&door, "GET /v1/topics/quiet", "").await?)?;
        let live = KEYS as f64 * (KEY_BYTES + VALUE_BYTES) as f64;
        let sizes =
            [topic.partitions[0].stored_bytes, disk::bytes_below(&files)?].map(|bytes| bytes as f64 / live);

        fill(&door, "busy", updates).await?;
        let (clients, time) =
            (server.clients(args.connections).await?, Duration::from_secs_f64(args.seconds));
        producers::run(&clients, PRODUCERS, 256, WARM_UP).await?;
        let alone = producers::run(&clients, PRODUCERS, 256, time).await?.len();
        let passes = metric(&door, "proglog_compaction_passes_total").await?;
        begin_pass(&door, "busy").await?;
        let beside = producers::run(&clients, PRODUCERS, 256, time).await?.len();
        ensure!(metric(&door, "proglog_compaction_passes_total").await? == passes, "the pass was too short");
        println!(
            "{:>6}  {seconds:>3.1} s  {:>9.0}  {:>9.0}  {:>6.2}x  {:>15.2}x  {:>16.2}x  {:>22.2}x",
            log_bytes / 1_000_000,
            rate / 1e6,
            disk_rate / 1e6,
            rate / disk_rate,
            sizes[0],
            sizes[1],
            beside as f64 / alone as f64
        );
        drop(clients);
        server.stop().await?;
    }
    Ok(())
}

/// Appends at a rate, as far as the server allows. Returns how long each record took in microseconds.
async fn paced(clients: &[Client], size: usize, rate: f64, time: Duration) -> Result<Vec<u32>> {
    let (end, value) = (Instant::now() + time, &Bytes::from(vec![b'x'; size]));
    let each = (0..PRODUCERS).map(async |number| {
        let (mut producer, mut times) =
            (Producer::new(&clients[number % clients.len()], number).await?, Vec::new());
        let mut turns = tokio::time::interval(Duration::from_secs_f64(PRODUCERS as f64 / rate));
        while Instant::now() < end {
            turns.tick().await;
            let begun = Instant::now();
            producer.append(value.clone()).await?;
            times.push(begun.elapsed().as_micros() as u32);
        }
        anyhow::Ok(times)
    });
    Ok(try_join_all(each).await?.concat())
}

pub(crate) async fn observers(args: &Args, kind: &Kind) -> Result<()> {
    println!(
        "bytes  highest records/s  with observers  at half of it  p99 without  p99 with  lag of those that keep up"
    );
    let time = Duration::from_secs_f64(args.seconds);
    for &size in &args.sizes {
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            let (mut both, mut half) = ([[0.0; 4]; 2], None);
            for (config, figures) in ["", OBSERVERS].into_iter().zip(&mut both) {
                let dir = tempfile::tempdir_in(&args.dir)?;
                let file = dir.path().join("config.toml");
                fs::write(&file, config.replace("DIR", &dir.path().display().to_string()))?;
                let flags = ["--config-file", file.to_str().context("no text")?];
                let mut server = Running::start_with(kind, dir.path(), 1, &flags).await?;
                let clients = server.clients(args.connections).await?;
                producers::run(&clients, PRODUCERS, size, WARM_UP).await?;
                let highest =
                    producers::run(&clients, PRODUCERS, size, time).await?.len() as f64 / args.seconds;
                let mut times = paced(&clients, size, *half.get_or_insert(highest / 2.0), time).await?;
                let Observers { observers } =
                    serde_json::from_str(&ask(&server.door(0), "GET /v1/observers", "").await?)?;
                let good = observers
                    .iter()
                    .filter(|observer| !["slow", "failing"].contains(&observer.name.as_str()));
                let lag = good.filter_map(|observer| observer.lag).max().unwrap_or(0) as f64;
                let rate = times.len() as f64 / args.seconds;
                *figures = [highest, rate, percentile(&mut times, 0.99), lag / rate];
                drop(clients);
                server.stop().await?;
            }
            rounds.push(both);
        }
        let of = |figure: fn(&[[f64; 4]; 2]) -> f64| median(rounds.iter().map(figure));
        println!(
            "{size:>5}  {:>17.0}  {:>13.2}x  {:>12.2}x  {:>8.0} us  {:>5.0} us  {:>23.1} s",
            of(|both| both[0][0]),
            of(|both| both[1][0] / both[0][0]),
            of(|both| both[1][1] / both[0][1]),
            of(|both| both[0][2]),
            of(|both| both[1][2]),
            of(|both| both[1][3]),
        );
    }
    Ok(())
}
