//! Requests: how many, how long, and the span of each.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;
use tracing::Span;

use super::{Latency, Metrics};

/// The target of the spans and events that follow requests.
pub const TRACE: &str = "request";

/// The protocol of a request.
#[derive(Clone, Copy, Debug)]
pub enum Door {
    Kafka,
    Grpc,
    Http,
}

/// What a request does. Consumers wait for records, so their times must not be mixed with others.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Produce,
    Consume,
    Other,
}

impl Door {
    pub const ALL: [Door; 3] = [Door::Kafka, Door::Grpc, Door::Http];

    pub fn name(self) -> &'static str {
        match self {
            Door::Kafka => "kafka",
            Door::Grpc => "grpc",
            Door::Http => "http",
        }
    }

    pub fn kinds(self) -> &'static [Kind] {
        match self {
            Door::Kafka | Door::Grpc => &Kind::ALL,
            Door::Http => &[Kind::Other],
        }
    }
}

impl Kind {
    const ALL: [Kind; 3] = [Kind::Produce, Kind::Consume, Kind::Other];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Produce => "produce",
            Kind::Consume => "consume",
            Kind::Other => "other",
        }
    }
}

/// What has gone through one door.
#[derive(Debug, Default)]
pub struct DoorMetrics {
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    requests: [Latency; Kind::ALL.len()],
    failures: [FailureCounts; Kind::ALL.len()],
}

/// Failed requests by their protocol's error code. Only the server chooses codes, so their number is bounded.
#[derive(Clone, Debug, Default)]
pub struct FailureCounts(Arc<Mutex<BTreeMap<i16, u64>>>);

impl FailureCounts {
    pub fn count(&self, code: i16) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(code).or_default() += 1;
    }

    pub fn by_code(&self) -> BTreeMap<i16, u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl DoorMetrics {
    pub fn failures(&self, kind: Kind) -> &FailureCounts {
        &self.failures[kind as usize]
    }

    pub fn requests(&self, kind: Kind) -> &Latency {
        &self.requests[kind as usize]
    }
}

/// A request on its way. It is counted on drop, so also if its client has gone.
#[derive(Debug)]
pub struct TimedRequest {
    pub span: Span,
    metrics: Arc<Metrics>,
    door: Door,
    kind: Kind,
    begun: Instant,
}

impl Metrics {
    /// Begins a request. `call` is its name or path, which goes into logs.
    #[doc(hidden)]
    pub fn request(
        self: &Arc<Self>,
        door: Door,
        kind: Kind,
        call: &str,
        peer: Option<SocketAddr>,
    ) -> TimedRequest {
        let span = tracing::debug_span!(
            target: TRACE,
            parent: None,
            "request",
            id = self.traced.inc(),
            door = door.name(),
            call,
            peer = peer.map(tracing::field::display),
        );
        TimedRequest { span, metrics: Arc::clone(self), door, kind, begun: Instant::now() }
    }
}

impl TimedRequest {
    /// Counts each distinct error code of a response once. 0 is success.
    pub fn count_errors(&self, codes: impl IntoIterator<Item = i16>) {
        let mut counted = Vec::new();
        for code in codes {
            if code != 0 && !counted.contains(&code) {
                counted.push(code);
                self.metrics.door(self.door).failures(self.kind).count(code);
            }
        }
    }
}

impl Drop for TimedRequest {
    fn drop(&mut self) {
        let time = self.begun.elapsed();
        self.metrics.door(self.door).requests(self.kind).record(time);
        self.span.in_scope(|| tracing::debug!(target: TRACE, us = time.as_micros() as u64, "done"));
    }
}
