//! Reads and shortens a log on which no Raft group runs.

use std::path::Path;

use bytes::Bytes;
use lsfs::Env;
use lsfs_raft::{EntryKind, RaftLog};

use super::checkpoint::{covered_by_checkpoint, remove_checkpoint};
use super::files::{Opened, current_snapshot, read_files};
use super::machine::{Applied, State};
use crate::raft::error::GroupError;
use crate::raft::options::GroupOptions;
use crate::raft::recovery::leap::LEAP;

fn open<S: State + Default>(env: &Env, dir: &Path) -> Result<Opened<S>, GroupError> {
    let options = GroupOptions {
        env: env.clone(),
        node_id: 0,
        stream: Default::default(),
        metrics: Default::default(),
    };
    read_files::<S>(dir, &options)
}

/// The state after all entries of the log in `dir`, committed or not.
pub fn final_state<S: State + Default>(env: &Env, dir: &Path) -> Result<S, GroupError> {
    let mut opened = open::<S>(env, dir)?;
    let state = apply_rest(&opened.log, std::mem::take(&mut opened.applied))?;
    opened.close().map(|()| state)
}

/// The same, but from the snapshot on. `visit` gets each state on the way, with the index of the next entry.
pub fn visit_states<S: State + Default>(
    env: &Env,
    dir: &Path,
    visit: impl FnMut(u64, &S),
) -> Result<S, GroupError> {
    let opened = open::<S>(env, dir)?;
    let state = replay(&opened.log, current_snapshot::<S>(&opened.log)?.unwrap_or_default(), visit)?;
    opened.close().map(|()| state)
}

/// Applies all entries that follow a state, committed or not.
pub(crate) fn apply_rest<S: State>(log: &RaftLog, start: Applied<S>) -> Result<S, GroupError> {
    replay(log, start, |_, _| {})
}

fn replay<S: State>(
    log: &RaftLog,
    start: Applied<S>,
    mut visit: impl FnMut(u64, &S),
) -> Result<S, GroupError> {
    let (first, next) = (start.next_index(), log.next_index()?);
    let mut term = start.last.map(|last| last.term);
    let mut state = start.state;
    let mut entries = log.entries(first.min(next)..next)?;
    while let Some(applied) = entries.lend_next(|entry| {
        visit(entry.index, &state);
        if term.replace(entry.id().term).is_some_and(|last| entry.id().term.saturating_sub(last) >= LEAP) {
            state.leap();
        }
        if entry.kind == EntryKind::Command {
            return state.apply(entry.index, &Bytes::copy_from_slice(entry.command)).map(drop);
        }
        state.skip(entry.index);
        Ok(())
    })? {
        applied.map_err(|source| GroupError::State { dir: log.dir().to_path_buf(), source })?;
    }
    visit(next, &state);
    Ok(state)
}

/// Removes the entries from an index on, also committed ones, and a checkpoint that covers any of them.
pub fn truncate(env: &Env, log: &RaftLog, index: u64) -> lsfs_raft::Result<()> {
    if covered_by_checkpoint(env, log.dir())? > index {
        remove_checkpoint(env, log.dir())?;
    }
    log.give_up_from(index)
}
