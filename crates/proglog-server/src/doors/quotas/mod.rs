//! Enforces client quotas. As in Kafka, each node counts for itself.
//!
//! Bytes are charged when they pass. A client that has overdrawn its token bucket then waits until that debt is repaid, before its next
//! request takes any memory. `mute` does so for Kafka's protocol, and `http` for HTTP and gRPC.

mod http;
mod mute;

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use proglog_node::access::{ANONYMOUS, Caller, KAFKA_ANONYMOUS};
use proglog_node::meta::{QuotaKey, QuotaTable};
use proglog_wire::threads::lock;
use tokio::time::{Instant, timeout};

use super::context::{Context, stopping};
use super::quota_state::{Delay, Limit, Meter};

pub(super) use self::http::{OnThrottle, enforce};

/// A throttled client is released within this time after its quota has changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Charges bytes that the server has read for a caller, as a search does, and waits until its consumer quota allows more.
pub(super) async fn throttle_reader(context: &Context, caller: &Arc<Caller>, bytes: usize) {
    if let Some(meter) = Meter::find(context, QuotaKey::ConsumerByteRate, caller, None) {
        meter.charge(context, bytes).wait(context).await;
    }
}

impl Meter {
    /// `None` if no quota applies. Only Kafka's protocol has a `client_id`.
    pub(super) fn find(
        context: &Context,
        key: QuotaKey,
        caller: &Arc<Caller>,
        client_id: Option<&str>,
    ) -> Option<Meter> {
        let table = QuotaTable::of(context.node.meta())?;
        let mut names: Vec<&str> = caller.names().collect();
        if names == [ANONYMOUS] {
            names.insert(0, KAFKA_ANONYMOUS);
        }
        let found = table.find(key, &names, client_id)?;
        let bucket = context.quotas.hasher.hash_one((key, found.user, found.client_id));
        let limit = Limit { bucket, rate: found.rate.max(1) };
        Some(Meter { key, caller: Arc::clone(caller), client_id: client_id.map(str::to_string), limit })
    }

    pub(super) fn bytes_per_second(&self) -> usize {
        usize::try_from(self.limit.rate).unwrap_or(usize::MAX)
    }

    fn charge(self, context: &Context, bytes: usize) -> Delay {
        let (quotas, now) = (&context.quotas, Instant::now());
        let time = lock(&quotas.buckets).charge(self.limit, bytes, now);
        if bytes > 0 && !time.is_zero() {
            quotas.throttles[self.key as usize].inc();
            quotas.throttle_us[self.key as usize].inc_by(time.as_micros() as u64);
        }
        Delay { meter: self, until: now + time }
    }

    fn is_current(&self, context: &Context) -> bool {
        Meter::find(context, self.key, &self.caller, self.client_id.as_deref())
            .is_some_and(|current| current.limit == self.limit)
    }
}

impl Delay {
    fn remaining(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Returns early if the quota changes or the server stops.
    async fn wait(&self, context: &Context) {
        let mut stop = context.stop.clone();
        while !self.remaining().is_zero() && self.meter.is_current(context) {
            if timeout(self.remaining().min(RECHECK_INTERVAL), stopping(&mut stop)).await.is_ok() {
                return;
            }
        }
    }
}
