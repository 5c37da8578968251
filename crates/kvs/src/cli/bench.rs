//! `kvs bench`.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::{Durability, KvStore};
use anyhow::{Context, ensure};
use lsfs_terminal::stop::StopRequest;
use serde_json::json;

use super::exit::Outcome;
use super::store_dir::StoreDir;
use super::{CommandResult, output};

/// Measure a store's throughput and latency on this disk
///
/// Creates a temporary store inside --dir, and deletes it at the end, also after Ctrl-C. Keys have 16 bytes.
/// Run the benchmark several times, on an idle machine.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  kvs --dir /srv bench
  kvs --dir /srv bench --seconds 20 --value-bytes 4096 --json")]
pub(crate) struct BenchArgs {
    /// The total duration in seconds
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The size of each value in bytes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1 << 20))]
    value_bytes: u32,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Threads of the case with many.
const THREADS: u64 = 16;
/// Cases that share the time.
const CASES: u32 = 4;

/// What a case has reached.
struct Case {
    name: &'static str,
    count: u64,
    elapsed: Duration,
    /// How long the calls took, ascending, in nanoseconds.
    latencies: Vec<u64>,
}

impl Case {
    fn per_second(&self) -> f64 {
        self.count as f64 / self.elapsed.as_secs_f64()
    }

    /// The latency that `percent` of the calls did not exceed, in microseconds.
    fn percentile_us(&self, percent: usize) -> f64 {
        let at = self.latencies.len().saturating_sub(1) * percent / 100;
        self.latencies.get(at).map_or(0.0, |&nanoseconds| nanoseconds as f64 / 1e3)
    }
}

/// Measures.
pub(crate) fn run(store_dir: &StoreDir, args: &BenchArgs) -> CommandResult {
    let parent = store_dir.dir();
    ensure!(parent.is_dir(), "{} is not a directory", parent.display());
    let dir = parent.join(format!("kvs-bench-{}", std::process::id()));
    ensure!(!dir.exists(), "{} is already there", dir.display());
    let stop = StopRequest::install()?;
    let cases = measure(&dir, args, &stop);
    let removed = std::fs::remove_dir_all(&dir);
    let cases = cases?;
    removed.with_context(|| format!("could not remove {}", dir.display()))?;
    ensure!(!stop.is_made(), "stopped by a signal; what was written is removed");
    output::print(shown(&cases, args.json).as_bytes())?;
    Ok(Outcome::Done)
}

fn measure(dir: &Path, args: &BenchArgs, stop: &StopRequest) -> crate::Result<Vec<Case>> {
    let store = KvStore::open(dir)?;
    let buffered = store.with_durability(Durability::Buffer);
    let share = Duration::from_secs(args.seconds) / CASES;
    let value = vec![0x6b; args.value_bytes as usize];
    let next = AtomicU64::new(0);
    let set = |store: &KvStore| store.put(key(next.fetch_add(1, Ordering::Relaxed)), &value);
    let mut cases = vec![
        repeat("durable sets, 1 thread", share, stop, 1, |_| set(&store))?,
        repeat("durable sets, 16 threads", share, stop, THREADS, |_| set(&store))?,
        repeat("sets without sync, 1 thread", share, stop, 1, |_| set(&buffered))?,
    ];
    store.sync()?;
    let keys = next.load(Ordering::Relaxed).max(1);
    cases.push(repeat("gets, 1 thread", share, stop, 1, |n| {
        // Far from each other, as keys of many users are.
        store.get_bytes(key(n.wrapping_mul(0x9E37_79B9_7F4A_7C15) % keys)).map(drop)
    })?);
    store.close()?;
    Ok(cases)
}

fn key(n: u64) -> String {
    format!("{n:016x}")
}

/// Calls `work` from these threads until the time is over, with the number of the call in its thread.
fn repeat(
    name: &'static str,
    duration: Duration,
    stop: &StopRequest,
    threads: u64,
    work: impl Fn(u64) -> crate::Result<()> + Sync,
) -> crate::Result<Case> {
    let started = Instant::now();
    let one_thread = || -> crate::Result<Vec<u64>> {
        let mut latencies = Vec::new();
        while (latencies.is_empty() || started.elapsed() < duration) && !stop.is_made() {
            let before = Instant::now();
            work(latencies.len() as u64)?;
            latencies.push(before.elapsed().as_nanos() as u64);
        }
        Ok(latencies)
    };
    let mut latencies = Vec::new();
    thread::scope(|scope| -> crate::Result<()> {
        let handles: Vec<_> = (0..threads).map(|_| scope.spawn(one_thread)).collect();
        for handle in handles {
            let of_one = handle.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            latencies.extend(of_one?);
        }
        Ok(())
    })?;
    let elapsed = started.elapsed();
    latencies.sort_unstable();
    Ok(Case { name, count: latencies.len() as u64, elapsed, latencies })
}

fn shown(cases: &[Case], json: bool) -> String {
    if json {
        let cases = cases.iter().map(|case| {
            json!({
                "name": case.name,
                "per_second": case.per_second(),
                "p50_us": case.percentile_us(50),
                "p99_us": case.percentile_us(99),
            })
        });
        return json!({"cases": cases.collect::<Vec<_>>()}).to_string() + "\n";
    }
    let rows = cases.iter().map(|case| {
        let (rate, p50, p99) = (case.per_second(), case.percentile_us(50), case.percentile_us(99));
        format!("{:<28} {rate:>12.0} {p50:>12.1} {p99:>12.1}\n", case.name)
    });
    let head = format!("{:<28} {:>12} {:>12} {:>12}\n", "", "per second", "p50 us", "p99 us");
    head + &rows.collect::<String>()
}
