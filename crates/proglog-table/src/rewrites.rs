//! What a table writes next. `topic` has the decided offsets of each partition, and a range of numbers means those files.

use std::ops::Range;

use crate::state::{DataFile, FULL_WEIGHT, Stretch, TableState};

/// Small files at the end of a table are merged when they are so many, and the first has at most a quarter of their weight. So a
/// record is written a logarithmic number of times.
const MERGED_MIN: usize = 8;
/// Up to this weight, all files of a table have all its columns.
const UNIFORM_WEIGHT_MAX: u64 = 2 * FULL_WEIGHT;

fn retained(stretch: &Stretch, topic: &[Range<i64>]) -> Option<Stretch> {
    Some(Stretch { from: stretch.from.max(topic[stretch.partition as usize].start), ..*stretch })
        .filter(|it| it.from < it.until)
}

impl TableState {
    /// What is in no file yet. Partitions take turns to come first.
    pub fn unread(&self, topic: &[Range<i64>]) -> Vec<Stretch> {
        let last = self.files.last().and_then(|file| file.stretches.last()).map(|it| it.partition);
        let all = (0..).zip(&self.cursors).zip(topic).map(|((partition, cursor), it)| Stretch {
            partition,
            from: cursor.next,
            until: it.end,
        });
        let mut unread = Vec::from_iter(all.filter_map(|it| retained(&it, topic)));
        unread.sort_by_key(|it| Some(it.partition) <= last);
        unread
    }

    /// What the topic still has of some files.
    pub fn contents(&self, files: Range<usize>, topic: &[Range<i64>]) -> Vec<Stretch> {
        let mut all = Vec::from_iter(
            self.files[files].iter().flat_map(|file| &file.stretches).filter_map(|it| retained(it, topic)),
        );
        all.sort();
        all.dedup_by(|next, last| {
            let follows = (next.partition, next.from) == (last.partition, last.until);
            last.until = if follows { next.until } else { last.until };
            follows
        });
        all
    }

    fn first(&self, is_meant: impl Fn(&DataFile) -> bool) -> Option<Range<usize>> {
        self.files.iter().position(is_meant).map(|at| at..at + 1)
    }

    /// A file that has none of the topic's records, unless it is the one of an empty table.
    pub fn obsolete(&self, topic: &[Range<i64>]) -> Option<Range<usize>> {
        self.first(|file| {
            (file.rows > 0 || self.files.len() > 1)
                && file.stretches.iter().all(|it| retained(it, topic).is_none())
        })
    }

    /// A file with records that the topic has deleted.
    pub fn trimmed(&self, topic: &[Range<i64>]) -> Option<Range<usize>> {
        self.first(|file| file.stretches.iter().any(|it| retained(it, topic) != Some(*it)))
    }

    /// A file that lacks columns, if the table is small.
    pub fn narrow(&self) -> Option<Range<usize>> {
        let is_small = self.files.iter().map(|file| file.weight).sum::<u64>() <= UNIFORM_WEIGHT_MAX;
        self.first(|file| is_small && file.columns < self.columns.of_fields.len())
    }

    /// Neighbours that should become one file.
    pub fn mergeable(&self) -> Option<Range<usize>> {
        (0..self.files.len()).find_map(|first| {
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
}
