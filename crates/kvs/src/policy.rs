//! The decisions of maintenance: numbers in, a decision out.
//!
//! The work is done in [`checkpoint`](crate::checkpoint), [`compaction`](crate::compaction) and
//! [`background`](crate::background). Most limits count in units: 1 MiB with segments of the usual size, less with
//! smaller ones.

/// A checkpoint is not due before this many units of log.
const CHECKPOINT_UNITS_MIN: u64 = 8;
/// A checkpoint is due after this many log bytes for each index byte that it writes. An open after a kill reads that
/// much of the log.
const LOG_PER_INDEX_BYTE: u64 = 4;
/// The same if the log has hints. Then an open need not read it.
const HINTED_LOG_PER_INDEX_BYTE: u64 = 30;
/// A checkpoint is due after this many units of log, however much it writes.
const CHECKPOINT_UNITS_MAX: u64 = 128;
/// A checkpoint is due after this many commands in hints, however much it writes.
const HINTED_COMMANDS_MAX: u64 = 7 << 19;
/// An idle store writes a checkpoint from this many units of log on. So does a close without a background.
const LAST_CHECKPOINT_UNITS: u64 = 1;
/// A hint is due after this many units of log. It costs three syncs, so large commands get up to four times as many.
const HINT_UNITS: u64 = 4;
/// Commands count as large from this size on.
const LARGE_COMMAND_BYTES: u64 = 256;
/// Bytes that a command takes in a hint.
const HINT_BYTES_PER_COMMAND: u64 = 5;
/// Room for the pages of the next checkpoint is made in this last part of the way to it, in thousandths.
const ROOM_PERMILLE: u64 = 250;

/// If this many units more are stale than allowed, the background does not keep up, and writers compact, too.
const OVERDUE_UNITS: u64 = 4;
/// The same, as one part in this many of the live bytes. The larger of the two counts.
const OVERDUE_PART: u64 = 64;
/// A close without a background compacts if the stale bytes exceed the live ones by this many units.
const CLOSE_OVERDUE_UNITS: u64 = 4;
/// A segment is not compacted if less than this percentage of it is stale.
const SEGMENT_STALE_PERCENT_MIN: u64 = 5;
/// Each kill may leave a small segment. If there are more than this many, they are merged.
const SMALL_SEGMENTS_MAX: usize = 64;
/// A segment is small below one part in this many of a unit.
const SMALL_SEGMENT_PART: u64 = 8;
/// Files beside the log reduce the allowance by at most `stale_percent / BESIDE_PERCENT_PART` of it: by 27 % if 68 %
/// may be stale. A lower allowance makes each further byte costlier, so it is reduced less.
const BESIDE_PERCENT_PART: u64 = 250;
/// A closed store may have one part in this many of the usual allowance.
const REST_PARTS: u64 = 9;
/// A close moves at most this many units, and a part of the bytes written since the open.
const REST_MOVED_UNITS: u64 = 8;
/// That part is one in this many. So a close takes long only after long work.
const REST_MOVED_PART: u64 = 8;

/// A reserve file is kept once keys times this many bytes reach one unit.
const RESERVE_PER_KEY_BYTES: u64 = 64;
/// A reserve file is kept once the log has this many units.
const RESERVE_LOG_UNITS: u64 = 16;
/// The most that it holds: enough for a segment of removes, a segment for compaction, and a checkpoint.
const RESERVE_BYTES_MAX: u64 = 2 << 20;
/// The least: enough for the smallest segment that the log makes, and a checkpoint of a small store.
const RESERVE_BYTES_MIN: u64 = 768 << 10;
/// Its size is one part in this many of the log, within these limits.
const RESERVE_LOG_SHARE: u64 = 32;

/// The log after the last checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Uncovered {
    /// Bytes of frames.
    pub(crate) bytes: u64,
    pub(crate) commands: u64,
    /// Whether it has hints.
    pub(crate) is_hinted: bool,
}

impl Uncovered {
    /// How far the next checkpoint is, in thousandths: it is due at 1000. It would write `index_bytes`.
    pub(crate) fn permille_to_checkpoint(&self, index_bytes: u64, unit_bytes: u64) -> u64 {
        let (done, longest, per_index_byte) = match self.is_hinted {
            true => (self.commands, HINTED_COMMANDS_MAX, HINTED_LOG_PER_INDEX_BYTE),
            false => (self.bytes, CHECKPOINT_UNITS_MAX * unit_bytes, LOG_PER_INDEX_BYTE),
        };
        let worth_it_bytes = (CHECKPOINT_UNITS_MIN * unit_bytes).max(per_index_byte * index_bytes);
        (done * 1000 / longest.max(1)).max(self.bytes * 1000 / worth_it_bytes.max(1))
    }

    /// Bytes of its hints.
    pub(crate) fn hint_bytes(&self) -> u64 {
        if self.is_hinted { self.commands * HINT_BYTES_PER_COMMAND } else { 0 }
    }

    /// Whether an idle store writes a checkpoint. It does not for a few bytes; otherwise each pause would cost one.
    pub(crate) fn is_worth_idle_checkpoint(&self, index_bytes: u64, unit_bytes: u64) -> bool {
        self.bytes >= (LAST_CHECKPOINT_UNITS * unit_bytes).max(LOG_PER_INDEX_BYTE * index_bytes)
    }

    /// Whether a close writes a checkpoint. Without a background it does not for a few bytes: such programs open, write
    /// a little and end.
    pub(crate) fn is_worth_last_checkpoint(&self, has_background: bool, unit_bytes: u64) -> bool {
        match has_background {
            true => self.bytes > 0,
            false => self.bytes >= LAST_CHECKPOINT_UNITS * unit_bytes,
        }
    }
}

/// The space of the index, in pages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IndexPages {
    /// Changed pages, which the next checkpoint writes beside those of the last one.
    pub(crate) dirty: u64,
    /// Free places in the file, which changed pages take first.
    pub(crate) free: u64,
    /// Free places beyond those that the next checkpoint needs.
    pub(crate) idle: u64,
}

impl IndexPages {
    /// Pages that the index takes now and would not take in a closed store. Room for the next checkpoint counts only
    /// shortly before it.
    pub(crate) fn beside_log(&self, permille_to_checkpoint: u64) -> u64 {
        let missing = self.dirty.saturating_sub(self.free);
        let near = permille_to_checkpoint.min(1000).saturating_sub(1000 - ROOM_PERMILLE);
        self.idle + missing * near / ROOM_PERMILLE
    }
}

/// How much compaction does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aim {
    /// As much as the options ask for while the store is open.
    Usual,
    /// As much as a closed store needs.
    Rest,
    /// Every segment that is worth it.
    All,
}

/// What decides how much of the log may be stale.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// Percentage of the live bytes that may be stale.
    pub(crate) stale_percent: u64,
    pub(crate) unit_bytes: u64,
    /// Bytes of files beside the log, which reduce the allowance.
    pub(crate) beside_bytes: u64,
}

impl Allowance {
    /// Number of bytes that may be stale.
    pub(crate) fn stale_bytes(&self, live_bytes: u64, aim: Aim) -> u64 {
        let usual = live_bytes.saturating_mul(self.stale_percent) / 100 + self.unit_bytes;
        match aim {
            Aim::Rest => usual / REST_PARTS,
            Aim::Usual | Aim::All => {
                let part = usual.saturating_mul(self.stale_percent.min(100)) / BESIDE_PERCENT_PART;
                usual - self.beside_bytes.min(part)
            }
        }
    }

    /// Whether far more is stale than allowed, so that writers must help to compact.
    pub(crate) fn is_exceeded(&self, live_bytes: u64, stale_bytes: u64) -> bool {
        let slack = (live_bytes / OVERDUE_PART).max(OVERDUE_UNITS * self.unit_bytes);
        stale_bytes > slack && stale_bytes - slack > self.stale_bytes(live_bytes, Aim::Usual)
    }
}

/// Whether these commands, with frames of these bytes, get a hint.
pub(crate) fn is_hint_due(commands: u64, bytes: u64, unit_bytes: u64) -> bool {
    bytes >= HINT_UNITS * unit_bytes * (bytes / commands.max(1) / LARGE_COMMAND_BYTES).clamp(1, 4)
}

/// Whether a close without a background compacts.
pub(crate) fn is_close_overdue(live_bytes: u64, stale_bytes: u64, unit_bytes: u64) -> bool {
    stale_bytes > live_bytes + CLOSE_OVERDUE_UNITS * unit_bytes
}

/// Bytes that a close moves at most.
pub(crate) fn moved_by_close(written_bytes: u64, unit_bytes: u64) -> u64 {
    REST_MOVED_UNITS * unit_bytes + written_bytes / REST_MOVED_PART
}

/// A segment as compaction sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentBytes {
    pub(crate) number: u32,
    pub(crate) total: u64,
    pub(crate) live: u64,
    /// The part of the live bytes that belongs to removes.
    pub(crate) removes: u64,
    /// Whether it can be compacted: it is sealed, and all of it verifies.
    pub(crate) can_go: bool,
}

/// Whether the active segment is worth sealing, so that it can be compacted.
pub(crate) fn is_worth_sealing(total_bytes: u64, stale_bytes: u64) -> bool {
    stale_bytes > 0 && stale_bytes * 100 >= total_bytes * SEGMENT_STALE_PERCENT_MIN
}

/// The segment to compact next, if any. `oldest` is the first segment of the log. It may be compacted already, and then
/// it is not in `segments`.
pub(crate) fn victim(
    segments: &[SegmentBytes],
    oldest: Option<u32>,
    allowance: &Allowance,
    aim: Aim,
) -> Option<u32> {
    let is_oldest = |segment: &SegmentBytes| Some(segment.number) == oldest;
    // Removes in the oldest segment count as stale: no older value is left that they could hide.
    let stale = |segment: &SegmentBytes| {
        segment.total - segment.live + if is_oldest(segment) { segment.removes } else { 0 }
    };
    let live_total: u64 = segments.iter().map(|segment| segment.live).sum();
    let stale_total: u64 = segments.iter().map(&stale).sum();
    let removes_total: u64 = segments.iter().map(|segment| segment.removes).sum();
    let movable = segments.iter().filter(|segment| segment.can_go);
    // A remove can be dropped only from the oldest segment. If a view still keeps an older segment, compaction would
    // only move the removes again and again.
    if removes_total > allowance.stale_bytes(live_total.saturating_sub(removes_total), aim)
        && movable.clone().next().is_some_and(is_oldest)
    {
        return oldest;
    }
    if aim != Aim::All && stale_total <= allowance.stale_bytes(live_total, aim) {
        return None;
    }
    let permille = |segment: &SegmentBytes| stale(segment) * 1000 / segment.total.max(1);
    movable
        .filter(|segment| permille(segment) >= SEGMENT_STALE_PERCENT_MIN * 10 || segment.live == 0)
        .max_by_key(|segment| permille(segment))
        .map(|segment| segment.number)
}

/// The small segments, if there are so many that they should be merged.
pub(crate) fn to_merge(segments: &[SegmentBytes], unit_bytes: u64) -> Vec<u32> {
    let small =
        segments.iter().filter(|segment| segment.can_go && segment.total < unit_bytes / SMALL_SEGMENT_PART);
    let small: Vec<u32> = small.map(|segment| segment.number).collect();
    if small.len() > SMALL_SEGMENTS_MAX { small } else { Vec::new() }
}

/// The size of the reserve file that the store keeps for a full disk. `None` if it is too small for one.
pub(crate) fn reserve_bytes(keys: u64, log_bytes: u64, unit_bytes: u64) -> Option<u64> {
    let is_large = keys * RESERVE_PER_KEY_BYTES >= unit_bytes || log_bytes >= RESERVE_LOG_UNITS * unit_bytes;
    is_large.then(|| (log_bytes / RESERVE_LOG_SHARE).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIT: u64 = 1 << 20;

    #[test]
    fn checkpoints_are_due_when_they_are_a_small_part_of_what_was_written() {
        // Units of log, commands, whether hinted, MiB of index to write, thousandths of the way.
        for (units, commands, is_hinted, index_mib, expected) in [
            (0, 0, false, 0, 0),
            (4, 10, false, 0, 500),
            (8, 10, false, 0, 1000),
            (8, 10, false, 4, 500),
            (16, 10, false, 4, 1000),
            (128, 10, false, 1000, 1000),
            (64, 10, true, 4, 533),
            (120, 10, true, 4, 1000),
            (120, 10, true, 1000, 4),
            (120, HINTED_COMMANDS_MAX, true, 1000, 1000),
        ] {
            let uncovered = Uncovered { bytes: units * UNIT, commands, is_hinted };
            let permille = uncovered.permille_to_checkpoint(index_mib * UNIT, UNIT);
            assert_eq!(permille, expected, "{uncovered:?}, {index_mib} MiB of index");
            assert_eq!(uncovered.hint_bytes(), if is_hinted { 5 * commands } else { 0 });
        }
    }

    #[test]
    fn idle_and_closed_stores_write_a_checkpoint_for_less() {
        // Bytes of log, bytes of index, idle, closed with a background, closed without one.
        for (bytes, index_bytes, idle, with, without) in [
            (0, 0, false, false, false),
            (1, 0, false, true, false),
            (UNIT - 1, 0, false, true, false),
            (UNIT, 0, true, true, true),
            (UNIT, UNIT, false, true, true),
            (4 * UNIT, UNIT, true, true, true),
        ] {
            let uncovered = Uncovered { bytes, ..Uncovered::default() };
            assert_eq!(uncovered.is_worth_idle_checkpoint(index_bytes, UNIT), idle, "{bytes}");
            assert_eq!(uncovered.is_worth_last_checkpoint(true, UNIT), with, "{bytes}");
            assert_eq!(uncovered.is_worth_last_checkpoint(false, UNIT), without, "{bytes}");
        }
    }

    #[test]
    fn room_for_a_checkpoint_is_made_in_the_last_quarter_before_it() {
        let pages = IndexPages { dirty: 150, free: 50, idle: 7 };
        for (permille, expected) in [(0, 7), (750, 7), (875, 57), (1000, 107), (9000, 107)] {
            assert_eq!(pages.beside_log(permille), expected, "{permille}");
        }
        assert_eq!(IndexPages { free: 500, ..pages }.beside_log(1000), 7);
    }

    #[test]
    fn what_may_be_stale_follows_what_is_live() {
        // Live, beside and allowed units, for the usual aim and at rest.
        for (live, beside, usual, rest) in [
            (0, 0, 1_000, 111),
            (100, 0, 69_000, 7_666),
            (100, 10, 59_000, 7_666),
            // Not more than 27 %.
            (100, 1000, 50_232, 7_666),
        ] {
            let allowance = Allowance { stale_percent: 68, unit_bytes: 1000, beside_bytes: beside * 1000 };
            assert_eq!(allowance.stale_bytes(live * 1000, Aim::Usual), usual, "{live} {beside}");
            assert_eq!(allowance.stale_bytes(live * 1000, Aim::All), usual, "{live} {beside}");
            assert_eq!(allowance.stale_bytes(live * 1000, Aim::Rest), rest, "{live} {beside}");
        }
        let allowance = Allowance { stale_percent: 50, unit_bytes: 1, beside_bytes: 0 };
        // Half of it, one unit and a 64th.
        assert!(!allowance.is_exceeded(6400, 3301) && allowance.is_exceeded(6400, 3302));
        assert!(!allowance.is_exceeded(0, 5) && allowance.is_exceeded(0, 6));
        assert!(!is_close_overdue(100, 104, 1) && is_close_overdue(100, 105, 1));
    }

    #[test]
    fn the_segment_with_the_greatest_stale_share_is_compacted() {
        let segment = |number, live| SegmentBytes { number, total: 100, live, removes: 0, can_go: true };
        let with_removes = |number, removes| SegmentBytes { removes, ..segment(number, 100) };
        let stuck = |number, live| SegmentBytes { can_go: false, ..segment(number, live) };
        let (usual, all) = (Aim::Usual, Aim::All);
        for (name, segments, oldest, aim, expected) in [
            ("nothing", vec![], None, all, None),
            ("little is stale", vec![segment(1, 90), segment(2, 95)], Some(1), usual, None),
            ("as much as is worth it", vec![segment(1, 97), segment(2, 95)], Some(1), all, Some(2)),
            ("too little for any aim", vec![segment(1, 97), segment(2, 96)], Some(1), all, None),
            ("much is stale", vec![segment(1, 50), segment(2, 30), segment(3, 60)], Some(1), usual, Some(2)),
            (
                "the worst is active",
                vec![segment(1, 50), segment(2, 40), stuck(3, 0)],
                Some(1),
                usual,
                Some(2),
            ),
            ("removes of the oldest", vec![with_removes(1, 90), segment(2, 100)], Some(1), usual, Some(1)),
            ("removes after older ones", vec![segment(1, 100), with_removes(2, 90)], Some(1), usual, Some(1)),
            ("what is older is on its way", vec![with_removes(2, 90), segment(3, 100)], Some(1), usual, None),
        ] {
            let allowance = Allowance { stale_percent: 20, unit_bytes: 10, beside_bytes: 0 };
            assert_eq!(victim(&segments, oldest, &allowance, aim), expected, "{name}");
        }
    }

    #[test]
    fn many_small_segments_are_merged() {
        let segments_of = |small: u32| -> Vec<SegmentBytes> {
            let segment =
                |number, total| SegmentBytes { number, total, can_go: true, ..SegmentBytes::default() };
            let large = (0..100).map(|number| segment(number, UNIT / 8));
            large.chain((100..100 + small).map(|number| segment(number, UNIT / 8 - 1))).collect()
        };
        assert!(to_merge(&segments_of(64), UNIT).is_empty());
        assert_eq!(to_merge(&segments_of(65), UNIT), (100..165).collect::<Vec<_>>());
    }

    #[test]
    fn small_stores_keep_no_reserve_and_large_values_are_not_cached() {
        assert_eq!(reserve_bytes(16_383, 15 * UNIT, UNIT), None);
        assert_eq!(reserve_bytes(16_384, 0, UNIT), Some(RESERVE_BYTES_MIN));
        assert_eq!(reserve_bytes(0, 100 * UNIT, UNIT), Some(RESERVE_BYTES_MAX));
        let due = |commands, units| is_hint_due(commands, units * UNIT, UNIT);
        assert_eq!(
            [due(0, 0), due(30_000, 3), due(40_000, 4), due(15_000, 15), due(9, 16)],
            [false, false, true, false, true]
        );
        assert_eq!(moved_by_close(80, 1), 18);
        assert!(!is_worth_sealing(0, 0) && !is_worth_sealing(100, 4) && is_worth_sealing(100, 5));
    }
}
