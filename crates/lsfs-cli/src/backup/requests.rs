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
    catch_up_within(node, CATCH_UP_TIME, progress)
}

/// Only the node removes a request: backups share its files, and take their removal for the answer.
fn catch_up_within(node: &Path, limit: Duration, progress: Progress<'_>) -> anyhow::Result<()> {
    let (asked, begun, since) = (node.join(BACKUP_SYNC_FILE), node.join(BACKUP_SYNCING_FILE), Instant::now());
    std::fs::write(&asked, "").with_context(|| {
        format!(
            "could not write {}, which asks the node to catch up with the cluster's transactions",
            asked.display()
        )
    })?;
    let mut is_taken = false;
    while asked.try_exists()? || begun.try_exists()? {
        // A request that appears later is another backup's.
        is_taken |= !asked.try_exists()?;
        if since.elapsed() > QUORUM_TIME && !is_taken {
            bail!("the node has not reached a quorum in {} s", QUORUM_TIME.as_secs());
        }
        if since.elapsed() >= limit {
            bail!("the node's replicas have not caught up with their leaders in {} s", limit.as_secs());
        }
        progress(0)?;
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_does_not_answer_another_backup() {
        let dir = tempfile::tempdir().unwrap();
        let begun = dir.path().join(BACKUP_SYNCING_FILE);
        std::fs::write(&begun, "").unwrap();
        let error = catch_up_within(dir.path(), Duration::ZERO, &|_| Ok(())).unwrap_err();
        assert!(error.to_string().contains("have not caught up"), "{error}");
        assert!(begun.exists() && dir.path().join(BACKUP_SYNC_FILE).exists());
    }
}
