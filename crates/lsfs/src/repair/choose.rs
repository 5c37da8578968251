//! Which file is the segment at a base index, when no manifest can be trusted to say. A crash in a rewrite leaves two.

use crate::codec::{Manifest, SegmentEntry, StreamId};
use crate::directory;
use crate::error::Result;
use crate::repair::RepairPlan;
use crate::repair::examine::{Examined, Expected, Readable, examine};

/// A file, and the index after its last record.
struct Candidate {
    file: Readable,
    end: u64,
}

impl Candidate {
    fn of(file: Readable) -> Result<Candidate> {
        let (surveyed, _) = file.after_known_end(None)?;
        let end = surveyed.end.map_or(file.header.base_index, |(_, end)| end).max(surveyed.lost_end());
        Ok(Candidate { file, end })
    }
}

/// Examines the files with this base index, and returns the one that loses no record. `files` are all segment files, and
/// `hint` is a manifest that may be outdated.
///
/// A plain file is complete, and so is a rewritten one that the hint names. Any other may be unfinished, so it counts only
/// if it has a record that no other file has: the segments that it replaces are removed after it is finished.
pub(super) fn choose_file(
    plan: &RepairPlan,
    files: &[(u64, String, u64)],
    base_index: u64,
    stream_id: Option<StreamId>,
    hint: Option<&Manifest>,
) -> Result<Examined> {
    let look = |named| examine(&plan.env, &plan.dir, Expected { base_index, stream_id, named });
    let named = hint.and_then(|manifest| {
        let entry = manifest.segments.iter().find(|entry| entry.base_index == base_index)?;
        Some((entry, manifest.epoch))
    });
    let mut examined = look(None)?;
    let mut is_complete = matches!(&examined, Examined::Readable(file) if !file.header.is_sparse);
    if named.is_some() && !is_complete {
        let with_hint = look(named)?;
        is_complete = matches!(with_hint, Examined::Readable(_));
        if let (_, Examined::Readable(_)) | (Examined::Unreadable(_), Examined::Unreadable(_)) =
            (&examined, &with_hint)
        {
            examined = with_hint;
        }
    }
    let rivals = files.iter().filter(|(base, _, _)| *base == base_index);
    if rivals.clone().count() < 2 {
        return Ok(examined);
    }
    let mut rewritten = Vec::new();
    for (_, segment_id) in rivals.filter_map(|(_, name, _)| directory::rewritten_of(name)) {
        let entry = SegmentEntry { segment_id, base_index, next_index: base_index, end_position: 0 };
        let named = Expected { base_index, stream_id, named: Some((&entry, u32::MAX)) };
        if let Examined::Readable(file) = examine(&plan.env, &plan.dir, named)? {
            rewritten.push(Candidate::of(file)?);
        }
    }
    rewritten.sort_by_key(|it| (it.end, it.file.header.epoch, it.file.header.segment_id));
    let mut chosen = match examined {
        Examined::Readable(file) if is_complete => Candidate::of(file)?,
        other if rewritten.is_empty() => return Ok(other),
        _ => rewritten.remove(0),
    };
    for longer in rewritten {
        // The removal of a file from an earlier epoch was lost.
        let is_stale = is_complete
            && chosen.file.last_epoch()?.unwrap_or(chosen.file.header.epoch) > longer.file.header.epoch;
        if !is_stale && fills_gap(plan, files, &longer, chosen.end)? {
            chosen = longer;
        }
    }
    Ok(Examined::Readable(chosen.file))
}

/// Whether `longer` has a record from index `from` on that is in no file with a higher base index.
fn fills_gap(
    plan: &RepairPlan,
    files: &[(u64, String, u64)],
    longer: &Candidate,
    mut from: u64,
) -> Result<bool> {
    let (header, mut bases) = (longer.file.header, Vec::from_iter(files.iter().map(|(base, _, _)| *base)));
    bases.retain(|base| (header.base_index + 1..longer.end).contains(base));
    bases.sort_unstable();
    let written = longer.file.written(&longer.file.after_known_end(None)?.1).end;
    for base_index in bases {
        if longer.file.known(base_index, written, u32::MAX)?.end.is_some_and(|(_, end)| end > from) {
            return Ok(true);
        }
        let expected = Expected { base_index, stream_id: Some(header.stream_id), named: None };
        if let Examined::Readable(file) = examine(&plan.env, &plan.dir, expected)? {
            from = from.max(Candidate::of(file)?.end);
        }
    }
    Ok(longer.end > from)
}
