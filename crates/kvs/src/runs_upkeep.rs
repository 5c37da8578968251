//! Sorted runs of a store that is open for writing: when they are written, and by whom.
//!
//! A set only notes its key. The background sorts these keys during a load, while the log is beyond memory, and all
//! the time once anybody has scanned. Other commands are read from the log by a scan, or when the store is idle or closed
//! ([`Sorting`]). `compact` merges everything into one run.
//!
//! **Locks.** The lock of [`Runs`](crate::runs::Runs) is taken after that of maintenance and before that of the writer.

use std::sync::atomic::Ordering;

use lsfs::SetStats;

use crate::error::{Error, Result};
use crate::inner::{Inner, Maintenance};
use crate::log::LogPlace;
use crate::options::Sorting;
use crate::runs::{
    Merging, Part, State, end_of, find_runs, gather, mend, merge_into_run, refuse_damage, remove_run,
};

/// Once anybody scans, the background writes a run after this many units of log.
const RUN_UNITS: u64 = 16;
/// A store that is idle or closed writes a run from this many units of log on.
const REST_UNITS: u64 = 1;
/// A close may sort this many units of log, however little was written since the open.
const CLOSE_UNITS: u64 = 16;
/// A close writes a run of at most this many bytes of log for each byte written since the open.
const CLOSE_PER_WRITTEN_BYTE: u64 = 64;
/// Larger commands, on average, would have to be read from the disk again. A close does that only if somebody scans.
const CLOSE_BODY_BYTES_MAX: u64 = 16 << 10;
/// A close merges one key of a run for this many bytes of log that it may read.
const MERGED_KEY_BYTES: u64 = 32;
/// A step of an idle store reads about this many units of log.
const STEP_UNITS: u64 = 256;
/// Runs are written at rest only if the disk has this much room for each key.
const ROOM_PER_KEY_BYTES: u64 = 64;
/// At most this many bytes of sorted keys are in memory for each byte of a unit. More go into a run.
const MEMORY_PER_UNIT_BYTE: u64 = 32;
/// A load gets a run when its sorted keys take this many units of memory.
const LOAD_RUN_UNITS: u64 = 8;
/// Runs count as cached while they take at most one part in so many of the memory.
const CACHED_RUNS_PART: u64 = 4;

impl Inner {
    /// The id that the store's runs carry.
    fn run_owner(&self) -> u64 {
        self.table.read().index.file_id()
    }

    pub(crate) fn memory_max(&self) -> usize {
        (MEMORY_PER_UNIT_BYTE * self.options.unit_bytes()) as usize
    }

    /// Opens the runs in the directory, at the first call.
    fn load_runs(&self, state: &mut State) -> Result<()> {
        if !state.is_loaded {
            let end = self.writer().log_end;
            let found = find_runs(&self.options.env, &self.dir, self.run_owner(), end)?;
            self.runs.obsolete().extend(found.others);
            state.parts = found.parts;
            state.is_loaded = true;
        }
        Ok(())
    }

    /// Whether sets note their keys for the next sorted part.
    pub(crate) fn notes_keys(&self) -> bool {
        self.options.sorting == Sorting::AtRest || self.runs.is_wanted.load(Ordering::Relaxed)
    }

    /// Makes the parts cover the log, and returns its end. The caller keeps the segments from being reclaimed.
    pub(crate) fn catch_up_runs(&self, state: &mut State) -> Result<LogPlace> {
        self.load_runs(state)?;
        let (recent, end) = {
            let mut writer = self.writer();
            (std::mem::take(&mut writer.recent), writer.log_end)
        };
        if recent.follows(end_of(&state.parts)) {
            self.gather_to(state, recent.from)?;
            state.parts.push(recent.into_part());
        }
        self.gather_to(state, end).map(|()| end)
    }

    /// Reads the log up to `end`, so that the parts cover it.
    fn gather_to(&self, state: &mut State, end: LogPlace) -> Result<()> {
        while end_of(&state.parts) < end {
            if !self.gather_some(state, end)? {
                // The rest does not fit into memory, so it is written into a run here.
                if let Err(error) = self.write_memory_parts(state) {
                    tracing::warn!(dir = %self.dir.display(), %error, "no sorted run was written");
                }
            }
        }
        Ok(())
    }

    /// Reads as much of the log up to `end` as fits into memory. Returns whether that was all.
    fn gather_some(&self, state: &mut State, end: LogPlace) -> Result<bool> {
        let from = end_of(&state.parts);
        if from >= end {
            return Ok(true);
        }
        let gathered = gather(&self.log, from, Some(end), self.memory_max(), refuse_damage)?;
        state.parts.push(gathered.part);
        state.merge_small()?;
        Ok(gathered.is_whole)
    }

    /// Writes the parts in memory into a run. If that fails, they stay in memory.
    fn write_memory_parts(&self, state: &mut State) -> Result<()> {
        let first = state.first_in_memory();
        if first < state.parts.len() && state.frozen_to == LogPlace::START {
            self.log.sync()?;
            let run = self.write_run(&state.parts[first..])?;
            // Runs may follow a damaged one that was rebuilt in memory.
            self.runs.obsolete().extend(state.parts.drain(first..).filter_map(|part| part.run_id()));
            state.parts.push(run);
        }
        Ok(())
    }

    /// Writes parts into a run. Their part of the log must be durable.
    fn write_run(&self, parts: &[Part]) -> Result<Part> {
        // The last room on the disk is for removes and compaction.
        let needed_bytes = 2 * parts.iter().map(Part::bytes).sum::<u64>();
        if self.options.env.disk.free_bytes(&self.dir).is_ok_and(|free| free < needed_bytes) {
            return Err(lsfs::Error::NoSpace { path: self.dir.clone(), needed_bytes }.into());
        }
        let numbers: Vec<u32> = self.log.segments().iter().map(|info| info.number).collect();
        let is_dead = |segment| numbers.binary_search(&segment).is_err();
        merge_into_run(&self.options.env, &self.dir, self.run_owner(), parts, is_dead)
    }

    /// Bytes of the log that no run covers.
    fn bytes_without_run(&self, state: &State) -> u64 {
        self.bytes_after(end_of(&state.parts[..state.first_in_memory()]))
    }

    fn bytes_after(&self, LogPlace { segment, position }: LogPlace) -> u64 {
        let uncovered = self.log.segments().into_iter().filter(|info| info.number >= segment);
        uncovered
            .map(|info| match info.number == segment {
                true => u64::from(info.end.saturating_sub(position)),
                false => info.total_bytes,
            })
            .sum()
    }

    /// The part of a background step that decides whether [sets ask the parts](crate::runs::Runs::serves_sets). Reads of a
    /// run do not overlap, so it must be cached.
    pub(crate) fn choose_source_for_sets(&self) -> Result<()> {
        let serves_sets = !self.fits_memory() && {
            let mut state = self.runs.state();
            self.load_runs(&mut state)?;
            let run_bytes: u64 = state.parts.iter().filter(|part| part.is_run()).map(Part::bytes).sum();
            run_bytes <= lsfs::io::memory_bytes() / CACHED_RUNS_PART
        };
        self.runs.serves_sets.store(serves_sets, Ordering::Relaxed);
        Ok(())
    }

    /// The part of a background step that sorts the keys of a load, so that a scan has little left to sort. Their runs are
    /// not merged before the store is idle or scanned. Overwrites are sorted, too, if later sets gain by that.
    pub(crate) fn sort_load(&self, maintenance: &mut Maintenance) -> Result<()> {
        let unit_bytes = self.options.unit_bytes();
        let (from, is_load) = {
            let mut writer = self.writer();
            if (writer.recent.memory_bytes() as u64) < unit_bytes
                || self.runs.is_wanted.load(Ordering::Relaxed)
            {
                return Ok(());
            }
            // The keys of a large batch are not counted yet.
            self.apply_appended_but(writer.to_apply.may_wait(false), &mut writer)?;
            (writer.recent.from, writer.recent.is_load(writer.keys))
        };
        let mut state = self.runs.state();
        self.load_runs(&mut state)?;
        let unread_bytes = self.bytes_after(end_of(&state.parts)).saturating_sub(self.bytes_after(from));
        let is_of_use = is_load || self.runs.serves_sets.load(Ordering::Relaxed);
        if !is_of_use || unread_bytes > RUN_UNITS * unit_bytes || !self.may_sort(maintenance) {
            let _dropped_without_lock = std::mem::take(&mut self.writer().recent);
            return Ok(());
        }
        let sorted = self.catch_up_runs(&mut state).and_then(|end| {
            state.settled_to = end;
            let memory_bytes: usize = state.parts.iter().map(Part::memory_bytes).sum();
            drop(state);
            match memory_bytes as u64 >= LOAD_RUN_UNITS * unit_bytes {
                true if is_load => self.merge_runs(maintenance, Merging { is_of_all: false, keys_max: 0 }),
                true => {
                    // Only a merge drops the keys that were overwritten.
                    self.merge_runs(maintenance, self.merging(u64::MAX))?;
                    self.has_reclaimable.store(true, Ordering::Relaxed);
                    Ok(())
                }
                false => Ok(()),
            }
        });
        sorted.inspect_err(|_| self.give_up_sorting(maintenance))
    }

    /// Whether runs may be written that nobody has asked for.
    fn may_sort(&self, maintenance: &Maintenance) -> bool {
        let needed = ROOM_PER_KEY_BYTES * self.writer().keys + REST_UNITS * self.options.unit_bytes();
        !maintenance.has_given_up_sorting
            && !maintenance.has_met_unsortable_log
            && self.options.env.disk.free_bytes(&self.dir).ok().is_none_or(|free| free >= needed)
    }

    fn give_up_sorting(&self, maintenance: &mut Maintenance) {
        maintenance.has_given_up_sorting = true;
        let mut state = self.runs.state();
        let runs = state.first_in_memory();
        self.runs.obsolete().extend(state.parts.drain(runs..).filter_map(|part| part.run_id()));
    }

    /// The part of a background step that writes runs: if anybody scans the store, and enough was written.
    pub(crate) fn tend_runs(&self, maintenance: &mut Maintenance) -> Result<()> {
        if !self.runs.is_wanted.load(Ordering::Relaxed) || maintenance.has_met_unsortable_log {
            return Ok(());
        }
        let is_due = {
            let mut state = self.runs.state();
            self.load_runs(&mut state)?;
            self.bytes_without_run(&state) >= RUN_UNITS * self.options.unit_bytes()
        };
        if is_due {
            let sorted = self.sort_log(maintenance, self.merging(u64::MAX));
            maintenance.has_met_unsortable_log = sorted.as_ref().is_err_and(Error::is_corruption);
            sorted?;
            // The next call of the owner removes the runs that were merged.
            self.has_reclaimable.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The bytes of the log without a run, if runs are worth writing when nothing else is written.
    pub(crate) fn bytes_to_sort_at_rest(&self, maintenance: &Maintenance) -> Result<Option<u64>> {
        let mut state = self.runs.state();
        self.load_runs(&mut state)?;
        let (bytes, least) = (self.bytes_without_run(&state), REST_UNITS * self.options.unit_bytes());
        let is_wanted = self.options.sorting == Sorting::AtRest || self.is_scanned(&state);
        let is_due = bytes >= least
            || state.has_many_runs()
            || (self.are_most_keys_gone(&state) && end_of(&state.parts) < self.writer().log_end);
        Ok((is_wanted && is_due && self.may_sort(maintenance)).then_some(bytes))
    }

    /// Whether the runs have far more keys than the store. Compaction drops removes, so no later run shows that.
    fn are_most_keys_gone(&self, state: &State) -> bool {
        state.keys_in_runs(0) > 4 * self.writer().keys + self.options.unit_bytes() / MERGED_KEY_BYTES
    }

    /// Which runs to merge, if they may have this many keys.
    fn merging(&self, keys_max: u64) -> Merging {
        Merging { is_of_all: self.are_most_keys_gone(&self.runs.state()), keys_max }
    }

    /// Whether somebody has asked for order. A run shows that for an earlier process.
    fn is_scanned(&self, state: &State) -> bool {
        state.first_in_memory() > 0 || self.runs.is_wanted.load(Ordering::Relaxed)
    }

    /// A step of an idle store: writes a run of a part of the log. So a close, and writers that come back, do not wait for
    /// all of it. Only the last step merges runs, since their files stay until the next call of the owner.
    pub(crate) fn sort_some(&self, maintenance: &mut Maintenance) -> Result<()> {
        let step = || {
            let mut state = self.runs.state();
            let unread_end = {
                let writer = self.writer();
                if writer.recent.follows(end_of(&state.parts)) { writer.recent.from } else { writer.log_end }
            };
            let end = self.end_of_step(end_of(&state.parts)).map_or(unread_end, |end| end.min(unread_end));
            self.gather_some(&mut state, end)?;
            match end_of(&state.parts) < unread_end {
                // Under the lock: a scan would have to keep all the rest in memory meanwhile.
                true => self.write_memory_parts(&mut state).map(|()| false),
                false => Ok(true),
            }
        };
        let sorted = step().and_then(|is_last| match is_last {
            true => self.sort_log(maintenance, self.merging(u64::MAX)),
            false => Ok(()),
        });
        self.has_reclaimable.store(true, Ordering::Relaxed);
        sorted.inspect_err(|_| self.give_up_sorting(maintenance))
    }

    /// The end of the sealed segment in which a step from this place has read enough.
    fn end_of_step(&self, from: LogPlace) -> Option<LogPlace> {
        let mut bytes = 0;
        let last =
            self.log.segments().into_iter().filter(|info| info.number > from.segment).find(|info| {
                bytes += info.total_bytes;
                info.is_sealed && bytes >= STEP_UNITS * self.options.unit_bytes()
            })?;
        Some(LogPlace::new(last.number, last.end))
    }

    /// At the close: writes a run of the log that has none, unless that is far more than was written since the open.
    pub(crate) fn sort_at_close(&self, maintenance: &mut Maintenance) -> Result<()> {
        let SetStats { appended_entries, appended_bytes, .. } = self.log.stats();
        if appended_entries == 0 {
            return Ok(());
        }
        let Some(bytes) = self.bytes_to_sort_at_rest(maintenance)? else { return Ok(()) };
        let is_cheap = appended_bytes / appended_entries <= CLOSE_BODY_BYTES_MAX;
        let per_byte =
            if is_cheap || self.runs.is_wanted.load(Ordering::Relaxed) { CLOSE_PER_WRITTEN_BYTE } else { 0 };
        let most = per_byte.saturating_mul(appended_bytes).max(CLOSE_UNITS * self.options.unit_bytes());
        let merging = self.merging(most / MERGED_KEY_BYTES);
        // Runs that this close cannot merge are no reason to write the newest of them again.
        let is_of_use = bytes >= REST_UNITS * self.options.unit_bytes()
            || merging.is_of_all
            || self.runs.state().keys_in_runs(0) <= merging.keys_max;
        match bytes <= most && is_of_use {
            true => self.sort_log(maintenance, merging),
            false => Ok(()),
        }
    }

    /// Writes a run of the part of the log that has none.
    pub(crate) fn sort_log(&self, maintenance: &mut Maintenance, merging: Merging) -> Result<()> {
        self.catch_up_runs(&mut self.runs.state())?;
        self.merge_runs(maintenance, merging)
    }

    /// Writes the parts in memory into a run, together with some runs.
    fn merge_runs(&self, _one_at_a_time: &mut Maintenance, merging: Merging) -> Result<()> {
        loop {
            let parts = {
                let mut state = self.runs.state();
                let first = state.first_to_merge(merging);
                let parts = state.parts[first..].to_vec();
                if parts.is_empty() || (parts.len() == 1 && parts[0].is_run()) {
                    return Ok(());
                }
                state.frozen_to = end_of(&parts);
                parts
            };
            // Written without the lock, so scans continue. The log is synced first, because scans also add commands
            // that are not durable yet, and a run must not have these.
            let run = self.log.sync().map_err(Into::into).and_then(|()| self.write_run(&parts));
            let mut state = self.runs.state();
            state.frozen_to = LogPlace::START;
            let run = match run {
                Ok(run) => run,
                Err(error) => {
                    let damaged: Vec<u64> = parts.iter().filter_map(Part::run_id).collect();
                    let mended = mend(&self.log, &mut state.parts, &[], error)?;
                    let is_gone = |id: &u64| !state.parts.iter().any(|part| part.run_id() == Some(*id));
                    self.runs.obsolete().extend(damaged.into_iter().filter(is_gone));
                    tracing::debug!(is_mended = mended.is_some(), "merged again");
                    continue;
                }
            };
            if let Some(unused) = state.replace(parts.len(), run) {
                self.runs.obsolete().extend(unused.run_id());
                return Ok(());
            }
            // Parts that scans have added meanwhile wait for the next time. There may always be some.
            self.runs.obsolete().extend(parts.iter().filter_map(Part::run_id));
            return Ok(());
        }
    }

    /// Reads all runs, and calls `damaged` for those that do not verify. The next scan rebuilds them. A file without a
    /// valid header is not a run: a crash leaves such files.
    pub(crate) fn verify_runs(&self, mut damaged: impl FnMut(Error)) -> Result<()> {
        let parts = {
            let mut state = self.runs.state();
            self.load_runs(&mut state)?;
            state.parts.clone()
        };
        for part in &parts {
            match part.verify() {
                Err(error @ Error::RunDamaged { .. }) => damaged(error),
                other => other?,
            }
        }
        Ok(())
    }

    /// Removes the runs that nothing needs any more. Called inside calls of the owner.
    pub(crate) fn remove_obsolete_runs(&self) {
        for id in std::mem::take(&mut *self.runs.obsolete()) {
            remove_run(&self.options.env, &self.dir, id);
        }
    }

    /// The number of runs, and the bytes of the log that no run covers.
    pub(crate) fn run_stats(&self) -> (u64, u64) {
        let mut state = self.runs.state();
        if let Err(error) = self.load_runs(&mut state) {
            tracing::warn!(dir = %self.dir.display(), %error, "the sorted runs cannot be looked for");
        }
        (state.first_in_memory() as u64, self.bytes_without_run(&state))
    }
}
