//! Counters and latency histograms that a caller can read.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A count that only grows.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Buckets for each power of two. A value is exact to one part in eight.
const SUB_BUCKETS: usize = 8;
const BUCKETS: usize = (64 - 2) * SUB_BUCKETS;
/// Buckets are allocated in groups of this many, at their first use: a process may have thousands of histograms.
const GROUP_BUCKETS: usize = 64;

/// A histogram of latencies from a nanosecond to centuries, in buckets about 12 % wide. Recording is one relaxed
/// increment.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    groups: [OnceLock<Box<[AtomicU64; GROUP_BUCKETS]>>; BUCKETS.div_ceil(GROUP_BUCKETS)],
    max_ns: AtomicU64,
}

/// A summary of latencies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// Number of latencies.
    pub count: u64,
    /// Half took no longer than this.
    pub p50: Duration,
    /// 99 of 100 took no longer than this.
    pub p99: Duration,
    /// 999 of 1000 took no longer than this.
    pub p999: Duration,
    /// The longest.
    pub max: Duration,
}

impl Histogram {
    pub(crate) fn record(&self, elapsed: Duration) {
        let ns = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        let bucket = bucket_of(ns);
        let group = self.groups[bucket / GROUP_BUCKETS]
            .get_or_init(|| Box::new([const { AtomicU64::new(0) }; GROUP_BUCKETS]));
        group[bucket % GROUP_BUCKETS].fetch_add(1, Ordering::Relaxed);
        self.max_ns.fetch_max(ns, Ordering::Relaxed);
    }

    pub(crate) fn summary(&self) -> Latencies {
        let groups = self.groups.iter().zip((0..).step_by(GROUP_BUCKETS));
        let buckets = groups.filter_map(|(group, first)| Some((first..).zip(group.get()?.iter()))).flatten();
        let counts: Vec<(usize, u64)> = buckets
            .map(|(bucket, count)| (bucket, count.load(Ordering::Relaxed)))
            .filter(|(_, count)| *count > 0)
            .collect();
        let count: u64 = counts.iter().map(|(_, count)| count).sum();
        let max_ns = self.max_ns.load(Ordering::Relaxed);
        let at = |per_mille: u64| {
            let rank = (count * per_mille).div_ceil(1000).max(1);
            let mut seen = 0;
            let found = counts.iter().find(|(_, count)| {
                seen += count;
                seen >= rank
            });
            Duration::from_nanos(found.map_or(0, |(bucket, _)| upper_bound(*bucket)).min(max_ns))
        };
        Latencies { count, p50: at(500), p99: at(990), p999: at(999), max: Duration::from_nanos(max_ns) }
    }
}

fn bucket_of(ns: u64) -> usize {
    if ns < SUB_BUCKETS as u64 {
        return ns as usize;
    }
    let log = ns.ilog2() as usize;
    let sub = (ns >> (log - 3)) as usize & (SUB_BUCKETS - 1);
    (log - 2) * SUB_BUCKETS + sub
}

fn upper_bound(bucket: usize) -> u64 {
    if bucket < SUB_BUCKETS {
        return bucket as u64;
    }
    let (log, sub) = (bucket / SUB_BUCKETS + 2, (bucket % SUB_BUCKETS) as u64);
    ((SUB_BUCKETS as u64 + sub + 1) << (log - 3)).wrapping_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_ordered_and_tight() {
        for ns in (0..10_000).chain([1 << 20, u64::MAX / 2, u64::MAX]) {
            let upper = upper_bound(bucket_of(ns));
            assert!(upper >= ns && upper - ns <= ns / 8 + 1, "{ns} in bucket up to {upper}");
        }
    }

    #[test]
    fn percentiles_of_a_known_distribution() {
        let histogram = Histogram::default();
        (1..=1000u64).for_each(|us| histogram.record(Duration::from_micros(us)));
        let summary = histogram.summary();
        assert_eq!((summary.count, summary.max), (1000, Duration::from_millis(1)));
        assert!((500..=565).contains(&(summary.p50.as_micros() as u64)), "{summary:?}");
        assert!((990..=1000).contains(&(summary.p99.as_micros() as u64)), "{summary:?}");
    }
}
