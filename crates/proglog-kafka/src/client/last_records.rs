//! Finds where the last records of a partition begin. Markers, aborted records and compaction take offsets, too. Pure.

use std::ops::Range;

/// A search backwards from the end, whose caller counts the records in the ranges that it asks for. The ranges double until one has
/// too many, and then halve. A log without gaps takes one count.
#[derive(Debug)]
pub struct LastRecords {
    /// The offsets that are not counted yet, as far as the result can be among them.
    left: Range<i64>,
    missing: i64,
    width: i64,
}

impl LastRecords {
    /// A search for the last `count` records among these offsets.
    pub fn new(offsets: Range<i64>, count: i64) -> LastRecords {
        LastRecords { left: offsets, missing: count, width: count }
    }

    /// The range to count next. `None` when [`LastRecords::offset`] is known.
    pub fn question(&self) -> Option<Range<i64>> {
        let offsets = self.left.end - self.left.start;
        (self.missing > 0 && self.missing < offsets)
            .then(|| self.left.end - self.width.min(offsets / 2).max(self.missing)..self.left.end)
    }

    /// Takes the number of records in that range.
    pub fn answer(&mut self, records: i64) {
        let range = self.question().expect("only a question is answered");
        if records > self.missing {
            self.left = range;
        } else {
            (self.left.end, self.missing) = (range.start, self.missing - records);
            self.width = self.width.saturating_mul(2);
        }
    }

    /// The offset from which so many records follow, or the first one if there are fewer.
    pub fn offset(&self) -> i64 {
        if self.missing > 0 { self.left.start } else { self.left.end }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The offset, and how many counts it has taken.
    fn search(offsets: Range<i64>, count: i64, records_in: impl Fn(Range<i64>) -> i64) -> (i64, u32) {
        let (mut search, mut counts) = (LastRecords::new(offsets, count), 0);
        while let Some(range) = search.question() {
            search.answer(records_in(range));
            counts += 1;
        }
        (search.offset(), counts)
    }

    #[test]
    fn each_log_of_twelve_offsets_gives_its_last_records() {
        for log in 0..1_i64 << 12 {
            let records_in = |range: Range<i64>| range.map(|offset| (log >> offset) & 1).sum::<i64>();
            for count in [0, 1, 2, 3, 7, 11, i64::MAX] {
                let (offset, _) = search(1..12, count, records_in);
                assert!((1..=12).contains(&offset), "{log:b} {count}");
                assert_eq!(records_in(offset..12), count.min(records_in(1..12)), "{log:b} {count}");
            }
        }
    }

    #[test]
    fn no_gap_takes_one_count_and_a_long_gap_few() {
        assert_eq!(search(0..1 << 40, 5, |range| range.end - range.start), ((1 << 40) - 5, 1));
        let (offset, counts) = search(0..1 << 40, 5, |range| (range.end.min(1000) - range.start).max(0));
        assert!(offset == 995 && counts <= 90, "{offset} {counts}");
    }
}
