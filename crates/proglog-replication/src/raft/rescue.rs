//! Makes a stopped node the only member of its logs, when most of the others are gone for good.

use std::path::Path;

use lsfs::Env;
use lsfs_raft::{EntryKind, LogOptions, NewEntry, RaftLog};

use super::checkpoint::{covered_by_checkpoint, remove_checkpoint};
use super::ledger::{Ledger, PROMISES_DIR};
use super::losses::{Cause, Loss, Losses, holes, offset_before};
use super::machine::State;
use super::membership::put_members;
use super::promise::End;
use super::repair::{do_without_lost, empty_from};

/// Makes a node the only member of a log. What it has counts from now on: what the others had beyond that is lost, and they must never come
/// back with their old files. The log then goes on with this command, if there is one. Returns how many entries at its end most nodes may not
/// have had. They count now.
///
/// # Errors
/// If the log cannot be written.
pub fn rescue(env: &Env, log: &RaftLog, node: u64, next: Option<&[u8]>) -> lsfs_raft::Result<u64> {
    // The log of the cluster counts numbers.
    let needs_all = next.is_some();
    let mut covered = covered_by_checkpoint(env, log.dir())?;
    // Damage that nobody has met yet, too.
    let lost = log.check()?;
    log.set_fixed()?;
    if covered > log.next_index()? {
        // It knows of entries that others will take the place of.
        remove_checkpoint(env, log.dir())?;
        covered = 0;
    }
    do_without_lost(log)?;
    if needs_all && let Some(first) = lost.iter().map(|lost| lost.indexes.end).find(|end| *end > covered) {
        empty_from(log, first)?;
    }
    let committed = log.commit_index()?.map_or(0, |index| index + 1);
    let doubtful = log.next_index()?.saturating_sub(committed);
    // No leader has had this term, so nobody has written anything else there.
    go_on_alone(log, node, log.term()?.max(log.last_term()?) + 1, next)?;
    Ok(doubtful)
}

/// Lets a stopped log go on in a term, with one node as its only member and with these commands.
pub fn go_on_alone<'a>(
    log: &RaftLog,
    node: u64,
    term: u64,
    commands: impl IntoIterator<Item = &'a [u8]>,
) -> lsfs_raft::Result<()> {
    log.set_term(term)?;
    log.vote_for(node)?;
    put_members(log, term, [node])?;
    for command in commands {
        log.append(&NewEntry { term, leader: 0, serial: 0, kind: EntryKind::Command, command })?;
    }
    Ok(())
}

/// Drops the promises of a stopped node, on which nobody counts any more. What these logs lack of them goes on its list of losses first.
pub fn drop_promises<'a, S: State>(
    env: &Env,
    node_dir: &Path,
    logs: impl Iterator<Item = (u64, &'a Path)>,
) -> lsfs::Result<()> {
    let (ledger, losses) = (Ledger::open(env, node_dir)?, Losses::open(env, node_dir)?);
    for (group, dir) in logs {
        let promised = ledger.promise(group).get();
        let lacking = || {
            let log = open_repaired(env, dir)?;
            let base = lsfs_raft::read_snapshot(env, dir)?
                .and_then(|bytes| S::decode(&bytes).ok())
                .map_or(0, |state| state.offsets().start);
            let is_short = !log.check()?.is_empty() || End::of(&log)? < promised.held.max(promised.floor);
            let mut lacking = holes::<S>(&log, base)?;
            lacking.extend(
                is_short.then_some((offset_before::<S>(&log, u64::MAX, base)?, promised.next_offset)),
            );
            log.stop().map(|()| lacking)
        };
        // The rescue itself says which logs cannot be opened.
        let lacking =
            lsfs_raft::is_log(env, dir).is_ok_and(|is_log| is_log).then(lacking).and_then(Result::ok);
        for (first, next) in lacking.into_iter().flatten().filter(|(first, next)| first < next) {
            losses.note(Loss::new(env, group, Cause::Recovery, first, Some(next)))?;
        }
    }
    ledger.close()?;
    let dir = node_dir.join(PROMISES_DIR);
    env.disk.remove_dir_all(&dir).map_err(|source| lsfs::Error::io("remove", &dir, source))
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
