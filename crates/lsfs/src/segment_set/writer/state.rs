//! The methods of the state that the lock of the write path protects.

use std::sync::Arc;

use crate::codec::{Footer, FrameHeader, Pointer, Tally, piece_checksums};
use crate::error::{Error, Result};
use crate::segment_set::image::{Image, OpenBuffer};
use crate::segment_set::options::PAGE_BYTES;
use crate::segment_set::segment::Segment;
use crate::segment_set::writer::new_entry::{NewEntry, end_of};
use crate::segment_set::writer::new_segment::{NextSegment, Numbers};
use crate::segment_set::writer::{BUFFERED_BYTES_MAX, FOOTER_RESERVE_BYTES, Sealing, WriteState};
use crate::write_path::group_commit::{GroupState, Sequence, Turns, parity};
use lsfs_io::mutant::{self, Mutant};

impl WriteState {
    /// The state at the end of a recovered segment.
    pub(super) fn on(active: &Arc<Segment>, tally: Tally, epoch: u32) -> Result<WriteState> {
        let open = active.open()?;
        let capacity_bytes =
            open.file.len().map_err(|error| Error::io("read the length of", active.path(), error))?;
        let end = u64::from(tally.end);
        let page = end / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        // The last page is rewritten with the next frames, so its bytes must be in the buffer.
        let buffer = match page < end {
            true => {
                let bytes = active.read_window(page..end)?;
                match active.check_readable(&bytes, page) {
                    // A cache may lose its entries.
                    Ok(()) | Err(Error::Gone { .. }) => OpenBuffer::new(end, &bytes),
                    Err(error) => return Err(error),
                }
            }
            false => OpenBuffer::new(end, &[]),
        };
        let open = active.use_page_cache()?;
        active.set_mappable_end(end);
        let frame_epoch = u16::try_from(epoch.saturating_sub(open.header.epoch)).unwrap_or(u16::MAX);
        Ok(WriteState {
            active: Arc::clone(active),
            file: Arc::clone(&open.file),
            identity: open.identity,
            frame_epoch,
            capacity_bytes,
            may_have_lost: false,
            frames_limit: 0,
            next_number: active.number + 1,
            next: None,
            sealing: None,
            sealed_bytes: 0,
            buffer,
            appended: tally,
            written: tally,
            durable: tally,
            counted: (0, 0),
            turns: Turns::default(),
            buffered_since: None,
            committer_pauses: false,
            last_image: None,
            average_write_bytes: 0,
            failure: None,
            closed: false,
        })
    }

    /// Makes `next` the active segment. The buffer must be empty.
    pub(super) fn begin(&mut self, next: NextSegment, epoch: u32) {
        let NextSegment { segment, open, capacity_bytes, .. } = next;
        self.sealed_bytes += u64::from(self.appended.end);
        self.active = segment;
        self.file = Arc::clone(&open.file);
        self.identity = open.identity;
        self.frame_epoch = u16::try_from(epoch.saturating_sub(open.header.epoch)).unwrap_or(u16::MAX);
        self.capacity_bytes = capacity_bytes;
        self.may_have_lost = false;
        self.next_number = self.active.number + 1;
        self.buffer.go_to(PAGE_BYTES as u64);
        let tally = Tally::of_empty();
        (self.appended, self.written, self.durable) = (tally, tally, tally);
    }

    /// Puts a footer at the end of the active segment, leaves its last frames to the next flush, and makes `next` the
    /// active segment.
    pub(super) fn leave_for(&mut self, next: NextSegment, epoch: u32) {
        let (segment, file, tally) = (Arc::clone(&self.active), Arc::clone(&self.file), self.appended);
        let released_bytes = segment.entry(tally).released_bytes;
        self.put_footer(&Footer { number: segment.number, tally, released_bytes }.encode());
        let (durable, has_unsynced) = (self.durable, self.durable != self.written);
        let image = self.take_buffer();
        let batch = self.turns.filling - 1;
        self.sealing = Some(Sealing { segment, file, tally, durable, has_unsynced, image, batch });
        self.begin(next, epoch);
    }

    /// Whom to wake, by parity, when this batch is done; `and_earlier` if batches before it became durable with it.
    pub(super) fn take_sleepers(&mut self, batch: Sequence, and_earlier: bool) -> [bool; 2] {
        [0, 1].map(|word| (and_earlier || word == parity(batch)) && self.turns.take_sleepers(word))
    }

    pub(super) fn put_footer(&mut self, body: &[u8]) {
        let header = FrameHeader {
            more: false,
            sync_marker: false,
            footer: true,
            kind: 0,
            epoch: self.frame_epoch,
            body_bytes: body.len() as u32,
        };
        let identity = self.identity;
        self.buffer.put(&identity, &header, piece_checksums(body), &[body]);
        debug_assert!(self.buffer.end() <= self.frames_limit, "an open would not look that far");
    }

    /// The segment that the list has as the active one, and what is durable in it.
    pub(super) fn listed_as_active(&self) -> (&Segment, Tally) {
        match &self.sealing {
            Some(sealing) => (&sealing.segment, sealing.durable),
            None => (&self.active, self.durable),
        }
    }

    /// Whether the segment is active, or not sealed yet.
    pub(super) fn is_open(&self, number: u32) -> bool {
        self.active.number == number
            || self.sealing.as_ref().is_some_and(|sealing| sealing.segment.number == number)
    }

    /// What was appended to a segment that is not sealed.
    pub(super) fn appended_in(&self, segment: &Segment) -> Tally {
        match &self.sealing {
            Some(sealing) if sealing.segment.number == segment.number => sealing.tally,
            _ if self.active.number == segment.number => self.appended,
            // It was made in advance and is not in use yet.
            _ => Tally::of_empty(),
        }
    }

    /// What is durable in a segment that is not sealed.
    pub(super) fn durable_in(&self, segment: &Segment) -> Tally {
        match self.listed_as_active() {
            (listed, durable) if listed.number == segment.number => durable,
            _ if self.active.number == segment.number => self.durable,
            _ => Tally::of_empty(),
        }
    }

    /// Where these entries would end.
    pub(super) fn end_with(&self, entries: &[NewEntry<'_>]) -> u64 {
        end_of(self.buffer.end(), entries, self.identity.layout)
    }

    /// Whether these entries cannot go into the active segment, with a footer after them.
    pub(super) fn must_seal(&self, entries: &[NewEntry<'_>]) -> bool {
        self.may_have_lost || !self.has_room_for(entries)
    }

    /// Whether these entries and a footer after them fit the active segment.
    pub(super) fn has_room_for(&self, entries: &[NewEntry<'_>]) -> bool {
        self.end_with(entries) + FOOTER_RESERVE_BYTES <= self.capacity_bytes && self.admits(entries)
    }

    /// Whether the active segment takes bodies of these sizes. Its limit was set when it was made, perhaps by another
    /// process with other options.
    pub(super) fn admits(&self, entries: &[NewEntry<'_>]) -> bool {
        entries.iter().all(|entry| entry.body_bytes() <= self.identity.body_limit_bytes)
    }

    /// Whether the list must be saved before these entries and a footer after them may be written. A list that does not
    /// name the segment yet will allow what is appended until then.
    pub(super) fn passes_frames_limit(&self, entries: &[NewEntry<'_>]) -> bool {
        self.sealing.is_none() && self.end_with(entries) + FOOTER_RESERVE_BYTES > self.frames_limit
    }

    pub(super) fn numbers_of_next(&self) -> Numbers {
        Numbers { number: self.next_number, previous: self.active.number }
    }

    pub(super) fn put(&mut self, entry: &NewEntry<'_>, more: bool) -> Pointer {
        let position = self.buffer.end();
        let body_bytes = entry.body_bytes();
        let header = FrameHeader {
            more,
            sync_marker: false,
            footer: false,
            kind: entry.kind,
            epoch: self.frame_epoch,
            body_bytes,
        };
        self.buffer.put(&self.identity, &header, entry.checksums(), &entry.body);
        self.appended = self.appended.with(&self.identity, position, body_bytes, entry.checksums());
        self.counted.0 += 1;
        self.counted.1 += u64::from(body_bytes);
        Pointer::new(self.active.number, position as u32, body_bytes, self.identity.layout)
    }

    /// Takes the open buffer to be written. Its first frame is a sync marker if everything before it is durable.
    pub(super) fn take_buffer(&mut self) -> Arc<Image> {
        self.turns.next_batch();
        self.buffered_since = None;
        let is_sync_marker = self.durable == self.written || mutant::is(Mutant::SyncMarkerTooEarly);
        // Buffers are written one at a time, so the last one is in the file.
        let spare = self.last_image.take().and_then(Arc::into_inner).and_then(Image::into_spare);
        let (identity, segment) = (self.identity, self.active.number);
        let image = Arc::new(self.buffer.take(&identity, segment, is_sync_marker, spare));
        self.last_image = Some(Arc::clone(&image));
        image
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.sealed_bytes + u64::from(self.appended.end)
    }

    pub(super) fn unused_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.buffer.end())
    }

    /// Used bytes, unused bytes of the active segment, and average bytes of a write.
    pub(super) fn space_facts(&self) -> (u64, u64, u64) {
        (self.used_bytes(), self.unused_bytes(), self.average_write_bytes)
    }

    /// Whether so much of the active segment is used that the next one will soon be needed.
    pub(super) fn needs_next_soon(&self) -> bool {
        self.unused_bytes() < self.capacity_bytes / 2 && self.sealed_bytes > 0 && self.failure.is_none()
    }
}

impl GroupState for WriteState {
    fn turns(&self) -> &Turns {
        &self.turns
    }

    fn turns_mut(&mut self) -> &mut Turns {
        &mut self.turns
    }

    fn pending_bytes(&self) -> usize {
        self.buffer.pending_bytes()
    }

    fn has_undurable(&self) -> bool {
        self.buffer.pending_bytes() > 0 || self.durable != self.written || self.sealing.is_some()
    }

    fn stopped_by(&self) -> Option<&Error> {
        self.failure.as_ref().map(|failure| &failure.cause)
    }

    fn is_closed(&self) -> bool {
        self.closed
    }

    /// If nobody waits, the committer need not be woken early: it writes buffered entries in time.
    fn is_worth_waking(&self) -> bool {
        let is_urgent = self.turns.filling_waiters > 0
            || self.buffer.pending_bytes() >= BUFFERED_BYTES_MAX
            || self.sealing.is_some();
        is_urgent || !self.committer_pauses
    }
}
