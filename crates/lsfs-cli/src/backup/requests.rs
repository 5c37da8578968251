//! What a backup asks of a running node. It asks by files in the node's directory, so it needs no address and no login.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use lsfs::Env;
use lsfs::io::LockGuard;
use proglog::node::{BACKUP_HOLD_FILE, BACKUP_SYNC_FILE, BACKUP_SYNCING_FILE};

use super::Progress;

/// A node takes the request as soon as it has a quorum.
const QUORUM_TIME: Duration = Duration::from_secs(15);
const CATCH_UP_TIME: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// While this lives, the node neither compacts nor drops records of partitions with transactions, unless its disk is nearly full.
pub(super) struct Hold {
    path: PathBuf,
    _lock: Box<dyn LockGuard>,
}

impl Hold {
    /// `None` if another backup has it, or the directory is read-only. The backup then only needs more attempts.
    pub(super) fn take(env: &Env, node: &Path) -> Option<Hold> {
        let path = node.join(BACKUP_HOLD_FILE);
        env.disk.lock(&path).ok().map(|lock| Hold { path, _lock: lock })
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _only_the_lock_counts = std::fs::remove_file(&self.path);
    }
}

/// Returns when the node's replicas have all that the cluster had committed at the call.
pub(super) fn catch_up(node: &Path, progress: Progress<'_>) -> anyhow::Result<()> {
    let (asked, begun, since) = (node.join(BACKUP_SYNC_FILE), node.join(BACKUP_SYNCING_FILE), Instant::now());
    std::fs::write(&asked, "").with_context(|| {
        format!(
            "could not write {}, which asks the node to catch up with the cluster's transactions",
            asked.display()
        )
    })?;
    while asked.try_exists()? || begun.try_exists()? {
        if since.elapsed() > QUORUM_TIME && asked.try_exists()? {
            // The request stays: another backup would take its removal for an answer.
            bail!("the node has not reached a quorum in {} s", QUORUM_TIME.as_secs());
        }
        if since.elapsed() > CATCH_UP_TIME {
            // Otherwise the node would keep trying.
            let _may_be_answered = std::fs::remove_file(&begun);
            bail!(
                "the node's replicas have not caught up with their leaders in {} s",
                CATCH_UP_TIME.as_secs()
            );
        }
        progress(0)?;
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}
