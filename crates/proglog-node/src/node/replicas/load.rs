//! How busy clients keep the node, so that work without a deadline can stay out of their way.

use std::sync::{Arc, Mutex};

use proglog_replication::metrics::Metrics;
use proglog_wire::threads::lock;

/// A turn is quiet while clients have produced and consumed less than this in it.
const QUIET_BYTES_MAX: u64 = 64 << 10;
/// More than the pause between two runs of a client.
const QUIET_TURNS_MIN: u32 = 10;
/// A turn of a burst has at least this much traffic, and more than twice the average.
const BURST_BYTES_MIN: u64 = 8 << 20;
/// The span of the moving average. A lasting load counts as a burst for two thirds of it.
const AVERAGED_TURNS: u64 = 60;
/// Work waits for the end of a burst only if the disk has room for so many turns of it.
const ROOM_TURNS_MIN: u64 = 5 * AVERAGED_TURNS;

pub(crate) struct Load {
    metrics: Arc<Metrics>,
    turn: Mutex<Turn>,
}

#[derive(Clone, Copy, Default)]
struct Turn {
    /// The node's traffic when it began.
    traffic_bytes: u64,
    /// The quiet turns directly before it.
    quiet_turns: u32,
    /// Of the traffic in the turns before it.
    average_bytes: u64,
    is_burst: bool,
    free_bytes: u64,
}

impl Load {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Load {
        Load { metrics, turn: Mutex::default() }
    }

    pub(crate) fn begin_turn(&self, free_bytes: u64) {
        let (mut turn, traffic_bytes) = (lock(&self.turn), self.traffic_bytes());
        let bytes = traffic_bytes - turn.traffic_bytes;
        *turn = Turn {
            traffic_bytes,
            quiet_turns: if bytes < QUIET_BYTES_MAX { turn.quiet_turns.saturating_add(1) } else { 0 },
            average_bytes: (turn.average_bytes * (AVERAGED_TURNS - 1) + bytes) / AVERAGED_TURNS,
            is_burst: bytes > BURST_BYTES_MIN.max(2 * turn.average_bytes)
                && bytes < free_bytes / ROOM_TURNS_MIN,
            free_bytes,
        };
    }

    /// It ends as soon as clients are back, and not only with the turn.
    pub(crate) fn is_idle(&self) -> bool {
        let turn = *lock(&self.turn);
        turn.quiet_turns >= QUIET_TURNS_MIN && self.traffic_bytes() - turn.traffic_bytes < QUIET_BYTES_MAX
    }

    /// Whether the last turn was far busier than usual, and the disk can hold what piles up until that ends.
    pub(crate) fn is_burst(&self) -> bool {
        lock(&self.turn).is_burst
    }

    /// The room on the disk of the logs when the turn began.
    pub(crate) fn free_bytes(&self) -> u64 {
        lock(&self.turn).free_bytes
    }

    fn traffic_bytes(&self) -> u64 {
        self.metrics.traffic.produced_bytes.get() + self.metrics.traffic.consumed_bytes.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_idle_after_quiet_turns_and_until_a_client_is_back() {
        let metrics = Arc::<Metrics>::default();
        let load = Load::new(Arc::clone(&metrics));
        for bytes in [&metrics.traffic.produced_bytes, &metrics.traffic.consumed_bytes] {
            for _ in 0..QUIET_TURNS_MIN {
                assert!(!load.is_idle());
                bytes.inc_by(QUIET_BYTES_MAX - 1);
                load.begin_turn(u64::MAX);
            }
            assert!(load.is_idle());
            bytes.inc_by(QUIET_BYTES_MAX);
            assert!(!load.is_idle());
            load.begin_turn(u64::MAX);
        }
    }

    #[test]
    fn a_burst_ends_when_it_lasts_or_the_disk_runs_short() {
        let metrics = Arc::<Metrics>::default();
        let load = Load::new(Arc::clone(&metrics));
        let burst_turns = |mib: u64, free_gib: u64| {
            let is_burst = |_: &u32| {
                metrics.traffic.produced_bytes.inc_by(mib << 20);
                load.begin_turn(free_gib << 30);
                load.is_burst()
            };
            (0..600).filter(is_burst).count()
        };
        assert_eq!(burst_turns(8, 1000), 0, "a light load");
        assert_eq!(burst_turns(100, 1000), 37);
        assert_eq!(burst_turns(150, 1000), 0, "less than twice the usual load");
        assert_eq!(burst_turns(0, 1000), 0);
        assert_eq!(burst_turns(100, 29), 0, "less than five minutes of room");
    }
}
