//! Inspects a log from outside: without a lock, beside the node, and without changing anything.

use std::path::{Path, PathBuf};

use lsfs::{Env, FinalData, Reader};

use crate::entry::{EntryHeader, EntryId};
use crate::error::{Error, Result};
use crate::state::{SnapshotMeta, State, Vote};

/// What the files of a log say.
#[derive(Clone, Debug)]
pub struct LogInfo {
    /// The current term.
    pub term: u64,
    /// The vote in that term.
    pub vote: Option<Vote>,
    /// Index of the oldest entry.
    pub first_index: u64,
    /// Index that the next entry gets.
    pub next_index: u64,
    /// Entries below this index were committed when the state was last written; later entries may say more.
    pub commit_next: u64,
    /// The last entry that was purged.
    pub purged: Option<EntryId>,
    /// The last snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// Why the node must not be used.
    pub broken: Option<String>,
    /// The last entry, if the state does not know its term: then the state is an older one, and
    /// [`repair`](crate::repair()) is needed.
    pub unknown_term: Option<EntryId>,
    /// The directories in use, each a stream or final data. Any other directory is a leftover.
    pub parts: Vec<PathBuf>,
}

/// Whether `dir` holds a Raft log.
///
/// # Errors
/// If a directory cannot be listed.
pub fn is_log(env: &Env, dir: &Path) -> Result<bool> {
    let (state, entries) = (dir.join("state"), dir.join("entries"));
    let are_there = env.disk.list(&state).is_ok() && env.disk.list(&entries).is_ok();
    Ok(are_there && FinalData::is_in(env, &state)?)
}

/// Describes the log in `dir`, without a lock.
///
/// # Errors
/// [`Error::State`] and [`Error::Engine`] if its state or the end of its entries does not verify;
/// [`Error::StateMissing`] if it has no state.
pub fn inspect(env: &Env, dir: &Path) -> Result<LogInfo> {
    let state_dir = dir.join("state");
    let stored = FinalData::read_in(env.clone(), &state_dir)?;
    let stored = stored.ok_or_else(|| Error::StateMissing { path: dir.to_path_buf() })?;
    let state =
        State::decode(&stored.bytes).map_err(|fault| Error::State { path: state_dir.clone(), fault })?;
    let entries = dir.join("entries");
    let reader = Reader::open_in(env.clone(), &entries)?;
    let held = reader.bounds()?;
    let unknown_term = match held.end.checked_sub(1).filter(|index| held.contains(index)) {
        // The record below an override does not count.
        Some(last) if state.replaced.is_none_or(|(_, highest)| highest < last) => {
            unknown(&reader, &state, last)?
        }
        _ => None,
    };
    let mut parts = vec![state_dir, entries];
    parts.extend(["replaced", "names"].map(|what| dir.join(format!("{what}-{}", state.replaced_dir))));
    parts.extend(state.slots().map(|slot| dir.join("snapshots").join(format!("{slot:08}"))));
    parts.retain(|part| env.disk.exists(part));
    Ok(LogInfo {
        term: state.term,
        vote: state.vote.map(|(candidate, is_committed)| Vote { term: state.term, candidate, is_committed }),
        first_index: held.start,
        next_index: held.end,
        commit_next: state.commit_next,
        purged: state.purged,
        snapshot: state.snapshot.map(|stored| stored.meta),
        broken: state.broken,
        unknown_term,
        parts,
    })
}

/// The entry at this index, if the state has another term or leader for it. `None` if it does not verify.
fn unknown(reader: &Reader, state: &State, index: u64) -> Result<Option<EntryId>> {
    let record = match reader.read(index) {
        Err(lsfs::Error::LeftOut { .. }) => return Ok(None),
        Err(error) if error.is_corruption() => return Ok(None),
        other => other?,
    };
    let (header, _) = EntryHeader::decode(&record.payload).map_err(|fault| Error::Entry { index, fault })?;
    let id = EntryId { index, term: header.term, leader: header.leader };
    Ok((state.terms.id_of(index) != Some(id)).then_some(id))
}
