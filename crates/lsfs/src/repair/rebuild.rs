//! Rebuilding a lost manifest from the segment files.

use crate::codec::{Manifest, SegmentEntry, StreamId};
use crate::error::{Error, Result};
use crate::repair::RepairPlan;
use crate::repair::choose::choose_file;
use crate::repair::examine::{Examined, Expected, examine};
use crate::repair::found::{
    Found, Piece, add_findings, ends_in_damaged_block, segment_files, with_unknown_end,
};
use crate::stream::MANIFEST_STEM;
use crate::verify::survey::Surveyed;

/// The stream, as its segment files describe it. `hint` is an earlier manifest, which may be outdated.
pub(super) fn of_segments(
    plan: &mut RepairPlan,
    hint: Option<&Manifest>,
    bases: &[(u64, u64)],
    advance: &mut impl FnMut(u64),
) -> Result<Found> {
    let stream_id = match hint {
        Some(manifest) => Some(manifest.stream_id),
        None => only_stream_id(plan, bases)?,
    };
    let mut epoch = hint.map_or(0, |manifest| manifest.epoch);
    let mut pieces: Vec<(Piece, Surveyed, u32)> = Vec::new();
    let mut first_epoch = 0;
    let files = segment_files(plan)?;
    for &(base_index, _) in bases {
        let file = match choose_file(plan, &files, base_index, stream_id, hint)? {
            Examined::Readable(file) => file,
            Examined::Unreadable(damage) => {
                let is_last = bases.last().is_some_and(|(last, _)| *last == base_index);
                plan.findings.push(with_unknown_end(damage, is_last.then_some(base_index)));
                continue;
            }
            Examined::Newer => continue,
        };
        let (surveyed, scan) = file.after_known_end(None)?;
        advance(file.written(&scan).end);
        let good_end = surveyed.end.unwrap_or((file.block_bytes(), base_index));
        if bases.last().is_some_and(|(last, _)| *last == base_index) {
            plan.findings.extend(file.unreadable_end(&scan, good_end.1)?);
        }
        let entry = SegmentEntry {
            segment_id: file.header.segment_id,
            base_index,
            next_index: good_end.1.max(surveyed.lost_end()),
            end_position: good_end.0,
        };
        epoch = epoch.max(scan.epoch).max(file.header.epoch);
        if pieces.is_empty() && !file.header.is_sparse {
            first_epoch = scan.first_epoch.unwrap_or(0);
        }
        let written = file.written(&scan);
        let bad_tailers = Vec::new();
        let piece = Piece { entry, file: Some(file), good_end, written, bad_tailers };
        join(&mut pieces, (piece, surveyed, scan.epoch))?;
    }
    let Some(stream_id) = stream_id.filter(|_| !pieces.is_empty()) else {
        let reason = "neither a manifest nor a segment verifies; restore the directory from a copy";
        return Err(Error::corrupt(&plan.dir.join(format!("{MANIFEST_STEM}.a")), 0, None, reason));
    };
    let first_base = pieces[0].0.entry.base_index;
    // Only the manifest knows of a purge that ended inside a segment. A later reset writes that segment again.
    let purged = hint.filter(|manifest| {
        let is_there = |entry: &SegmentEntry| {
            pieces.iter().any(|(piece, _, _)| piece.entry.segment_id == entry.segment_id)
        };
        manifest.segments.iter().any(is_there) && first_epoch <= manifest.epoch
    });
    let mut found = Found {
        stream_id,
        epoch,
        closed: true,
        first_index: purged.map_or(first_base, |manifest| manifest.first_index).max(first_base),
        pieces: Vec::new(),
        lost: Vec::new(),
        known_lost: Vec::new(),
        is_blocked: false,
        is_rebuilt: true,
    };
    let last = pieces.len() - 1;
    for (at, (mut piece, surveyed, _)) in pieces.into_iter().enumerate() {
        piece.bad_tailers.clone_from(&surveyed.bad_tailers);
        let is_sparse = piece.file.as_ref().is_some_and(|file| file.header.is_sparse);
        if is_sparse && surveyed.lost_end() > piece.good_end.1 {
            // Without the damage at its end, the lost records would count as left out.
            piece.entry.end_position = piece.written.end;
        }
        let end_is_damaged = piece.good_end.1 < piece.entry.next_index
            || piece.file.as_ref().is_some_and(|file| ends_in_damaged_block(file, &piece.entry, &surveyed));
        found.is_blocked = at == last && (is_sparse || end_is_damaged);
        add_findings(plan, &mut found, surveyed);
        found.pieces.push(piece);
    }
    Ok(found)
}

/// The stream of all segments whose header verifies, or else of the first damaged one. Segments of two streams are an error.
fn only_stream_id(plan: &RepairPlan, bases: &[(u64, u64)]) -> Result<Option<StreamId>> {
    let (mut seen, mut inferred) = (None, None);
    for &(base_index, _) in bases {
        let expected = Expected { base_index, stream_id: None, named: None };
        let Examined::Readable(file) = examine(&plan.env, &plan.dir, expected)? else { continue };
        let id = file.header.stream_id;
        if file.header_fault.is_some() {
            inferred.get_or_insert(id);
        } else if *seen.get_or_insert(id) != id {
            let reason = format!(
                "segments of two streams, {} and {id}; move one of them elsewhere",
                seen.unwrap_or(id)
            );
            return Err(Error::corrupt(&file.path, 0, None, reason));
        }
    }
    Ok(seen.or(inferred))
}

/// Adds a segment after the earlier ones. They end where it begins: it was created once all records before it were
/// durable.
fn join(
    pieces: &mut Vec<(Piece, Surveyed, u32)>,
    (piece, surveyed, epoch): (Piece, Surveyed, u32),
) -> Result<()> {
    let base_index = piece.entry.base_index;
    if let Some((before, before_surveyed, before_epoch)) = pieces.last_mut() {
        let header_epoch = piece.file.as_ref().map_or(0, |file| file.header.epoch);
        if before.entry.next_index > base_index && header_epoch <= *before_epoch {
            // A truncation dropped this segment, and the records continued in the one before.
            return Ok(());
        }
        if before.entry.next_index != base_index
            && let Some(file) = &before.file
        {
            let known = file.known(base_index, before.written.end, u32::MAX)?;
            before.good_end = known.end.unwrap_or((file.block_bytes(), before.entry.base_index));
            before.entry.end_position = before.good_end.0;
            before.entry.next_index = base_index;
            *before_surveyed = known;
        }
    }
    pieces.push((piece, surveyed, epoch));
    Ok(())
}
