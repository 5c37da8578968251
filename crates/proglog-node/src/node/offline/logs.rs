//! Opens the logs of a stopped node, to check or to rescue them.

use std::path::Path;

use lsfs::{Env, Journal, JournalOptions};
use lsfs_raft::{LogOptions, RaftLog};
use proglog_partition::partition::PartitionState;
use proglog_replication::raft::{GroupError, LocalGroups, drop_promises};

use super::files::{files_of, missing_logs};
use crate::meta::Rollback;
use crate::node::layout::{JOURNAL_DIR, group_of, place_of_dir};
use crate::node::membership::identity::{IdentityFile, new_cluster_id};
use crate::node::options::NodeError;
use crate::node::stamp;

/// Gives the partitions of a stopped node what only its journal has. This comes before any of them is opened or repaired.
pub fn replay_journal(env: &Env, node_dir: &Path) -> lsfs::Result<()> {
    let dir = node_dir.join(JOURNAL_DIR);
    if !env.disk.exists(&dir) {
        return Ok(());
    }
    Journal::open(env.clone(), dir, JournalOptions::default())?.close()
}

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

/// Makes the cluster of a stopped node another one. Nodes that knew the old one are refused, and refuse this one.
///
/// # Errors
/// If the directory is in use, or none of a node.
pub fn leave_old_cluster(env: &Env, dir: &Path) -> Result<(), NodeError> {
    let (file, saved) = IdentityFile::open(env, dir, None)?;
    if let Some(mut identity) = saved {
        replay_journal(env, dir)?;
        // Another survivor, or another copy of this one, may be rescued too, and must not skip to the same ids.
        stamp::renew(env, dir, Some(Rollback::Unknown));
        identity.former_ids.push(std::mem::replace(&mut identity.cluster_id, new_cluster_id(env)));
        file.save(&identity)?;
        let groups = &LocalGroups::open(env, dir)?;
        super::salvage::StoppedNode { env, dir, identity: &identity, groups }.salvage_for_rescue()?;
        groups.close()?;
        let failed = |source| NodeError::Io { dir: dir.to_path_buf(), source };
        let (files, missing) = (files_of(env, dir).map_err(failed)?, missing_logs(env, dir).map_err(failed)?);
        let logs =
            files.logs.iter().filter_map(|log| Some((group_of(place_of_dir(log)?.1), Some(log.as_path()))));
        let logs = logs.chain(missing.into_keys().map(|group| (group, None)));
        drop_promises::<PartitionState>(env, dir, logs, |log| open_repaired(env, log))
            .map_err(GroupError::from)?;
    }
    Ok(file.close()?)
}
