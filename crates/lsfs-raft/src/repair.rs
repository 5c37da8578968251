//! Repairing a damaged log. Nothing here runs unless it is called.

use std::path::Path;

use lsfs::repair::{RepairMode, plan};
use lsfs::{Corruption, Env, FinalData, FinalDataOptions, Reader};

use crate::entry_ref::EntryRef;
use crate::error::{Error, Result};
use crate::losses::Ranges;
use crate::state::State;

/// What a repair found and did.
#[derive(Clone, Debug, Default)]
pub struct Repair {
    /// Everything that did not verify.
    pub findings: Vec<Corruption>,
    /// The indexes of the entries that are lost; the opened log names their terms, see `RaftLog::lost`.
    pub lost: Vec<std::ops::Range<u64>>,
    /// Whether the state (term, vote, configuration) may be an older one, or the log may have lost its end without a trace. Then the log
    /// is marked as broken, because the node could vote twice in a term, or for a leader that lacks entries.
    pub state_is_doubtful: bool,
}

/// Repairs the log in `dir`, which must be stopped: keeps every entry that verifies, names those that are lost, and
/// lets the log be opened again. What is changed is copied before (docs/durability.md, "Repair"). A log in order stays
/// as it is.
///
/// # Errors
/// [`Error::Engine`] with `lsfs::Error::Locked` if it is open, with `lsfs::Error::Corrupt` if nothing is left to repair
/// it from, for example if no state verifies.
pub fn repair(env: &Env, dir: impl AsRef<Path>) -> Result<Repair> {
    let dir = dir.as_ref();
    // All steps are done in the same directory, even if somebody renames it meanwhile.
    let env = &env.hold(dir)?;
    let mut report = Repair::default();
    let state_dir = dir.join("state");
    let of_state = plan(env, &state_dir, RepairMode::Keep)?;
    if !of_state.steps.is_empty() {
        of_state.apply()?;
    }
    let of_entries = plan(env, dir.join("entries"), RepairMode::Keep)?;
    // A log that is shorter than it was could elect a leader that lacks committed entries.
    let has_lost_end = of_entries.findings.iter().any(|finding| finding.records.is_none());
    if has_lost_end {
        // First: after a crash, nothing would tell any more.
        mark_broken(env, &state_dir, "entries at the end of the log may be lost")?;
    }
    if !of_entries.steps.is_empty() {
        of_entries.apply()?;
    }
    let is_mended = !of_state.steps.is_empty();
    report.state_is_doubtful = catch_up(env, dir, &state_dir, is_mended)? || has_lost_end;
    report.findings = of_state.findings.into_iter().chain(of_entries.findings).collect();
    let mut lost = Ranges::default();
    of_entries.lost.into_iter().for_each(|range| lost.add(range));
    report.lost = lost.iter().cloned().collect();
    Ok(report)
}

fn mark_broken(env: &Env, state_dir: &Path, reason: &str) -> Result<()> {
    let file = FinalData::open_in(env.clone(), state_dir, FinalDataOptions::default())?;
    if let Some(stored) = file.get() {
        let wrong = |fault| Error::State { path: state_dir.to_path_buf(), fault };
        let mut state = State::decode(&stored.bytes).map_err(wrong)?;
        state.broken = Some(reason.to_string());
        file.set(&state.encode())?;
    }
    Ok(file.close()?)
}

/// Adds the terms that the entries have and the state lacks. If the state was repaired or older than the entries, a
/// vote may be forgotten: then the node is marked as broken. Returns whether it was.
fn catch_up(env: &Env, dir: &Path, state_dir: &Path, is_mended: bool) -> Result<bool> {
    let file = FinalData::open_in(env.clone(), state_dir, FinalDataOptions::default())?;
    let Some(stored) = file.get() else { return Ok(false) };
    let wrong = |fault| Error::State { path: state_dir.to_path_buf(), fault };
    let mut state = State::decode(&stored.bytes).map_err(wrong)?;
    let entries = Reader::open_in(env.clone(), dir.join("entries"))?;
    let held = state.counted(entries.bounds()?);
    let known = state.terms.runs().last().map_or(held.start, |run| run.index.max(held.start));
    let mut missed = 0;
    for index in known..held.end {
        let id = match entries.read(index) {
            Ok(record) => EntryRef::decode(index, record.type_code, &record.payload)?.id(),
            Err(lsfs::Error::LeftOut { .. }) => continue,
            Err(error) if error.is_corruption() => continue,
            Err(error) => return Err(error.into()),
        };
        if state.terms.id_of(index) != Some(id) {
            state.terms.begin(id);
            missed += 1;
        }
    }
    let is_doubtful = is_mended || missed > 0;
    if is_doubtful {
        if let Some((term, _)) = state.terms.last().filter(|(term, _)| *term > state.term) {
            (state.term, state.vote) = (term, None);
        }
        let reason = "the state was repaired and may be an older one: its vote may be forgotten";
        state.broken = Some(reason.to_string());
        file.set(&state.encode())?;
    }
    file.close()?;
    Ok(is_doubtful)
}
