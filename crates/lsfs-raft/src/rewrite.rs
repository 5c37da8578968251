//! Replaces sealed segments by one with fewer entries.
//!
//! The new file is written beside the queue of writes, since that takes long. This is safe because the run is committed:
//! no write but a purge can touch it, and the engine refuses the switch after a purge.
//!
//! **Invariant.** The last entry of a run is stored, if only blank. So the log can be cut after any run.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use lsfs::Record;

use crate::entry::{Entry, NewEntry};
use crate::error::{Error, Result};
use crate::handle::OpenLog;
use crate::progress::Progress;
use crate::shared::Shared;

/// See [`RaftLog::replace_sealed`](crate::RaftLog::replace_sealed).
pub(crate) fn replace_sealed<E: From<Error>>(
    log: &OpenLog,
    run: Range<u64>,
    entries: impl Iterator<Item = Result<Entry, E>>,
) -> Result<(), E> {
    let shared = log.shared();
    let Some(last) = run.clone().last() else { return Ok(()) };
    if shared.commit_index().is_none_or(|commit| commit < last) {
        return Err(Error::NotRewritten { index: last, reason: "it is not committed".to_string() }.into());
    }
    // After a crash, too, nobody may delete these entries.
    log.turn()?.change_state(|_state| {})?;
    let stored_ms = shared.read_with(last, |entry| entry.header.stored_ms)?;
    let blank_end = Entry { stored_ms, ..shared.blank(last)?.to_entry() };

    // An override that comes later restores an entry as it was read here, or as another node has it.
    let overrides: Vec<u64> = shared.view().overrides.within(run.clone()).collect();
    let (mut has_end, mut failure, mut overridden) = (false, None, BTreeMap::new());
    let mut records = entries.chain([Ok(blank_end)]).filter_map(|entry| {
        if has_end && entry.as_ref().is_ok_and(|entry| entry.index == last) {
            return None;
        }
        let record = entry.and_then(|entry| {
            let record = encode(shared, &entry)?;
            has_end = entry.index == last;
            if overrides.binary_search(&entry.index).is_ok() {
                overridden.insert(entry.index, entry);
            }
            Ok(record)
        });
        Some(record.map_err(|error| {
            failure = Some(error);
            lsfs::Error::io("rewrite", &shared.dir, io::ErrorKind::Interrupted.into())
        }))
    });
    let replaced = shared.entries.replace_sealed(run, &mut records);
    failure.map_or_else(|| Ok(replaced.map_err(Error::from)?), Err)?;
    shared.count_change();
    Ok(follow_with_overrides(log, overrides, overridden)?)
}

/// The record of an entry that stays.
pub(crate) fn encode(shared: &Shared, entry: &Entry) -> Result<Record> {
    let index = entry.index;
    let known = shared.blank(index)?.id();
    if known != entry.id() {
        let reason = format!("it is given as {:?}, and the log has {known:?}", entry.id());
        return Err(Error::NotRewritten { index, reason });
    }
    let mut payload = Vec::new();
    Progress::now(shared).at(entry.stored_ms).put(&mut payload, index, &as_new(entry));
    Ok(Record { index, type_code: entry.kind.type_code(), payload })
}

fn as_new(entry: &Entry) -> NewEntry<'_> {
    let Entry { term, leader, serial, kind, ref command, .. } = *entry;
    NewEntry { term, leader, serial, kind, command }
}

/// An override counts instead of the segment's entry, so it gets the same change.
fn follow_with_overrides(log: &OpenLog, indexes: Vec<u64>, mut kept: BTreeMap<u64, Entry>) -> Result<()> {
    let shared = log.shared();
    for index in indexes {
        let wanted = match kept.remove(&index) {
            Some(entry) => entry,
            None => shared.blank(index)?.to_entry(),
        };
        if shared.read_with(index, |now| (now.kind, now.command) != (wanted.kind, &wanted.command[..]))? {
            log.turn()?.replace(index, &as_new(&wanted))?;
        }
    }
    Ok(())
}
