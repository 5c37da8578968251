//! Merges sorted parts: returns each key once, with its last command.

use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use super::run::{Block, Run};
use super::sorted::{LastCommand, Sorted};
use super::{Keys, Part};
use crate::error::Result;

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// Ascending.
    Forward,
    /// Descending.
    Backward,
}

/// A cursor in one part.
#[derive(Debug)]
struct Cursor {
    source: Source,
    /// The present key; `None` at the end.
    at: Option<usize>,
    /// The [head](Sorted::head) of that key, inverted for a descending scan.
    rank: u128,
}

#[derive(Debug)]
enum Source {
    Memory(Arc<Sorted>),
    Run(Arc<Run>, Block),
}

impl Source {
    fn keys(&self) -> &Sorted {
        match self {
            Source::Memory(keys) => keys,
            Source::Run(_, block) => &block.entries,
        }
    }
}

impl Cursor {
    /// A cursor at the first key in this direction that lies within a bound.
    fn seek(part: &Part, bound: Bound<&[u8]>, direction: Direction) -> Result<Cursor> {
        let source = match &part.keys {
            Keys::Memory(keys) => Source::Memory(Arc::clone(keys)),
            Keys::Run(run) => {
                let mut block = Block::default();
                if !run.load_leaf(bound, direction == Direction::Backward, &mut block)? {
                    return Ok(Cursor { source: Source::Run(Arc::clone(run), block), at: None, rank: 0 });
                }
                Source::Run(Arc::clone(run), block)
            }
        };
        let keys = source.keys();
        let (at, is_before) = match direction {
            Direction::Forward => {
                let first = keys.first_within(bound);
                (first.min(keys.len().saturating_sub(1)), first == keys.len())
            }
            Direction::Backward => {
                let end = keys.end_within(bound);
                (end.saturating_sub(1), end == 0)
            }
        };
        let at = (keys.len() > 0).then_some(at);
        let mut cursor = Cursor { source, at, rank: 0 };
        if is_before {
            // The bound falls between this leaf and its neighbour.
            cursor.advance(direction)?;
        }
        cursor.update_rank(direction);
        Ok(cursor)
    }

    fn key(&self) -> Option<&[u8]> {
        self.at.map(|at| self.source.keys().key(at))
    }

    #[inline]
    fn advance(&mut self, direction: Direction) -> Result<()> {
        let Some(at) = self.at else { return Ok(()) };
        let keys = self.source.keys();
        let next = match direction {
            Direction::Forward => Some(at + 1).filter(|&next| next < keys.len()),
            Direction::Backward => at.checked_sub(1),
        };
        self.at = next;
        if next.is_none()
            && let Source::Run(run, block) = &mut self.source
        {
            self.at = match direction {
                Direction::Forward => run.load_next(block)?.then_some(0),
                Direction::Backward => run.load_previous(block)?.then(|| block.entries.len() - 1),
            };
        }
        Ok(())
    }

    fn update_rank(&mut self, direction: Direction) {
        let head = self.at.map_or(0, |at| self.source.keys().head(at, 0));
        self.rank = if direction == Direction::Forward { head } else { !head };
    }
}

/// A merge of parts, given oldest first.
#[derive(Debug)]
pub(crate) struct Merge {
    /// One cursor for each part, the newest first.
    cursors: Vec<Cursor>,
    /// A binary heap of the numbers of the cursors that have a key. The next key is on top, in its newest part.
    heap: Vec<usize>,
    direction: Direction,
}

impl Merge {
    /// Begins at the first key in this direction that lies within a bound.
    pub(crate) fn seek<'a>(
        parts: impl DoubleEndedIterator<Item = &'a Part>,
        bound: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Merge> {
        let cursors = parts.rev().map(|part| Cursor::seek(part, bound, direction));
        let cursors: Vec<Cursor> = cursors.collect::<Result<_>>()?;
        let heap = (0..cursors.len()).filter(|&n| cursors[n].at.is_some()).collect();
        let mut merge = Merge { cursors, heap, direction };
        (0..merge.heap.len() / 2).rev().for_each(|place| merge.sink(place));
        Ok(merge)
    }

    /// Calls `take` with each following key and its last command, a set or a remove, until `take` breaks. Returns
    /// whether the end was reached.
    pub(crate) fn each(
        &mut self,
        mut take: impl FnMut(&[u8], LastCommand) -> ControlFlow<()>,
    ) -> Result<bool> {
        while let Some(&first) = self.heap.first() {
            let Cursor { source, at, .. } = &self.cursors[first];
            let (keys, at) = (source.keys(), at.expect("cursors at their end leave the heap"));
            let flow = take(keys.key(at), keys.spot(at));
            // Older commands of this key are next to the top.
            while let Some(place) =
                (1..self.heap.len().min(3)).find(|&place| self.compare(first, self.heap[place]).is_eq())
            {
                self.advance(place)?;
            }
            self.advance(0)?;
            if flow.is_break() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves the cursor on that is on top of the heap, or next to it.
    #[inline]
    fn advance(&mut self, place: usize) -> Result<()> {
        let cursor = &mut self.cursors[self.heap[place]];
        cursor.advance(self.direction)?;
        if cursor.at.is_none() {
            self.heap.swap_remove(place);
        }
        if self.heap.len() > 1 {
            cursor.update_rank(self.direction);
            self.sink(place);
        }
        Ok(())
    }

    #[inline]
    fn sink(&mut self, mut place: usize) {
        loop {
            let left = 2 * place + 1;
            let child = left + usize::from(self.is_before(left + 1, left));
            if !self.is_before(child, place) {
                return;
            }
            self.heap.swap(child, place);
            place = child;
        }
    }

    /// Whether the heap has a cursor at `place`, which comes before that at an earlier place.
    #[inline]
    fn is_before(&self, place: usize, earlier: usize) -> bool {
        self.heap.get(place).is_some_and(|&one| {
            let other = self.heap[earlier];
            self.compare(one, other).then(one.cmp(&other)).is_lt()
        })
    }

    /// Compares the keys of two cursors in the direction of the merge.
    #[inline]
    fn compare(&self, one: usize, other: usize) -> Ordering {
        let (one, other) = (&self.cursors[one], &self.cursors[other]);
        one.rank.cmp(&other.rank).then_with(|| match self.direction {
            Direction::Forward => one.key().cmp(&other.key()),
            Direction::Backward => other.key().cmp(&one.key()),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use lsfs::codec::{FrameLayout, Pointer};

    use super::super::sorted::Gathered;
    use super::*;
    use crate::log::LogPlace;

    #[test]
    fn any_number_of_parts_gives_the_last_command_of_each_key() {
        for count in 0..40u32 {
            let mut last = BTreeMap::new();
            let mut part = |number: u32| {
                let mut gathered = Gathered::default();
                for n in 0..(number * 37 + count) % 90 {
                    // Keys that differ only in their length, or only after their heads.
                    let mixed = (n * 131 + number * 17) as usize;
                    let key =
                        [vec![7; count as usize], vec![0; mixed % 23], vec![n as u8 % 3; mixed % 2]].concat();
                    let pointer = Pointer::new(number, n, 0, FrameLayout::Packed);
                    let spot = LastCommand { pointer, is_remove: false };
                    gathered.push(&key, spot);
                    last.insert(key, spot);
                }
                Part::sorted(LogPlace::new(number, 0)..LogPlace::new(number + 1, 0), gathered)
            };
            let parts: Vec<Part> = (0..count).map(&mut part).collect();
            let mut wanted = Vec::from_iter(last);
            for direction in [Direction::Forward, Direction::Backward] {
                let (mut merge, mut found) =
                    (Merge::seek(parts.iter(), Bound::Unbounded, direction).unwrap(), Vec::new());
                let mut take = |key: &[u8], spot| {
                    found.push((key.to_vec(), spot));
                    ControlFlow::Break(())
                };
                while !merge.each(&mut take).unwrap() {}
                assert_eq!(found, wanted, "{count} parts, {direction:?}");
                wanted.reverse();
            }
        }
    }
}
