//! What openraft nodes in one process commit on `lsfs-raft`: 1 and 3 nodes, commands of 256 B to 256 KiB.
//!
//! `cargo run --release -- [SECONDS] [ROUNDS] [DIR] [CASE...]`; the case `3x256` is three nodes and commands of 256 bytes.
//! Sixty-four clients write to the leader, each waits until its command is applied. Every round starts new nodes for every row;
//! figures are medians over the rounds. The program uses nothing of `lsfs-raft` that older versions lack: copy `src/` into
//! an older checkout to compare (bench/README.md).
//!
//! Beside `lsfs-raft` stand its ceilings. *raw file*: the same nodes with logs in memory that wait for a plain synced write
//! of as many bytes; *ratio* is ours to it, within each round. *memory*: the same without the write. *disk*: plain synced
//! writes alone, each with one command of every client.

#![forbid(unsafe_code)]

mod cluster;
mod command;
mod disk;
mod memory_log;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::time::{ClockId, clock_gettime};

use cluster::{Cluster, Storage};
use command::Command;

/// Clients; each has one command under way.
const CLIENTS: usize = 64;
/// What is written before the measurement: buffers are filled and spare segments made.
const WARM_UP: Duration = Duration::from_secs(1);
/// How long the disk alone is measured.
const DISK_WINDOW: Duration = Duration::from_millis(500);

/// A row of the table.
#[derive(Clone, Copy, Debug)]
struct Case {
    nodes: u64,
    command_bytes: usize,
}

impl Case {
    fn all() -> Vec<Case> {
        let of_nodes = |nodes| [256, 16 << 10, 256 << 10].map(|command_bytes| Case { nodes, command_bytes });
        [1, 3].into_iter().flat_map(of_nodes).collect()
    }

    fn parse(text: &str) -> Result<Case> {
        let case = text.split_once('x').and_then(|(nodes, command_bytes)| {
            Some(Case { nodes: nodes.parse().ok()?, command_bytes: command_bytes.parse().ok()? })
        });
        case.with_context(|| format!("{text} is no case; one node with commands of 256 bytes is 1x256"))
    }
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("openraft-nodes: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let seconds: f64 = arguments.next().map_or(Ok(3.0), |text| text.parse()).context("SECONDS")?;
    let rounds: usize = arguments.next().map_or(Ok(3), |text| text.parse()).context("ROUNDS")?;
    let place = arguments.next().map_or_else(|| PathBuf::from("target"), PathBuf::from);
    anyhow::ensure!(seconds > 0.0 && rounds > 0, "SECONDS and ROUNDS must be above 0");
    let mut cases = arguments.map(|text| Case::parse(&text)).collect::<Result<Vec<_>>>()?;
    if cases.is_empty() {
        cases = Case::all();
    }
    let dir = place.join(format!("openraft-nodes-{}", std::process::id()));
    let measured = measure_all(&dir, &cases, Duration::from_secs_f64(seconds), rounds);
    // Every step removes its files: something is left only where one failed.
    if dir.exists() {
        std::fs::remove_dir_all(&dir).context("remove what was written")?;
    }
    measured
}

fn measure_all(dir: &Path, cases: &[Case], window: Duration, rounds: usize) -> Result<()> {
    let mut samples: Vec<Vec<Sample>> = vec![Vec::new(); cases.len()];
    for _ in 0..rounds {
        for (&case, samples) in cases.iter().zip(&mut samples) {
            samples.push(Sample {
                lsfs: run_nodes(dir, case, Storage::LsfsRaft, window)?,
                raw_file: run_nodes(dir, case, Storage::RawFile, window)?,
                memory: run_nodes(dir, case, Storage::Memory, window)?,
                syncs: disk::writes_per_second(dir, case.nodes, case.command_bytes * CLIENTS, DISK_WINDOW)?,
            });
            std::fs::remove_dir_all(dir).context("remove the files of the disk's measurement")?;
        }
    }
    println!("{CLIENTS} clients, {rounds} rounds of {:.1} s; commands a second\n", window.as_secs_f64());
    println!(
        "nodes   bytes lsfs-raft  spread  raw file  ratio    memory      disk   p50 ms   p99 ms   CPU us"
    );
    for (case, samples) in cases.iter().zip(&samples) {
        let sorted = |of: fn(&Sample) -> f64| {
            let mut values: Vec<f64> = samples.iter().map(of).collect();
            values.sort_by(f64::total_cmp);
            values
        };
        let median = |of| sorted(of)[samples.len() / 2];
        let rates = sorted(|sample| sample.lsfs.rate);
        println!(
            "{:>5} {:>7} {:>9.0} {:>6.0}% {:>9.0} {:>6.2} {:>9.0} {:>9.0} {:>8.2} {:>8.2} {:>8.1}",
            case.nodes,
            case.command_bytes,
            median(|sample| sample.lsfs.rate),
            (rates[rates.len() - 1] - rates[0]) / median(|sample| sample.lsfs.rate) * 100.0,
            median(|sample| sample.raw_file.rate),
            median(|sample| sample.lsfs.rate / sample.raw_file.rate),
            median(|sample| sample.memory.rate),
            median(|sample| sample.syncs) * CLIENTS as f64,
            median(|sample| sample.lsfs.p50_ms),
            median(|sample| sample.lsfs.p99_ms),
            median(|sample| sample.lsfs.cpu_us),
        );
    }
    Ok(())
}

/// One round of a row: our log, and what bounds it.
#[derive(Clone, Copy, Debug)]
struct Sample {
    lsfs: Committed,
    raw_file: Committed,
    memory: Committed,
    /// Syncs a second of the disk alone, each for one command of every client.
    syncs: f64,
}

/// What the nodes committed.
#[derive(Clone, Copy, Debug)]
struct Committed {
    /// Commands applied in a second.
    rate: f64,
    p50_ms: f64,
    p99_ms: f64,
    /// Processor time of the whole process for each command.
    cpu_us: f64,
}

fn run_nodes(dir: &Path, case: Case, storage: Storage, window: Duration) -> Result<Committed> {
    // A runtime for each run: what one leaves running does not count for the next.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let committed = runtime.block_on(measure(dir, case, storage, window))?;
    drop(runtime);
    if dir.exists() {
        std::fs::remove_dir_all(dir).context("remove the logs of a run")?;
    }
    Ok(committed)
}

async fn measure(dir: &Path, case: Case, storage: Storage, window: Duration) -> Result<Committed> {
    let cluster = Cluster::start(dir, case.nodes, storage).await?;
    let is_measured = Arc::new(AtomicBool::new(false));
    let is_over = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|client| {
            let (leader, command) =
                (cluster.leader.clone(), Command(vec![client as u8; case.command_bytes].into()));
            let (is_measured, is_over) = (Arc::clone(&is_measured), Arc::clone(&is_over));
            tokio::spawn(async move {
                let mut latencies = Vec::new();
                while !is_over.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    leader.client_write(command.clone()).await?;
                    if is_measured.load(Ordering::Relaxed) {
                        latencies.push(begun.elapsed());
                    }
                }
                anyhow::Ok(latencies)
            })
        })
        .collect();
    tokio::time::sleep(WARM_UP).await;
    let (begun, cpu_before) = (Instant::now(), cpu_seconds());
    is_measured.store(true, Ordering::Relaxed);
    tokio::time::sleep(window).await;
    is_measured.store(false, Ordering::Relaxed);
    let (seconds, cpu) = (begun.elapsed().as_secs_f64(), cpu_seconds() - cpu_before);
    is_over.store(true, Ordering::Relaxed);
    let mut latencies = Vec::new();
    for client in clients {
        latencies.extend(client.await??);
    }
    cluster.stop().await?;
    anyhow::ensure!(!latencies.is_empty(), "no command was applied within {seconds:.1} s");
    latencies.sort_unstable();
    let quantile_ms =
        |quantile: f64| latencies[((latencies.len() - 1) as f64 * quantile) as usize].as_secs_f64() * 1e3;
    Ok(Committed {
        rate: latencies.len() as f64 / seconds,
        p50_ms: quantile_ms(0.5),
        p99_ms: quantile_ms(0.99),
        cpu_us: cpu * 1e6 / latencies.len() as f64,
    })
}

/// Processor time that this process has used.
fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
