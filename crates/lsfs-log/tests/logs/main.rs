//! `Log` with each of its backends.

mod log;
mod mapped_log;
