//! The time until a journal's next write-back, unless it is full before.
//!
//! A period ends early after a burst. Linux would otherwise flush all that the burst has left in the page cache at once, 30 s after
//! it began, and the journal's syncs would wait for that.

use std::time::Duration;

/// Less than this in the journal counts as no burst.
pub(super) const BURST_BYTES_MIN: u64 = 32 << 20;
/// How often in a period the load is sampled.
const SAMPLES: u32 = 30;

#[derive(Debug)]
pub(super) struct Period {
    end: Duration,
    between_samples: Duration,
    /// The time of the last sample, and what the journal held then.
    sample: Option<(Duration, u64)>,
}

impl Period {
    pub(super) fn new(now: Duration, length: Duration) -> Period {
        Period { end: now.saturating_add(length), between_samples: length / SAMPLES, sample: None }
    }

    /// The time until the next call, or zero if the write-back is due.
    pub(super) fn pause(&mut self, now: Duration, held_bytes: u64) -> Duration {
        if held_bytes < BURST_BYTES_MIN {
            return self.end.saturating_sub(now);
        }
        let (sampled_at, before) = self.sample.get_or_insert((now, held_bytes));
        if now >= sampled_at.saturating_add(self.between_samples) {
            // At this rate, a whole period would bring less than is there.
            if held_bytes.saturating_sub(*before) < held_bytes / u64::from(SAMPLES) {
                self.end = now;
            }
            (*sampled_at, *before) = (now, held_bytes);
        }
        self.end.min(sampled_at.saturating_add(self.between_samples)).saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of the write-back, if each brings so many MiB.
    fn due_after(mib_in: impl Fn(u64) -> u64) -> u64 {
        let (mut period, mut held_bytes) = (Period::new(Duration::ZERO, Duration::from_secs(30)), 0);
        let is_due = |second: &u64| {
            held_bytes += mib_in(*second) << 20;
            period.pause(Duration::from_secs(*second), held_bytes).is_zero()
        };
        (1..100).find(is_due).unwrap()
    }

    #[test]
    fn only_the_end_of_a_large_burst_ends_a_period_early() {
        assert_eq!(due_after(|_| 4), 30);
        assert_eq!(due_after(|second| if second <= 3 { 10 } else { 0 }), 30);
        assert_eq!(due_after(|second| if second <= 3 { 50 } else { 4 }), 4);
    }
}
