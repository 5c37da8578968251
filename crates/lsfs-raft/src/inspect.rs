//! Inspects a log from outside: without a lock, beside the node, and without changing anything.

use std::io::Read;
use std::path::{Path, PathBuf};

use lsfs::{DataReader, Env, FinalData, Reader};

use crate::entry::{EntryHeader, EntryId};
use crate::error::{Error, Result};
use crate::snapshot_slots::Slots;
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
    /// The directory of the last snapshot, if its files are gone.
    pub lost_snapshot: Option<PathBuf>,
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
    let (entries, slots) = (dir.join("entries"), Slots::new(env, dir));
    let is_lost = |slot: &PathBuf| {
        !env.disk.exists(slot)
            || matches!(DataReader::open_in(env.clone(), slot), Err(lsfs::Error::NotFound { .. }))
    };
    let (state, held, unknown_term, lost_snapshot) = loop {
        let state = read_state(env, dir)?;
        let reader = Reader::open_in(env.clone(), &entries)?;
        let held = reader.bounds()?;
        let unknown_term = match state.counted(held.clone()).next_back() {
            // The record below an override does not count.
            Some(last) if state.replaced.is_none_or(|(_, highest)| highest < last) => {
                unknown(&reader, &state, last)?
            }
            _ => None,
        };
        let lost_snapshot = state.snapshot.as_ref().map(|stored| slots.dir(stored.slot)).filter(is_lost);
        // Else its writer has begun a term meanwhile, or saved another snapshot.
        if unknown_term.is_none() && lost_snapshot.is_none() || read_state(env, dir)? == state {
            break (state, held, unknown_term, lost_snapshot);
        }
    };
    let mut parts = vec![dir.join("state"), entries];
    parts.extend(["replaced", "names"].map(|what| dir.join(format!("{what}-{}", state.replaced_dir))));
    parts.extend(state.slots().map(|slot| slots.dir(slot)));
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
        lost_snapshot,
        parts,
    })
}

/// The bytes of the last snapshot of the log in `dir`, without a lock. `None` if it has none.
///
/// # Errors
/// As [`inspect`], and if the snapshot does not verify.
pub fn read_snapshot(env: &Env, dir: &Path) -> Result<Option<Vec<u8>>> {
    let present = || read_state(env, dir).map(|state| state.snapshot);
    loop {
        let Some(snapshot) = present()? else { return Ok(None) };
        let (path, mut bytes) = (Slots::new(env, dir).dir(snapshot.slot), Vec::new());
        let read = DataReader::open_in(env.clone(), &path).and_then(|mut data| {
            data.read_to_end(&mut bytes).map_err(|error| lsfs::Error::io("read", &path, error))
        });
        // Else its writer has saved another one meanwhile, and may have emptied the slot.
        if present()?.is_some_and(|now| now.slot == snapshot.slot && now.meta == snapshot.meta) {
            return Ok(read.map(|_| Some(bytes))?);
        }
    }
}

fn read_state(env: &Env, dir: &Path) -> Result<State> {
    let path = dir.join("state");
    let stored = FinalData::read_in(env.clone(), &path)?;
    let stored = stored.ok_or_else(|| Error::StateMissing { path: dir.to_path_buf() })?;
    State::decode(&stored.bytes).map_err(|fault| Error::State { path, fault })
}

/// The entry at this index, if the state has another term or leader for it. `None` if it does not verify,
/// or if the writer has removed it meanwhile.
fn unknown(reader: &Reader, state: &State, index: u64) -> Result<Option<EntryId>> {
    let record = match reader.read(index) {
        Err(lsfs::Error::LeftOut { .. } | lsfs::Error::OutOfRange { .. }) => return Ok(None),
        Err(error) if error.is_corruption() => return Ok(None),
        other => other?,
    };
    let (header, _) = EntryHeader::decode(&record.payload).map_err(|fault| Error::Entry { index, fault })?;
    let id = EntryId { index, term: header.term, leader: header.leader };
    Ok((state.terms.id_of(index) != Some(id)).then_some(id))
}
