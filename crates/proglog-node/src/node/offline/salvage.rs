//! Rebuilds a damaged metadata log that no other node can heal: when a single node starts, and in a rescue.

use std::collections::BTreeSet;
use std::path::Path;

use lsfs::{Env, JournalOptions, StreamOptions};
use lsfs_raft::{LogOptions, RaftLog};
use proglog_replication::raft::{GroupError, LocalGroups, LogFragment, SalvagedLog, State, unreadable};

use super::evidence::{StoppedPartitions, topic_folders};
use super::journal::replay_journal_with;
use super::logs::open_repaired;
use crate::meta::{Evidence, FIRST_NODE, Replayed, Rollback, salvage};
use crate::node::layout::{COPIED_FILE, META_DIR, META_GROUP, partition_of};
use crate::node::membership::contacts::read_contacts;
use crate::node::membership::identity::Identity;
use crate::node::stamp;

/// A node whose directory is locked, and whose logs are closed.
pub(crate) struct StoppedNode<'a> {
    pub(crate) env: &'a Env,
    pub(crate) dir: &'a Path,
    pub(crate) identity: &'a Identity,
    pub(crate) groups: &'a LocalGroups,
}

impl StoppedNode<'_> {
    /// Verifies the metadata log of a single node, and rebuilds it if it is damaged. A member of a larger cluster is left to its peers.
    pub(crate) fn salvage_if_alone(&self, stream: StreamOptions) -> Result<Option<Rollback>, GroupError> {
        let StoppedNode { env, dir, identity, groups } = *self;
        let (log_dir, contacts) = (dir.join(META_DIR), read_contacts(env, dir));
        let has_peers = contacts.keys().any(|node| *node != identity.id)
            || contacts.is_empty() && !groups.ledger.ticks().is_empty();
        if has_peers || !lsfs_raft::is_log(env, &log_dir)? {
            return Ok(None);
        }
        let log = RaftLog::open_in(
            env.clone(),
            &log_dir,
            LogOptions { first_index: 0, stream, ..LogOptions::default() },
        )?;
        let found = SalvagedLog::read(env, &log, groups, META_GROUP)?;
        let is_only_member = match &found.members {
            Some(members) => *members == BTreeSet::from([identity.id]),
            None => identity.id == FIRST_NODE,
        };
        let mut rollback = None;
        if is_only_member && !found.awaits_leader {
            // A read error may pass, so only an operator gives such entries up.
            if let Some(lost) = log.unreadable()?.first().filter(|_| !found.tail.is_empty()) {
                let reason = format!(
                    "the disk cannot read {lost} (Input/output error); if the error lasts, run: lsfs repair {}",
                    log_dir.display()
                );
                return Err(lsfs::Error::corrupt(&log_dir, 0, None, reason).into());
            }
            if found.is_snapshot_lost {
                let reason = "the snapshot of the metadata log is lost, and no checkpoint replaces it: restore a backup, or run \
                              `lsfs cluster rescue` to keep the records without the older settings, ACLs, schemas and offsets";
                return Err(lsfs::Error::corrupt(&log_dir, 0, None, reason).into());
            }
            rollback = self.rebuild(&log, found)?;
        }
        log.stop()?;
        Ok(rollback)
    }

    /// Repairs and rebuilds the metadata log if it is damaged, whoever its members were.
    pub(super) fn salvage_for_rescue(&self) -> Result<(), GroupError> {
        let log_dir = self.dir.join(META_DIR);
        if !lsfs_raft::is_log(self.env, &log_dir)? {
            return Ok(());
        }
        let log = open_repaired(self.env, &log_dir)?;
        self.rebuild(&log, SalvagedLog::read(self.env, &log, self.groups, META_GROUP)?)?;
        Ok(log.stop()?)
    }

    /// Returns a rollback if entries are lost: one of them may have skipped any number of ids.
    fn rebuild(
        &self,
        log: &RaftLog,
        mut found: SalvagedLog<Replayed>,
    ) -> Result<Option<Rollback>, GroupError> {
        let StoppedNode { env, dir, identity, groups } = *self;
        let failed = |source| GroupError::State { dir: dir.to_path_buf(), source };
        let (mut state, end) = (std::mem::take(&mut found.state.state), found.unused.index);
        // The folder of a topic that the log never created shows a lost end. A backup copies its partitions after this log.
        if found.tail.is_empty()
            && !env.disk.exists(&dir.join(COPIED_FILE))
            && !topic_folders(env, dir, state.next_topic_id()).map_err(failed)?.is_empty()
        {
            found.tail.push(LogFragment::Gap(end..end));
        }
        let rollback = found.tail.first().map(|_| Rollback::Restored);
        if rollback.is_some() {
            stamp::renew(env, dir, rollback);
            replay_journal_with(env, dir, JournalOptions::default(), Some(groups))?;
            let folders = &topic_folders(env, dir, 0).map_err(failed)?;
            let logs = &StoppedPartitions { node_dir: dir, folders, env };
            let contacts = read_contacts(env, dir);
            let may_lag = contacts.len() > 1 || env.disk.exists(&dir.join(COPIED_FILE));
            let evidence = Evidence {
                node_id: identity.id,
                node_name: &identity.name,
                contacts,
                folders,
                may_lag,
                logs,
            };
            let report;
            (state, report) =
                salvage(state, &found.tail, &evidence).map_err(|fault| failed(unreadable(fault)))?;
            found.note_loss(env, groups, META_GROUP, report)?;
            groups
                .forget(|group| partition_of(group).is_some_and(|(topic, _)| state.name_of(topic).is_none()));
        } else if found.is_damaged {
            tracing::warn!(dir = %log.dir().display(), "the metadata log is damaged, and is rewritten; no change is lost");
        } else {
            return Ok(None);
        }
        found.restart(log, identity.id, &Replayed::new(state, end + 1, found.state.log_bytes()))?;
        Ok(rollback)
    }
}
