//! Sorted runs: the keys in order, for scans and snapshots. They work like the levels of an LSM tree, but have only
//! keys and places; the values stay in the log.
//!
//! A [`Part`] covers a stretch of the log, and has the place of the *last* command of each key there. The parts cover
//! the log from its start without gaps. So the newest part with a key has its last command. Old parts are files
//! ([`Run`]), new ones are in memory ([`Sorted`]), and small ones are merged into larger ones.
//! [`runs_upkeep`](crate::runs_upkeep) keeps them for a writer, [`reading`] for a reader. Both give a scan a [`View`].
//!
//! **Invariants.** Everything here is derived from the log. A command in a reclaimed segment is ignored: if it was
//! live, there is a copy in a newer part; if not, a newer command.

mod damage;
mod gather;
mod kept;
mod merge;
mod reading;
mod recent;
mod run;
mod sorted;
mod view;

use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use lsfs::Env;

use crate::error::{Error, Result};
use crate::log::{Log, LogPlace};

pub(crate) use self::damage::LookUp;
pub(crate) use self::gather::{gather, refuse_damage};
pub(crate) use self::kept::{Merging, Runs, State};
pub(crate) use self::merge::{Direction, Merge};
pub(crate) use self::reading::ReaderRuns;
pub(crate) use self::recent::Recent;
#[cfg(test)]
pub(crate) use self::run::examples;
pub(crate) use self::run::is_run;
pub(crate) use self::run::remove_run;
use self::run::{Run, RunWriter, id_of};
use self::sorted::{Gathered, LastCommand};
pub(crate) use self::sorted::{Sorted, is_above, is_below};
pub(crate) use self::view::{Keeper, SegmentTable, SetFrame, SetFrames, View};

/// The last commands of all keys in a stretch of the log.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) from: LogPlace,
    pub(crate) to: LogPlace,
    keys: Keys,
}

#[derive(Clone, Debug)]
enum Keys {
    Memory(Arc<Sorted>),
    Run(Arc<Run>),
}

impl Part {
    /// Sorts the commands of a stretch of the log.
    fn sorted(stretch: Range<LogPlace>, commands: Gathered) -> Part {
        Part { from: stretch.start, to: stretch.end, keys: Keys::Memory(Arc::new(commands.into_sorted())) }
    }

    /// The memory that its keys take.
    pub(crate) fn memory_bytes(&self) -> usize {
        match &self.keys {
            Keys::Memory(keys) => keys.memory_bytes(),
            Keys::Run(_) => 0,
        }
    }

    /// The number of keys.
    fn len(&self) -> u64 {
        match &self.keys {
            Keys::Memory(keys) => keys.len() as u64,
            Keys::Run(run) => run.header.entries,
        }
    }

    /// About the bytes that its keys take in a run, or more.
    pub(crate) fn bytes(&self) -> u64 {
        match &self.keys {
            Keys::Memory(keys) => (0..keys.len()).map(|n| keys.key(n).len() as u64 + 12).sum(),
            Keys::Run(run) => run.bytes(),
        }
    }

    /// The last command of a key in this part.
    fn find(&self, key: &[u8]) -> Result<Option<LastCommand>> {
        match &self.keys {
            Keys::Memory(keys) => Ok(keys.find(key)),
            Keys::Run(run) => run.find(key),
        }
    }

    /// Reads and verifies all of it, if it is a run.
    pub(crate) fn verify(&self) -> Result<()> {
        match &self.keys {
            Keys::Memory(_) => Ok(()),
            Keys::Run(run) => run.verify(),
        }
    }

    pub(crate) fn is_run(&self) -> bool {
        matches!(self.keys, Keys::Run(_))
    }

    pub(crate) fn run_id(&self) -> Option<u64> {
        match &self.keys {
            Keys::Memory(_) => None,
            Keys::Run(run) => Some(run.header.id),
        }
    }
}

/// The place in the log up to which consecutive parts cover it.
pub(crate) fn end_of(parts: &[Part]) -> LogPlace {
    parts.last().map_or(LogPlace::START, |part| part.to)
}

/// A part is merged with the newer ones if these have together at least one in this many of its keys.
const MERGE_SHARE: u64 = 2;

/// The number of last parts to merge, so that each part has more than [`MERGE_SHARE`] times as many keys as all newer
/// ones. Less than two means that nothing is merged.
pub(crate) fn parts_to_merge(parts: &[Part]) -> usize {
    let (mut count, mut keys) = (0, 0);
    for (n, part) in parts.iter().rev().enumerate() {
        // A small last part does not hide large ones that were never merged.
        if n == 0 || part.len() <= MERGE_SHARE * keys {
            count = n + 1;
        }
        keys += part.len();
    }
    count
}

/// Merges small parts in memory. Only those that begin at or after `from` are changed.
pub(crate) fn merge_newest(parts: &mut Vec<Part>, from: LogPlace) -> Result<()> {
    let is_fixed = |part: &Part| part.is_run() || part.from < from;
    let first = parts.iter().rposition(is_fixed).map_or(0, |last| last + 1);
    let count = parts_to_merge(&parts[first..]);
    if count > 1 {
        let merged = merge_in_memory(&parts[parts.len() - count..])?;
        parts.truncate(parts.len() - count);
        parts.push(merged);
    }
    Ok(())
}

/// If `error` is a damaged run among the parts, replaces it in memory by a part read from the log, and returns that.
/// `None` if the run is no longer among them. Returns any other error. The segments in `needed` must still exist.
pub(crate) fn mend(log: &dyn Log, parts: &mut [Part], needed: &[u32], error: Error) -> Result<Option<Part>> {
    let Error::RunDamaged { path, .. } = &error else { return Err(error) };
    let is_damaged = |part: &&mut Part| matches!(&part.keys, Keys::Run(run) if run.is_at(path));
    let Some(part) = parts.iter_mut().find(is_damaged) else { return Ok(None) };
    tracing::warn!(%error, "rebuilding the sorted run");
    let rebuilt = gather(log, part.from, Some(part.to), usize::MAX, refuse_damage)?.part;
    // Segments that were reclaimed meanwhile were skipped.
    let there = log.numbers()?;
    let of_part = needed.iter().filter(|&&segment| (part.from.segment..=part.to.segment).contains(&segment));
    if let Some(&segment) = of_part.into_iter().find(|segment| there.binary_search(segment).is_err()) {
        return Err(Error::Outdated { segment });
    }
    *part = rebuilt;
    Ok(Some(part.clone()))
}

/// Merges parts into one in memory.
fn merge_in_memory(parts: &[Part]) -> Result<Part> {
    let mut merge = Merge::seek(parts.iter(), std::ops::Bound::Unbounded, Direction::Forward)?;
    let mut keys = Sorted::default();
    merge.each(|key, spot| {
        keys.push(key, spot);
        ControlFlow::Continue(())
    })?;
    Ok(Part { from: parts[0].from, to: end_of(parts), keys: Keys::Memory(Arc::new(keys)) })
}

/// Merges parts into a run. Leaves out commands for which `is_dead` holds, and removes if no part is older than these.
pub(crate) fn merge_into_run(
    env: &Env,
    dir: &Path,
    owner: u64,
    parts: &[Part],
    is_dead: impl Fn(u32) -> bool,
) -> Result<Part> {
    let (from, to) = (parts[0].from, end_of(parts));
    let mut merge = Merge::seek(parts.iter(), std::ops::Bound::Unbounded, Direction::Forward)?;
    let mut writer = RunWriter::create(env, dir)?;
    let mut written = Ok(());
    let copied = merge.each(|key, spot| {
        let hides_nothing = spot.is_remove && from == LogPlace::START;
        if !hides_nothing && !is_dead(spot.pointer.segment) {
            written = writer.push(key, spot);
        }
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if let Err(error) = written.and(copied) {
        writer.abandon();
        return Err(error);
    }
    let run = writer.finish(owner, from, to)?;
    tracing::debug!(keys = run.header.entries, ?from, ?to, "sorted run written");
    Ok(Part { from, to, keys: Keys::Run(Arc::new(run)) })
}

/// The runs in a directory.
#[derive(Debug, Default)]
pub(crate) struct FoundRuns {
    /// The runs of this store that cover the log from its start without gaps, oldest first.
    pub(crate) parts: Vec<Part>,
    /// Ids of the other runs, which can be removed.
    pub(crate) others: Vec<u64>,
}

/// Opens the runs of a store. Ignores runs that are damaged, belong to another index, or reach past the end of the log.
pub(crate) fn find_runs(env: &Env, dir: &Path, owner: u64, log_end: LogPlace) -> Result<FoundRuns> {
    let mut found = FoundRuns::default();
    let mut runs = Vec::new();
    for entry in env.disk.list(dir).map_err(|error| Error::io("list", dir, 0, error))? {
        let Some(id) = id_of(&entry.name) else { continue };
        match Run::open(env, dir, id) {
            Ok(run) if run.header.owner == owner && run.header.to <= log_end => runs.push(run),
            Ok(_) => found.others.push(id),
            Err(error) => {
                tracing::warn!(%error, "a sorted run cannot be used and is rebuilt");
                found.others.push(id);
            }
        }
    }
    // Of several runs that begin at one place, the one that covers most counts. The others were merged into it.
    runs.sort_by_key(|run| (run.header.from, std::cmp::Reverse(run.header.to)));
    for run in runs {
        if run.header.from == end_of(&found.parts) && run.header.to > run.header.from {
            let (from, to) = (run.header.from, run.header.to);
            found.parts.push(Part { from, to, keys: Keys::Run(Arc::new(run)) });
        } else {
            found.others.push(run.header.id);
        }
    }
    Ok(found)
}
