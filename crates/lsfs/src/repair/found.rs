//! A record stream as a repair finds it.

use std::ops::Range;

use crate::codec::{SegmentEntry, StreamId};
use crate::directory;
use crate::error::{Corruption, Error, Result};
use crate::repair::RepairPlan;
use crate::repair::examine::Readable;
use crate::stream::STREAM;
use crate::verify::survey::Surveyed;
use lsfs_io::DirEntry;

/// One segment, as found.
#[derive(Debug)]
pub(super) struct Piece {
    pub(super) entry: SegmentEntry,
    pub(super) file: Option<Readable>,
    /// Position after its last record that verifies, and the index after that record.
    pub(super) good_end: (u64, u64),
    /// Bytes of the file that were used at any time.
    pub(super) written: Range<u64>,
    pub(super) bad_tailers: Vec<u32>,
}

/// A record stream, as found.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) stream_id: StreamId,
    /// The highest epoch of any block.
    pub(super) epoch: u32,
    pub(super) closed: bool,
    pub(super) first_index: u64,
    pub(super) pieces: Vec<Piece>,
    pub(super) lost: Vec<Range<u64>>,
    /// Ranges that the manifest records as lost.
    pub(super) known_lost: Vec<Range<u64>>,
    /// Whether nothing can be appended to the last segment.
    pub(super) is_blocked: bool,
    /// Whether the manifest was rebuilt from the segments.
    pub(super) is_rebuilt: bool,
}

/// Base index, name and length of each segment file.
pub(super) fn segment_files(plan: &RepairPlan) -> Result<Vec<(u64, String, u64)>> {
    let entries = plan.env.disk.list(&plan.dir).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory => Error::NotFound {
            path: plan.dir.clone(),
            expected: STREAM,
            reason: "no such directory".to_string(),
        },
        _ => Error::io("list", &plan.dir, error),
    })?;
    let base_of = |name: &str| {
        directory::base_index_of(name).or_else(|| directory::rewritten_of(name).map(|(base, _)| base))
    };
    let file = |entry: DirEntry| Some((base_of(&entry.name)?, entry.name, entry.len));
    Ok(entries.into_iter().filter_map(file).collect())
}

/// No writer continues in a damaged block.
pub(super) fn ends_in_damaged_block(file: &Readable, entry: &SegmentEntry, surveyed: &Surveyed) -> bool {
    let last_block =
        entry.end_position.next_multiple_of(file.block_bytes()).saturating_sub(file.block_bytes());
    surveyed.damage.iter().any(|damage| damage.position >= last_block)
}

/// Only an active segment knows where it ends, so its loss has no range that a manifest could name.
pub(super) fn with_unknown_end(mut damage: Corruption, first_unknown: Option<u64>) -> Corruption {
    if let Some(index) = first_unknown {
        damage.reason += &format!("; any records from {index} on are lost, and new ones reuse their indexes");
    }
    damage
}

/// Adds the damage that a survey found to the plan.
pub(super) fn add_findings(plan: &mut RepairPlan, found: &mut Found, surveyed: Surveyed) {
    found.lost.extend(surveyed.damage.iter().filter_map(|damage| damage.records.clone()));
    plan.findings.extend(surveyed.damage);
}
