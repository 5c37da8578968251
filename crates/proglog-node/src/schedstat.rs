//! The scheduler's statistics of the calling thread, since its start. They are `None` if the system has none.

use std::time::Duration;

/// How long it has run, to a tick of the scheduler.
pub fn processor_time() -> Option<Duration> {
    // A kernel that does not count reports zero.
    field(0).filter(|time| !time.is_zero())
}

/// How long it has waited for a processor.
pub(crate) fn wait_time() -> Option<Duration> {
    field(1)
}

fn field(index: usize) -> Option<Duration> {
    let fields = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    fields.split(' ').nth(index)?.parse().ok().map(Duration::from_nanos)
}
