//! The steps that repair a record stream, from what was found.

use crate::codec::{FileHeader, FileKind, FrameLayout, Manifest, SegmentEntry};
use crate::directory;
use crate::error::{Corruption, Result};
use crate::repair::examine::Readable;
use crate::repair::found::{Found, Piece, segment_files};
use crate::repair::{RepairMode, RepairPlan, RepairStep};
use crate::stream::MANIFEST_STEM;
use crate::stream::options::StreamOptions;
use lsfs_io::ANY_UNIT_BYTES;

/// Plans the steps.
pub(super) fn act(plan: &mut RepairPlan, found: &Found, anew: bool) -> Result<()> {
    let end_of = |piece: &Piece| piece.entry.next_index.max(piece.good_end.1);
    let next_index = found.pieces.last().map_or(found.first_index, end_of);
    plan.records = Some(found.first_index..next_index);
    let cut_at = found.lost.first().map(|range| range.start).filter(|_| plan.mode == RepairMode::Cut);
    let kept_pieces =
        found.pieces.iter().filter(|piece| cut_at.is_none_or(|index| piece.entry.base_index <= index));
    mend_in_place(plan, found, kept_pieces)?;
    let is_renamed = found.lost != found.known_lost;
    if !(found.is_rebuilt || found.is_blocked || is_renamed || anew || cut_at.is_some()) {
        return Ok(());
    }
    plan.copy_pair(MANIFEST_STEM)?;
    let mut manifest = Manifest {
        stream_id: found.stream_id,
        epoch: found.epoch,
        closed: found.closed,
        first_index: found.first_index,
        active_bytes: 0,
        segments: found.pieces.iter().map(|piece| piece.entry).collect(),
        lost: found.lost.clone(),
    };
    let mut after = Vec::new();
    if let Some(index) = cut_at {
        plan.cut = Some(index..next_index);
        plan.records = Some(found.first_index..index);
        plan.lost.clear();
        manifest.lost.clear();
        after = cut(plan, found, index, &mut manifest)?;
    } else if found.is_blocked {
        continue_after_damage(plan, found, &mut manifest)?;
    } else if found.is_rebuilt {
        let piece = found.pieces.last().expect("a rebuilt stream has a segment");
        // The rest of the block in which the records end is free: the manifest's end is that of the last record.
        copy_after(plan, piece, piece.entry.end_position.next_multiple_of(ANY_UNIT_BYTES as u64));
        manifest.epoch = directory::next_epoch(&plan.dir, manifest.epoch)?;
    }
    if found.is_rebuilt {
        after.extend(remove_unnamed(plan, found)?);
    }
    plan.steps.push(RepairStep::SetManifest { manifest, anew });
    plan.steps.extend(after);
    Ok(())
}

/// Plans to rewrite what follows from other bytes: file headers and block tailers.
fn mend_in_place<'a>(
    plan: &mut RepairPlan,
    found: &Found,
    pieces: impl Iterator<Item = &'a Piece>,
) -> Result<()> {
    let settings = settings_of(found);
    let mut steps = Vec::new();
    for piece in pieces {
        let Some(file) = &piece.file else { continue };
        let name = file.name();
        if let Some(reason) = file.header_fault.clone() {
            // An empty range says that no record is lost.
            let records = Some(piece.entry.base_index..piece.entry.base_index);
            plan.findings.push(Corruption { path: file.path.clone(), position: 0, records, reason });
            let FileHeader { compression, in_flight_bytes, record_limit_bytes, .. } = settings;
            let header = FileHeader { compression, in_flight_bytes, record_limit_bytes, ..file.header };
            plan.copy_part(&name, 0..ANY_UNIT_BYTES as u64);
            steps.push(RepairStep::RewriteHeader { path: file.path.clone(), header });
        }
        for &block in &piece.bad_tailers {
            let position = u64::from(block) * file.block_bytes();
            plan.copy_part(&name, position..position + file.block_bytes());
            steps.push(RepairStep::MendTailer { path: file.path.clone(), block });
        }
    }
    plan.steps.extend(steps);
    Ok(())
}

/// The settings for a new segment: those in the last sound file header, else defaults.
fn settings_of(found: &Found) -> FileHeader {
    let headers = || found.pieces.iter().filter_map(|piece| piece.file.as_ref());
    let sound = headers().rfind(|file| file.header_fault.is_none());
    let defaults = StreamOptions::default();
    let fallback = FileHeader {
        kind: FileKind::Segment,
        checksum: defaults.checksum,
        compression: defaults.compression,
        block_bytes: defaults.block_bytes as u32,
        stream_id: found.stream_id,
        segment_id: 0,
        base_index: 0,
        epoch: 0,
        in_flight_bytes: defaults.in_flight_bytes as u32,
        record_limit_bytes: StreamOptions::RECORD_LIMIT_BYTES_MAX,
        other_file_bytes: 0,
        is_sparse: false,
        frame_layout: FrameLayout::Aligned,
    };
    sound.or_else(|| headers().next_back()).map_or(fallback, |file| file.header)
}

/// Plans a new active segment after every record that was ever acknowledged. The damaged segment stays unchanged.
fn continue_after_damage(plan: &mut RepairPlan, found: &Found, manifest: &mut Manifest) -> Result<()> {
    manifest.epoch = directory::next_epoch(&plan.dir, manifest.epoch)?;
    manifest.closed = true;
    let Some(damaged) = found.pieces.last() else { return Ok(()) };
    let index = damaged.entry.next_index;
    if index > damaged.entry.base_index {
        return begin_segment(plan, found, index, manifest);
    }
    // The segment has no records to keep.
    manifest.segments.pop();
    match &damaged.file {
        Some(file) => {
            reuse(plan, damaged, file, manifest);
            Ok(())
        }
        None => begin_segment(plan, found, index, manifest),
    }
}

/// Plans to reuse a segment from its beginning.
fn reuse(plan: &mut RepairPlan, piece: &Piece, file: &Readable, manifest: &mut Manifest) {
    let base_index = piece.entry.base_index;
    plan.copy(&file.name(), piece.written.clone());
    manifest.segments.push(SegmentEntry {
        next_index: base_index,
        end_position: file.block_bytes(),
        ..piece.entry
    });
}

/// Plans a new segment that begins with record `index`.
fn begin_segment(plan: &mut RepairPlan, found: &Found, index: u64, manifest: &mut Manifest) -> Result<()> {
    let header = FileHeader {
        stream_id: found.stream_id,
        segment_id: 0,
        base_index: index,
        epoch: manifest.epoch,
        is_sparse: false,
        ..settings_of(found)
    };
    let path = directory::segment_path(&plan.dir, index);
    // A file with this name is replaced, so it is copied first.
    if let Some((_, name, len)) = segment_files(plan)?.into_iter().find(|(_, name, _)| path.ends_with(name)) {
        plan.copy(&name, 0..len);
    }
    plan.steps.push(RepairStep::BeginSegment { path, header });
    manifest.segments.push(SegmentEntry {
        segment_id: 0,
        base_index: index,
        next_index: index,
        end_position: header.block_bytes.into(),
    });
    Ok(())
}

/// Plans to end the stream before record `index`; returns the steps that follow the new manifest.
fn cut(plan: &mut RepairPlan, found: &Found, index: u64, manifest: &mut Manifest) -> Result<Vec<RepairStep>> {
    let at = found.pieces.partition_point(|piece| piece.entry.base_index <= index).saturating_sub(1);
    let (piece, dropped) = (&found.pieces[at], &found.pieces[at + 1..]);
    manifest.epoch = directory::next_epoch(&plan.dir, manifest.epoch)?;
    manifest.closed = true;
    manifest.segments.truncate(at);
    let mut after = Vec::new();
    let before = match &piece.file {
        Some(file) => {
            file.known(index, piece.written.end, found.epoch)?.end.filter(|(_, next)| *next == index)
        }
        None => None,
    };
    match (&piece.file, before) {
        (Some(file), Some((position, _))) => {
            copy_after(plan, piece, position);
            manifest.segments.push(SegmentEntry { next_index: index, end_position: position, ..piece.entry });
            let clean = RepairStep::CleanEnd { path: file.path.clone(), position };
            if file.header.is_sparse {
                // Nothing is appended to a rewritten segment, so a new one begins after it. An open does not clean the
                // end of a sealed segment, so this step comes before the manifest. It removes only lost records and
                // records after them.
                plan.steps.push(clean);
                begin_segment(plan, found, index, manifest)?;
            } else {
                after.push(clean);
            }
        }
        (Some(file), None) if piece.entry.base_index == index && !file.header.is_sparse => {
            reuse(plan, piece, file, manifest);
        }
        _ => {
            if piece.entry.base_index != index
                || piece.file.as_ref().is_some_and(|file| file.header.is_sparse)
            {
                after.extend(copy_and_remove(plan, piece));
            }
            begin_segment(plan, found, index, manifest)?;
        }
    }
    after.extend(dropped.iter().flat_map(|piece| copy_and_remove(plan, piece)).collect::<Vec<_>>());
    Ok(after)
}

/// Plans to copy a segment and then to remove it.
fn copy_and_remove(plan: &mut RepairPlan, piece: &Piece) -> Option<RepairStep> {
    let file = piece.file.as_ref()?;
    plan.copy(&file.name(), piece.written.clone());
    Some(RepairStep::Remove { path: file.path.clone() })
}

/// Plans to copy the contents of a segment after a position.
fn copy_after(plan: &mut RepairPlan, piece: &Piece, position: u64) {
    if let Some(file) = piece.file.as_ref().filter(|_| position < piece.written.end) {
        let start = position / ANY_UNIT_BYTES as u64 * ANY_UNIT_BYTES as u64;
        plan.copy(&file.name(), start..piece.written.end);
    }
}

/// Plans to copy and remove the segment files that a rebuilt manifest does not name. The next open would remove them
/// without a copy.
fn remove_unnamed(plan: &mut RepairPlan, found: &Found) -> Result<Vec<RepairStep>> {
    let is_named = |name: &str| {
        found.pieces.iter().any(|piece| piece.file.as_ref().is_some_and(|file| file.name() == name))
    };
    let mut steps = Vec::new();
    for (_, name, len) in segment_files(plan)?.into_iter().filter(|(_, name, _)| !is_named(name)) {
        plan.copy(&name, 0..len);
        let path = plan.dir.join(name);
        let is_replaced = plan
            .steps
            .iter()
            .any(|step| matches!(step, RepairStep::BeginSegment { path: begun, .. } if *begun == path));
        if !is_replaced {
            steps.push(RepairStep::Remove { path });
        }
    }
    Ok(steps)
}
