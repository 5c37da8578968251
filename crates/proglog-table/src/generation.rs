//! One set of columns with its files, and what to write next. `topic` has the decided offsets of each partition, and a range of
//! numbers means those files.
//!
//! **Invariant.** Each record of a partition from its start to its cursor is in exactly one of `files`. In an upsert table that holds
//! for the last record of each key.

use std::collections::BTreeMap;
use std::ops::Range;

use proglog_wire::batch::BatchHistory;
use serde::{Deserialize, Serialize};

use crate::columns::Columns;
use crate::cursor::{Cursor, Witnesses};
use crate::data_file::{DataFile, FULL_WEIGHT, Stretch, coalesce};

/// Small files at the end of a table are merged when they are so many, and the first has at most a quarter of their weight. So a
/// record is written a logarithmic number of times.
pub(crate) const MERGED_MIN: usize = 8;
/// Up to this weight, all files of a table have all its columns, and a rebuild takes one update.
pub const UNIFORM_WEIGHT_MAX: u64 = 2 * FULL_WEIGHT;
/// The batches in `epochs`: of all partitions, since each update writes them, and the least for one.
const HISTORY_BATCHES: usize = 8192;
const HISTORY_BATCHES_MIN: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    pub columns: Columns,
    pub cursors: Vec<Cursor>,
    #[serde(default, skip_serializing_if = "Witnesses::is_empty")]
    pub witnesses: Witnesses,
    /// By partition. They show where a recovery has cut it.
    pub epochs: BTreeMap<u32, BatchHistory>,
    /// The oldest records come first. A table without rows has one empty file, so that readers find its columns.
    pub files: Vec<DataFile>,
    /// The files that the last snapshot has, and the next one lacks.
    #[serde(skip)]
    pub(crate) removed: Vec<DataFile>,
}

impl Generation {
    pub fn new(columns: Columns, partitions: usize) -> Generation {
        Generation { columns, cursors: vec![Cursor::default(); partitions], ..Generation::default() }
    }

    pub(crate) fn is_sound(&self) -> bool {
        let is_read =
            |it: &Stretch| self.cursors.get(it.partition as usize).is_some_and(|at| it.until <= at.next);
        let mut stretches = self.files.iter().flat_map(|file| &file.stretches);
        self.columns.is_sound() && stretches.all(|it| (0..it.until).contains(&it.from) && is_read(it))
    }

    pub fn total(&self, of: impl Fn(&DataFile) -> u64) -> u64 {
        self.files.iter().map(of).sum()
    }

    /// For each partition, the offsets from the first one in a file older than `before_ms` to its cursor.
    pub fn held(&self, before_ms: i64) -> Vec<Range<i64>> {
        let mut held = Vec::from_iter(self.cursors.iter().map(|cursor| cursor.next..cursor.next));
        let files = self.files.iter().filter(|file| file.newest_ms() < before_ms);
        for Stretch { partition, from, .. } in files.flat_map(|file| &file.stretches) {
            let first = &mut held[*partition as usize].start;
            *first = *from.min(first);
        }
        held
    }

    pub fn replace(&mut self, old: Range<usize>, new: Vec<DataFile>) {
        let old = self.files.splice(old, new);
        self.removed.extend(old.filter(|file| file.snapshot.is_some()));
    }

    /// What is in no file yet.
    pub fn unread(&self, topic: &[Range<i64>]) -> Vec<Stretch> {
        let all = (0..).zip(&self.cursors).zip(topic);
        all.filter_map(|((partition, cursor), it)| {
            Stretch { partition, from: cursor.next, until: it.end }.retained(topic)
        })
        .collect()
    }

    /// What the topic still has of some files.
    pub fn contents(&self, files: Range<usize>, topic: &[Range<i64>]) -> Vec<Stretch> {
        let mut all = Vec::from_iter(
            self.files[files].iter().flat_map(|file| &file.stretches).filter_map(|it| it.retained(topic)),
        );
        coalesce(&mut all);
        all
    }

    fn first(&self, from: usize, is_meant: impl Fn(&DataFile) -> bool) -> Option<Range<usize>> {
        self.files[from..].iter().position(is_meant).map(|at| from + at..from + at + 1)
    }

    /// A file older than `before_ms` that has none of the topic's records, or an empty one beside others.
    pub fn obsolete(&self, topic: &[Range<i64>], before_ms: i64) -> Option<Range<usize>> {
        self.first(0, |file| match file.rows {
            0 => self.files.len() > 1,
            _ => file.newest_ms() < before_ms && file.stretches.iter().all(|it| it.retained(topic).is_none()),
        })
    }

    /// A file older than `before_ms` with records that the topic has deleted.
    pub fn trimmed(&self, topic: &[Range<i64>], before_ms: i64) -> Option<Range<usize>> {
        self.first(0, |file| file.newest_ms() < before_ms && file.is_sealed(topic))
    }

    /// The number of the first file from which on all can be written again without a loss.
    pub fn first_unsealed(&self, topic: &[Range<i64>]) -> usize {
        self.files.iter().rposition(|file| file.is_sealed(topic)).map_or(0, |at| at + 1)
    }

    /// A file from this one on that lacks columns, if the table is small.
    pub fn narrow(&self, from: usize) -> Option<Range<usize>> {
        let is_small = self.total(|file| file.weight) <= UNIFORM_WEIGHT_MAX;
        self.first(from, |file| is_small && file.columns < self.columns.revision)
    }

    /// Neighbours from this file on that should become one.
    pub fn mergeable(&self, from: usize) -> Option<Range<usize>> {
        (from..self.files.len()).find_map(|first| {
            let (mut run, mut weight) = (first..first, 0);
            while let Some(file) = self
                .files
                .get(run.end)
                .filter(|it| it.weight < FULL_WEIGHT / 2 && weight + it.weight < FULL_WEIGHT)
            {
                (run.end, weight) = (run.end + 1, weight + file.weight);
            }
            let can_grow = run.end == self.files.len();
            let is_due = if can_grow {
                run.len() >= MERGED_MIN && 4 * self.files[first].weight <= weight
            } else {
                run.len() > 1
            };
            is_due.then_some(run)
        })
    }

    /// The history of a partition, and how many batches it may have.
    pub fn history(&mut self, partition: u32) -> (&mut BatchHistory, usize) {
        let most = (HISTORY_BATCHES / self.cursors.len().max(1)).max(HISTORY_BATCHES_MIN);
        (self.epochs.entry(partition).or_default(), most)
    }

    /// Whether a file was written from any of these offsets.
    pub fn covers(&self, partition: u32, offsets: &Range<i64>) -> bool {
        let mut stretches = self.files.iter().flat_map(|file| &file.stretches);
        stretches
            .any(|it| it.partition == partition && it.from.max(offsets.start) < it.until.min(offsets.end))
    }

    /// Continues a partition at a cursor from which on a recovery has taken back its records. Their rows stay.
    pub fn rewind(&mut self, partition: u32, cursor: Cursor) {
        for file in &mut self.files {
            for lost in
                file.stretches.iter_mut().filter(|it| it.partition == partition && it.until > cursor.next)
            {
                (lost.until, file.has_lost_records) = (cursor.next, true);
            }
            file.stretches.retain(|it| it.from < it.until);
        }
        self.cursors[partition as usize] = cursor;
        self.witnesses.forget(partition);
        self.history(partition).0.truncate(cursor.next);
    }
}
