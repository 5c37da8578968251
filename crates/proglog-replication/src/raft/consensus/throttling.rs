//! Holds a follower's catch-up back while its throttles are used up, as long as no write needs that follower.

use std::collections::{BTreeMap, BTreeSet};

use proglog_wire::threads::lock;
use tokio::time::timeout;

use super::Consensus;
use crate::raft::replica::{BATCH_BYTES, Replica, RequestId};

/// What a leader knows of one follower's catch-up.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The read that waits for a throttle, and its first index.
    waiting: Option<(RequestId, u64)>,
    /// The first index of the last read that was sent.
    last_sent: Option<u64>,
}

/// By follower.
pub(super) type CatchUps = BTreeMap<u64, CatchUp>;

impl Consensus {
    /// Waits until a batch from `index` on may be read for a follower. Returns whether its throttles were charged for one.
    pub(super) async fn wait_for_throttles(
        &self,
        id: RequestId,
        index: u64,
        is_wanted: impl Fn(&Replica) -> bool,
    ) -> bool {
        let throttles = &self.around.throttles;
        let try_take = || throttles.try_take(self.gate.liveness.group, id.to, BATCH_BYTES);
        if try_take() {
            return true;
        }
        let waiter = throttles.waiter();
        lock(&self.catch_ups).entry(id.to).or_default().waiting = Some((id, index));
        let ends = |replica: &Replica| (!is_wanted(replica) || self.is_needed(replica, id.to)).then_some(());
        let is_charged = loop {
            match timeout(waiter.interval(), self.wait_for(ends)).await {
                Ok(_ended_or_stopped) => break false,
                Err(_elapsed) if try_take() => break true,
                Err(_elapsed) => {}
            }
        };
        lock(&self.catch_ups).entry(id.to).or_default().waiting.take_if(|(waiting, _)| *waiting == id);
        is_charged
    }

    /// Notes that `bytes` from `index` on were read for a follower.
    pub(super) fn settle_throttles(&self, follower: u64, index: u64, bytes: usize, is_charged: bool) {
        if is_charged {
            self.around.throttles.settle(self.gate.liveness.group, follower, BATCH_BYTES, bytes);
        }
        if bytes > 0 {
            lock(&self.catch_ups).entry(follower).or_default().last_sent = Some(index);
        }
    }

    /// The followers that only a throttle keeps from progress. One that has failed to store the same entries before is not among them.
    pub(crate) fn throttled_followers(&self) -> BTreeSet<u64> {
        let is_throttled = |it: &CatchUp| it.waiting.is_some_and(|(_, index)| it.last_sent != Some(index));
        lock(&self.catch_ups).iter().filter(|(_, it)| is_throttled(it)).map(|(node, _)| *node).collect()
    }

    /// Whether holding a follower back could delay a write.
    fn is_needed(&self, replica: &Replica, follower: u64) -> bool {
        if !replica.members().is_voter(follower) {
            return false;
        }
        let heard = self.gate.liveness.heard(replica);
        let keeps_up = |node: u64| {
            heard.contains(&node)
                && !replica.is_unreachable(node)
                && replica.matched(node) >= Some(replica.committed())
        };
        keeps_up(follower)
            || replica.transferee() == Some(follower)
            || !replica.members().is_quorum(|node| node == self.node || keeps_up(node))
    }
}
