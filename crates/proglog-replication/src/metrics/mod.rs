//! What a node counts while it works. `docs/metrics.md` has the list.
//!
//! Each node has its own [`Metrics`]. Only events are counted here: what can be looked up, such as the size of a log, is
//! looked up when somebody asks (`node::figures`), and `doors::metrics` gives all of it its names.
//!
//! **Invariants.** Counting takes no lock and no memory, unless a request has failed. Nothing that a node does depends on what it has counted.

mod latency;
mod request;
mod traffic;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, OnceLock, Weak};

use proglog_wire::tls::ServerTls;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

pub use latency::BOUNDS_US;
pub use latency::Histogram;
pub(crate) use latency::Latency;
pub(crate) use request::DoorMetrics;
pub use request::{Door, FailureCounts, Kind, TRACE, TimedRequest};
pub use traffic::{Commit, PartitionMetrics, Traffic};

/// Returns the name, help text and value of each metric of a file cache.
pub type CacheReport = dyn Fn() -> Vec<(&'static str, &'static str, u64)> + Send + Sync;

/// The counters of one node.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Decisions of the ACLs that have allowed something.
    #[doc(hidden)]
    pub acl_allowed: Counter,
    /// Decisions of the ACLs that have denied something.
    #[doc(hidden)]
    pub acl_denied: Counter,
    /// Passwords and tokens that were wrong, expired or missing.
    #[doc(hidden)]
    pub authentication_failures: Counter,
    /// Files that have changed and could not be used.
    pub reload_failures: Counter,
    /// TLS of the ports for clients and for nodes. It counts for itself, since it is there before the node.
    pub tls: [OnceLock<Arc<ServerTls>>; 2],
    /// TLS of all ports, with those of named listeners.
    #[doc(hidden)]
    pub all_tls: OnceLock<Vec<Arc<ServerTls>>>,
    #[doc(hidden)]
    pub connections: Gauge,
    #[doc(hidden)]
    pub refused: RefusedConnections,
    /// Elections that this node has won.
    #[doc(hidden)]
    pub elections: Counter,
    /// The sum over all partitions, also those that are gone.
    #[doc(hidden)]
    pub traffic: Traffic,
    /// The part of the consumed bytes that this node has read as a follower.
    #[doc(hidden)]
    pub follower_consumed_bytes: Counter,
    #[doc(hidden)]
    pub compaction: CompactionMetrics,
    /// Records of share groups, by [`ShareEvent`].
    #[doc(hidden)]
    pub share_records: [Counter; ShareEvent::ALL.len()],
    /// From handing entries to a log until they are on this node's disk.
    #[doc(hidden)]
    pub sync: Latency,
    /// From handing a batch to its log until a quorum has it on its disks.
    #[doc(hidden)]
    pub commit: Latency,
    /// From the timestamp of a record until it is read.
    #[doc(hidden)]
    pub end_to_end: Latency,
    /// The cache of the file endpoints, if the program has them. They own it, and hold the node.
    #[doc(hidden)]
    pub file_cache: OnceLock<Weak<CacheReport>>,
    doors: [DoorMetrics; Door::ALL.len()],
    /// Gives traced requests their numbers.
    traced: Counter,
}

// The report of the file cache only reads counters, so a panic leaves nothing half done.
impl RefUnwindSafe for Metrics {}
impl UnwindSafe for Metrics {}

/// Connections that the server has ended or could not take, by reason.
#[derive(Debug, Default)]
pub struct RefusedConnections {
    /// What the client sent is no request, or too large.
    pub invalid: Counter,
    /// The client was silent, or sent or read too slowly.
    pub slow: Counter,
    /// The server had no memory or no file for it.
    pub busy: Counter,
}

/// Passes over compacted partitions.
#[derive(Debug, Default)]
pub struct CompactionMetrics {
    /// Those that have come to their end.
    pub passes: Counter,
    pub failures: Counter,
    pub read_bytes: Counter,
}

/// What happens to a record of a share group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShareEvent {
    /// For the first time.
    Delivered,
    Redelivered,
    Accepted,
    Released,
    Rejected,
    /// Its lock or its worker's session has ended.
    Expired,
    /// Its last delivery has failed.
    Exhausted,
    DeadLettered,
}

impl ShareEvent {
    /// Each with its label, in order.
    pub const ALL: [(ShareEvent, &str); 8] = [
        (ShareEvent::Delivered, "delivered"),
        (ShareEvent::Redelivered, "redelivered"),
        (ShareEvent::Accepted, "accepted"),
        (ShareEvent::Released, "released"),
        (ShareEvent::Rejected, "rejected"),
        (ShareEvent::Expired, "expired"),
        (ShareEvent::Exhausted, "exhausted"),
        (ShareEvent::DeadLettered, "dead_lettered"),
    ];
}

impl Metrics {
    #[doc(hidden)]
    pub fn door(&self, door: Door) -> &DoorMetrics {
        &self.doors[door as usize]
    }
}
