//! Makes a stopped node the only member of its logs, when most of the others are gone for good.

use lsfs::Env;
use lsfs_raft::{EntryKind, NewEntry, RaftLog};

use super::checkpoint::{covered_by_checkpoint, remove_checkpoint};
use super::membership::put_members;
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
pub(crate) fn go_on_alone<'a>(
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
