//! Whether clients leave the node alone, so that work without a deadline costs them nothing.

use std::sync::{Arc, Mutex};

use proglog_replication::metrics::Metrics;
use proglog_wire::threads::lock;

/// A turn is quiet while clients have produced and consumed less than this in it.
const QUIET_BYTES_MAX: u64 = 64 << 10;
/// More than the pause between two runs of a client.
const QUIET_TURNS_MIN: u32 = 10;

pub(crate) struct Idleness {
    metrics: Arc<Metrics>,
    turn: Mutex<Turn>,
}

#[derive(Clone, Copy, Default)]
struct Turn {
    /// The node's traffic when it began.
    traffic_bytes: u64,
    /// The quiet turns directly before it.
    quiet_turns: u32,
}

impl Idleness {
    pub(crate) fn new(metrics: Arc<Metrics>) -> Idleness {
        Idleness { metrics, turn: Mutex::default() }
    }

    pub(crate) fn begin_turn(&self) {
        let (mut turn, traffic_bytes) = (lock(&self.turn), self.traffic_bytes());
        let is_quiet = traffic_bytes - turn.traffic_bytes < QUIET_BYTES_MAX;
        let quiet_turns = if is_quiet { turn.quiet_turns.saturating_add(1) } else { 0 };
        *turn = Turn { traffic_bytes, quiet_turns };
    }

    /// It ends as soon as clients are back, and not only with the turn.
    pub(crate) fn is_idle(&self) -> bool {
        let turn = *lock(&self.turn);
        turn.quiet_turns >= QUIET_TURNS_MIN && self.traffic_bytes() - turn.traffic_bytes < QUIET_BYTES_MAX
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
        let idleness = Idleness::new(Arc::clone(&metrics));
        for bytes in [&metrics.traffic.produced_bytes, &metrics.traffic.consumed_bytes] {
            for _ in 0..QUIET_TURNS_MIN {
                assert!(!idleness.is_idle());
                bytes.inc_by(QUIET_BYTES_MAX - 1);
                idleness.begin_turn();
            }
            assert!(idleness.is_idle());
            bytes.inc_by(QUIET_BYTES_MAX);
            assert!(!idleness.is_idle());
            idleness.begin_turn();
        }
    }
}
