//! Planning the repair of a segment set: every segment is sealed as it is, and the set continues in a new one.
//!
//! Damaged entries stay where they are, and reads name them. So a repair writes a new segment list, and of the segments
//! it changes nothing but damaged file headers.

use std::io;
use std::sync::Arc;

use crate::codec::{
    Checksum, Compression, FILE_HEADER_BYTES, FRAME_BODY_BYTES_MAX, FileHeader, FileKind, FrameHeader,
    FrameIdentity, FrameLayout, ListedSegment, SegmentList, StreamId, Tally,
};
use crate::directory;
use crate::error::{Corruption, Error, Result};
use crate::final_data::salvage;
use crate::repair::{RepairMode, RepairPlan, RepairStep};
use crate::segment_set::options::{PAGE_BYTES, SetOptions};
use crate::segment_set::recovery::{
    Durable, damage_at_end, damage_at_end_in_any_epoch, decode_list, end_past_damage,
};
use crate::segment_set::segment::{Segment, SegmentPlace, number_of, read_file_header};
use crate::segment_set::{LIST_STEM, SegmentSetReader, segment_name};
use crate::unreadable;
use lsfs_io::{AlignedBuf, File, OpenMode};

/// A segment that the set keeps.
#[derive(Debug)]
struct Kept {
    segment: Arc<Segment>,
    header: FileHeader,
    /// As the new list names it.
    entry: ListedSegment,
    /// Epoch of its last frames, as far as they were read.
    epoch: u64,
}

/// The segment files of a set, and what is needed to examine them.
struct Search<'a> {
    plan: &'a mut RepairPlan,
    place: SegmentPlace,
    /// Whether the list must be replaced: an open for writing would refuse the set.
    needs_list: bool,
    /// Whether a later list may have been lost.
    may_be_outdated: bool,
    /// Steps that write damaged file headers again. They come last: a header that was inferred has not the right epoch,
    /// which matters in a segment that the list calls active.
    headers: Vec<RepairStep>,
}

/// Plans the repair of the segment set in the plan's directory.
pub(super) fn for_set(plan: &mut RepairPlan) -> Result<()> {
    if plan.mode == RepairMode::Cut {
        return Err(Error::InvalidOption {
            option: "cut",
            value: "for a segment set".to_string(),
            expected: "a record stream; a set has no order to keep".to_string(),
        });
    }
    let (env, dir) = (plan.env.clone(), plan.dir.clone());
    let left = salvage(&env, &dir, LIST_STEM)?;
    let list = left.state.as_ref().map(|state| decode_list(&dir, &state.bytes)).transpose()?;
    let numbers = segment_numbers(plan)?;
    plan.findings.extend(left.damage.iter().cloned());
    let is_cache = list.as_ref().is_some_and(|list| list.cache);
    let place = SegmentPlace { env: env.clone(), dir: dir.clone(), mode: OpenMode::Read, is_cache };
    let may_be_outdated = !left.damage.is_empty();
    let needs_list = may_be_outdated || list.is_none();
    let mut search = Search { plan, place, needs_list, may_be_outdated, headers: Vec::new() };

    let mut kept: Vec<Kept> = Vec::new();
    for (list, entry) in list.iter().flat_map(|list| list.segments.iter().map(move |entry| (list, entry))) {
        kept.extend(search.examine(list, entry)?);
    }
    // Those before the active segment that the list does not name were reclaimed before it was written.
    let last_listed = list.as_ref().map_or(0, |list| list.active().number);
    let mut set_id = list.as_ref().map(|list| list.set_id);
    // An open of a cache does not miss later ones.
    let may_be_missed = !is_cache || may_be_outdated;
    for &number in numbers.iter().filter(|number| may_be_missed && **number > last_listed) {
        let Some(found) = search.examine_unlisted(number, list.as_ref())? else { continue };
        let id = found.header.stream_id;
        if *set_id.get_or_insert(id) != id {
            let reason = "segments of two sets; move those of one of them elsewhere";
            return Err(Error::corrupt(&dir.join(segment_name(number)), 0, None, reason));
        }
        kept.push(found);
    }
    let Search { needs_list, headers, .. } = search;
    let Some(set_id) = set_id else {
        if left.damage.is_empty() && plan.findings.is_empty() {
            // A crash cut the creation of the set short. The next open creates it again.
            return Ok(());
        }
        let reason = "neither a segment list nor a segment verifies; restore the directory from a copy";
        return Err(Error::corrupt(&dir.join(format!("{LIST_STEM}.a")), 0, None, reason));
    };
    if needs_list {
        let highest = numbers.last().copied().unwrap_or(0).max(last_listed);
        begin_segment(plan, set_id, list.as_ref(), &kept, highest)?;
    }
    plan.steps.extend(headers);
    let segments = kept.into_iter().map(|kept| {
        kept.segment.seal(kept.entry.tally);
        kept.segment
    });
    plan.segment_set = Some(SegmentSetReader::of_segments(&env, &dir, set_id, segments));
    Ok(())
}

/// Numbers of the segment files, in order.
fn segment_numbers(plan: &RepairPlan) -> Result<Vec<u32>> {
    let entries = directory::list(&plan.env, &plan.dir)?;
    let mut numbers: Vec<u32> = entries.iter().filter_map(|entry| number_of(&entry.name)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

impl Search<'_> {
    fn found(&mut self, number: u32, position: u64, reason: String) {
        let path = self.place.dir.join(segment_name(number));
        self.plan.findings.push(Corruption { path, position, records: None, reason });
    }

    /// Notes that all entries of a listed segment are lost. In a cache that is no damage.
    fn lost(&mut self, list: &SegmentList, entry: &ListedSegment, reason: &str) {
        if !self.place.is_cache {
            // The list does not count what was appended since it was written.
            let or_more = if entry.number == list.active().number { " or more" } else { "" };
            let lost = format!("{reason}: its {}{or_more} entries are lost", entry.tally.entries);
            self.found(entry.number, 0, lost);
            self.needs_list = true;
        }
    }

    /// Notes that a segment cannot be read that no list names. The next open removes the file.
    fn lost_unlisted(&mut self, number: u32, file_bytes: u64, reason: &str) {
        self.plan.copy(&segment_name(number), 0..file_bytes);
        self.found(number, 0, format!("{reason}: its entries are lost, if it had any"));
        self.needs_list = true;
    }

    /// Notes why a file header does not verify, and plans to replace it.
    fn rewrite_header(&mut self, number: u32, header: FileHeader, reason: String) {
        let name = segment_name(number);
        self.found(number, 0, reason);
        self.plan.copy_part(&name, 0..PAGE_BYTES as u64);
        self.headers.push(RepairStep::RewriteHeader { path: self.place.dir.join(name), header });
    }

    /// Examines a segment that the list names. `None` if nothing of it can be read.
    fn examine(&mut self, list: &SegmentList, entry: &ListedSegment) -> Result<Option<Kept>> {
        let number = entry.number;
        let path = self.place.dir.join(segment_name(number));
        let file = match self.place.env.disk.open(&path, OpenMode::Read, PAGE_BYTES) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.lost(list, entry, match self.may_be_outdated {
                    true => "the file is not there. Unless the segment was reclaimed after this list was written",
                    false => "the segment list names this file, but it is not there",
                });
                return Ok(None);
            }
            Err(error) => return Err(Error::io("open", &path, error)),
        };
        let file_bytes = file.len().map_err(|error| Error::io("read the length of", &path, error))?;
        if file_bytes < PAGE_BYTES as u64 {
            // No list may name such a file: the shortest segment is a page.
            self.plan.copy(&segment_name(number), 0..file_bytes);
            self.lost(list, entry, &format!("only {file_bytes} bytes are left"));
            return Ok(None);
        }
        let (segment, header, is_mended) = match read_file_header(&*file) {
            Ok(header) if header.segment_id == entry.segment_id => {
                (Segment::listed(&self.place, entry), header, false)
            }
            Ok(_) => {
                // The next open removes the file, since no list names what it is.
                self.plan.copy(&segment_name(number), 0..file_bytes);
                self.lost(list, entry, "the file is another segment");
                return Ok(None);
            }
            Err(Error::Corrupt(_) | Error::Format { .. }) if self.place.is_cache => return Ok(None),
            Err(Error::Corrupt(damage)) => {
                let Some(header) = infer_header(&*file, list.set_id, entry)? else {
                    self.plan.copy(&segment_name(number), 0..file_bytes);
                    self.lost(list, entry, "neither its file header nor an entry verifies");
                    return Ok(None);
                };
                self.rewrite_header(number, header, damage.reason);
                (Segment::created(&self.place, file, header, entry.previous), header, true)
            }
            Err(error) => return Err(error),
        };
        let (mut tally, mut epoch) = (entry.tally, u64::from(header.epoch));
        if file_bytes < tally.end.into() {
            if self.place.is_cache {
                return Ok(None);
            }
            self.found(number, file_bytes, format!("{file_bytes} bytes, {} were durable", tally.end));
            self.needs_list = true;
            (tally, epoch) =
                end_past_damage(&segment, Tally::of_empty(), 0, Durable::until(entry.tally.end.into()))?;
        } else if number == list.active().number {
            let damage = match is_mended {
                true => damage_at_end_in_any_epoch(&segment, list)?,
                false => damage_at_end(&segment, list)?,
            };
            if let Some(Error::Corrupt(damage)) = &damage {
                self.plan.findings.push((**damage).clone());
            }
            // The epoch in a header that was inferred is not the right one, so no writer continues there.
            self.needs_list |= is_mended || damage.is_some();
            // A torn write leaves a part of a batch, which must not be seen. Damage may have taken the rest of one that
            // was acknowledged.
            let mut durable = Durable::until(if damage.is_some() { u64::MAX } else { tally.end.into() });
            if self.may_be_outdated {
                // The lost list may have been all that called the last frames durable.
                durable.gaps_before = u64::MAX;
            }
            // Without the header's epoch, only the frames before the known end tell leftovers from later frames.
            let (from, since) = if is_mended { (Tally::of_empty(), 0) } else { (tally, list.epoch.into()) };
            let end;
            (end, epoch) = end_past_damage(&segment, from, since, durable)?;
            if end.end > tally.end {
                tally = end;
            }
        }
        let entry = ListedSegment { tally, ..*entry };
        Ok(Some(Kept { segment: Arc::new(segment), header, entry, epoch }))
    }

    /// Examines a segment that the list does not name. `None` if it was never used: then only a lost list can have
    /// named it.
    fn examine_unlisted(&mut self, number: u32, list: Option<&SegmentList>) -> Result<Option<Kept>> {
        let name = segment_name(number);
        let path = self.place.dir.join(&name);
        let file = self.place.env.disk.open(&path, OpenMode::Read, PAGE_BYTES);
        let file = file.map_err(|error| Error::io("open", &path, error))?;
        let file_bytes = file.len().map_err(|error| Error::io("read the length of", &path, error))?;
        let (header, header_fault) = match read_file_header(&*file) {
            Ok(header) => (header, None),
            Err(Error::Corrupt(damage)) => {
                let Some(header) = correct_header(&*file, number, list)? else {
                    if self.may_be_outdated || directory::was_written(&*file, 0)? {
                        self.lost_unlisted(number, file_bytes, &damage.reason);
                    }
                    return Ok(None);
                };
                (header, Some(damage.reason))
            }
            Err(error) => return Err(error),
        };
        if list.is_some_and(|list| is_leftover(&header, list)) {
            return Ok(None);
        }
        if file_bytes < PAGE_BYTES as u64 {
            self.lost_unlisted(number, file_bytes, &format!("only {file_bytes} bytes are left"));
            return Ok(None);
        }
        let was_written = list.is_none() && directory::was_written(&*file, PAGE_BYTES)?;
        let entry = ListedSegment {
            segment_id: header.segment_id,
            number,
            // Not known. If there was one in between, whoever reads on from there must notice.
            previous: number.saturating_sub(1),
            tally: Tally::of_empty(),
            released_bytes: 0,
        };
        let segment = Arc::new(match header_fault {
            Some(_) => Segment::created(&self.place, file, header, entry.previous),
            None => Segment::listed(&self.place, &entry),
        });
        // Nobody knows any more what was durable. So what verifies counts, even if it was never acknowledged.
        let (tally, epoch) = end_past_damage(&segment, entry.tally, 0, Durable::until(u64::MAX))?;
        if let Some(reason) = header_fault {
            self.rewrite_header(number, header, reason);
        } else if tally == entry.tally && !was_written {
            return Ok(None);
        }
        let reason = match tally == entry.tally {
            true => "no segment list names this segment, and no entry in it verifies",
            false => "no segment list names this segment, which holds entries",
        };
        self.found(number, 0, reason.to_string());
        self.needs_list = true;
        Ok(Some(Kept { segment, header, entry: ListedSegment { tally, ..entry }, epoch }))
    }
}

/// Whether a segment that the list does not name is from before it, or of another set.
fn is_leftover(header: &FileHeader, list: &SegmentList) -> bool {
    header.stream_id != list.set_id || header.epoch < list.epoch
}

/// The file header of a segment that is missing from the list, if only one of its bytes is damaged. Frames verify only with
/// the segment id, which nothing else has.
fn correct_header(file: &dyn File, number: u32, list: Option<&SegmentList>) -> Result<Option<FileHeader>> {
    let mut page = AlignedBuf::zeroed(PAGE_BYTES);
    unreadable::read_filling(file, &mut page, 0).map_err(|error| Error::io("read", file.path(), error))?;
    let stored: [u8; FILE_HEADER_BYTES] =
        page[..FILE_HEADER_BYTES].try_into().expect("a page holds a header");
    let with_byte = |at: usize, byte: u8| {
        let mut bytes = stored;
        bytes[at] = byte;
        FileHeader::decode(&bytes).ok()
    };
    let mut headers =
        (0..FILE_HEADER_BYTES).flat_map(|at| (0..=u8::MAX).filter_map(move |byte| with_byte(at, byte)));
    let header =
        headers.find(|header| header.kind == FileKind::SetSegment && header.base_index == number.into());
    Ok(header.filter(|header| list.is_none_or(|list| !is_leftover(header, list))))
}

/// Bytes after a damaged file header that are searched for a frame.
const INFER_BYTES: usize = 256 << 10;

/// The file header that a listed segment must have had, if one of its first frames verifies.
fn infer_header(file: &dyn File, set_id: StreamId, entry: &ListedSegment) -> Result<Option<FileHeader>> {
    let mut head = AlignedBuf::zeroed(PAGE_BYTES + INFER_BYTES);
    let count = unreadable::read_filling(file, &mut head, 0)
        .map_err(|error| Error::io("read", file.path(), error))?;
    let head = &head[..count];
    let has_frames = |layout: &FrameLayout| {
        let identity = FrameIdentity::new(entry.segment_id, FRAME_BODY_BYTES_MAX, *layout);
        (PAGE_BYTES..head.len()).any(|at| {
            identity.may_begin(&head[at..], None)
                && FrameHeader::decode(&head[at..], &identity, at as u64).is_ok()
        })
    };
    let layout = [FrameLayout::Packed, FrameLayout::Aligned].into_iter().find(has_frames);
    Ok(layout.map(|frame_layout| FileHeader {
        segment_id: entry.segment_id,
        base_index: entry.number.into(),
        record_limit_bytes: FRAME_BODY_BYTES_MAX,
        frame_layout,
        ..default_header(set_id)
    }))
}

/// The file header of a segment with the usual settings.
fn default_header(set_id: StreamId) -> FileHeader {
    let options = SetOptions::default();
    FileHeader {
        kind: FileKind::SetSegment,
        checksum: Checksum::Crc32c,
        compression: Compression::None,
        block_bytes: PAGE_BYTES as u32,
        stream_id: set_id,
        segment_id: 0,
        base_index: 0,
        epoch: 1,
        in_flight_bytes: options.in_flight_bytes as u32,
        record_limit_bytes: options.body_limit_bytes,
        other_file_bytes: 0,
        is_sparse: false,
        frame_layout: options.frame_layout,
    }
}

/// Plans the segment in which the set continues, and the list that names it after all others.
fn begin_segment(
    plan: &mut RepairPlan,
    set_id: StreamId,
    list: Option<&SegmentList>,
    kept: &[Kept],
    highest: u32,
) -> Result<()> {
    let seen = kept.iter().map(|kept| kept.epoch.max(kept.header.epoch.into())).max().unwrap_or(0);
    let epoch = (seen.min(u32::MAX.into()) as u32).max(list.map_or(0, |list| list.epoch));
    let epoch = directory::next_epoch(&plan.dir, epoch)?;
    // Numbers may have been given out whose segments are gone, and a lost list may have known them: at most one by each
    // open, and each open has its epoch.
    let next = list.map_or(0, |list| list.next_number).max(highest.saturating_add(1));
    let Some(number) = next.checked_add(epoch).filter(|number| *number < u32::MAX) else {
        let reason = "no number is left for a new segment; move this file elsewhere";
        return Err(Error::corrupt(&plan.dir.join(segment_name(highest)), 0, None, reason));
    };
    let settings = kept.last().map_or_else(|| default_header(set_id), |kept| kept.header);
    let header =
        FileHeader { stream_id: set_id, segment_id: 0, base_index: number.into(), epoch, ..settings };
    let active = ListedSegment {
        segment_id: 0,
        number,
        // That cannot be. So whoever knows the set from before notices that something may be lost.
        previous: number,
        tally: Tally::of_empty(),
        released_bytes: 0,
    };
    let list = SegmentList {
        set_id,
        epoch,
        closed: false,
        cache: list.is_some_and(|list| list.cache),
        next_number: number + 1,
        active_bytes: 0,
        frames_limit: u32::MAX,
        segments: kept.iter().map(|kept| kept.entry).chain([active]).collect(),
    };
    plan.copy_pair(LIST_STEM)?;
    plan.steps.push(RepairStep::BeginSegment { path: plan.dir.join(segment_name(number)), header });
    plan.steps.push(RepairStep::SetSegmentList { list });
    Ok(())
}
