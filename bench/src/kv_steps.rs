//! The steps that measurements of key-value stores are made of: opening, setting keys, and timing.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::contender::ContenderId;
use crate::contenders::kv::{self, KeyValue, KvPlan};
use crate::kv_data::{self, Random};
use crate::kv_order::KvContent;
use crate::machine::{self, CpuClock};
use crate::metric::{Metric, Sample};

/// Keys of one batch where a store is only filled.
pub const FILL_BATCH: usize = 1000;
/// Between two looks at the clock, in keys.
pub const KEYS_PER_LOOK: u64 = 64;

/// Opens the store without a sync for each write.
pub fn open(id: ContenderId, dir: &Path, content: &KvContent) -> Result<Box<dyn KeyValue>> {
    let KvContent { value_bytes, tuning, .. } = *content;
    kv::open(id, dir, &KvPlan { durable: false, value_bytes, tuning })
}

/// Sets keys by their numbers until all are done or the time is up; returns how many.
pub fn set_numbers(
    store: &dyn KeyValue,
    numbers: impl Iterator<Item = (u64, u64)>,
    value_bytes: usize,
    batch: usize,
    deadline: Option<Instant>,
) -> Result<u64> {
    let (mut set, mut pairs) = (0, Vec::with_capacity(batch));
    for (number, version) in numbers {
        let (key, value) = (kv_data::key(number), kv_data::value(number, version, value_bytes));
        if batch == 1 {
            store.set(&key, value)?;
            set += 1;
        } else {
            pairs.push((key, value));
            if pairs.len() < batch {
                continue;
            }
            store.set_batch(&pairs)?;
            set += pairs.len() as u64;
            pairs.clear();
        }
        let is_look = batch > 1 || set % KEYS_PER_LOOK == 0;
        if is_look && deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Ok(set);
        }
    }
    if !pairs.is_empty() {
        store.set_batch(&pairs)?;
    }
    Ok(set + pairs.len() as u64)
}

/// Fills a store as fast as it can be.
pub fn fill(store: &dyn KeyValue, content: &KvContent) -> Result<()> {
    let batch = (FILL_BATCH * kv_data::VALUE_BYTES / content.value_bytes).max(1);
    set_numbers(store, (0..content.keys).map(|number| (number, 0)), content.value_bytes, batch, None)?;
    store.sync()
}

/// Keys at random, with a version that grows.
pub fn random_numbers(content: &KvContent, seed: u64) -> impl Iterator<Item = (u64, u64)> {
    let (keys, mut random) = (content.keys, Random::new(seed));
    (1..).map(move |version| (random.below(keys), version))
}

/// What is measured beside the time of a part of a run.
pub struct Clock {
    cpu: CpuClock,
    begun: Instant,
}

impl Clock {
    /// From now on.
    pub fn start() -> Self {
        machine::reset_peak_rss();
        Clock { cpu: CpuClock::now(), begun: Instant::now() }
    }

    pub fn deadline(&self, seconds: f64) -> Option<Instant> {
        Some(self.begun + Duration::from_secs_f64(seconds))
    }

    /// The figures of `keys` that were written or read since the start.
    pub fn stop(&self, keys: u64, value_bytes: usize) -> Sample {
        let seconds = self.begun.elapsed().as_secs_f64();
        Sample::of([
            (Metric::RecordsPerSecond, keys as f64 / seconds),
            (Metric::MbPerSecond, keys as f64 * value_bytes as f64 / seconds / 1e6),
            (Metric::CpuUsPerRecord, self.cpu.own_seconds_since() * 1e6 / keys.max(1) as f64),
            (Metric::OthersCpuPercent, self.cpu.others_percent_since()),
            (Metric::PeakRssMib, machine::peak_rss_mib()),
        ])
    }
}
