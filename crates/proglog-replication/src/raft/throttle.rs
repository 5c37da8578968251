//! Bounds the rate at which a node sends entries from its disk to replicas that are out of sync (KIP-73).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::time::Instant;

/// Whose traffic a [`ThrottleLimit`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ThrottleScope {
    /// All that this node sends.
    Leader,
    /// What this node sends to that one.
    Follower(u64),
}

/// A rate, and the replicas that share it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottleLimit {
    /// Bytes a second. With 0, nothing is sent.
    pub rate: u64,
    /// Each is a group and the node that receives its entries.
    pub replicas: BTreeSet<(u64, u64)>,
}

struct TokenBucket {
    limit: ThrottleLimit,
    /// At most a second of the rate. It falls below zero, since an entry is never split.
    balance: f64,
    refilled_at: Instant,
}

impl TokenBucket {
    fn refill(&mut self, now: Instant) {
        let rate = self.limit.rate as f64;
        self.balance = rate.min(self.balance + rate * (now - self.refilled_at).as_secs_f64());
        self.refilled_at = now;
    }
}

/// The replication throttles of a node.
#[derive(Default)]
pub struct Throttles {
    buckets: Mutex<BTreeMap<ThrottleScope, TokenBucket>>,
    waiters: AtomicU32,
}

/// Counts a read among those that wait, until it is dropped.
pub(super) struct Waiter<'a>(&'a AtomicU32);

impl Waiter<'_> {
    /// The time until its next try. All waiters together try at most a thousand times a second.
    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Relaxed).max(100).into())
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Throttles {
    /// Replaces all limits. A scope that stays keeps its balance.
    pub fn set(&self, limits: BTreeMap<ThrottleScope, ThrottleLimit>) {
        let (mut buckets, now) = (lock(&self.buckets), Instant::now());
        buckets.retain(|scope, _| limits.contains_key(scope));
        for (scope, limit) in limits {
            let balance = buckets.remove(&scope).map_or(0.0, |mut before| {
                before.refill(now);
                before.balance
            });
            buckets.insert(scope, TokenBucket { limit, balance, refilled_at: now });
        }
    }

    /// Charges `bytes` to each limit of a replica, unless one of them is used up. Returns whether they may be sent.
    pub(super) fn try_take(&self, group: u64, node: u64, bytes: usize) -> bool {
        let mut buckets = lock(&self.buckets);
        let mut buckets = buckets_of(&mut buckets, group, node);
        let is_allowed = buckets.iter().all(|bucket| bucket.balance > 0.0);
        if is_allowed {
            buckets.iter_mut().for_each(|bucket| bucket.balance -= bytes as f64);
        }
        is_allowed
    }

    pub(super) fn waiter(&self) -> Waiter<'_> {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        Waiter(&self.waiters)
    }

    /// Corrects the estimate that [`Throttles::try_take`] has charged.
    pub(super) fn settle(&self, group: u64, node: u64, estimated: usize, sent: usize) {
        for bucket in buckets_of(&mut lock(&self.buckets), group, node) {
            bucket.balance += estimated as f64 - sent as f64;
        }
    }
}

/// The refilled buckets that count a replica.
fn buckets_of(
    buckets: &mut BTreeMap<ThrottleScope, TokenBucket>,
    group: u64,
    node: u64,
) -> Vec<&mut TokenBucket> {
    let mut found =
        Vec::from_iter(buckets.values_mut().filter(|it| it.limit.replicas.contains(&(group, node))));
    found.iter_mut().for_each(|bucket| bucket.refill(Instant::now()));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(rate: u64, replicas: &[(u64, u64)]) -> ThrottleLimit {
        ThrottleLimit { rate, replicas: replicas.iter().copied().collect() }
    }

    /// What each replica gets in 100 simulated seconds, in entries of 500 bytes that are estimated at 2,000.
    async fn sent<const N: usize>(throttles: &Throttles, replicas: [(u64, u64); N]) -> [usize; N] {
        let mut sent = [0; N];
        for _ in 0..1000 {
            tokio::time::advance(Duration::from_millis(100)).await;
            for (sent, (group, node)) in sent.iter_mut().zip(replicas) {
                if throttles.try_take(group, node, 2000) {
                    throttles.settle(group, node, 2000, 500);
                    *sent += 500;
                }
            }
        }
        sent
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_share_the_leaders_rate_and_keep_to_their_own() {
        let throttles = Throttles::default();
        throttles.set(BTreeMap::from([
            (ThrottleScope::Leader, limit(1000, &[(1, 2), (1, 3)])),
            (ThrottleScope::Follower(2), limit(100, &[(1, 2)])),
            (ThrottleScope::Follower(4), limit(0, &[(1, 4)])),
        ]));
        let [slow, other, paused, unlisted] = sent(&throttles, [(1, 2), (1, 3), (1, 4), (2, 2)]).await;
        assert!((9_000..=10_500).contains(&slow), "{slow}");
        assert!((99_000..=100_500).contains(&(slow + other)), "{other}");
        assert_eq!((paused, unlisted), (0, 500_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_debt_outlives_an_update_and_idle_time_saves_one_second() {
        let (throttles, limits) = (Throttles::default(), [(ThrottleScope::Leader, limit(1000, &[(1, 2)]))]);
        throttles.set(limits.clone().into());
        tokio::time::advance(Duration::from_secs(60)).await;
        assert!(throttles.try_take(1, 2, 1000));
        throttles.set(limits.into());
        assert!(!throttles.try_take(1, 2, 1));
        throttles.set(BTreeMap::new());
        assert!(throttles.try_take(1, 2, 1));
    }
}
