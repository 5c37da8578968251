//! The transaction markers at the end of a log, so that the lag of a consumer that keeps up is counted without a read.

use std::collections::VecDeque;
use std::ops::Range;

/// 8 KiB for each partition with transactions.
const MARKERS_MAX: usize = 1024;

/// It is derived and never stored, so it takes no part in the comparison of states.
///
/// **Invariant.** Every offset from `known_from` on holds a record that is not aborted, or is in `offsets`.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentMarkers {
    known_from: i64,
    offsets: VecDeque<i64>,
}

impl PartialEq for RecentMarkers {
    fn eq(&self, _: &RecentMarkers) -> bool {
        true
    }
}

impl Eq for RecentMarkers {}

impl RecentMarkers {
    /// An index that knows nothing of the log before `offset`.
    pub(super) fn starting_at(offset: i64) -> RecentMarkers {
        RecentMarkers { known_from: offset, offsets: VecDeque::new() }
    }

    pub(super) fn known_from(&self) -> i64 {
        self.known_from
    }

    pub(super) fn push(&mut self, offset: i64) {
        if self.offsets.len() == MARKERS_MAX
            && let Some(oldest) = self.offsets.pop_front()
        {
            self.known_from = oldest + 1;
        }
        self.offsets.push_back(offset);
    }

    /// The offsets in a range that hold no known marker.
    pub(super) fn records_in(&self, range: Range<i64>) -> u64 {
        let markers_before = |end: i64| self.offsets.partition_point(|offset| *offset < end) as u64;
        range.end.abs_diff(range.start) - (markers_before(range.end) - markers_before(range.start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_known_range_shrinks_when_old_markers_are_dropped() {
        let mut markers = RecentMarkers::default();
        let end = 3 * (MARKERS_MAX as i64 + 2);
        (2..end).step_by(3).for_each(|offset| markers.push(offset));
        assert_eq!((markers.known_from(), markers.offsets.len()), (6, MARKERS_MAX));
        assert_eq!(markers.records_in(6..end), 2 * MARKERS_MAX as u64);
        assert_eq!([8..9, 8..10, 9..9].map(|range| markers.records_in(range)), [0, 1, 0]);
    }
}
