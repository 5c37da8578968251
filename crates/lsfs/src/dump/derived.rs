//! Derived files, and the live page: each is one table of fields, or a list of equal items.

use std::ops::Range;

use crate::codec::layout::field;
use crate::codec::{
    Checksum, SEGMENT_STATISTICS_LAYOUT, SPARSE_OFFSET_LAYOUT, SPARSE_TABLE_LAYOUT, SegmentStatistics,
    SparseTable, TYPE_COUNT_LAYOUT,
};
use lsfs_io::ANY_UNIT_BYTES;

use super::{Dump, Layout, RUN_BYTES, See, Show, Shown, laid_out, noted, raw, verdict};

pub(super) const LIVE_PAGE: Layout = Layout {
    name: "live page",
    heading: "## The live page",
    fields: &[
        field(0, 8, "magic", Show::Text),
        field(8, 8, "epoch", Show::Number),
        field(16, 8, "segment", Show::Number),
        field(24, 8, "durable index", Show::Number),
        field(32, 8, "durable position", Show::Number),
        field(40, 8, "first index", Show::Number),
        field(48, 8, "check", Show::Id),
    ],
};

/// A sparse table up to this size is read whole to compare its checksum.
const SPARSE_CHECKED_BYTES_MAX: u64 = 64 << 20;

impl Dump<'_> {
    pub(super) fn live_page(&self, see: &mut See<'_>) -> Shown {
        let bytes = self.read(0, ANY_UNIT_BYTES)?;
        let mut part = laid_out(&LIVE_PAGE, 0, &bytes);
        match bytes.get(..LIVE_PAGE.bytes()) {
            None => part.notes.push("cut short".to_string()),
            Some(page) if page.iter().all(|&byte| byte == 0) => {
                part.notes.push("nothing is published".to_string())
            }
            Some(page) => {
                let words = page.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
                let hash = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x0000_0100_0000_01B3);
                let computed = hash(words.clone().take(6).fold(0xCBF2_9CE4_8422_2325, hash), 0);
                let stored = words.clone().nth(6).unwrap_or(0);
                part.notes.push(verdict("check", stored, computed));
            }
        }
        see(part)
    }

    /// A shared page whose words only its owner understands.
    pub(super) fn page(&self, see: &mut See<'_>) -> Shown {
        let bytes = self.read(0, ANY_UNIT_BYTES)?;
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        see(raw("shared page", 0, &bytes[..used.next_multiple_of(8).min(bytes.len())]))
    }

    /// Shows the items in a range of positions. With `zeros_are_free`, an item of zeros after the first one ends them.
    pub(super) fn items(
        &self,
        range: Range<u64>,
        layout: &Layout,
        zeros_are_free: bool,
        see: &mut See<'_>,
    ) -> Shown {
        let item_bytes = layout.bytes();
        let (mut at, mut number) = (range.start, 0u64);
        while at < range.end {
            let page = at / ANY_UNIT_BYTES as u64 * ANY_UNIT_BYTES as u64;
            let run = self.read(page, RUN_BYTES)?;
            let run = &run[..run.len().min((range.end - page) as usize)];
            let Some(run) = run.get((at - page) as usize..).filter(|run| !run.is_empty()) else { break };
            for item in run.chunks(item_bytes) {
                if item.len() < item_bytes && at + (item.len() as u64) < range.end {
                    // The run ends inside this item: read on from its beginning.
                    break;
                }
                if item.len() < item_bytes {
                    return see(raw(&format!("a part of {} {number}", layout.name), at, item));
                }
                if zeros_are_free && number > 0 && item.iter().all(|&byte| byte == 0) {
                    let note = "zeros from here on are free space";
                    return see(noted("free", at, range.end - at, note));
                }
                let mut part = laid_out(layout, at, item);
                part.name = format!("{} {number}", layout.name);
                see(part)?;
                number += 1;
                at += item_bytes as u64;
            }
        }
        Ok(())
    }

    pub(super) fn statistics(&self, see: &mut See<'_>) -> Shown {
        let bytes = self.read(0, ANY_UNIT_BYTES)?;
        let mut part = laid_out(&SEGMENT_STATISTICS_LAYOUT, 0, &bytes);
        if let Err(fault) = SegmentStatistics::decode(&bytes) {
            part.notes.push(format!("ignored: {fault}"));
        }
        part.notes.extend(checksum_of_rest(&bytes));
        see(part)?;
        let types =
            bytes.get(100..104).map_or(0, |count| u32::from_le_bytes(count.try_into().expect("four")));
        let mut at = SEGMENT_STATISTICS_LAYOUT.bytes().min(bytes.len());
        for (number, item) in bytes[at..].as_chunks::<16>().0.iter().take(types as usize).enumerate() {
            let mut part = laid_out(&TYPE_COUNT_LAYOUT, at as u64, item);
            part.name = format!("type {number}");
            see(part)?;
            at += item.len();
        }
        match self.len.saturating_sub(at as u64) {
            0 => Ok(()),
            rest => see(noted("free", at as u64, rest, "room for more types")),
        }
    }

    pub(super) fn sparse_table(&self, see: &mut See<'_>) -> Shown {
        let head = self.read(0, SPARSE_TABLE_LAYOUT.bytes())?;
        let mut part = laid_out(&SPARSE_TABLE_LAYOUT, 0, &head);
        let frames = head.get(40..48).map_or(0, |count| u64::from_le_bytes(count.try_into().expect("eight")));
        let start = head.len() as u64;
        let end = start.saturating_add(frames.saturating_mul(8)).min(self.len);
        if end > SPARSE_CHECKED_BYTES_MAX {
            part.notes.push("too large for its checksum to be compared".to_string());
        } else {
            let bytes = self.read(0, end as usize)?;
            part.notes.extend(SparseTable::decode(&bytes).err().map(|fault| format!("ignored: {fault}")));
            part.notes.extend(checksum_of_rest(&bytes));
        }
        see(part)?;
        self.items(start..end, &SPARSE_OFFSET_LAYOUT, false, see)?;
        match self.len - end {
            0 => Ok(()),
            rest => see(noted("free", end, rest, "after the table")),
        }
    }
}

/// Compares the checksum at byte 12 with that of the bytes after it.
fn checksum_of_rest(bytes: &[u8]) -> Option<String> {
    let stored = bytes.get(12..16)?;
    let stored = u32::from_le_bytes([stored[0], stored[1], stored[2], stored[3]]);
    Some(verdict("checksum", stored.into(), Checksum::Crc32c.of(0, &bytes[16..]).into()))
}
