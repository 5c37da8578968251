//! Planning the repair of a record stream: which manifest counts, and which records are lost.

use std::ops::Range;

use crate::codec::{Checksum, FileHeader, Manifest};
use crate::directory;
use crate::directory::read_mark;
use crate::error::{Corruption, Error, Result};
use crate::final_data::{Salvaged, State, salvage};
use crate::repair::choose::choose_file;
use crate::repair::examine::{Examined, Expected, examine};
use crate::repair::found::{
    Found, Piece, add_findings, ends_in_damaged_block, segment_files, with_unknown_end,
};
use crate::repair::rebuild::of_segments;
use crate::repair::steps::act;
use crate::repair::{RepairMode, RepairPlan};
use crate::stream::recovery::refuse_orphans;
use crate::stream::{MANIFEST_STEM, STREAM, decode_manifest, stream_exists};
use crate::verify::{Progress, is_known};

/// Plans the repair of the record stream in the plan's directory.
pub(super) fn for_stream(
    plan: &mut RepairPlan,
    mark: Option<&State>,
    mut progress: impl FnMut(Progress),
) -> Result<()> {
    let dir = plan.dir.clone();
    let bases = bases(plan)?;
    if !stream_exists(&plan.env, &dir)? && bases.is_empty() {
        let reason = "it has no manifest and no segments".to_string();
        return Err(Error::NotFound { path: dir, expected: STREAM, reason });
    }
    let total_bytes = bases.iter().map(|(_, len)| len).sum();
    let mut done_bytes = 0;
    let mut advance = |bytes: u64| {
        done_bytes += bytes;
        progress(Progress { done_bytes: done_bytes.min(total_bytes), total_bytes });
    };
    let left = salvage(&plan.env, &dir, MANIFEST_STEM)?;
    let manifest = latest_manifest(plan, &left)?;
    let chunks = read_mark(&dir, mark.map(|state| &*state.bytes))?.map_or(0, |mark| mark.record_count);
    let found = manifest.as_ref().map(|manifest| of_manifest(plan, manifest, &mut advance)).transpose()?;
    let mut found = match found.flatten() {
        Some(found) => found,
        None => {
            of_segments(plan, manifest.as_ref().or(readable_manifest(&left).as_ref()), &bases, &mut advance)?
        }
    };
    if found.is_rebuilt && left.state.is_none() && left.damage.is_empty() {
        let is_whole = found.pieces.iter().all(|piece| piece.written.end <= piece.good_end.0);
        if is_whole && found.lost.is_empty() && refuse_orphans(&plan.env, &plan.dir, None).is_ok() {
            // A crash cut the creation of the stream short. The next open creates it again.
            return Ok(());
        }
        let path = plan.dir.join(format!("{MANIFEST_STEM}.a"));
        let reason = "the manifest is missing".to_string();
        plan.findings.push(Corruption { path, position: 0, records: None, reason });
    }
    require_marked(plan, &mut found, chunks);
    found.lost = merged(&found.lost, found.first_index);
    plan.lost.clone_from(&found.lost);
    // Damage that keeps writers out must be repaired, even if its records were purged.
    let first_index = if found.is_blocked { 0 } else { found.first_index };
    plan.findings.retain(|damage| !is_known(damage, first_index, &found.known_lost));
    if plan.mode == RepairMode::Cut
        && let Some(range) = found.lost.first().filter(|range| range.start < chunks)
    {
        return Err(Error::InvalidOption {
            option: "cut",
            value: format!("at record {}", range.start),
            expected: format!("after the last mark, which counts {chunks} chunks; repair without cutting"),
        });
    }
    let anew = !left.damage.is_empty() || left.state.is_none();
    act(plan, &found, anew)
}

/// Base indexes and lengths of the segment files, in order.
fn bases(plan: &RepairPlan) -> Result<Vec<(u64, u64)>> {
    let mut bases: Vec<_> = segment_files(plan)?.into_iter().map(|(base, _, len)| (base, len)).collect();
    bases.sort_unstable();
    // A crash may leave a rewritten segment together with the one it replaced.
    bases.dedup_by_key(|(base, _)| *base);
    Ok(bases)
}

fn readable_manifest(left: &Salvaged) -> Option<Manifest> {
    left.state.as_ref().and_then(|state| Manifest::decode(&state.bytes).ok())
}

/// The manifest, unless something shows that a later one was lost.
fn latest_manifest(plan: &mut RepairPlan, left: &Salvaged) -> Result<Option<Manifest>> {
    plan.findings.extend(left.damage.iter().cloned());
    let Some(state) = &left.state else { return Ok(None) };
    let checked = decode_manifest(&plan.dir, &state.bytes)
        .and_then(|manifest| refuse_orphans(&plan.env, &plan.dir, Some(&manifest)).map(|()| manifest));
    let manifest = match checked {
        Ok(manifest) => manifest,
        Err(Error::Corrupt(damage)) => {
            plan.findings.push(*damage);
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let was_lost =
        left.watermark > state.version + 1 || (!left.damage.is_empty() && is_outdated(plan, &manifest)?);
    Ok((!was_lost).then_some(manifest))
}

/// Whether the segments show a change after this manifest. What a crash leaves of an unfinished change does not count.
fn is_outdated(plan: &RepairPlan, manifest: &Manifest) -> Result<bool> {
    let files = segment_files(plan)?;
    for (base_index, _) in bases(plan)? {
        let chosen = choose_file(plan, &files, base_index, Some(manifest.stream_id), Some(manifest))?;
        let Examined::Readable(file) = chosen else { continue };
        let FileHeader { segment_id, epoch, is_sparse, checksum, .. } = file.header;
        let follows_active = base_index > manifest.active().base_index && epoch >= manifest.epoch;
        let is_later = if !is_sparse {
            // Without checksums, a later epoch in a block may be damage.
            let has_later_block = |last| last > manifest.epoch && checksum != Checksum::None;
            file.last_epoch()?
                .is_some_and(|last| follows_active || epoch > manifest.epoch || has_later_block(last))
        } else if epoch == manifest.epoch && !follows_active {
            // It is chosen over the file that it replaces only if the rewrite was finished.
            manifest
                .segments
                .iter()
                .any(|entry| entry.base_index == base_index && entry.segment_id != segment_id)
        } else {
            epoch >= manifest.epoch
        };
        if is_later {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The stream, as its manifest describes it. `None` if a segment shows that a later manifest was lost.
fn of_manifest(
    plan: &mut RepairPlan,
    manifest: &Manifest,
    advance: &mut impl FnMut(u64),
) -> Result<Option<Found>> {
    let mut found = Found {
        stream_id: manifest.stream_id,
        epoch: manifest.epoch,
        closed: manifest.closed,
        first_index: manifest.first_index,
        pieces: Vec::new(),
        lost: Vec::new(),
        known_lost: manifest.lost.clone(),
        is_blocked: false,
        is_rebuilt: false,
    };
    let findings_before = plan.findings.len();
    for (at, entry) in manifest.segments.iter().enumerate() {
        let is_active = at + 1 == manifest.segments.len();
        let expected = Expected {
            base_index: entry.base_index,
            stream_id: Some(manifest.stream_id),
            named: Some((entry, manifest.epoch)),
        };
        let file = match examine(&plan.env, &plan.dir, expected)? {
            Examined::Readable(file) => file,
            Examined::Unreadable(damage) => {
                let has_unknown_end = is_active && !manifest.closed;
                plan.findings.push(with_unknown_end(damage, has_unknown_end.then_some(entry.next_index)));
                found.lost.push(entry.base_index..entry.next_index);
                found.is_blocked |= is_active;
                let good_end = (0, entry.base_index);
                let piece =
                    Piece { entry: *entry, file: None, good_end, written: 0..0, bad_tailers: Vec::new() };
                found.pieces.push(piece);
                continue;
            }
            Examined::Newer => {
                plan.findings.truncate(findings_before);
                return Ok(None);
            }
        };
        let mut surveyed = file.known(entry.next_index, entry.end_position, manifest.epoch)?;
        if !is_active {
            surveyed.damage.extend(file.cut_end(entry, &surveyed)?);
        }
        let start = (file.block_bytes(), entry.base_index);
        let mut good_end = surveyed.end.unwrap_or(start);
        let mut entry = *entry;
        let mut written = 0..entry.end_position.next_multiple_of(file.block_bytes());
        let mut bad_tailers = surveyed.bad_tailers.clone();
        let end_is_damaged =
            good_end.0 < entry.end_position.max(start.0) || ends_in_damaged_block(&file, &entry, &surveyed);
        add_findings(plan, &mut found, surveyed);
        if is_active {
            let (rest, scan) = file.after_known_end(Some((&entry, manifest.epoch)))?;
            if scan.epoch > manifest.epoch {
                plan.findings.truncate(findings_before);
                return Ok(None);
            }
            found.is_blocked = end_is_damaged || rest.has_damage_beyond_tailers();
            good_end = rest.end.unwrap_or(good_end).max(good_end);
            written.end = written.end.max(file.written(&scan).end);
            let lost_end = rest.lost_end();
            bad_tailers.extend(&rest.bad_tailers);
            add_findings(plan, &mut found, rest);
            let unreadable = if manifest.closed { None } else { file.unreadable_end(&scan, good_end.1)? };
            if let Some(damage) = file.cut_active(manifest, good_end)?.or(unreadable) {
                plan.findings.push(damage);
                found.is_blocked = true;
            }
            if found.is_blocked {
                entry.next_index = entry.next_index.max(good_end.1).max(lost_end);
                entry.end_position = good_end.0;
            }
        }
        advance(written.end);
        found.pieces.push(Piece { entry, file: Some(file), good_end, written, bad_tailers });
    }
    Ok(Some(found))
}

/// Records below `chunks`, which a mark counts, must exist. Missing ones are lost.
fn require_marked(plan: &mut RepairPlan, found: &mut Found, chunks: u64) {
    let Some(active) = found.pieces.last_mut() else { return };
    let next_index = active.good_end.1.max(active.entry.next_index);
    if next_index >= chunks {
        return;
    }
    plan.findings.push(Corruption {
        path: directory::segment_path(&plan.dir, active.entry.base_index),
        position: active.good_end.0,
        records: Some(next_index..chunks),
        reason: format!("the last mark counts {chunks} chunks, {next_index} are there"),
    });
    found.lost.push(next_index..chunks);
    found.is_blocked = true;
    active.entry.next_index = chunks;
    active.entry.end_position = active.good_end.0;
}

/// The ranges in order, merged where they touch, without records before `first_index`.
fn merged(ranges: &[Range<u64>], first_index: u64) -> Vec<Range<u64>> {
    let mut sorted: Vec<Range<u64>> = ranges
        .iter()
        .map(|range| range.start.max(first_index)..range.end)
        .filter(|range| !range.is_empty())
        .collect();
    sorted.sort_by_key(|range| range.start);
    let mut merged: Vec<Range<u64>> = Vec::new();
    for range in sorted {
        match merged.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => merged.push(range),
        }
    }
    merged
}
