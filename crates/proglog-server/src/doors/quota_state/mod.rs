//! What a server and its connections have used of their quotas. The context holds it, and `quotas` acts on it.

mod buckets;

use std::hash::RandomState;
use std::sync::{Arc, Mutex};

use proglog_node::access::Caller;
use proglog_node::meta::QuotaKey;
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

use buckets::Buckets;

pub(super) use buckets::Limit;

/// What the clients of one server have used of their quotas.
#[derive(Default)]
pub(super) struct Quotas {
    pub(super) buckets: Mutex<Buckets>,
    pub(super) hasher: RandomState,
    /// How often a client has exceeded its quota, by [`QuotaKey`].
    pub(super) throttles: [Counter; 2],
    /// The sum of the resulting delays.
    pub(super) throttle_us: [Counter; 2],
}

/// A client that has a quota.
#[derive(Clone)]
pub(super) struct Meter {
    pub(super) key: QuotaKey,
    pub(super) caller: Arc<Caller>,
    pub(super) client_id: Option<String>,
    pub(super) limit: Limit,
}

/// When a client may go on. Later charges do not extend it, so clients that share a quota take turns.
#[derive(Clone)]
pub(super) struct Delay {
    pub(super) meter: Meter,
    pub(super) until: Instant,
}

/// The delays of one connection.
#[derive(Default)]
pub(super) struct Mute(pub(super) Mutex<Option<Box<Delays>>>);

#[derive(Default)]
pub(super) struct Delays {
    pub(super) after_produce: Option<Delay>,
    pub(super) after_fetch: Option<Delay>,
    /// Fetches get no records before this ends.
    pub(super) next_records: Option<Delay>,
}
