//! Opens the logs of a stopped node, to check or to rescue them.

use std::path::Path;

use lsfs::Env;
use lsfs_raft::{LogOptions, RaftLog};

/// Opens a log of a stopped node as it is.
pub fn open_stopped(env: &Env, dir: &Path) -> lsfs_raft::Result<RaftLog> {
    RaftLog::open_in(env.clone(), dir, LogOptions { first_index: 0, ..LogOptions::default() })
}

/// Opens it with all that verifies of it.
pub fn open_repaired(env: &Env, dir: &Path) -> lsfs_raft::Result<RaftLog> {
    match open_stopped(env, dir) {
        Err(error) if error.is_corruption() => {
            lsfs_raft::repair(env, dir).and_then(|_| open_stopped(env, dir))
        }
        opened => opened,
    }
}
