//! What several tests need: small options, and a workload.

pub(crate) mod workload;

use std::cell::Cell;

use lsfs::io::SimDisk;
use lsfs::{Env, Journal, JournalOptions};
use lsfs_proof::sim_env;
use lsfs_raft::{LogOptions, RaftLog};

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

/// An environment with a journal, which is written back often, for a log beside it.
pub(crate) fn journaled_env(disk: &SimDisk, seed: u64) -> lsfs::Result<Env> {
    let (env, mut options) = (sim_env(disk, seed), JournalOptions::default());
    let env = Env { disk: env.disk.lean().unwrap(), ..env };
    (options.large_bytes, options.write_back_bytes) =
        (2 << 10, [1 << 10, 8 << 10, 64 << 10][(seed % 3) as usize]);
    Ok(Journal::open(env.clone(), "/journal", options)?.attach(env))
}

thread_local! {
    static IS_JOURNALED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a test in which [`open_log`] uses a journal.
pub(crate) fn with_journal(test: fn()) {
    IS_JOURNALED.set(true);
    test();
    IS_JOURNALED.set(false);
}

/// Opens the log of a workload.
pub(crate) fn open_log(disk: &SimDisk, seed: u64, dir: &str) -> lsfs_raft::Result<RaftLog> {
    let env = if IS_JOURNALED.get() { journaled_env(disk, seed)? } else { sim_env(disk, seed) };
    RaftLog::open_in(env, dir, small_options(1))
}
