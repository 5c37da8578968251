//! Reads entries in the order in which they were appended.

use std::ops::Range;
use std::sync::Arc;

use crate::codec::{FrameFault, FrameHeader, Pointer, intact_body_bytes};
use crate::error::{Error, Result};
use crate::segment_set::options::PAGE_BYTES;
use crate::segment_set::segment::{
    Expected, FIRST_LOOK_BYTES, Frame, FrameSource, Segment, Window, read_frame,
};
use crate::segment_set::{Body, Entry, EntryHead};

/// Bytes read at once.
const RUN_BYTES: u64 = 256 << 10;

/// A cursor over the entries of a set, oldest first. See [`SegmentSet::iter`](crate::SegmentSet::iter).
#[derive(Debug)]
pub struct Entries {
    source: Arc<dyn FrameSource>,
    /// The segment that is being read, once it is found.
    segment: Option<Arc<Segment>>,
    number: u32,
    position: u64,
    /// The end of the segment's entries when last asked.
    end: u64,
    /// Whether the caller gave an exact place, whose segment must still exist.
    is_exact: bool,
    run: Option<(u64, Window)>,
    /// Position of the last error, for [`Entries::skip_damage`].
    damage: Option<u64>,
}

/// What [`Entries::skip_damage`] has skipped.
#[derive(Clone, Debug)]
pub struct SkippedDamage {
    /// Number of the segment.
    pub segment: u32,
    /// The bytes that were skipped.
    pub positions: Range<u64>,
    /// The entry there as its bytes are now, to tell whose it was. `None` if they do not have the form of one entry.
    /// It does not verify, so any byte of it may be wrong.
    pub unverified: Option<(EntryHead, Body)>,
}

/// A source that returns bytes from the last run if it has them.
#[derive(Debug)]
struct InRun<'a> {
    source: &'a dyn FrameSource,
    run: Option<&'a (u64, Window)>,
}

impl FrameSource for InRun<'_> {
    fn segment_from(&self, number: u32) -> Result<Option<Arc<Segment>>> {
        self.source.segment_from(number)
    }

    fn shown_end(&self, segment: &Segment) -> Result<u64> {
        self.source.shown_end(segment)
    }

    fn readable_end(&self, segment: &Segment, wanted: u64) -> Result<u64> {
        self.source.readable_end(segment, wanted)
    }

    fn window(&self, segment: &Segment, range: Range<u64>) -> Result<Window> {
        if let Some((start, run)) = self.run
            && *start <= range.start
            && range.end <= start + run.len() as u64
        {
            return Ok(run.part((range.start - start) as usize..(range.end - start) as usize));
        }
        self.source.window(segment, range)
    }
}

impl Entries {
    /// From the first entry of segment `number`, or of the next segment that exists.
    pub(crate) fn from_segment(source: Arc<dyn FrameSource>, number: u32) -> Self {
        let position = PAGE_BYTES as u64;
        Entries { source, segment: None, number, position, end: 0, is_exact: false, run: None, damage: None }
    }

    /// From the entry at this place.
    pub(crate) fn from_place(source: Arc<dyn FrameSource>, segment: u32, position: u32) -> Self {
        let position = u64::from(position).max(PAGE_BYTES as u64);
        Entries { position, is_exact: true, ..Entries::from_segment(source, segment) }
    }

    /// Segment and position of the next entry. `iter_from` can continue there later.
    pub fn place(&self) -> (u32, u32) {
        (self.number, self.position as u32)
    }

    /// Holds the segment of the next entry, so that it stays readable if it is reclaimed before the next call.
    ///
    /// # Errors
    /// As for [`Entries::next_entry`].
    pub fn hold(&mut self) -> Result<()> {
        self.find_segment().map(drop)
    }

    /// The next entry. `None` at the durable end (in a cache: the written end). A later call may return more.
    ///
    /// # Errors
    /// [`Error::Gone`] if the segment was reclaimed; [`Entries::skip_gone`] continues after it. [`Error::Corrupt`] if
    /// an entry does not verify. Then the next call returns the same error, and [`Entries::skip_damage`] continues
    /// after it.
    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        loop {
            let Some(segment) = self.find_segment()? else { return Ok(None) };
            if self.position >= self.end {
                let was_sealed = segment.sealed().is_some();
                self.end = self.source.shown_end(&segment)?;
                if self.position >= self.end && !was_sealed {
                    if segment.sealed().is_none() {
                        return self.source.damage_at_end().map_or(Ok(None), Err);
                    }
                    // It was sealed meanwhile, perhaps with more entries, so its end is read again.
                    continue;
                }
            }
            let end = self.end;
            if self.position >= end {
                self.go_to(segment.number + 1, PAGE_BYTES as u64);
                continue;
            }
            self.read_run(&segment, end)?;
            let expected = Expected { position: self.position, len: None, end };
            let source = InRun { source: &*self.source, run: self.run.as_ref() };
            let frame = match read_frame(&source, &segment, expected) {
                Ok(frame) => frame,
                Err(error) => {
                    self.damage = error.is_corruption().then_some(self.position);
                    return Err(error);
                }
            };
            let Frame { pointer, header: FrameHeader { kind, more, .. }, body } = frame;
            self.position = pointer.end();
            return Ok(Some(Entry { pointer, kind, ends_batch: !more, body: body.into() }));
        }
    }

    /// Continues with the next segment that exists, after [`Error::Gone`].
    pub fn skip_gone(&mut self) {
        self.go_to(self.number + 1, PAGE_BYTES as u64);
    }

    fn go_to(&mut self, number: u32, position: u64) {
        (self.number, self.position, self.end) = (number, position, 0);
        (self.segment, self.run, self.is_exact) = (None, None, false);
    }

    fn find_segment(&mut self) -> Result<Option<Arc<Segment>>> {
        if let Some(segment) = &self.segment {
            return Ok(Some(Arc::clone(segment)));
        }
        let Some(segment) = self.source.segment_from(self.number)? else { return Ok(None) };
        if segment.number != self.number {
            if self.is_exact {
                let path = segment.path().with_file_name(super::segment::segment_name(self.number));
                return Err(Error::Gone { path });
            }
            self.go_to(segment.number, PAGE_BYTES as u64);
        }
        self.segment = Some(Arc::clone(&segment));
        Ok(Some(segment))
    }

    /// Reads the next run, unless the present one has the header of the next frame.
    fn read_run(&mut self, segment: &Segment, end: u64) -> Result<()> {
        let wanted = self.position..(self.position + FIRST_LOOK_BYTES).min(end);
        if let Some((start, run)) = &self.run
            && *start <= wanted.start
            && wanted.end <= start + run.len() as u64
        {
            return Ok(());
        }
        let run = self.source.window(segment, self.position..(self.position + RUN_BYTES).min(end))?;
        self.run = Some((self.position, run));
        Ok(())
    }

    /// Continues with the next entry that can be found, after [`Error::Corrupt`]. `None` if the last call found no
    /// damage.
    ///
    /// If only the body is damaged and it has its own checksums, only that entry is skipped. Otherwise everything up to
    /// the next valid header is skipped.
    pub fn skip_damage(&mut self) -> Result<Option<SkippedDamage>> {
        let (Some(from), Some(segment)) = (self.damage.take(), self.segment.clone()) else { return Ok(None) };
        let end = self.source.shown_end(&segment)?;
        self.position = next_header(&*self.source, &segment, from..end)?;
        self.run = None;
        let positions = from..self.position;
        let unverified = read_unverified(&*self.source, &segment, positions.clone())?;
        Ok(Some(SkippedDamage { segment: segment.number, positions, unverified }))
    }

    /// How many bytes at the start of an [unverified](SkippedDamage::unverified) body its checksums still confirm. They
    /// do so for whole pieces of 64 KiB, and up to a single wrong byte. Call it before the next entry is read.
    ///
    /// # Errors
    /// If the segment cannot be read.
    pub fn intact_bytes(&self, skipped: &SkippedDamage) -> Result<usize> {
        let segment = self.segment.as_ref().filter(|segment| segment.number == skipped.segment);
        let (Some(segment), Some(_)) = (segment, &skipped.unverified) else { return Ok(0) };
        let frame = self.source.window(segment, skipped.positions.clone())?;
        Ok(intact_body_bytes(&frame, &segment.identity()?, skipped.positions.start))
    }
}

/// The entry that takes exactly this range, by the length that it states. No checksum is compared.
fn read_unverified(
    source: &dyn FrameSource,
    segment: &Segment,
    range: Range<u64>,
) -> Result<Option<(EntryHead, Body)>> {
    let identity = segment.identity()?;
    let head = source.window(segment, range.start..(range.start + FIRST_LOOK_BYTES).min(range.end))?;
    let Ok(header) = FrameHeader::fields(&head, &identity) else { return Ok(None) };
    if header.footer || identity.frame_end(range.start, header.body_bytes) != range.end {
        return Ok(None);
    }
    let body = source.window(segment, identity.body_position(range.start, header.body_bytes)..range.end)?;
    let pointer = Pointer::new(segment.number, range.start as u32, header.body_bytes, identity.layout);
    Ok(Some((EntryHead::new(segment, pointer, &header)?, body.into())))
}

/// The position of the first valid header after the start of the range; the end of the range if there is none.
fn next_header(source: &dyn FrameSource, segment: &Segment, range: Range<u64>) -> Result<u64> {
    let identity = segment.identity()?;
    let looked_at_max = identity.layout.decoded_bytes_max(identity.body_limit_bytes) as u64;
    let mut from = range.start;
    while from < range.end {
        // If a run ends inside a header, the next run begins at that header.
        let run = source.window(segment, from..(from + RUN_BYTES + looked_at_max).min(range.end))?;
        let is_last = from + run.len() as u64 >= range.end;
        let searched =
            if is_last { run.len() } else { run.len().saturating_sub(looked_at_max as usize).max(1) };
        for at in (0..searched).filter(|&at| identity.may_begin(&run[at..], None)) {
            let position = from + at as u64;
            match FrameHeader::decode(&run[at..], &identity, position) {
                // This header is valid, so only the body is damaged.
                Ok(header) if position == range.start => {
                    return Ok(identity.frame_end(position, header.body_bytes).min(range.end));
                }
                Ok(_) => return Ok(position),
                Err(FrameFault::Short { .. } | FrameFault::Checksum { .. }) | Err(_) => {}
            }
        }
        from += searched as u64;
    }
    Ok(range.end)
}
