//! Asks a Kafka producer to pause when its batches are small only because the node is slow.
//!
//! Java's producer has 2,048 buffers, and each batch on its way holds one. Once slow requests hold nearly all, it has none for most partitions,
//! and sends each record as a batch of its own, which keeps the requests slow. In one pause (KIP-219) the buffers come back and fill.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::quota_state::Mute;

/// With fewer, the requests to one node hold too few buffers, and a distant cluster would only become slower.
const MANY_BATCHES: usize = 100;
/// Half of a buffer.
const SMALL_BYTES: usize = 8 << 10;
const SLOW: Duration = Duration::from_millis(100);
/// A producer has this many requests on their way, so one stall delays no more.
const REQUESTS_IN_FLIGHT: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// What slows a Kafka connection down.
#[derive(Default)]
pub(super) struct Pace {
    /// The slow requests since its last quick one.
    slow: AtomicU32,
    pub(super) mute: Mute,
}

impl Pace {
    /// Notes a request that has ended, and returns how long its producer should send no other.
    pub(super) fn pause_after(&self, batches: usize, bytes: usize, time: Duration) -> Duration {
        if time < SLOW {
            self.slow.store(0, Ordering::Relaxed);
            return Duration::ZERO;
        }
        let is_lasting = self.slow.fetch_add(1, Ordering::Relaxed) >= REQUESTS_IN_FLIGHT;
        let is_starved = batches >= MANY_BATCHES && bytes < batches * SMALL_BYTES;
        if is_lasting && is_starved { time.min(PAUSE_MAX) } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_small_batches_that_stay_slow_get_a_pause() {
        let pace = Pace::default();
        let pause = |batches, each, ms| {
            pace.pause_after(batches, batches * each, Duration::from_millis(ms)).as_millis()
        };
        assert_eq!([300, 300, 300, 300, 300, 2].map(|ms| pause(200, 400, ms)), [0; 6], "one stall");
        assert_eq!([300; 7].map(|ms| pause(200, 400, ms)), [0, 0, 0, 0, 0, 300, 300]);
        assert_eq!([pause(64, 16_000, 300), pause(1, 400, 300), pause(200, 400, 9000)], [0, 0, 1000]);
    }
}
