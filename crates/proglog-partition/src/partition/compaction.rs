//! Compaction: of sealed segments, only the last record of each key stays. docs/design/0022-compaction.md has the reasons.
//!
//! A [`Pass`] notes the keys of what is new in a map, then sweeps all segments up to there. If the map is full earlier, it does so
//! again. Each replica does that alone, and keeps in memory how far it has come.
//!
//! **Invariant.** A tombstone gets its delete horizon only when no copy has an earlier record of its key. Else a replica that is
//! sent the log without the tombstone would keep that record for ever.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use lsfs::{Env, SegmentSpan};
use lsfs_raft::RaftLog;
use proglog_replication::raft::Bug;
use proglog_wire::batch::BatchFault;
use proglog_wire::threads::lock;

use super::fetch::{Position, ReadError};
use super::keys::KeyMap;
use super::sweep::{Rules, Sweep, Tombstones, batch_of, numbered};
use super::{CommandFault, DECOMPRESSED_BYTES_MAX, Partition};

/// A new segment leaves this much of the disk to the logs. It looks after each quarter of that.
const FREE_BYTES_MIN: u64 = 24 << 20;
/// Keys are given to the map in such groups.
const NOTED_AT_ONCE: usize = 256;

/// When a partition is compacted, and how. Most are settings of its topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompactionOptions {
    /// A pass begins when this share of the sealed bytes is new.
    pub dirty_ratio: f64,
    /// Or when a new record is this old, in milliseconds.
    pub max_lag_ms: i64,
    /// Segments with younger records are left alone.
    pub min_lag_ms: i64,
    /// The active segment is sealed when its first entry is this old.
    pub segment_ms: i64,
    /// Smaller segments are merged up to this size.
    pub segment_bytes: u64,
    /// A tombstone stays this long after the earlier records of its key have gone.
    pub delete_retention_ms: i64,
    /// Memory for the map of keys.
    pub memory_bytes: usize,
    /// Records from this offset on are left alone.
    pub end_offset: i64,
    /// The least [`Compacted::offset`] of all copies, as far as it is known.
    pub clean_everywhere: i64,
}

/// How far a copy is compacted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compacted {
    /// No key has two records before it.
    pub offset: i64,
    /// Sweeps since the partition was opened.
    pub sweeps: u64,
}

/// How far a leader has brought the files in the store in line with its compacted log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reupload {
    pub term: u64,
    /// The store is as compacted as the log was then.
    pub done: Compacted,
    /// What it is being brought to, and the offset at which that goes on.
    pub begun: Option<(Compacted, i64)>,
}

/// Why a pass has not come to its end. What it has done stays.
#[derive(Debug, thiserror::Error)]
pub enum CompactionError {
    /// The log cannot be read or written.
    #[error(transparent)]
    Log(#[from] ReadError),
    /// A new segment would take the last room.
    #[error("the disk has only {0} bytes left, and a compacted segment needs room beside the old one")]
    NoRoom(u64),
}

impl CompactionError {
    /// Whether retention or a trim has removed entries while they were read. That is no failure.
    fn is_overtaken(&self) -> bool {
        matches!(self, CompactionError::Log(ReadError::Log(lsfs_raft::Error::BelowFirst { .. })))
    }
}

impl From<lsfs_raft::Error> for CompactionError {
    fn from(error: lsfs_raft::Error) -> Self {
        CompactionError::Log(error.into())
    }
}

/// What is known from pass to pass.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The first record that no sweep has had in its map.
    clean: Position,
    sweeps: u64,
    tombstones: Tombstones,
    /// Aborted transactions before this offset are not in the index any more.
    swept_offset: i64,
    reupload: Reupload,
    /// [`Group::restores`](proglog_replication::raft::Group::restores) when the first of these passes began.
    restores: u64,
    /// When some entries were stored. They are looked at again and again until a pass is due.
    stored_ms: BTreeMap<u64, i64>,
}

/// A pass over a partition. Each step reads one segment, or rewrites some, and waits for the disk.
pub struct Pass {
    env: Env,
    log: RaftLog,
    progress: Arc<Mutex<Progress>>,
    restores: u64,
    segment_bytes: u64,
    /// Where the segments end that may be compacted.
    end_index: u64,
    /// The first record that is not in the map.
    mapped: Position,
    /// The entries that are left to sweep. `None` while the map is filled.
    sweeping: Option<Range<u64>>,
    rules: Rules,
    tombstones: Tombstones,
    /// The first run of this sweep that has failed. Later ones may give back room.
    failure: Option<CompactionError>,
    read_bytes: u64,
}

impl Partition {
    /// The progress, unless entries have come from other nodes since: those may not be compacted.
    fn compaction(&self) -> MutexGuard<'_, Progress> {
        let (mut progress, restores) = (lock(&self.compaction), self.group.restores());
        if progress.restores != restores {
            *progress = Progress {
                restores,
                sweeps: progress.sweeps,
                swept_offset: progress.swept_offset,
                ..Progress::default()
            };
        }
        progress
    }

    /// How far this copy is compacted.
    pub fn compacted(&self) -> Compacted {
        let progress = self.compaction();
        Compacted { offset: progress.clean.offset, sweeps: progress.sweeps }
    }

    pub(super) fn sweeps(&self) -> u64 {
        lock(&self.compaction).sweeps
    }

    pub(super) fn swept_offset(&self) -> i64 {
        lock(&self.compaction).swept_offset
    }

    /// Shortens the index of aborted transactions: no copy has their records before this offset, so none can come back by a repair.
    fn forget_aborted(&self, offset: i64) {
        if offset > self.swept_offset() && self.aborted_transactions() > 0 {
            lock(&self.compaction).swept_offset = offset;
            self.group.release(|state| state.aborted.forget_before(offset));
        }
    }

    /// What the leader of this term has uploaded again. It knows nothing of earlier ones.
    #[doc(hidden)]
    pub fn reupload(&self, term: u64) -> Reupload {
        Some(self.compaction().reupload)
            .filter(|known| known.term == term)
            .unwrap_or(Reupload { term, ..Reupload::default() })
    }

    #[doc(hidden)]
    pub fn set_reupload(&self, reupload: Reupload) {
        self.compaction().reupload = reupload;
    }

    /// Whether a tombstone has no horizon yet, and so a pass needs to know how far all copies are clean.
    #[doc(hidden)]
    pub fn waits_for_copies(&self) -> bool {
        self.compaction().tombstones.clean_offset.is_some()
    }

    /// How many bytes were written since the segment began with which the newest ones take `stored_bytes`. Retention counts in those.
    #[doc(hidden)]
    pub fn written_bytes_of(&self, stored_bytes: u64) -> u64 {
        let mut newer_bytes = 0;
        let first = self.group.log().segments().unwrap_or_default().into_iter().rfind(|segment| {
            newer_bytes += segment.used_bytes;
            newer_bytes >= stored_bytes
        });
        first.map_or(u64::MAX, |first| {
            self.group
                .with_state(|state| state.end().bytes - state.places().before_index(first.base_index).bytes)
        })
    }

    /// When the entry at an index, or the next one that is there, was stored.
    fn stored_ms(&self, index: u64) -> lsfs_raft::Result<Option<i64>> {
        let mut stored_ms = self.compaction().stored_ms.get(&index).copied();
        if stored_ms.is_none() {
            let mut entries = self.group.log().entries(index..)?.skip_gaps();
            stored_ms = entries.lend_next(|entry| entry.header.stored_ms as i64)?;
            self.compaction().stored_ms.extend(stored_ms.map(|stored_ms| (index, stored_ms)));
        }
        Ok(stored_ms)
    }

    /// Whether that was this long ago. A time as far ahead counts, too: the clock was wrong then, and nothing would be compacted
    /// until that time has come.
    fn is_older(&self, index: u64, age_ms: i64, now_ms: i64) -> lsfs_raft::Result<bool> {
        if matches!(age_ms, 0 | i64::MAX) {
            return Ok(age_ms == 0);
        }
        Ok(self.stored_ms(index)?.is_some_and(|stored_ms| (now_ms - stored_ms).abs() >= age_ms))
    }

    /// Whether it is this old for sure.
    fn is_surely_older(&self, index: u64, age_ms: i64, now_ms: i64) -> lsfs_raft::Result<bool> {
        Ok(age_ms == 0 || self.stored_ms(index)?.is_some_and(|stored_ms| now_ms - stored_ms >= age_ms))
    }

    /// Seals the active segment if it is old, and begins a pass if one is due. It may wait for the disk. There must be one pass at a time.
    ///
    /// # Errors
    /// If the log has stopped, or is damaged.
    pub fn begin_pass(&self, options: &CompactionOptions) -> Result<Option<Pass>, CompactionError> {
        self.begin_pass_at(options, i64::MAX)
    }

    /// As [`Partition::begin_pass`], but it removes nothing that must still be kept at `reached_ms`, whatever the clock says.
    #[doc(hidden)]
    pub fn begin_pass_at(
        &self,
        options: &CompactionOptions,
        reached_ms: i64,
    ) -> Result<Option<Pass>, CompactionError> {
        match self.plan_pass(options, reached_ms) {
            Err(error) if error.is_overtaken() => self.plan_pass(options, reached_ms),
            planned => planned,
        }
    }

    fn plan_pass(
        &self,
        options: &CompactionOptions,
        reached_ms: i64,
    ) -> Result<Option<Pass>, CompactionError> {
        let (log, now_ms) = (self.group.log(), self.env.runtime.wall_clock_ms() as i64);
        let reached_ms = reached_ms.min(now_ms);
        if let Some(active) = log.segments()?.pop()
            && self.is_older(active.base_index, options.segment_ms.min(options.max_lag_ms), now_ms)?
            && let Err(error) = log.rotate()
        {
            // On a full disk, the older segments are worth a pass all the more.
            tracing::debug!(dir = %log.dir().display(), %error, "an old segment is not sealed");
        }
        self.forget_aborted(options.clean_everywhere.min(self.compacted().offset));
        let (applied_index, aborted) = self.group.with_state(|state| {
            let end = match options.end_offset >= state.next_offset() {
                true => state.end(),
                false => state.places().before_offset(options.end_offset),
            };
            (
                state.transactions.first_open().map_or(end.index, |open| open.index.min(end.index)),
                state.aborted.clone(),
            )
        });
        let final_index = applied_index.min(log.commit_index()?.map_or(0, |commit| commit + 1));
        let first_index = log.first_index()?.unwrap_or_default();
        let (clean, tombstones, restores) = {
            let mut progress = self.compaction();
            progress.stored_ms.retain(|index, _| index + 1 >= first_index);
            (progress.clean, progress.tombstones, progress.restores)
        };
        // An older checkpoint may have a transaction open, and needs its marker.
        let is_saved = !self.has_transactions() || self.group.want_checkpoint(clean.index);
        let clean_everywhere = if is_saved { options.clean_everywhere } else { 0 };
        let (mut clean_bytes, mut dirty_bytes, mut end_index) = (0, 0, 0);
        for SegmentSpan { next_index, used_bytes, is_sealed, .. } in log.segments()? {
            if next_index <= clean.index && is_sealed {
                clean_bytes += used_bytes;
            } else if is_sealed
                && next_index <= final_index
                && self.is_surely_older(next_index - 1, options.min_lag_ms, reached_ms)?
            {
                dirty_bytes += used_bytes;
            } else {
                break;
            }
            end_index = next_index;
        }
        let has_enough = dirty_bytes as f64 >= options.dirty_ratio * (dirty_bytes + clean_bytes) as f64;
        let is_due = dirty_bytes > 0
            && (has_enough || self.is_older(clean.index, options.max_lag_ms, now_ms)?)
            || tombstones.clean_offset.is_some_and(|offset| offset <= clean_everywhere)
            || tombstones.horizon_ms.is_some_and(|horizon_ms| horizon_ms <= reached_ms);
        if !is_due {
            return Ok(None);
        }
        self.compaction().stored_ms.clear();
        let rules = Rules {
            keys: KeyMap::new(options.memory_bytes, (self.env.runtime.random(), self.env.runtime.random())),
            repeatable: self.group.with_state(|state| {
                let markers = state.transactions.marked.values().map(|last| last.offset);
                state.producers().base_offsets().chain(markers).collect()
            }),
            aborted: if Bug::KeepsAborted.is_planted() { Default::default() } else { aborted },
            now_ms: reached_ms,
            clean_everywhere: clean_everywhere.min(clean.offset),
            horizon_ms: now_ms.saturating_add(options.delete_retention_ms),
        };
        Ok(Some(Pass {
            env: self.env.clone(),
            log: log.clone(),
            progress: Arc::clone(&self.compaction),
            restores,
            segment_bytes: options.segment_bytes,
            end_index,
            mapped: clean,
            sweeping: None,
            rules,
            tombstones: Tombstones::default(),
            failure: None,
            read_bytes: 0,
        }))
    }
}

impl Pass {
    /// Takes a step, and returns whether there is another one.
    ///
    /// # Errors
    /// See [`CompactionError`]. The pass is over then.
    pub fn step(&mut self) -> Result<bool, CompactionError> {
        // The next pass begins at the new start of the log.
        self.try_step().or_else(|error| if error.is_overtaken() { Ok(false) } else { Err(error) })
    }

    fn try_step(&mut self) -> Result<bool, CompactionError> {
        let mut segments = self.log.segments()?;
        segments.retain(|segment| segment.is_sealed && segment.next_index <= self.end_index);
        let Some(left) = self.sweeping.clone() else {
            let next = segments.iter().find(|segment| segment.next_index > self.mapped.index);
            match next.map(|segment| segment.next_index) {
                Some(end_index) if self.map(end_index)? => {}
                end_index => {
                    self.rules.keys.sort();
                    self.sweeping = Some(0..end_index.unwrap_or(self.end_index));
                }
            }
            return Ok(true);
        };
        segments.retain(|segment| segment.next_index > left.start && segment.next_index <= left.end);
        let Some(first) = segments.first() else { return self.end_sweep(left.end) };
        let mut bytes = 0;
        let fitting = segments.iter().take_while(|segment| {
            bytes += segment.used_bytes;
            bytes <= self.segment_bytes
        });
        let last = fitting.last().unwrap_or(first);
        self.sweeping = Some(last.next_index..left.end);
        if let Err(error) = self.rewrite(first.base_index..last.next_index, first != last) {
            self.failure.get_or_insert(error);
        }
        Ok(true)
    }

    /// Bytes of the entries that were read since the last call.
    #[doc(hidden)]
    pub fn take_read_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.read_bytes)
    }

    /// Notes the keys of the entries before an index. Returns `false` if the map is full before.
    fn map(&mut self, end_index: u64) -> Result<bool, ReadError> {
        let (mut entries, mut decompressed) =
            (self.log.entries(self.mapped.index..end_index)?.skip_gaps(), Vec::new());
        let mut note = |entry: lsfs_raft::EntryRef<'_>| -> Result<bool, CommandFault> {
            self.read_bytes += entry.command.len() as u64;
            let Some(batch) = batch_of(&entry)? else { return Ok(true) };
            if batch.header().control || self.rules.aborted.has(batch.header()) {
                self.mapped.offset = batch.header().next_offset();
                return Ok(true);
            }
            let records =
                batch.records(DECOMPRESSED_BYTES_MAX, &mut decompressed).map_err(BatchFault::from)?;
            let (mut records, mut some) = (numbered(records).peekable(), Vec::new());
            while records.peek().is_some() {
                some.clear();
                for record in records.by_ref().take(NOTED_AT_ONCE) {
                    let record = record?;
                    let offset = batch.header().offset_of(&record);
                    some.extend((offset >= self.mapped.offset).then_some((record.key, offset)));
                }
                if let Err(offset) = self.rules.keys.note(&some) {
                    self.mapped = Position { index: entry.index, offset };
                    return Ok(false);
                }
            }
            self.mapped.offset = batch.header().next_offset();
            Ok(true)
        };
        while let Some((index, noted)) = entries.lend_next(|entry| (entry.index, note(entry)))? {
            if !noted.map_err(|fault| ReadError::Command { index, fault })? {
                return Ok(false);
            }
        }
        self.mapped.index = end_index;
        Ok(true)
    }

    /// Replaces a run of segments by what stays of it, unless that is the one segment as it is.
    fn rewrite(&mut self, run: Range<u64>, merges: bool) -> Result<(), CompactionError> {
        if !merges {
            let mut sweep = Sweep::new(&self.log, run.clone(), &self.rules, &mut self.tombstones)?;
            let has_change = sweep.finds_change()?;
            self.read_bytes += sweep.read_bytes();
            if !has_change {
                return Ok(());
            }
        }
        let mut sweep = Sweep::new(&self.log, run.clone(), &self.rules, &mut self.tombstones)?;
        let mut unlooked_bytes = 0;
        let kept = std::iter::from_fn(|| sweep.next_kept().transpose()).map(|entry| {
            let entry = entry?;
            unlooked_bytes += entry.command.len() as u64;
            if unlooked_bytes >= FREE_BYTES_MIN / 4 {
                unlooked_bytes = 0;
                if let Ok(free_bytes @ ..FREE_BYTES_MIN) = self.env.disk.free_bytes(self.log.dir()) {
                    return Err(CompactionError::NoRoom(free_bytes));
                }
            }
            Ok(entry)
        });
        let replaced = self.log.replace_sealed(run, kept);
        self.read_bytes += sweep.read_bytes();
        replaced
    }

    /// Notes that all before the end of the map is clean. Returns whether keys are left that it had no room for.
    fn end_sweep(&mut self, end_index: u64) -> Result<bool, CompactionError> {
        self.failure.take().map_or(Ok(()), Err)?;
        let mut progress = lock(&self.progress);
        if progress.restores != self.restores {
            return Ok(false);
        }
        (progress.clean, progress.tombstones) = (self.mapped, std::mem::take(&mut self.tombstones));
        progress.sweeps += 1;
        self.rules.keys.clear();
        self.sweeping = None;
        Ok(self.mapped.index < end_index && self.mapped.index >= self.log.first_index()?.unwrap_or(u64::MAX))
    }
}
