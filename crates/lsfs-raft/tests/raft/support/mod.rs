//! What several tests need: small options, and a workload.

pub(crate) mod workload;

use lsfs_raft::LogOptions;

/// Small blocks and segments, so that little data crosses all their boundaries.
pub(crate) fn small_options(first_index: u64) -> LogOptions {
    let stream = lsfs::StreamOptions {
        block_bytes: 512,
        segment_bytes: 512 * 12,
        in_flight_bytes: 512 * 6,
        cache_bytes: 512 * 8,
        ..lsfs::StreamOptions::default()
    };
    LogOptions { first_index, stream, snapshot_mark_bytes: 1000, ..LogOptions::default() }
}
