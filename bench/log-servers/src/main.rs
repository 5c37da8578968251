//! What log servers take from many producers, and what that costs: proglog, NATS JetStream and etcd, on one node or several.
//!
//! `cargo run --release --features nats -- --lsfs PATH --nats PATH --etcd PATH --nodes 3`. Each producer has one record on its way, and sends the next one when the
//! last is durable. All servers use the same disk, one after the other in each round, and sync each record before they answer.
//! Beside them stands the disk: one thread that writes and syncs a record of each producer at once, again and again. Figures are medians of the rounds.

#![forbid(unsafe_code)]

mod admin;
mod api;
mod bucket;
mod console;
mod disk;
mod door;
mod failover;
mod gathered;
mod hostile;
mod large;
mod producers;
mod reading;
mod secure;
mod servers;
mod state;
mod tiered;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};

use servers::{Kind, Running};

/// What is written before the measurement.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Debug, Parser)]
struct Args {
    #[command(subcommand)]
    case: Option<Case>,
    /// The program lsfs
    #[arg(long, env = "LSFS")]
    lsfs: PathBuf,
    /// The program nats-server, 2.14 or later
    #[arg(long)]
    nats: Option<PathBuf>,
    /// The program etcd
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// The directory on the disk that is measured
    #[arg(long, default_value = ".")]
    dir: PathBuf,
    /// How long each case takes, in seconds
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// How often all of it is done
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Connections that the producers share
    #[arg(long, default_value_t = 1)]
    connections: usize,
    /// Nodes of each server. All of them have all records
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Spread the producers over so many topics or streams. proglog is written with Kafka's protocol then, and nothing is read back
    #[arg(long, conflicts_with_all = ["etcd", "follower_down"])]
    logs: Option<NonZeroUsize>,
    /// Kill a follower before anything is written. Nothing is read back
    #[arg(long)]
    follower_down: bool,
    /// Also measure NATS as it is by default: it answers before anything is synced
    #[arg(long)]
    unsynced: bool,
    /// Also measure proglog with TLS and a thousand rules, while its metrics are read each second
    #[arg(long)]
    secure: bool,
    /// Producers of a case
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    producers: Vec<usize>,
    /// Bytes of a record
    #[arg(long, value_delimiter = ',', default_value = "256,4096")]
    sizes: Vec<usize>,
}

/// What is measured instead of records a second. The first three have three nodes.
#[derive(Debug, Subcommand)]
enum Case {
    /// The longest time without an acknowledgement when the leader is killed, once in each round
    Failover,
    /// A node of proglog catches up with a large log, and is restarted with it
    CatchUp {
        /// The size of the log. The disk needs three times as much
        #[arg(default_value_t = 10.0)]
        gigabytes: f64,
    },
    /// proglog with many partitions: making them, rest, failover, and a start of all nodes
    Partitions {
        /// How many
        #[arg(default_value_t = 1000)]
        count: u32,
    },
    /// The memory of one node of proglog, and the time of a producer, beside hostile clients
    Hostile {
        /// Connections of each attack. `ulimit -Hn` must be more than twice as much
        #[arg(default_value_t = 10_000)]
        connections: usize,
        /// Only attacks with this in their names
        #[arg(long)]
        only: Option<String>,
    },
    /// 64 producers of proglog, with and without uploads to a bucket
    Uploads,
    /// 64 producers of proglog, with and without a client that reads what the console reads
    Console,
    /// proglog compacts updates of 100,000 keys, alone and beside 64 producers
    Compaction {
        /// How many
        #[arg(default_value_t = 10_000_000)]
        updates: u64,
    },
    /// 64 producers of proglog, with and without five observers
    Observers,
    /// One consumer reads 1 GB that only a bucket has, in many partitions.
    TieredPartitions {
        /// How many.
        #[arg(default_value_t = 32)]
        partitions: i32,
    },
    /// proglog reads a topic from a bucket that is 20 ms away, and a new node joins
    Tiered {
        /// The size of the topic. The disk needs twice as much
        #[arg(default_value_t = 10.0)]
        gigabytes: f64,
    },
}

/// What one server did in one round.
#[derive(Clone, Copy, Debug, Default)]
struct Measured {
    records_per_second: f64,
    median_us: f64,
    p99_us: f64,
    flushes_per_record: f64,
    stored_per_payload: f64,
    processor_us_per_record: f64,
    read_bytes_per_second: f64,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(&args))
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// The time within which this part of all records was answered.
fn percentile(times: &mut [u32], part: f64) -> f64 {
    times.sort_unstable();
    times.get((times.len() as f64 * part) as usize).map_or(f64::NAN, |time| f64::from(*time))
}

async fn run(args: &Args) -> Result<()> {
    ensure!(!args.follower_down || args.nodes >= 3, "--follower-down needs --nodes 3");
    ensure!(
        cfg!(feature = "nats") || args.nats.is_none(),
        "NATS is not in this build; build with `--features nats`"
    );
    let mut kinds = vec![Kind::Proglog(args.lsfs.clone(), false)];
    kinds.extend(args.secure.then(|| Kind::Proglog(args.lsfs.clone(), true)));
    #[cfg(feature = "nats")]
    kinds.extend(args.nats.clone().map(|program| Kind::Nats(program, true)));
    #[cfg(feature = "nats")]
    kinds.extend(args.nats.clone().filter(|_| args.unsynced).map(|program| Kind::Nats(program, false)));
    kinds.extend(args.etcd.clone().map(Kind::Etcd));
    match &args.case {
        None => rates(args, &kinds).await,
        Some(Case::Failover) => failover::run(&kinds, &args.dir, args.rounds).await,
        Some(Case::CatchUp { gigabytes }) => large::catch_up(&kinds[0], &args.dir, *gigabytes).await,
        Some(Case::Partitions { count }) => large::partitions(&kinds[0], &args.dir, *count).await,
        Some(Case::TieredPartitions { partitions }) => tiered::read_many(args, &kinds[0], *partitions).await,
        Some(Case::Console) => console::produce(args, &kinds[0]).await,
        Some(Case::Compaction { updates }) => state::compaction(args, &kinds[0], *updates).await,
        Some(Case::Observers) => state::observers(args, &kinds[0]).await,
        Some(Case::Uploads) => tiered::produce(args, &kinds[0]).await,
        Some(Case::Tiered { gigabytes }) => tiered::read(args, &kinds[0], *gigabytes).await,
        Some(Case::Hostile { connections, only }) => {
            kinds.retain(|kind| matches!(kind, Kind::Proglog(..)));
            hostile::run(&kinds, &args.dir, *connections, only.as_deref()).await
        }
    }
}

async fn rates(args: &Args, kinds: &[Kind]) -> Result<()> {
    println!("server    ready after  idle memory");
    for kind in kinds {
        let dir = tempfile::tempdir_in(&args.dir)?;
        let begun = Instant::now();
        let mut server = Running::start(kind, dir.path(), args.nodes).await?;
        let ready = begun.elapsed();
        tokio::time::sleep(Duration::from_secs(2)).await;
        println!(
            "{:<8}  {:>8.0} ms  {:>7.1} MB",
            kind.name(),
            ready.as_secs_f64() * 1000.0,
            server.memory()? as f64 / 1e6
        );
        server.stop().await?;
    }
    println!(
        "\nproducers  bytes  server      records/s  to proglog   median      p99  flushes  stored  processor  read back"
    );
    for &producers in &args.producers {
        for &size in &args.sizes {
            let mut rounds: Vec<Vec<Measured>> = vec![Vec::new(); kinds.len()];
            let mut disk = Vec::new();
            for _ in 0..args.rounds {
                for (kind, measured) in kinds.iter().zip(&mut rounds) {
                    measured.push(measure(args, kind, producers, size).await?);
                }
                let time = Duration::from_secs_f64(args.seconds / 3.0);
                disk.push(disk::synced_writes(&args.dir, size, producers, time)?);
            }
            for (at, (kind, measured)) in kinds.iter().zip(&rounds).enumerate() {
                let of = |field: fn(&Measured) -> f64| median(measured.iter().map(field));
                let read = of(|it| it.read_bytes_per_second);
                // Within a round, since the machine is not the same all the time.
                let ratios = measured
                    .iter()
                    .zip(&rounds[0])
                    .map(|(it, ours)| ours.records_per_second / it.records_per_second);
                println!(
                    "{producers:>9}  {size:>5}  {:<8} {:>12.0}  {:>9}  {:>6.0} us  {:>4.0} us  {:>7.3}  {:>6.2}  {:>6.0} us  {:>9}",
                    kind.name(),
                    of(|it| it.records_per_second),
                    if at == 0 { String::new() } else { format!("{:.2}x", median(ratios)) },
                    of(|it| it.median_us),
                    of(|it| it.p99_us),
                    of(|it| it.flushes_per_record),
                    of(|it| it.stored_per_payload),
                    of(|it| it.processor_us_per_record),
                    if read.is_nan() { String::new() } else { format!("{:.0} MB/s", read / 1e6) },
                );
            }
            println!("{producers:>9}  {size:>5}  {:<8} {:>12.0}", "disk", median(disk.into_iter()));
        }
    }
    Ok(())
}

/// Reads the metrics of all nodes each second.
async fn scrape(server: &Running, nodes: usize) -> Result<()> {
    loop {
        for node in 0..nodes {
            admin::ask(&server.door(node), "GET /metrics", "").await?;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

async fn measure(args: &Args, kind: &Kind, producers: usize, size: usize) -> Result<Measured> {
    let dir = tempfile::tempdir_in(&args.dir)?;
    let mut server = Running::start(kind, dir.path(), args.nodes).await?;
    if args.nodes > 1 && matches!(kind, Kind::Proglog(_, true)) {
        // With `_audit` there are two partitions, and their leaders are spread a moment after the start.
        tokio::time::sleep(Duration::from_secs(4)).await;
        server.leader = admin::retry(async || server.find_leader().await).await?;
    }
    let connections = args.connections.min(producers);
    let clients = match args.logs {
        Some(logs) => server.clients_of_logs(logs.get(), connections).await?,
        None => server.clients(connections).await?,
    };
    if args.follower_down {
        server.end_node(server.follower(), "KILL").await?;
    }
    let warm_up_records = producers::run(&clients, producers, size, WARM_UP).await?.len();
    let flushes = disk::flushes(&args.dir)?;
    let processor = server.processor_seconds()?.iter().sum::<f64>();
    let time = Duration::from_secs_f64(args.seconds);
    let begun = Instant::now();
    let mut times = tokio::select! {
        times = producers::run(&clients, producers, size, time) => times?,
        Err(error) = scrape(&server, args.nodes), if matches!(kind, Kind::Proglog(_, true)) => return Err(error),
    };
    let seconds = begun.elapsed().as_secs_f64();
    let flushes = disk::flushes(&args.dir)? - flushes;
    let processor = server.processor_seconds()?.iter().sum::<f64>() - processor;
    drop(clients);
    let begun = Instant::now();
    let read_bytes_per_second = match args.logs.is_some() || args.follower_down {
        true => f64::NAN,
        false => server.read_all().await? as f64 / begun.elapsed().as_secs_f64(),
    };
    server.stop().await?;
    // All of it: a server that runs has prepared space, which would falsify a difference.
    let stored = disk::bytes_below(dir.path())?;
    let records = times.len();
    Ok(Measured {
        records_per_second: records as f64 / seconds,
        median_us: percentile(&mut times, 0.5),
        p99_us: percentile(&mut times, 0.99),
        flushes_per_record: flushes as f64 / records as f64,
        stored_per_payload: stored as f64 / ((warm_up_records + records) * size) as f64,
        processor_us_per_record: processor * 1e6 / records as f64,
        read_bytes_per_second,
    })
}
