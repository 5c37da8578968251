//! Reads of files that are in an object store, through seekfs and its peers, side by side in one run.
//!
//! **Warm**, all is in the caches, and the figure is processor time of the server for each read: it does not depend on how fast
//! the clients are. **Cold**, the caches are empty, and the store answers 20 ms after each request.

#![forbid(unsafe_code)]

mod client;
mod head;
mod listing;
mod load;
mod mounts;
mod origin;
mod sendfile;
mod servers;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Parser;

use client::Files;
use load::Load;
use origin::Origin;
use servers::{Kind, Running};

/// Files that are read at random places, and one that is read in order.
const FILES: Files = Files { count: 16, bytes: 32 << 20 };
const LARGE: (usize, u64) = (FILES.count, 256 << 20);
/// What an object store takes for each request.
const LATENCY: Duration = Duration::from_millis(20);

/// Compares file servers. LSFS must name the program lsfs.
#[derive(Debug, Parser)]
struct Cli {
    /// Where the files and caches are made: 2 GiB
    #[arg(long)]
    dir: PathBuf,
    /// nginx, if it is to be measured
    #[arg(long)]
    nginx: Option<PathBuf>,
    /// The program `server` of cachey, if it is to be measured
    #[arg(long)]
    cachey: Option<PathBuf>,
    /// Measure s3fs, too, which needs to mount
    #[arg(long)]
    s3fs: bool,
    /// Measure only one part [default: warm and cold]
    #[arg(long)]
    only: Option<Part>,
    /// MB a second that one connection to the store brings; for S3 that is some 90 [default: no limit]
    #[arg(long)]
    line_mb: Option<u64>,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Rounds, of which the median counts
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    Warm,
    Cold,
    /// Mounts under fio; it needs root, fio and s3fs
    Mounts,
}

fn main() -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    // Two of the servers are this program, too.
    match arguments.get(1).and_then(|first| first.to_str()) {
        Some("sendfile") => sendfile::serve(&PathBuf::from(&arguments[2]), &arguments[3].to_string_lossy()),
        // For bucket.py, and for a profile by hand.
        Some("origin") => {
            println!(
                "{}",
                Origin::start(
                    PathBuf::from(&arguments[2]),
                    LATENCY,
                    arguments.get(3).and_then(|rate| rate.to_str()?.parse().ok())
                )
                .expect("a port is free")
                .address
            );
            loop {
                std::thread::park();
            }
        }
        _ => {}
    }
    match run(&Cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(cli: &Cli) -> Result<()> {
    let dir = tempfile::tempdir_in(&cli.dir)?;
    servers::make_files(dir.path(), &[vec![FILES.bytes; FILES.count], vec![LARGE.1]].concat())?;
    if cli.only == Some(Part::Mounts) {
        return mounts::measure(cli, dir.path());
    }
    if cli.only != Some(Part::Cold) {
        measure_warm(cli, dir.path())?;
    }
    if cli.only != Some(Part::Warm) {
        measure_cold(cli, dir.path())?;
    }
    Ok(())
}

/// Compares what reads cost the server.
fn measure_warm(cli: &Cli, dir: &Path) -> Result<()> {
    const LOADS: [(&str, Load); 3] = [
        ("4 KiB", Load::Range(4 << 10)),
        ("1 MiB", Load::Range(1 << 20)),
        ("4 KiB in a readv", Load::Readv(64)),
    ];

    let mut kinds = vec![Kind::Sendfile, Kind::SeekfsMemory, Kind::SeekfsDisk];
    kinds.extend([false, true].map(|is_signed| Kind::SeekfsS3 { is_signed }));
    kinds.extend(
        cli.nginx.iter().flat_map(|nginx| [Kind::Nginx(nginx.clone()), Kind::NginxCache(nginx.clone())]),
    );
    kinds.extend(
        cli.cachey.iter().flat_map(|program| {
            [false, true].map(|on_disk| Kind::Cachey { program: program.clone(), on_disk })
        }),
    );
    let origin = Origin::start(dir.join("objects"), Duration::ZERO, None)?;
    let mut servers = Vec::with_capacity(kinds.len());
    for kind in &kinds {
        let server = Running::start(kind, dir, &origin)?;
        (0..FILES.count).try_for_each(|file| client::read_file(&server, file, FILES.bytes, 1 << 20))?;
        servers.push(server);
    }
    println!(
        "{:<20}{:>18}{:>18}{:>18}{:>12}",
        "us of server CPU", LOADS[0].0, LOADS[1].0, LOADS[2].0, "4 KiB/s"
    );
    // Of each server and load: costs, as ratios to the first server in the same round, and rates.
    let mut found = vec![[const { (Vec::new(), Vec::new(), Vec::new()) }; LOADS.len()]; servers.len()];
    let time = Duration::from_secs(cli.seconds);
    for _ in 0..cli.rounds {
        for (at, (_, load)) in LOADS.iter().enumerate() {
            let mut base = None;
            for (server, found) in servers.iter().zip(&mut found).filter(|(server, _)| server.takes(load)) {
                let before = server.processor_time()?;
                let reads = client::run(server, load, FILES, time)? as f64;
                let cost = (server.processor_time()? - before).as_secs_f64() * 1e6 / reads;
                let (costs, ratios, rates) = &mut found[at];
                costs.push(cost);
                ratios.push(cost / *base.get_or_insert(cost));
                rates.push(reads / time.as_secs_f64());
            }
        }
    }
    let to_blob = [3, 4].map(|door| {
        median(found[door][0].0.iter().zip(&found[1][0].0).map(|(s3, blob)| s3 / blob).collect())
    });
    for (kind, found) in kinds.iter().zip(found) {
        print!("{:<20}", kind.name());
        let rate = median(found[0].2.clone());
        for (costs, ratios, _) in found {
            match costs.is_empty() {
                true => print!("{:>18}", "-"),
                false => print!("{:>18}", format!("{:.1} ({:.2}x)", median(costs), median(ratios))),
            }
        }
        println!("{rate:>12.0}");
    }
    println!(
        "4 KiB through the S3 door cost {:.2}x those of /blob, and {:.2}x signed",
        to_blob[0], to_blob[1]
    );
    Ok(())
}

/// Compares how fast files are read that nobody has read before, and what is asked of the store for that.
fn measure_cold(cli: &Cli, dir: &Path) -> Result<()> {
    let mut kinds = vec![Kind::Direct, Kind::Seekfs];
    kinds.extend(cli.nginx.clone().map(Kind::NginxCache));
    kinds.extend(cli.cachey.clone().map(|program| Kind::Cachey { program, on_disk: true }));
    if cli.s3fs {
        kinds.extend([false, true].map(|on_disk| Kind::S3fs { on_disk }));
    }
    let origin = Origin::start(dir.join("objects"), LATENCY, cli.line_mb)?;
    println!(
        "{:<20}{:>16}{:>16}{:>16}{:>16}{:>16}",
        "cold", "4 KiB reads/s", "fetched/asked", "a file, MB/s", "GETs for it", "by MiB, MB/s"
    );
    let mut found = vec![[const { Vec::new() }; 5]; kinds.len()];
    for _ in 0..cli.rounds {
        for (kind, [rates, fetched, speeds, gets, by_mib]) in kinds.iter().zip(&mut found) {
            let server = Running::start(kind, dir, &origin)?;
            origin.take_counts();
            let reads = client::run(&server, &Load::Range(4 << 10), FILES, Duration::from_secs(cli.seconds))?;
            rates.push(reads as f64 / cli.seconds as f64);
            fetched.push(origin.take_counts().1 as f64 / (reads * 4096) as f64);
            drop(server);
            for (step, speeds) in [(LARGE.1, speeds), (1 << 20, by_mib)] {
                let server = Running::start(kind, dir, &origin)?;
                origin.take_counts();
                let begun = Instant::now();
                client::read_file(&server, LARGE.0, LARGE.1, step)?;
                speeds.push(LARGE.1 as f64 / 1e6 / begun.elapsed().as_secs_f64());
                if step == LARGE.1 {
                    gets.push(origin.take_counts().0 as f64);
                }
            }
        }
    }
    for (kind, found) in kinds.iter().zip(found) {
        let [rates, fetched, speeds, gets, by_mib] = found.map(median);
        println!("{:<20}{rates:>16.0}{fetched:>16.1}{speeds:>16.0}{gets:>16.0}{by_mib:>16.0}", kind.name());
    }
    Ok(())
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
