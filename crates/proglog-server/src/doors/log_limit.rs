//! Limits the rate of warnings that clients can cause.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use proglog_wire::threads::lock;

const WARN_EVERY: Duration = Duration::from_secs(1);

/// Whether to log this cause now. Each cause has its own limit, so a frequent one hides no other.
pub(super) fn is_due(cause: &'static str) -> bool {
    static WARNED_AT: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());

    let mut warned_at = lock(&WARNED_AT);
    let is_due = warned_at.get(cause).is_none_or(|at| at.elapsed() >= WARN_EVERY);
    if is_due {
        warned_at.insert(cause, Instant::now());
    }
    is_due
}
