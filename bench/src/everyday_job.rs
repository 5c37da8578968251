//! Loads that nobody has tuned a key-value store for: what a first program does.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use hdrhistogram::Histogram;

use crate::contender::ContenderId;
use crate::contenders::kv::KeyValue;
use crate::disk::{self, Traffic};
use crate::kv_data::{self, Random, Zipf};
use crate::kv_order::{Everyday, KvContent, Written};
use crate::kv_steps::{Clock, fill, open, random_numbers, set_numbers};
use crate::machine::{self, CpuClock};
use crate::metric::{Metric, Sample, median};

/// Entries of a short range.
const RANGE_ENTRIES: usize = 10;
/// Small stores that are made and closed, and starts of a command.
const REPEATS: usize = 11;
/// Parts of a churn that are compared.
const CHURN_PARTS: usize = 10;
const MIB: f64 = (1 << 20) as f64;

/// Times of single calls.
struct Times(Histogram<u64>);

impl Times {
    fn new() -> Times {
        Times(Histogram::new_with_bounds(1, 600_000_000_000, 2).expect("constant bounds are valid"))
    }

    fn of<T>(&mut self, call: impl FnOnce() -> Result<T>) -> Result<T> {
        let begun = Instant::now();
        let outcome = call();
        self.0.saturating_record(begun.elapsed().as_nanos() as u64);
        outcome
    }

    fn us(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// What a call returns, and its milliseconds.
fn timed<T>(call: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let begun = Instant::now();
    Ok((call()?, begun.elapsed().as_secs_f64() * 1e3))
}

/// Carries out a job.
pub fn carry_out(id: ContenderId, dir: &Path, content: &KvContent, job: &Everyday) -> Result<Sample> {
    let filled = || {
        let store = open(id, dir, content)?;
        fill(&*store, content).map(|()| store)
    };
    match job {
        Everyday::Load => sets(open(id, dir, content)?, dir, content, (0..content.keys).map(|key| (key, 0))),
        Everyday::ColdSets => {
            filled()?.close()?;
            disk::drop_caches(dir)?;
            let numbers = random_numbers(content, 3).take(content.keys as usize / 4);
            sets(open(id, dir, content)?, dir, content, numbers)
        }
        Everyday::Mixed { seconds } => mixed(filled()?, dir, content, *seconds),
        Everyday::Order { program } => {
            let store = filled()?;
            let ((), close_ms) = timed(|| store.close())?;
            let mut sample = order(open(id, dir, content)?, content)?;
            sample.0.insert(Metric::CloseMs, close_ms);
            if id == ContenderId::Kvs && program.exists() {
                sample.0.insert(Metric::CommandMs, list_ms(program, dir)?);
            }
            Ok(sample)
        }
        Everyday::RangeAfterLoad => order(filled()?, content),
        Everyday::ColdScan { written } => {
            let store = open(id, dir, content)?;
            let mut numbers = Vec::from_iter((0..content.keys).map(|number| (number, 0)));
            match written {
                Written::AtRandom => {}
                Written::InOrder => numbers.sort_by_cached_key(|(number, _)| kv_data::key(*number)),
                Written::Compacted => {
                    numbers.extend(random_numbers(content, 5).take(content.keys as usize / 4))
                }
            }
            set_numbers(&*store, numbers.into_iter(), content.value_bytes, 100, None)?;
            if *written == Written::Compacted {
                store.compact()?;
            }
            store.close()?;
            disk::drop_caches(dir)?;
            measure(open(id, dir, content)?, dir, content, |store| {
                ensure!(store.scan()? == (content.keys, content.bytes()), "the scan has not found all pairs");
                Ok(content.keys)
            })
        }
        Everyday::LoadAndGet { seconds } => {
            let (store, load_ms) = timed(filled)?;
            let (_, range_ms) = timed(|| store.range(b"8", RANGE_ENTRIES))?;
            let mut sample = measure(store, dir, content, |store| gets(store, content, *seconds))?;
            sample
                .0
                .extend([(Metric::Loaded, content.keys as f64 * 1e3 / load_ms), (Metric::RangeMs, range_ms)]);
            Ok(sample)
        }
        Everyday::OneKey => one_key(id, dir, content),
        Everyday::Compact => {
            let store = filled()?;
            let numbers = random_numbers(content, 5).take(2 * content.keys as usize);
            set_numbers(&*store, numbers, content.value_bytes, 100, None)?;
            store.compact()?;
            store.close()?;
            Ok(Sample::of([(
                Metric::FinalSpace,
                disk::allocated_bytes(dir)? as f64 / content.bytes() as f64,
            )]))
        }
        Everyday::Churn { seconds } => churn(filled()?, dir, content, *seconds),
    }
}

/// Returns when the threads of the store have finished what filling it has left them.
fn wait_for_rest() {
    loop {
        let cpu = CpuClock::now();
        thread::sleep(Duration::from_millis(200));
        if cpu.own_seconds_since() < 0.01 {
            return;
        }
    }
}

/// Measures `work`, which returns how many calls it has made, and the sync after it. Then closes the store.
fn measure(
    store: Box<dyn KeyValue>,
    dir: &Path,
    content: &KvContent,
    work: impl FnOnce(&dyn KeyValue) -> Result<u64>,
) -> Result<Sample> {
    wait_for_rest();
    disk::settle(dir)?;
    let (before, clock) = (Traffic::of(dir)?, Clock::start());
    let calls = work(&*store)?;
    store.sync()?;
    let mut sample = clock.stop(calls, content.value_bytes);
    let traffic = before.since(dir)?;
    sample.0.extend([
        (Metric::DeviceReadMib, traffic.read_bytes as f64 / MIB),
        (Metric::DeviceWrittenMib, traffic.written_bytes as f64 / MIB),
        (Metric::OwnMemoryMib, machine::own_memory_mib()),
        (Metric::AllocatedMib, disk::allocated_bytes(dir)? as f64 / MIB),
    ]);
    store.close()?;
    Ok(sample)
}

fn sets(
    store: Box<dyn KeyValue>,
    dir: &Path,
    content: &KvContent,
    numbers: impl Iterator<Item = (u64, u64)>,
) -> Result<Sample> {
    let mut times = Times::new();
    let mut sample = measure(store, dir, content, |store| {
        for (number, version) in numbers {
            let (key, value) = (kv_data::key(number), kv_data::value(number, version, content.value_bytes));
            times.of(|| store.set(&key, value))?;
        }
        Ok(times.0.len())
    })?;
    sample.0.extend([(Metric::P99Us, times.us(0.99)), (Metric::SetP999Us, times.us(0.999))]);
    Ok(sample)
}

fn mixed(store: Box<dyn KeyValue>, dir: &Path, content: &KvContent, seconds: f64) -> Result<Sample> {
    let (zipf, mut gets, mut sets) = (Zipf::new(content.keys), Times::new(), Times::new());
    let one = |store: &dyn KeyValue, seed| -> Result<(Times, Times)> {
        let (mut random, mut reader, mut value) = (Random::new(seed), store.reader()?, Vec::new());
        let (mut gets, mut sets, begun) = (Times::new(), Times::new(), Instant::now());
        while begun.elapsed().as_secs_f64() < seconds {
            let (number, word) = (zipf.draw(&mut random), random.word());
            let key = kv_data::key(number);
            match word % 2 {
                0 => ensure!(gets.of(|| reader.get(&key, &mut value))?, "key {number} is not there"),
                _ => sets.of(|| store.set(&key, kv_data::value(number, word, content.value_bytes)))?,
            }
        }
        Ok((gets, sets))
    };
    let mut sample = measure(store, dir, content, |store| {
        thread::scope(|scope| {
            for thread in [1, 2].map(|seed| scope.spawn(move || one(store, seed))) {
                let times = thread.join().expect("a thread panicked")?;
                gets.0 += times.0.0;
                sets.0 += times.1.0;
            }
            Ok(gets.0.len() + sets.0.len())
        })
    })?;
    sample.0.extend([(Metric::GetP999Us, gets.us(0.999)), (Metric::SetP999Us, sets.us(0.999))]);
    Ok(sample)
}

/// Gets keys at random on two threads, and returns how many.
fn gets(store: &dyn KeyValue, content: &KvContent, seconds: f64) -> Result<u64> {
    let one = |seed| -> Result<u64> {
        let (mut reader, mut value, begun) = (store.reader()?, Vec::new(), Instant::now());
        let mut numbers =
            random_numbers(content, seed).take_while(|_| begun.elapsed().as_secs_f64() < seconds);
        numbers.try_fold(0, |count, (number, _)| {
            ensure!(reader.get(&kv_data::key(number), &mut value)?, "key {number} is not there");
            Ok(count + 1)
        })
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| one(1));
        Ok(one(2)? + other.join().expect("a thread panicked")?)
    })
}

fn order(store: Box<dyn KeyValue>, content: &KvContent) -> Result<Sample> {
    machine::reset_peak_rss();
    let before_mib = machine::peak_rss_mib();
    let (found, range_ms) = timed(|| store.range(b"8", RANGE_ENTRIES))?;
    ensure!(found == RANGE_ENTRIES, "the range has {found} entries");
    let range_mib = machine::peak_rss_mib() - before_mib;
    let mut sample = Sample::of([(Metric::RangeMs, range_ms), (Metric::RangeMib, range_mib)]);
    // What the range had to do first counts for the first scan.
    for (metric, before_ms) in [(Metric::FirstScan, range_ms), (Metric::RecordsPerSecond, 0.0)] {
        let (found, ms) = timed(|| store.scan())?;
        ensure!(found == (content.keys, content.bytes()), "the scan found {found:?} pairs and bytes");
        sample.0.insert(metric, content.keys as f64 * 1e3 / (before_ms + ms));
    }
    store.close()?;
    Ok(sample)
}

/// The time of `kvs list` for a prefix that some dozens of keys have.
fn list_ms(program: &Path, dir: &Path) -> Result<f64> {
    let list = |_| {
        let (output, ms) =
            timed(|| Ok(Command::new(program).arg("--dir").arg(dir).args(["list", "8abc"]).output()?))?;
        ensure!(output.status.success(), "kvs list ended with {}", output.status);
        Ok(ms)
    };
    Ok(median(&(0..REPEATS).map(list).collect::<Result<Vec<_>>>()?))
}

fn one_key(id: ContenderId, dir: &Path, content: &KvContent) -> Result<Sample> {
    let (mut opens, mut closes) = (Vec::new(), Vec::new());
    for number in 0..REPEATS {
        let dir = dir.join(number.to_string());
        std::fs::create_dir(&dir)?;
        disk::settle(&dir)?;
        let (store, open_ms) = timed(|| open(id, &dir, content))?;
        fill(&*store, content)?;
        opens.push(open_ms);
        closes.push(timed(|| store.close())?.1);
    }
    Ok(Sample::of([
        (Metric::OpenMs, median(&opens)),
        (Metric::CloseMs, median(&closes)),
        (Metric::AllocatedKib, disk::allocated_bytes(dir)? as f64 / 1024.0 / REPEATS as f64),
    ]))
}

fn churn(store: Box<dyn KeyValue>, dir: &Path, content: &KvContent, seconds: f64) -> Result<Sample> {
    let mut parts = Vec::new();
    let mut sample = measure(store, dir, content, |store| {
        let (mut random, mut reader, mut value) = (Random::new(9), store.reader()?, Vec::new());
        for _ in 0..CHURN_PARTS {
            let (mut calls, until) =
                (0, Instant::now() + Duration::from_secs_f64(seconds / CHURN_PARTS as f64));
            while Instant::now() < until {
                let (number, word) = (random.below(content.keys), random.word());
                let key = kv_data::key(number);
                match word % 10 {
                    0 => store.delete(&key)?,
                    1..=3 => drop(reader.get(&key, &mut value)?),
                    _ => store.set(&key, kv_data::value(number, word, content.value_bytes))?,
                }
                calls += 1;
            }
            parts.push((calls, machine::own_memory_mib()));
            eprintln!("  {calls} calls, {:.1} MiB", machine::own_memory_mib());
        }
        Ok(parts.iter().map(|(calls, _)| calls).sum())
    })?;
    let (first, last) = (parts[0], parts[CHURN_PARTS - 1]);
    sample
        .0
        .extend([(Metric::RateKept, last.0 as f64 / first.0 as f64), (Metric::MemoryKept, last.1 / first.1)]);
    Ok(sample)
}
