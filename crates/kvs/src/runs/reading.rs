//! The sorted parts of a store that is read beside its writer.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use lsfs::{Entries, Env, SegmentSetReader};

use super::damage::{LogDamage, LookUp};
use super::gather::gather;
use super::view::{Keeper, View};
use super::{Part, end_of, find_runs};
use crate::error::{Error, Result};
use crate::log::{Log, LogPlace};

/// Opening a view starts again if the writer has reclaimed a segment meanwhile; at most this often.
const ATTEMPTS: usize = 32;
/// When this many commands are in memory, the reader looks for newer runs.
const MEMORY_COMMANDS_MAX: u64 = 1 << 18;
/// A view holds this many of the newest segments open, so that they stay readable when the writer reclaims them.
const HELD_SEGMENTS_MAX: usize = 1024;
/// A place after all others.
const NO_END: LogPlace = LogPlace::new(u32::MAX, u32::MAX);

/// The sorted parts that a reader knows.
#[derive(Debug, Default)]
pub(crate) struct ReaderRuns {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Id of the index to which the runs belong.
    owner: Option<u64>,
    is_loaded: bool,
    parts: Vec<Part>,
    /// The damage that was met when the log was read into `parts`.
    damage: LogDamage,
    /// When this many commands are in memory, the reader looks for newer runs.
    memory_commands_max: u64,
}

/// Does nothing: the writer does not know of readers.
#[derive(Debug)]
struct NoKeeper;

impl Keeper for NoKeeper {
    fn mended(&self, _part: &Part) {}
}

impl ReaderRuns {
    /// A view of what is durable now. `owner` is the id of the index of the last checkpoint.
    pub(crate) fn view(
        &self,
        env: &Env,
        dir: &Path,
        log: &SegmentSetReader,
        owner: Option<u64>,
        index: &Arc<dyn LookUp>,
    ) -> Result<Arc<View>> {
        let mut last = None;
        for _ in 0..ATTEMPTS {
            match self.try_view(env, dir, log, owner, index) {
                Err(error @ Error::Outdated { .. }) => last = Some(error),
                other => return other.map(Arc::new),
            }
        }
        Err(last.expect("only an error starts it again"))
    }

    fn try_view(
        &self,
        env: &Env,
        dir: &Path,
        log: &SegmentSetReader,
        owner: Option<u64>,
        index: &Arc<dyn LookUp>,
    ) -> Result<View> {
        // Listed before the log is read. So the copies of what was live in reclaimed segments are read, too.
        let numbers = log.numbers()?;
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let in_memory =
            |state: &State| -> u64 { state.parts.iter().filter(|part| !part.is_run()).map(Part::len).sum() };
        if !state.is_loaded || state.owner != owner || in_memory(&state) > state.memory_commands_max {
            let found = match owner {
                Some(owner) => find_runs(env, dir, owner, NO_END)?.parts,
                None => Vec::new(),
            };
            *state = State { owner, is_loaded: true, parts: found, ..State::default() };
        }
        let mut damage = state.damage.clone();
        let skip = |entries: &mut Entries, error| match entries.skip_damage()? {
            Some(skipped) => Ok(damage.add(&**index, &skipped, entries.intact_bytes(&skipped)?, error)),
            None => Err(error),
        };
        let part = gather(log, end_of(&state.parts), None, usize::MAX, skip)?.part;
        state.damage = damage;
        if part.to > part.from {
            state.parts.push(part);
            super::merge_newest(&mut state.parts, LogPlace::START)?;
        }
        if state.memory_commands_max == 0 {
            state.memory_commands_max = MEMORY_COMMANDS_MAX.max(2 * in_memory(&state));
        }
        let parts = state.parts.clone();
        let damage = state.damage.is_there.then(|| (state.damage.clone(), Arc::clone(index)));
        drop(state);
        let view = View::with_numbers(parts, Arc::new(log.clone()), numbers, damage, Box::new(NoKeeper));
        view.hold(HELD_SEGMENTS_MAX)?;
        Ok(view)
    }
}
