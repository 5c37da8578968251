//! Reads many entries into one buffer, for scans.
//!
//! Each frame is copied once out of the mapping of its segment, and the copy is verified. An entry that is not mapped
//! or does not verify is read again with `read_frame`, which can tell why.

use std::collections::HashMap;

use crate::codec::{FrameHeader, Pointer, check_pieces};
use crate::error::{Error, Result};
use crate::segment_set::options::PAGE_BYTES;
use crate::segment_set::segment::{MappedPart, fetch_if_long};
use crate::segment_set::{EntryHead, PLACES_PER_PROBE, SegmentHandle};

/// Entries that are prefetched before the first of them is read, so that their memory accesses overlap.
const PREFETCH_ENTRIES: usize = 12;
/// Bytes prefetched of one entry. In a longer entry the processor recognises the sequential reads itself.
const PREFETCH_BYTES_MAX: u64 = 512;
/// Nothing is read ahead for fewer entries.
const LONG_SCAN_ENTRIES: usize = 128;
/// Reading ahead ends at a multiple of this, so that its requests are not small.
const AHEAD_BYTES: u64 = 64 << 10;

/// Entries of several segments in one buffer. When it is used again, it allocates nothing.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// use lsfs::{Durability, EntryBuffer, SegmentSet, SetOptions};
///
/// let set = SegmentSet::open(dir.path().join("values"), SetOptions::default())?;
/// let one = set.append(0, b"one", Durability::Buffer)?;
/// let two = set.append(0, b"two", Durability::Sync)?;
/// let mut entries = EntryBuffer::default();
/// entries.read(&[set.segment(one.segment)?], &[(0, two), (0, one)]);
/// assert_eq!(entries.entry(0).unwrap().1, b"two");
/// assert_eq!(entries.entry(1).unwrap().1, b"one");
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Default)]
pub struct EntryBuffer {
    /// Bytes after `used` are left from an earlier use.
    bytes: Vec<u8>,
    used: usize,
    /// Each entry with the offset of its body in `bytes`, or [`FAILED`] if it could not be read.
    entries: Vec<(EntryHead, usize)>,
    errors: HashMap<usize, Error>,
}

/// Marks an entry that could not be read.
const FAILED: usize = usize::MAX;

impl EntryBuffer {
    /// Reads these entries in this order, and forgets those of an earlier call. Each entry is given by the number of
    /// its segment in `segments` and its pointer. If the segments are mapped, there is no allocation for an entry, and
    /// no system call for most.
    ///
    /// # Panics
    /// If a number is not in `segments`.
    pub fn read(&mut self, segments: &[SegmentHandle], wanted: &[(u32, Pointer)]) {
        self.used = 0;
        self.entries.clear();
        self.errors.clear();
        self.entries.reserve(wanted.len());
        let mut parts = Parts { segments, known: segments.iter().map(|_| None).collect() };
        // Page faults would ask the disk for one entry at a time.
        if !wanted.iter().step_by(PLACES_PER_PROBE).all(|one| parts.is_cached(one)) {
            parts.fetch(wanted);
        }
        wanted.iter().take(PREFETCH_ENTRIES).for_each(|one| parts.ask_for(one));
        for (n, one) in wanted.iter().enumerate() {
            if let Some(ahead) = wanted.get(n + PREFETCH_ENTRIES) {
                parts.ask_for(ahead);
            }
            let (nth, pointer) = (one.0 as usize, &one.1);
            match parts.of(nth, pointer).and_then(|part| self.copy(part, pointer)) {
                Some(entry) => self.entries.push(entry),
                None => self.read_slowly(n, &segments[nth], pointer),
            }
        }
    }

    /// The verified entry with this number in the order of the last [`EntryBuffer::read`].
    ///
    /// # Errors
    /// As of [`SegmentHandle::read`].
    #[inline]
    pub fn entry(&self, n: usize) -> Result<(EntryHead, &[u8]), &Error> {
        match self.entries[n] {
            (_, FAILED) => Err(&self.errors[&n]),
            (head, start) => Ok((head, &self.bytes[start..start + head.pointer.len as usize])),
        }
    }

    /// Returns a free area of `len` bytes after those in use.
    fn room(&mut self, len: usize) -> &mut [u8] {
        let end = self.used + len;
        if end > self.bytes.len() {
            self.bytes.resize(end.max(2 * self.bytes.len()), 0);
        }
        &mut self.bytes[self.used..end]
    }

    /// Copies a whole frame out of a mapping. `None` if it does not verify there.
    fn copy(&mut self, part: &MappedPart<'_>, pointer: &Pointer) -> Option<(EntryHead, usize)> {
        let (position, len) = (u64::from(pointer.position), pointer.len);
        let end = part.identity.frame_end(position, len);
        if position < PAGE_BYTES as u64 || end > part.end || pointer.layout != part.identity.layout {
            return None;
        }
        fetch_if_long(part.map, position..end);
        let frame_bytes = (end - position) as usize;
        let frame = self.room(frame_bytes);
        part.map.read(position, frame).ok()?;
        let header = FrameHeader::decode(frame, part.identity, position).ok()?;
        if header.footer || header.body_bytes != len {
            return None;
        }
        let body_at = frame_bytes - len as usize;
        check_pieces(header.stored_checksums(frame, pointer.layout), 0, &frame[body_at..]).ok()?;
        let start = self.used + body_at;
        self.used += frame_bytes;
        Some((EntryHead { pointer: *pointer, kind: header.kind, ends_batch: !header.more }, start))
    }

    #[cold]
    fn read_slowly(&mut self, n: usize, segment: &SegmentHandle, pointer: &Pointer) {
        match segment.read(*pointer) {
            Ok(entry) => {
                self.room(entry.body.len()).copy_from_slice(&entry.body);
                self.entries.push((entry.head(), self.used));
                self.used += entry.body.len();
            }
            Err(error) => {
                self.errors.insert(n, error);
                self.entries.push((EntryHead { pointer: *pointer, kind: 0, ends_batch: false }, FAILED));
            }
        }
    }
}

/// The mapped parts of the segments, each looked up once.
struct Parts<'a> {
    segments: &'a [SegmentHandle],
    known: Vec<Option<Option<MappedPart<'a>>>>,
}

impl<'a> Parts<'a> {
    /// The mapped part of the segment with this number, if the pointer belongs to that segment.
    fn of(&mut self, nth: usize, pointer: &Pointer) -> Option<&MappedPart<'a>> {
        let segment = &self.segments[nth].segment;
        let part = self.known[nth].get_or_insert_with(|| segment.mapped_part(PAGE_BYTES as u64));
        part.as_ref().filter(|_| segment.number == pointer.segment)
    }

    fn is_cached(&mut self, (nth, pointer): &(u32, Pointer)) -> bool {
        self.of(*nth as usize, pointer).is_none_or(|part| part.map.is_cached(pointer.position.into()))
    }

    /// Lets the disk begin to read these entries, and neighbours in one request.
    fn fetch(&mut self, wanted: &[(u32, Pointer)]) {
        let mut order = Vec::from_iter(0..wanted.len());
        order.sort_unstable_by_key(|&n| (wanted[n].0, wanted[n].1.position));
        let span = |n: usize| u64::from(wanted[n].1.position)..wanted[n].1.end();
        let are_near = |&one: &usize, &next: &usize| {
            wanted[one].0 == wanted[next].0 && span(next).start < span(one).end + PAGE_BYTES as u64
        };
        for near in order.chunk_by(are_near) {
            let (first, last) = (near[0], near[near.len() - 1]);
            let mut range = span(first).start..span(last).end;
            // Entries that follow each other exactly were written in order, so a long scan wants their neighbours next.
            let is_in_order =
                near.len() > 2 && near.is_sorted_by(|&one, &next| span(one).end == span(next).start);
            if is_in_order && wanted.len() >= LONG_SCAN_ENTRIES {
                let bytes = range.end - range.start;
                match first < last {
                    true => range.end = (range.end + bytes).next_multiple_of(AHEAD_BYTES),
                    false => range.start = range.start.saturating_sub(bytes) / AHEAD_BYTES * AHEAD_BYTES,
                }
            }
            if let Some(part) = self.of(wanted[first].0 as usize, &wanted[first].1) {
                part.fetch(range);
            }
        }
    }

    fn ask_for(&mut self, (nth, pointer): &(u32, Pointer)) {
        if let Some(part) = self.of(*nth as usize, pointer) {
            part.map.prefetch(pointer.position.into(), pointer.frame_bytes().min(PREFETCH_BYTES_MAX));
        }
    }
}
