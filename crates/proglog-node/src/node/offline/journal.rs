//! Replays the journal of a node whose partitions are closed.
//!
//! After a power failure, a damaged or missing journal may have held the last records of any partition, and the saved promises
//! may be too old to show that. So the partitions are marked in the ledger before the damage is removed. Each then heals from
//! its replicas, or reports a possible loss.

use std::io;
use std::path::Path;

use lsfs::io::OpenMode;
use lsfs::{Env, Journal, JournalOptions};
use proglog_replication::raft::{LocalGroups, has_exact_promise, promised_groups};

use super::files::partition_logs;
use crate::node::layout::{JOURNAL_DIR, META_GROUP, NEEDS_JOURNAL_FILE, NODE_DIR, group_of, place_of_dir};

/// What the tools say if [`is_journal_missing`].
#[doc(hidden)]
pub const JOURNAL_MISSING: &str = "the journal is missing, and may have the only copy of the last records; put it back, \
                                   or else start the node, which heals the logs or names the loss";

/// Gives the partitions of a stopped node what only its journal has. This comes before any of them is opened or repaired.
pub fn replay_journal(env: &Env, node_dir: &Path) -> lsfs::Result<()> {
    replay_journal_with(env, node_dir, JournalOptions::default(), None)
}

/// As [`replay_journal`]. `groups` is as for [`mark_partitions`]. It creates no journal.
#[doc(hidden)]
pub fn replay_journal_with(
    env: &Env,
    node_dir: &Path,
    options: JournalOptions,
    groups: Option<&LocalGroups>,
) -> lsfs::Result<()> {
    let dir = node_dir.join(JOURNAL_DIR);
    if is_journal_missing(env, node_dir) {
        // Once a log is opened without the journal, a later replay no longer restores its records.
        return mark_partitions(env, node_dir, groups);
    }
    if !env.disk.exists(&dir) {
        return Ok(());
    }
    Journal::open_reporting(env.clone(), dir, options, || mark_partitions(env, node_dir, groups))?.close()
}

/// Opens or creates the journal of a starting node, and replays it.
pub(in crate::node) fn open_journal(
    env: &Env,
    node_dir: &Path,
    options: JournalOptions,
    groups: &LocalGroups,
) -> lsfs::Result<Journal> {
    let mark = || mark_partitions(env, node_dir, Some(groups));
    if is_journal_missing(env, node_dir) {
        tracing::error!(dir = %node_dir.display(), "the journal is missing; after a power failure, partitions may lack their last records");
        mark()?;
    }
    Journal::open_reporting(env.clone(), node_dir.join(JOURNAL_DIR), options, mark)
}

/// Durably sets whether the journal may have the only copy of some writes. The caller has the lock of the node's directory.
pub(in crate::node) fn set_needs_journal(env: &Env, node_dir: &Path, is_needed: bool) -> io::Result<()> {
    let marker = node_dir.join(NEEDS_JOURNAL_FILE);
    if !is_needed {
        env.disk.remove_if_there(&marker)?;
    } else if !env.disk.exists(&marker) {
        env.disk.open(&marker, OpenMode::CreateNew, 4096)?;
    }
    env.disk.sync_dir(&node_dir.join(NODE_DIR))
}

/// Whether the node needs its journal, and has neither its manifests nor its records. A backup needs none.
#[doc(hidden)]
pub fn is_journal_missing(env: &Env, node_dir: &Path) -> bool {
    matches!(lsfs::log::store_in(env, &node_dir.join(JOURNAL_DIR)), Ok(None))
        && env.disk.exists(&node_dir.join(NEEDS_JOURNAL_FILE))
}

/// Whether the journal is missing, and the machine has restarted since the node ran. After a mere kill, the logs have everything.
#[doc(hidden)]
pub fn is_journal_missing_after_reboot(env: &Env, node_dir: &Path) -> bool {
    is_journal_missing(env, node_dir) && !has_exact_promise(env, node_dir, META_GROUP)
}

/// Durably notes that any partition may have lost its last records. A caller that has opened the node's `groups` must pass them,
/// because they lock the ledger.
#[doc(hidden)]
pub fn mark_partitions(env: &Env, node_dir: &Path, groups: Option<&LocalGroups>) -> lsfs::Result<()> {
    let Some(groups) = groups else {
        let groups = LocalGroups::open(env, node_dir)?;
        return mark_partitions(env, node_dir, Some(&groups)).and(groups.close());
    };
    let failed = |source: io::Error| lsfs::Error::io("list the partitions in", node_dir, source);
    let mut partitions = promised_groups(env, node_dir).map_err(failed)?;
    partitions.remove(&META_GROUP);
    // A power failure can take the promise of a new partition, but not its directory.
    let logs = partition_logs(env, node_dir).map_err(failed)?;
    partitions.extend(logs.iter().filter_map(|log| Some(group_of(place_of_dir(log)?.1))));
    groups.ledger.suspect_loss(partitions)
}
