//! Prepares a stopped node for `cluster rescue`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use lsfs::Env;
use proglog_partition::partition::PartitionState;
use proglog_replication::raft::{GroupError, LocalGroups, drop_promises, final_state, go_on_alone};

use super::files::{files_of, missing_logs};
use super::former_ends::{save_ends, topic_ends};
use super::journal::{replay_journal, set_needs_journal};
use super::logs::{open_repaired, open_stopped};
use super::salvage::StoppedNode;
use super::torn_transactions::note_torn_transactions;
use crate::meta::{Place, Replayed, Rollback, rewind_commands};
use crate::node::layout::{META_DIR, group_of, place_of_dir};
use crate::node::membership::identity::{Identity, IdentityFile, new_cluster_id};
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
        stamp::sync_if_copied(env, dir)?;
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
        // The journal is replayed, or its loss is listed. A start would list that again, and less exactly.
        set_needs_journal(env, dir, false).map_err(failed)?;
        note_torn_transactions(env, dir, &files.logs)?;
    }
    Ok(file.close()?)
}

/// Stores where the rescued partitions end, for observers, and rewinds consumer groups to there. It follows the rescue of all `logs`.
///
/// # Errors
/// If the metadata log cannot be used, or the ends cannot be stored. The node is rescued nevertheless.
pub fn rewind_readers(env: &Env, dir: &Path, former: &Identity, logs: &[PathBuf]) -> Result<(), NodeError> {
    let meta_dir = dir.join(META_DIR);
    let state = final_state::<Replayed>(env, &meta_dir)?.state;
    // A dormant partition has no log yet.
    let mut ends: BTreeMap<Place, Option<i64>> =
        state.deferred().keys().map(|place| (*place, Some(0))).collect();
    for log in logs.iter().filter(|log| **log != meta_dir) {
        if let Some((_, place)) = place_of_dir(log) {
            ends.insert(place, next_offset(env, log));
        }
    }
    let end_of = |place: Place| ends.get(&place).copied().flatten();
    let saved = save_ends(env, dir, &former.cluster_id, topic_ends(&state, end_of));
    let commands = rewind_commands(&state, end_of);
    if !commands.is_empty() {
        append(env, &meta_dir, former.id, &commands).map_err(GroupError::from)?;
    }
    Ok(saved?)
}

fn next_offset(env: &Env, log: &Path) -> Option<i64> {
    if !lsfs_raft::is_log(env, log).unwrap_or(false) {
        return None;
    }
    match final_state::<PartitionState>(env, log) {
        Ok(state) => Some(state.next_offset()),
        Err(error) => {
            tracing::warn!(dir = %log.display(), %error, "the partition's end is unknown, so its readers are not rewound");
            None
        }
    }
}

fn append(env: &Env, dir: &Path, node: u64, commands: &[Vec<u8>]) -> lsfs_raft::Result<()> {
    let log = open_stopped(env, dir)?;
    go_on_alone(&log, node, log.term()? + 1, commands.iter().map(Vec::as_slice))?;
    log.stop()
}
