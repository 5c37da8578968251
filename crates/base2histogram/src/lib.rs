//! Counts nothing.
//!
//! openraft keeps statistics for each group, and shows them only with a feature that nobody here turns on. The crate of this
//! name on crates.io computes tables of 26 MB for them at the start of each process. A node should be small and start at
//! once, so `[patch.crates-io]` in the workspace puts this crate in its place.

#![forbid(unsafe_code)]

use std::fmt;
use std::marker::PhantomData;

/// Takes values, and forgets them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// One without values.
    pub fn new() -> Self {
        Histogram(PhantomData)
    }

    /// Takes a value.
    pub fn record(&mut self, _value: u64) {}

    /// Takes a value several times.
    pub fn record_n(&mut self, _value: u64, _times: u64) {}

    /// Zeros.
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// Percentiles of a [`Histogram`]: all are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// Takes histograms with their names, and shows none.
#[derive(Clone, Copy, Debug)]
pub struct AsciiChart;

impl AsciiChart {
    /// One without histograms.
    #[allow(clippy::new_without_default, reason = "openraft needs no more")]
    pub fn new() -> AsciiChart {
        AsciiChart
    }

    /// Takes a histogram.
    #[must_use]
    pub fn add(self, _name: impl Into<String>, _histogram: Histogram) -> AsciiChart {
        self
    }

    /// As text.
    pub fn detailed(&self) -> &Self {
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}
