//! Makes a stopped node the only member of its logs, when most of the others are gone for good.

use std::path::Path;

use lsfs::Env;
use lsfs_raft::{EntryKind, NewEntry, RaftLog};

use super::ledger::{Ledger, PROMISES_DIR};
use super::losses::{Cause, Loss, Losses, holes, offset_before};
use super::promise::{End, Promised, Trust};
use super::repair::{do_without_lost, empty_from};
use crate::raft::configuration::Configuration;
use crate::raft::state::checkpoint::{covered_by_checkpoint, remove_checkpoint};
use crate::raft::state::machine::State;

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
    logs: impl Iterator<Item = (u64, Option<&'a Path>)>,
    open: impl Fn(&Path) -> lsfs_raft::Result<RaftLog>,
) -> lsfs_raft::Result<()> {
    let (ledger, losses) = (Ledger::open(env, node_dir)?, Losses::open(env, node_dir)?);
    for (group, dir) in logs {
        let promised = ledger.promise(group).get();
        let mut all = vec![(0, Some(promised.next_offset))];
        if promised.trust != Trust::Sure {
            all.push((promised.next_offset, None));
        }
        let lacking = match dir {
            Some(dir) if lsfs_raft::is_log(env, dir)? => {
                match open(dir).and_then(|log| lacking::<S>(env, &log, promised)) {
                    Err(error) if error.is_corruption() => all,
                    lacking => lacking?,
                }
            }
            _ => all,
        };
        for (first, next) in lacking {
            if next.is_none_or(|next| first < next) {
                losses.note(Loss::new(env, group, Cause::Recovery, first, next))?;
            }
        }
    }
    ledger.close()?;
    let dir = node_dir.join(PROMISES_DIR);
    Ok(env.disk.remove_dir_all(&dir).map_err(|source| lsfs::Error::io("remove", &dir, source))?)
}

/// Puts a description of torn transactions on the list of losses of a stopped node.
pub fn note_rescue_loss(
    env: &Env,
    node_dir: &Path,
    group: u64,
    first: u64,
    detail: String,
) -> lsfs::Result<()> {
    let (losses, loss) = (Losses::open(env, node_dir)?, Loss::new(env, group, Cause::Recovery, first, None));
    losses.note(Loss { torn_transactions: Some(detail), ..loss.clone() })?;
    // The status would show the same loss without its description instead.
    losses.change(|all| all.retain(|known| Loss { time_ms: loss.time_ms, ..known.clone() } != loss))
}

/// The offsets that a log lacks of its promise, without an end where that is not known. Stops the log.
fn lacking<S: State>(
    env: &Env,
    log: &RaftLog,
    promised: Promised,
) -> lsfs_raft::Result<Vec<(u64, Option<u64>)>> {
    // Without its snapshot, a loss at the beginning is only named wider than it is.
    let base = lsfs_raft::read_snapshot(env, log.dir())
        .ok()
        .and_then(|bytes| S::decode(&bytes?).ok())
        .map_or(0, |state| state.offsets().start);
    let next = log.next_index()?;
    let is_short = log.check()?.iter().any(|lost| lost.indexes.end >= next)
        || End::of(log)? < promised.held.max(promised.floor);
    let has = offset_before::<S>(log, u64::MAX, base)?;
    let mut lacking: Vec<_> =
        holes::<S>(log, base)?.into_iter().map(|(first, next)| (first, Some(next))).collect();
    if is_short || !log.lost()?.is_empty() {
        lacking.push((has, Some(promised.next_offset)));
    }
    if promised.trust == Trust::Blind || promised.trust == Trust::Unsure && is_short {
        lacking.push((has.max(promised.next_offset), None));
    }
    log.stop().map(|()| lacking)
}

/// Appends an entry that names the members of a log, which nobody else uses.
pub(crate) fn put_members(
    log: &RaftLog,
    term: u64,
    nodes: impl IntoIterator<Item = u64>,
) -> lsfs_raft::Result<()> {
    append_members(log, term, nodes)?.wait().map(drop)
}

/// As [`put_members`], without waiting for the disk.
pub(super) fn append_members(
    log: &RaftLog,
    term: u64,
    nodes: impl IntoIterator<Item = u64>,
) -> lsfs_raft::Result<lsfs_raft::Appending> {
    let command = Configuration::of_voters(nodes).encode();
    let kind = EntryKind::Configuration;
    log.append_async(&NewEntry { term, leader: 0, serial: 0, kind, command: &command })
}
