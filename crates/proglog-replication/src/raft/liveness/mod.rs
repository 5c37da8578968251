//! Failure detection: which nodes and replicas are up, in sync, or due for an election.

pub(super) mod busy;
pub(super) mod in_sync;
pub(super) mod lease;
pub(super) mod pings;
pub(super) mod timer;
