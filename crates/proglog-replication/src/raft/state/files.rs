//! The files of a replicated log, before Raft runs on them.

use std::collections::BTreeSet;
use std::path::Path;

use lsfs_raft::{EntryKind, LogOptions, RaftLog};
use proglog_wire::threads::blocking;

use super::checkpoint::Checkpoint;
use super::machine::{Applied, State};
use super::snapshot::Snapshot;
use crate::raft::configuration::Configuration;
use crate::raft::error::GroupError;
use crate::raft::options::GroupOptions;

/// What is on the disk.
pub(crate) struct Opened<S> {
    pub(crate) log: RaftLog,
    pub(crate) checkpoint: Checkpoint,
    pub(crate) applied: Applied<S>,
    /// The checkpoint knows of entries that are not there any more.
    pub(crate) has_lost_end: bool,
}

impl<S: State> Opened<S> {
    pub(crate) fn close(self) -> Result<(), GroupError> {
        self.checkpoint.close()?;
        Ok(self.log.stop()?)
    }

    /// The entry after the last one that is lost; 0 if none is.
    pub(crate) fn lost_until(&self) -> lsfs_raft::Result<u64> {
        Ok(self.log.lost()?.last().map_or(0, |lost| lost.indexes.end))
    }

    /// The first entry from which on all are lost, if the last one is.
    pub(crate) fn lost_end(&self) -> lsfs_raft::Result<Option<u64>> {
        let (next, mut first) = (self.log.next_index()?, None);
        for lost in self.log.lost()?.iter().rev() {
            if lost.indexes.end >= first.unwrap_or(next) {
                first = Some(lost.indexes.start.min(next));
            }
        }
        Ok(first)
    }

    /// Whether the entries begin where the state of the log says, with a snapshot of what lies before.
    pub(crate) fn has_beginning(&self) -> lsfs_raft::Result<bool> {
        let after = |id: Option<lsfs_raft::EntryId>| id.map_or(0, |id| id.index + 1);
        let first = self.log.first_index()?.unwrap_or(self.log.next_index()?);
        let snapshot = self.log.snapshot()?.and_then(|snapshot| snapshot.last);
        Ok(first == after(self.log.purged_id()?) && first <= after(snapshot))
    }

    /// The present members. `None` if a change of them may be among the entries that are lost.
    fn newest_members(&self, has_others: bool) -> Result<Option<BTreeSet<u64>>, GroupError> {
        let (applied, lost_until) = (self.applied.next_index(), self.lost_until()?);
        if let Some(command) = self.last_configuration(applied.max(lost_until))? {
            let fault = |source| GroupError::State { dir: self.log.dir().to_path_buf(), source };
            return Ok(Some(Configuration::decode(&command).map_err(fault)?.nodes));
        }
        let last = self.applied.memberships.last().filter(|_| lost_until <= applied || !has_others);
        Ok(last.map(|last| last.members.nodes.clone()))
    }

    /// The last change of members from an entry on. It reads forwards: backwards, each entry would be a read from the disk.
    fn last_configuration(&self, from: u64) -> lsfs_raft::Result<Option<Vec<u8>>> {
        let next = self.log.next_index()?;
        let (mut entries, mut last) = (self.log.entries(from.min(next)..next)?.skip_gaps(), Ok(None));
        loop {
            match entries
                .lend_next(|entry| (entry.kind == EntryKind::Configuration).then(|| entry.command.to_vec()))
            {
                Ok(None) => return last,
                Ok(Some(None)) => {}
                Ok(Some(command)) => last = Ok(command),
                Err(error) if error.is_corruption() => {
                    entries.skip_to(entries.next_index() + 1);
                    last = Err(error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether this node is the only member for sure.
    pub(crate) fn is_only_member(&self, node: u64, has_others: bool) -> Result<bool, GroupError> {
        let members = self.newest_members(has_others)?;
        Ok(members.map_or(!has_others, |members| members == BTreeSet::from([node])))
    }
}

pub(crate) async fn open_files<S: State + Default>(
    dir: &Path,
    options: &GroupOptions,
) -> Result<Opened<S>, GroupError> {
    let (path, options) = (dir.to_path_buf(), options.clone());
    blocking(move || read_files::<S>(&path, &options)).await
}

pub(crate) fn read_files<S: State + Default>(
    dir: &Path,
    options: &GroupOptions,
) -> Result<Opened<S>, GroupError> {
    let log_options = LogOptions { first_index: 0, stream: options.stream.clone(), ..LogOptions::default() };
    let log = RaftLog::open_in(options.env.clone(), dir, log_options)?;
    let (checkpoint, saved) = Checkpoint::open::<S>(&options.env, dir)?;
    let snapshot = current_snapshot::<S>(&log)?;
    let known = log.next_index()?.max(snapshot.as_ref().map_or(0, Applied::next_index));
    let has_lost_end = saved.as_ref().is_some_and(|saved| saved.next_index() > known);
    // With it, the replica would take the entries for purged, and all before them.
    let mut saved = saved.filter(|_| !has_lost_end);
    if let (Some(saved), Some(snapshot)) = (&mut saved, &snapshot) {
        saved.state.begin_as(&snapshot.state);
    }
    // The newer one. A checkpoint that is older than the log's first entry is of no use.
    let applied = saved.into_iter().chain(snapshot).max_by_key(Applied::next_index).unwrap_or_default();
    Ok(Opened { log, checkpoint, applied, has_lost_end })
}

pub(crate) fn current_snapshot<S: State>(log: &RaftLog) -> Result<Option<Applied<S>>, GroupError> {
    let read = Snapshot::read(log).and_then(|snapshot| snapshot.map(Applied::from_snapshot).transpose());
    read.map_err(|source| GroupError::State { dir: log.dir().to_path_buf(), source })
}

/// Whether the checkpoint in `dir` knows of entries that its log does not have.
#[cfg(feature = "testing")]
pub fn is_checkpoint_ahead<S: State + Default>(dir: &Path, env: lsfs::Env) -> bool {
    let options = GroupOptions { env, node_id: 0, stream: Default::default(), metrics: Default::default() };
    read_files::<S>(dir, &options).is_ok_and(|opened| opened.has_lost_end)
}
