//! Throttles a Kafka connection as in KIP-219: the response names the delay at once, and the next request is read after it.

use std::time::Duration;

use proglog_node::meta::QuotaKey;
use proglog_wire::threads::lock;
use tokio::time::Instant;

use crate::doors::context::Context;
use crate::doors::quota_state::{Delay, Meter, Mute};

/// A consumer with a longer delay gets empty responses in between, so that neither its fetches nor its heartbeats time out.
const FETCH_MUTE_MAX: Duration = Duration::from_secs(3);

fn throttle_time_ms(delay: &Delay) -> i32 {
    delay.remaining().as_nanos().div_ceil(1_000_000) as i32
}

impl Mute {
    /// Returns when the next request may be read.
    pub(in crate::doors) async fn wait(&self, context: &Context) {
        for delay in self.pending() {
            // Boxed, to keep the state of idle connections small.
            Box::pin(delay.wait(context)).await;
        }
    }

    fn pending(&self) -> Vec<Delay> {
        let guard = lock(&self.0);
        let all = guard.iter().flat_map(|delays| delays.after_produce.iter().chain(&delays.after_fetch));
        all.filter(|delay| !delay.remaining().is_zero()).cloned().collect()
    }

    pub(in crate::doors) fn charge_produce(&self, context: &Context, client_id: &str, bytes: usize) {
        let meter = Meter::find(context, QuotaKey::ProducerByteRate, &context.caller, Some(client_id));
        let delay = meter.map(|meter| meter.charge(context, bytes));
        let mut guard = lock(&self.0);
        if delay.is_some() || guard.is_some() {
            guard.get_or_insert_default().after_produce = delay;
        }
    }

    /// The `throttle_time_ms` of a produce response that is sent now.
    pub(in crate::doors) fn produce_throttle_ms(&self) -> i32 {
        lock(&self.0).as_ref().and_then(|delays| delays.after_produce.as_ref()).map_or(0, throttle_time_ms)
    }

    /// The `throttle_time_ms` of a fetch that must stay empty, or 0 if it may have records.
    pub(in crate::doors) fn admit_fetch(&self, context: &Context, meter: &Meter) -> i32 {
        let own = lock(&self.0).as_mut().and_then(|delays| delays.next_records.take());
        let own = own.filter(|delay| delay.meter.limit == meter.limit);
        // A new connection waits for the debt of the others.
        self.delay_fetches(own.unwrap_or_else(|| meter.clone().charge(context, 0)))
    }

    /// Charges the records of a fetch response, and returns its `throttle_time_ms`.
    pub(in crate::doors) fn charge_fetch(&self, context: &Context, meter: Meter, bytes: usize) -> i32 {
        self.delay_fetches(meter.charge(context, bytes))
    }

    fn delay_fetches(&self, delay: Delay) -> i32 {
        let muted =
            Delay { meter: delay.meter.clone(), until: delay.until.min(Instant::now() + FETCH_MUTE_MAX) };
        let (time_ms, mut guard) = (throttle_time_ms(&muted), lock(&self.0));
        let delays = guard.get_or_insert_default();
        delays.after_fetch = Some(muted);
        delays.next_records = Some(delay);
        time_ms
    }
}
