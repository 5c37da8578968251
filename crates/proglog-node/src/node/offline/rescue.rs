//! Prepares a stopped node for `cluster rescue`.

use std::path::Path;

use lsfs::Env;
use proglog_partition::partition::PartitionState;
use proglog_replication::raft::{GroupError, LocalGroups, drop_promises};

use super::files::{files_of, missing_logs};
use super::logs::{open_repaired, replay_journal};
use super::salvage::StoppedNode;
use super::torn_transactions::note_torn_transactions;
use crate::meta::Rollback;
use crate::node::layout::{group_of, place_of_dir};
use crate::node::membership::identity::{IdentityFile, new_cluster_id};
use crate::node::options::NodeError;
use crate::node::stamp;

/// Makes the cluster of a stopped node another one. Nodes that knew the old one are refused, and refuse this one. A damaged
/// metadata log is rebuilt from all that verifies.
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
        StoppedNode { env, dir, identity: &identity, groups }.salvage_for_rescue()?;
        groups.close()?;
        let failed = |source| NodeError::Io { dir: dir.to_path_buf(), source };
        let (files, missing) = (files_of(env, dir).map_err(failed)?, missing_logs(env, dir).map_err(failed)?);
        let logs =
            files.logs.iter().filter_map(|log| Some((group_of(place_of_dir(log)?.1), Some(log.as_path()))));
        let logs = logs.chain(missing.into_keys().map(|group| (group, None)));
        drop_promises::<PartitionState>(env, dir, logs, |log| open_repaired(env, log))
            .map_err(GroupError::from)?;
        note_torn_transactions(env, dir, &files.logs)?;
    }
    Ok(file.close()?)
}
