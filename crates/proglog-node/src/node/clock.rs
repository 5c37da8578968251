//! The time that records and events get.

use lsfs::Env;

/// Milliseconds since 1970.
pub(super) fn now_ms(env: &Env) -> i64 {
    env.runtime.wall_clock_ms() as i64
}
