//! Returns a server's freed memory to the system.

use std::time::{Duration, Instant};

use proglog_node::schedstat::processor_time;

/// How often freed memory goes back to the system. What is needed again is slower at first. The allocator uses its holes in
/// turn, so within half a minute a light load makes all of them resident.
const INTERVAL: Duration = Duration::from_secs(2);
/// Requests wait during a trim, for longer with a large heap. So the interval grows by this many times the trim's cost.
const BACKOFF_FACTOR: u32 = 300;
const BACKOFF_MAX: Duration = Duration::from_secs(20);

pub(super) struct MemoryTrimmer {
    due_at: Instant,
    /// The resident size after the last trim.
    baseline_bytes: u64,
    /// More growth than this is trimmed at once: readers of large batches leave many holes within seconds.
    growth_bytes_max: u64,
}

impl MemoryTrimmer {
    pub(super) fn new(now: Instant, growth_bytes_max: u64) -> MemoryTrimmer {
        MemoryTrimmer { due_at: now + INTERVAL, baseline_bytes: 0, growth_bytes_max }
    }

    pub(super) fn trim_if_due(&mut self) {
        let resident_bytes = || lsfs::io::resident_bytes().unwrap_or(0);
        if self.is_due(Instant::now(), resident_bytes()) {
            let cost = processor_time_of(lsfs::io::return_freed_memory);
            self.record_trim(Instant::now(), cost, resident_bytes());
        }
    }

    fn is_due(&self, now: Instant, resident_bytes: u64) -> bool {
        now > self.due_at || resident_bytes.saturating_sub(self.baseline_bytes) > self.growth_bytes_max
    }

    fn record_trim(&mut self, now: Instant, cost: Duration, resident_bytes: u64) {
        self.due_at = now + INTERVAL + (cost * BACKOFF_FACTOR).min(BACKOFF_MAX);
        self.baseline_bytes = resident_bytes;
    }
}

/// The processor time that `work` takes, or the elapsed time if the system does not say.
fn processor_time_of(work: impl FnOnce()) -> Duration {
    let (begun, before) = (Instant::now(), processor_time());
    work();
    processor_time().zip(before).map_or(begun.elapsed(), |(after, before)| after.saturating_sub(before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_costly_trim_delays_the_next_unless_memory_grows() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let mut trimmer = MemoryTrimmer::new(start, 100);
        assert!(!trimmer.is_due(start + ms(2_000), 100));
        assert!(trimmer.is_due(start + ms(2_001), 100));
        for (cost_ms, pause_ms) in [(10, 5_000), (1_000, 22_000), (0, 2_000)] {
            trimmer.record_trim(start, ms(cost_ms), 500);
            assert!(!trimmer.is_due(start + ms(pause_ms), 600), "{cost_ms}");
            assert!(trimmer.is_due(start + ms(pause_ms + 1), 0), "{cost_ms}");
            assert!(trimmer.is_due(start, 601), "{cost_ms}");
        }
    }
}
