//! Token buckets that can be overdrawn.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// An idle client saves up so many seconds of its rate.
const BURST_SECONDS: f64 = 1.0;
/// More debt is forgiven, so that no connection is muted for longer than it may be idle.
const DEBT_SECONDS_MAX: f64 = 600.0;
/// Clients choose their ids. While so many buckets are in use, further clients share one for each rate.
const BUCKETS_MAX: usize = 50_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::doors) struct Limit {
    /// A hash of the quota key and of the names that share the rate.
    pub(in crate::doors) bucket: u64,
    /// Bytes a second, at least 1.
    pub(in crate::doors) rate: u64,
}

struct Bucket {
    /// Bytes that were not repaid at `updated`.
    used: f64,
    rate: f64,
    updated: Instant,
}

impl Bucket {
    fn used_at(&self, now: Instant) -> f64 {
        (self.used - self.rate * now.saturating_duration_since(self.updated).as_secs_f64()).max(0.0)
    }
}

#[derive(Default)]
pub(in crate::doors) struct Buckets {
    by_id: HashMap<u64, Bucket>,
    swept: Option<Instant>,
}

impl Buckets {
    /// Charges bytes, and returns the time until the bucket is out of debt.
    pub(in crate::doors) fn charge(&mut self, limit: Limit, bytes: usize, now: Instant) -> Duration {
        if self.swept.is_none_or(|swept| now >= swept + SWEEP_INTERVAL) {
            self.by_id.retain(|_, bucket| bucket.used_at(now) > 0.0);
            self.swept = Some(now);
        }
        let has_room = self.by_id.len() < BUCKETS_MAX || self.by_id.contains_key(&limit.bucket);
        let (id, rate) = (if has_room { limit.bucket } else { limit.rate }, limit.rate as f64);
        let bucket = self.by_id.entry(id).or_insert(Bucket { used: 0.0, rate, updated: now });
        // A lower rate does not make earlier bytes take longer to repay.
        let earlier = bucket.used_at(now) * (rate / bucket.rate).min(1.0);
        let used = (earlier + bytes as f64).min(rate * (BURST_SECONDS + DEBT_SECONDS_MAX));
        *bucket = Bucket { used, rate, updated: now.max(bucket.updated) };
        Duration::from_secs_f64((used / rate - BURST_SECONDS).max(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Limit = Limit { bucket: u64::MAX, rate: 1024 };

    #[test]
    fn clients_that_share_a_bucket_share_its_rate_evenly() {
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        let mut clients = [(start, 0usize); 4];
        while let Some((at, sent)) = clients.iter_mut().min().filter(|it| (it.0 - start).as_secs() < 100) {
            let delay = buckets.charge(LIMIT, 256, *at);
            *at += delay;
            *sent += 256;
        }
        assert!(clients.iter().all(|(_, sent)| (25_000..27_000).contains(sent)), "{clients:?}");
    }

    #[test]
    fn burst_and_debt_are_bounded() {
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        assert_eq!(buckets.charge(LIMIT, 1024, start), Duration::ZERO);
        assert_eq!(buckets.charge(LIMIT, usize::MAX, start).as_secs(), 600);
        let later = start + Duration::from_secs(3600);
        assert_eq!(buckets.charge(LIMIT, 3072, later).as_secs(), 2);
        assert_eq!(buckets.charge(Limit { rate: 1, ..LIMIT }, 0, later).as_secs(), 2);
        assert_eq!(buckets.charge(LIMIT, 0, later), Duration::ZERO);
    }

    #[test]
    fn many_client_ids_take_bounded_memory() {
        let (mut buckets, start) = (Buckets::default(), Instant::now());
        for number in 0..BUCKETS_MAX + 10 {
            let delay = buckets.charge(Limit { bucket: u64::MAX - number as u64, ..LIMIT }, 1024, start);
            assert_eq!(delay.is_zero(), number <= BUCKETS_MAX);
        }
        assert_eq!(buckets.by_id.len(), BUCKETS_MAX + 1);
        buckets.charge(LIMIT, 1, start + Duration::from_secs(60));
        assert_eq!(buckets.by_id.len(), 1);
    }
}
