//! Mounts under fio, beside a local directory.
//!
//! **Cold**, a mount is new for each measurement. **Warm**, its own caches have all, and the kernel's cache of the mount is dropped before
//! each pass, unless the name of the row says otherwise. The local directory is always in the kernel's cache: that is the limit.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::origin::Origin;
use crate::servers::{Kind, Running};
use crate::{Cli, FILES, LARGE, LATENCY, median};

/// Order, size of a read, and readers. One reads the large file, and 16 a smaller one each.
const LOADS: [(&str, &str, usize); 6] = [
    ("read", "1m", 1),
    ("read", "1m", 16),
    ("randread", "4k", 1),
    ("randread", "4k", 16),
    ("randread", "1m", 1),
    ("randread", "1m", 16),
];
/// Files of the folder that is listed.
const MANY: usize = 100_000;

/// MB a second.
fn fio(dir: &Path, (order, size, readers): (&str, &str, usize), flags: &[String]) -> Result<f64> {
    let mut fio = Command::new("fio");
    fio.args([
        "--readonly",
        "--output-format=json",
        "--thread",
        "--group_reporting",
        "--allow_file_create=0",
    ]);
    fio.args(["--fadvise_hint=0", "--randrepeat=0"])
        .arg(format!("--rw={order}"))
        .arg(format!("--bs={size}"))
        .args(flags);
    for file in if readers == 1 { LARGE.0..LARGE.0 + 1 } else { 0..readers } {
        fio.arg(format!("--name={file}")).arg(format!("--filename={}", dir.join(file.to_string()).display()));
    }
    let output = fio.output().context("fio does not start")?;
    ensure!(output.status.success(), "fio: {}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout)?;
    Ok(report["jobs"][0]["read"]["bw_bytes"].as_f64().context("fio tells no rate")? / 1e6)
}

/// Prints medians, and ratios to a row in the same round.
fn print(title: &str, names: &[&str], found: &[[Vec<f64>; LOADS.len()]], base: usize) {
    print!("\n{:<28}", format!("{title}, MB/s"));
    LOADS.iter().for_each(|(order, size, readers)| print!("{:>18}", format!("{order} {size} x{readers}")));
    for (name, rates) in names.iter().zip(found) {
        print!("\n{name:<28}");
        for (rates, base) in rates.iter().zip(&found[base]) {
            let (rate, ratio) = (
                median(rates.clone()),
                median(rates.iter().zip(base).map(|(rate, base)| rate / base).collect()),
            );
            print!("{:>18}", format!("{rate:.*} ({ratio:.2}x)", if rate < 10.0 { 2 } else { 0 }));
        }
    }
    println!();
}

pub(crate) fn measure(cli: &Cli, dir: &Path) -> Result<()> {
    let origin = Origin::start(dir.join("objects"), LATENCY, cli.line_mb)?;
    cold(cli, dir, &origin)?;
    // The line makes no difference to the rest.
    if cli.line_mb.is_some() {
        return Ok(());
    }
    warm(cli, dir, &origin)?;
    list(cli, dir, &origin)
}

fn cold(cli: &Cli, dir: &Path, origin: &Origin) -> Result<()> {
    let kinds = [
        Kind::S3fs { on_disk: false },
        Kind::S3fs { on_disk: true },
        Kind::Mount { ns: "b", on_disk: false, passes_through: false },
        Kind::Mount { ns: "b", on_disk: true, passes_through: true },
    ];
    let mut found = vec![[const { Vec::new() }; LOADS.len()]; kinds.len()];
    for _ in 0..cli.rounds {
        for (at, load) in LOADS.into_iter().enumerate() {
            // Who reads in order reads all.
            let flags = Vec::from_iter((load.0 == "randread").then(|| format!("--runtime={}", cli.seconds)));
            for (kind, found) in kinds.iter().zip(&mut found) {
                found[at].push(fio(Running::start(kind, dir, origin)?.mountpoint(), load, &flags)?);
            }
        }
    }
    print("cold", &["s3fs", "s3fs, use_cache", "seekfs", "seekfs, disk cache"], &found, 0);
    Ok(())
}

fn warm(cli: &Cli, dir: &Path, origin: &Origin) -> Result<()> {
    let [s3fs, cached] = [false, true].map(|on_disk| Running::start(&Kind::S3fs { on_disk }, dir, origin));
    let [answers, passes] = [false, true].map(|passes_through| {
        Running::start(&Kind::Mount { ns: "b", on_disk: true, passes_through }, dir, origin)
    });
    let (s3fs, cached, answers, passes, local) = (s3fs?, cached?, answers?, passes?, dir.join("files"));
    let rows = [
        ("a local directory", &*local, false),
        ("s3fs", s3fs.mountpoint(), true),
        ("s3fs, use_cache", cached.mountpoint(), true),
        ("seekfs, the process", answers.mountpoint(), true),
        ("seekfs, passthrough", passes.mountpoint(), true),
        ("seekfs, the kernel's cache", answers.mountpoint(), false),
    ];
    let read_all =
        |dir: &Path| (0..=FILES.count).try_for_each(|file| fs::read(dir.join(file.to_string())).map(drop));
    // The second time makes files hot.
    rows.iter().chain(&rows).try_for_each(|(_, dir, _)| read_all(dir))?;
    passes.wait_for_log("is hot:", FILES.count + 1)?;
    let mut found = vec![[const { Vec::new() }; LOADS.len()]; rows.len()];
    for _ in 0..cli.rounds {
        for (at, load) in LOADS.into_iter().enumerate() {
            for ((_, dir, drops), found) in rows.iter().zip(&mut found) {
                if !drops {
                    read_all(dir)?;
                }
                let flags = [
                    format!("--runtime={}", cli.seconds),
                    "--time_based".into(),
                    format!("--invalidate={}", u8::from(*drops)),
                ];
                found[at].push(fio(dir, load, &flags)?);
            }
        }
    }
    print("warm", &rows.map(|(name, ..)| name), &found, 2);
    Ok(())
}

/// Lists a large folder. Cold, the time is from the start of the mount on.
fn list(cli: &Cli, dir: &Path, origin: &Origin) -> Result<()> {
    let (namespace, local) = (dir.join("objects/namespaces/many"), dir.join("many"));
    fs::create_dir_all(namespace.join("manifests"))?;
    fs::create_dir(&local)?;
    let mut files = Vec::new();
    for number in 0..MANY as u128 {
        let (name, noise) = (format!("image-{number:08}.jpg"), |salt| {
            (number + 1).wrapping_mul(u128::MAX / salt).rotate_left(40).wrapping_pow(3)
        });
        fs::write(local.join(&name), "")?;
        let (hash, pages) = (
            format!("sha256:{:032x}{:032x}", noise(1009), noise(1013)),
            json!([{"page_id": 0, "off": 0, "len": 1000, "crc32c": noise(1019) as u32}]),
        );
        files.push(json!({"path": name, "size": 1000, "hash": hash, "page_table": pages, "storage": {"key": format!("namespaces/many/files/{name}/v-{}", &hash[7..])}}));
    }
    let manifest = namespace.join("manifests/v-1.json");
    fs::write(&manifest, json!({"version": 1, "files": files}).to_string())?;
    ensure!(Command::new("gzip").arg(manifest).status()?.success(), "gzip has failed");
    fs::write(namespace.join("HEAD"), "v-1\n")?;
    let ls = |dir: &Path, flag: &str, begun: Instant| -> Result<Duration> {
        let output =
            Command::new("ls").arg(flag).arg(dir).env("LC_ALL", "C").stderr(Stdio::inherit()).output()?;
        ensure!(output.stdout.split(|byte| *byte == b'\n').count() > MANY, "files are missing");
        Ok(begun.elapsed())
    };
    println!(
        "\n{:<28}{:>18}{:>18}{:>18}",
        format!("{MANY} files, seconds"),
        "seekfs, cold",
        "seekfs, warm",
        "local, warm"
    );
    for flag in ["-U", "-l"] {
        let mut found = [const { Vec::new() }; 3];
        for _ in 0..cli.rounds {
            let begun = Instant::now();
            let mount = Running::start(
                &Kind::Mount { ns: "many", on_disk: true, passes_through: true },
                dir,
                origin,
            )?;
            let times = [
                ls(mount.mountpoint(), flag, begun)?,
                ls(mount.mountpoint(), flag, Instant::now())?,
                ls(&local, flag, Instant::now())?,
            ];
            found.iter_mut().zip(times).for_each(|(found, time)| found.push(time.as_secs_f64()));
        }
        let [cold, warm, local] = found.map(median);
        println!("{:<28}{cold:>18.3}{warm:>18.3}{local:>18.3}", format!("ls {flag}"));
    }
    Ok(())
}
