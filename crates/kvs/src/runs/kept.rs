//! The sorted parts of a store that is open for writing.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{LastCommand, Part, merge_newest, parts_to_merge};
use crate::error::Result;
use crate::log::LogPlace;
use crate::segments::{Candidate, Hit};

const UNMERGED_RUNS_MAX: usize = 4;

/// The sorted parts of a store.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    state: Mutex<State>,
    /// Whether anybody has asked for a scan or a snapshot.
    pub(crate) is_wanted: AtomicBool,
    /// The log does not fit into memory, and the parts do. Sets then learn from them what they replace.
    pub(crate) serves_sets: AtomicBool,
    /// For each segment number, the number of views that need the segments up to it.
    pins: Mutex<BTreeMap<u32, usize>>,
    /// Ids of runs that nothing needs any more. The next call of the owner removes them.
    obsolete: Mutex<Vec<u64>>,
}

#[derive(Debug, Default)]
pub(crate) struct State {
    /// Whether the runs in the directory were opened.
    pub(crate) is_loaded: bool,
    pub(crate) parts: Vec<Part>,
    /// Parts before this place are being written into a run, and must not change.
    pub(crate) frozen_to: LogPlace,
    /// Parts before this place wait for the background to write them, so it is no use to merge them in memory.
    pub(crate) settled_to: LogPlace,
}

/// Which runs are merged with the parts in memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Merging {
    /// All of them, and not only the small ones.
    pub(crate) is_of_all: bool,
    /// But only the newest that have this many keys together.
    pub(crate) keys_max: u64,
}

impl Runs {
    pub(crate) fn new(is_wanted: bool) -> Runs {
        Runs { is_wanted: AtomicBool::new(is_wanted), ..Runs::default() }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The candidate, if a part names it as a command of this key. Otherwise only the log can tell: also if a run is damaged,
    /// or if the parts are locked, for which a writer must not wait.
    pub(crate) fn identify(&self, key: &[u8], Candidate { address, place, .. }: Candidate) -> Option<Hit> {
        let part = {
            let parts = &self.state.try_lock().ok()?.parts;
            parts.get(parts.partition_point(|part| part.to <= place))?.clone()
        };
        let LastCommand { pointer, is_remove } = part.find(key).ok()??;
        (LogPlace::of(pointer) == place).then_some(Hit { address, pointer, is_remove })
    }

    pub(crate) fn pins(&self) -> MutexGuard<'_, BTreeMap<u32, usize>> {
        self.pins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn obsolete(&self) -> MutexGuard<'_, Vec<u64>> {
        self.obsolete.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops using the runs. The next call of the owner removes their files. Views keep theirs.
    pub(crate) fn forget_runs(&self) {
        let mut state = self.state();
        self.obsolete().extend(state.parts.iter().filter_map(Part::run_id));
        // The parts in memory go, too: they must follow on a run without a gap.
        state.parts.clear();
    }

    /// Views need the segments up to this number; 0 if there are no views.
    pub(crate) fn pinned_to(&self) -> u32 {
        self.pins().last_key_value().map_or(0, |(&segment, _)| segment)
    }
}

impl State {
    /// The number of the first part in memory. Runs come before it.
    pub(crate) fn first_in_memory(&self) -> usize {
        self.parts.iter().position(|part| !part.is_run()).unwrap_or(self.parts.len())
    }

    /// Merges small parts in memory.
    pub(crate) fn merge_small(&mut self) -> Result<()> {
        merge_newest(&mut self.parts, self.frozen_to.max(self.settled_to))
    }

    /// The first of the parts to merge into one run. The merge goes up to the last part.
    pub(crate) fn first_to_merge(&self, merging: Merging) -> usize {
        let in_memory = self.first_in_memory();
        let should_be = self.parts.len() - parts_to_merge(&self.parts).max(1).min(self.parts.len());
        let first = if merging.is_of_all { 0 } else { should_be };
        (first..in_memory).find(|&first| self.keys_in_runs(first) <= merging.keys_max).unwrap_or(in_memory)
    }

    /// Whether a load has left so many runs that merging them is worth a step of its own.
    pub(crate) fn has_many_runs(&self) -> bool {
        parts_to_merge(&self.parts[..self.first_in_memory()]) > UNMERGED_RUNS_MAX
    }

    /// The keys of the runs from this one on.
    pub(crate) fn keys_in_runs(&self, first: usize) -> u64 {
        self.parts[first..self.first_in_memory()].iter().map(Part::len).sum()
    }

    /// Replaces the `count` parts that a run was made of by the run. Returns the run if these parts are gone.
    pub(crate) fn replace(&mut self, count: usize, run: Part) -> Option<Part> {
        let first = self.parts.iter().position(|part| part.from == run.from);
        let last = self.parts.iter().position(|part| part.to == run.to);
        match (first, last) {
            (Some(first), Some(last)) if first + count == last + 1 => {
                self.parts.splice(first..=last, [run]);
                None
            }
            _ => Some(run),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::sorted::Sorted;
    use super::super::{Keys, end_of};
    use super::*;

    fn part(number: u32, keys: usize) -> Part {
        let mut sorted = Sorted::default();
        let pointer = lsfs::codec::Pointer::new(number, 0, 0, lsfs::codec::FrameLayout::Packed);
        (0..keys)
            .for_each(|n| sorted.push(&(n as u32).to_be_bytes(), LastCommand { pointer, is_remove: false }));
        Part {
            from: LogPlace::new(number, 0),
            to: LogPlace::new(number + 1, 0),
            keys: Keys::Memory(Arc::new(sorted)),
        }
    }

    #[test]
    fn small_parts_become_large_ones_and_few() {
        let mut state = State::default();
        for n in 0..1000 {
            state.parts.push(part(n, 1));
            state.merge_small().unwrap();
            assert_eq!(end_of(&state.parts), LogPlace::new(n + 1, 0));
            assert!(state.parts.windows(2).all(|two| two[0].to == two[1].from));
            assert!(state.parts.len() < 9, "{n}: {}", state.parts.len());
        }
    }

    #[test]
    fn parts_that_are_being_written_are_left_alone() {
        let parts = vec![part(0, 4), part(1, 1)];
        let mut state = State { parts, frozen_to: LogPlace::new(2, 0), ..State::default() };
        state.parts.push(part(2, 9));
        state.merge_small().unwrap();
        assert_eq!(state.parts.len(), 3);
        let run = Part { to: LogPlace::new(2, 0), ..part(0, 4) };
        assert!(state.replace(2, run).is_none());
        assert_eq!(
            state.parts.iter().map(|part| part.from).collect::<Vec<_>>(),
            [LogPlace::START, LogPlace::new(2, 0)]
        );
        let foreign = Part { to: LogPlace::new(9, 0), ..part(0, 1) };
        assert!(state.replace(1, foreign).is_some());
    }
}
