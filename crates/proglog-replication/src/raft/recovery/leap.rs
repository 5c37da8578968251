//! Leaps in the terms of a log, which mark where entries may be forgotten.

/// A log that goes on without proof leaps by more than so many terms. So it does not use a term again that the missing replicas
/// have had, and they can tell its entries from theirs.
pub(crate) const LEAP: u64 = 1000;

/// The term after such a leap. Two that leap from the same term are unlikely to meet.
pub fn leap_from(term: u64, env: &lsfs::Env) -> u64 {
    term + LEAP + env.runtime.random() % LEAP
}
