//! Tells when an observer of a compacted topic may miss a tombstone.
//!
//! A tombstone stays for `delete.retention.ms` after the earlier records of its key have gone. So an observer that has read one of those
//! gets the tombstone, unless it began, or last had all records, longer ago than that.

use super::saved::Saved;
use super::source::Ends;

/// The saved time moves in steps of this part of the retention, so that an idle observer seldom writes.
const STEPS: i64 = 16;
const STEP_MS_MIN: i64 = 1000;

/// The ends of all partitions at some time. An observer with a steady lag passes them, although it never is at the end.
#[derive(Default)]
pub(super) struct Milestone(Option<(i64, Vec<i64>)>);

impl Milestone {
    /// Takes the ends that were asked for at a time, and moves [`Saved::caught_up_ms`] if the cursor has passed the milestone.
    pub(super) fn advance(&mut self, saved: &mut Saved, asked_ms: i64, ends: &[Ends], retention_ms: i64) {
        if self.0.is_none() {
            let ends: Option<Vec<i64>> =
                ends.iter().map(|ends| ends.as_ref().ok().map(|ends| ends.1)).collect();
            self.0 = ends.map(|ends| (asked_ms, ends));
        }
        let offsets = &saved.cursor.offsets;
        let passed =
            self.0.take_if(|(_, ends)| offsets.iter().zip(ends.iter()).all(|(next, end)| next >= end));
        let step_ms = STEP_MS_MIN.max(retention_ms / STEPS);
        if let Some((time_ms, _)) = passed
            && saved.caught_up_ms.is_none_or(|known_ms| (time_ms - known_ms).abs() >= step_ms)
        {
            saved.caught_up_ms = Some(time_ms);
        }
    }
}

/// Whether a gap that the observer meets now may have had a tombstone that it needs.
pub(super) fn is_late(saved: &Saved, now_ms: i64, retention_ms: i64) -> bool {
    saved.caught_up_ms.is_none_or(|time_ms| now_ms - time_ms >= retention_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_lag_is_late_only_beyond_the_retention() {
        const RETENTION_MS: i64 = 100_000;
        for (lag_seconds, is_ever_late) in [(0, false), (40, false), (101, true)] {
            let mut saved = Saved { caught_up_ms: Some(0), ..Saved::default() };
            let (mut milestone, mut was_late) = (Milestone::default(), false);
            // The topic gets one record a second.
            for second in 1..1000_i64 {
                saved.cursor.offsets = vec![(second - lag_seconds).max(0)];
                milestone.advance(&mut saved, second * 1000, &[Ok((0, second))], RETENTION_MS);
                was_late |= is_late(&saved, second * 1000, RETENTION_MS);
            }
            assert_eq!(was_late, is_ever_late, "{lag_seconds}");
        }
    }
}
