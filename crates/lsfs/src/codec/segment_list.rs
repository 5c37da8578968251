//! The segment list: the final data of a segment set, which names its segments.

use super::{BLOCK_BYTES_DEFAULT, Fields, FrameIdentity, StreamId, crc32c};

/// Summary of a segment up to a position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Position after the last entry.
    pub end: u32,
    /// Position of the last entry; 0 if there is none.
    pub last: u32,
    /// Entries.
    pub entries: u32,
    /// Bytes of their bodies.
    pub body_bytes: u32,
    /// CRC-32C over the piece checksums of all entries, in order. Short bodies are included, although their frames
    /// store none.
    pub digest: u32,
}

impl Tally {
    /// The tally of a segment without entries. Its first frame begins after the page with the file header.
    pub fn of_empty() -> Tally {
        Tally { end: BLOCK_BYTES_DEFAULT as u32, ..Tally::default() }
    }

    /// The tally with one more entry at `position`, whose body has these piece checksums.
    pub fn with(
        self,
        segment: &FrameIdentity,
        position: u64,
        body_bytes: u32,
        checksums: impl Iterator<Item = u32>,
    ) -> Tally {
        let digest = checksums.fold(self.digest, |digest, checksum| crc32c(digest, &checksum.to_le_bytes()));
        Tally {
            end: segment.frame_end(position, body_bytes) as u32,
            last: position as u32,
            entries: self.entries + 1,
            body_bytes: self.body_bytes.wrapping_add(body_bytes),
            digest,
        }
    }
}

/// One segment as the list knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedSegment {
    /// The id in its file header. It is part of the checksum of each of its frames.
    pub segment_id: u64,
    /// Its number, which also names the file.
    pub number: u32,
    /// Number of the segment before it when it was made; 0 if it was the first.
    pub previous: u32,
    /// Summary of its entries. For the active segment: of those known durable.
    pub tally: Tally,
    /// Bytes of frames that their owner released. docs/durability.md says when this is exact.
    pub released_bytes: u32,
}

/// The state of a segment set that does not follow from its segment files.
///
/// `segments` is never empty. It is in the order of the numbers, and the last is the active one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentList {
    /// The set's identity.
    pub set_id: StreamId,
    /// Epoch of the list. Frames after the active segment's end with a lower epoch are leftovers.
    pub epoch: u32,
    /// Whether the set was closed. If so, the active segment ends exactly at its end, and released bytes are exact.
    pub closed: bool,
    /// Whether the set is a cache. If so, none of its entries is known to be durable.
    pub cache: bool,
    /// The number of the next segment. A set that was not closed may have used this number already.
    pub next_number: u32,
    /// The file of the active segment has at least this length. 0 if that is not known.
    pub active_bytes: u32,
    /// No frame of the active segment ends after this position, until a later list says so.
    pub frames_limit: u32,
    /// Segments in the order of their numbers; the last is active.
    pub segments: Vec<ListedSegment>,
}

/// Why bytes are not a segment list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentListFault {
    /// Not a segment list.
    #[error("not a segment list: magic {0:#010x}")]
    Magic(u32),
    /// From a newer program.
    #[error("segment list version {0}, this program reads version {VERSION}: use a newer lsfs")]
    Version(u32),
    /// The length does not fit the number of segments.
    #[error("segment list of {segments} segments has {found} bytes")]
    Length {
        /// In the list.
        segments: u32,
        /// Of the whole.
        found: usize,
    },
    /// A flag that this version does not know.
    #[error("segment list has the flags {0:#x}")]
    Flags(u32),
    /// The entries contradict each other.
    #[error("segment list names no segments, or segments out of order at number {0}")]
    Order(u32),
}

const MAGIC: u32 = u32::from_le_bytes(*b"LSEG");
const VERSION: u32 = 2;
const FIXED_BYTES: usize = 48;
/// Version 1 had neither the number of the next segment nor a limit of frames.
const FIXED_BYTES_V1: usize = 40;
const ENTRY_BYTES: usize = 40;
const FLAG_CLOSED: u32 = 1;
const FLAG_CACHE: u32 = 2;

impl SegmentList {
    /// The list's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let flags = (u32::from(self.closed) * FLAG_CLOSED) | (u32::from(self.cache) * FLAG_CACHE);
        let mut bytes = Vec::with_capacity(FIXED_BYTES + self.segments.len() * ENTRY_BYTES);
        bytes.extend(MAGIC.to_le_bytes());
        bytes.extend(VERSION.to_le_bytes());
        bytes.extend(self.set_id.0);
        bytes.extend(self.epoch.to_le_bytes());
        bytes.extend(flags.to_le_bytes());
        bytes.extend(self.active_bytes.to_le_bytes());
        bytes.extend((self.segments.len() as u32).to_le_bytes());
        bytes.extend(self.next_number.to_le_bytes());
        bytes.extend(self.frames_limit.to_le_bytes());
        for segment in &self.segments {
            let ListedSegment { segment_id, number, previous, tally, released_bytes } = segment;
            bytes.extend(segment_id.to_le_bytes());
            for word in [*number, tally.end, tally.last, tally.entries, tally.body_bytes, tally.digest] {
                bytes.extend(word.to_le_bytes());
            }
            bytes.extend(released_bytes.to_le_bytes());
            bytes.extend(previous.to_le_bytes());
        }
        bytes
    }

    /// Reads and checks a list. The final data's checksum has verified its bytes; this verifies what they say.
    pub fn decode(bytes: &[u8]) -> Result<SegmentList, SegmentListFault> {
        if bytes.len() < FIXED_BYTES_V1 {
            return Err(SegmentListFault::Length { segments: 0, found: bytes.len() });
        }
        let fields = Fields(bytes);
        if fields.u32(0) != MAGIC {
            return Err(SegmentListFault::Magic(fields.u32(0)));
        }
        let (fixed_bytes, is_v1) = match fields.u32(4) {
            1 => (FIXED_BYTES_V1, true),
            VERSION => (FIXED_BYTES, false),
            version => return Err(SegmentListFault::Version(version)),
        };
        let flags = fields.u32(28);
        if flags & !(FLAG_CLOSED | FLAG_CACHE) != 0 {
            return Err(SegmentListFault::Flags(flags));
        }
        let count = fields.u32(36);
        if bytes.len() as u64 != fixed_bytes as u64 + u64::from(count) * ENTRY_BYTES as u64 {
            return Err(SegmentListFault::Length { segments: count, found: bytes.len() });
        }
        let segments: Vec<ListedSegment> = bytes[fixed_bytes..]
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .map(|entry| {
                let entry = Fields(entry);
                let tally = Tally {
                    end: entry.u32(12),
                    last: entry.u32(16),
                    entries: entry.u32(20),
                    body_bytes: entry.u32(24),
                    digest: entry.u32(28),
                };
                let number = entry.u32(8);
                ListedSegment {
                    segment_id: entry.u64(0),
                    number,
                    previous: if is_v1 { number.saturating_sub(1) } else { entry.u32(36) },
                    tally,
                    released_bytes: entry.u32(32),
                }
            })
            .collect();
        let Some(active) = segments.last() else { return Err(SegmentListFault::Order(0)) };
        let (next_number, frames_limit) = match is_v1 {
            true => (active.number.saturating_add(1), u32::MAX),
            false => (fields.u32(40), fields.u32(44)),
        };
        if next_number <= active.number {
            return Err(SegmentListFault::Order(next_number));
        }
        if let Some(pair) = segments.windows(2).find(|pair| pair[0].number >= pair[1].number) {
            return Err(SegmentListFault::Order(pair[1].number));
        }
        Ok(SegmentList {
            set_id: StreamId(fields.array(8)),
            epoch: fields.u32(24),
            closed: flags & FLAG_CLOSED != 0,
            cache: flags & FLAG_CACHE != 0,
            next_number,
            active_bytes: fields.u32(32),
            frames_limit,
            segments,
        })
    }

    /// The active segment.
    pub fn active(&self) -> &ListedSegment {
        self.segments.last().expect("a segment list names at least one segment")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list() -> SegmentList {
        let segment = |number: u32| ListedSegment {
            segment_id: u64::from(number) << 40,
            number,
            previous: number - 1,
            tally: Tally { end: 9000, last: 8000, entries: 11, body_bytes: 4000, digest: 0xABCD },
            released_bytes: 500,
        };
        SegmentList {
            set_id: StreamId([7; 16]),
            epoch: 5,
            closed: true,
            cache: false,
            next_number: 7,
            active_bytes: 100_000,
            frames_limit: 90_000,
            segments: vec![segment(1), segment(4), segment(5)],
        }
    }

    #[test]
    fn round_trip() {
        assert_eq!(SegmentList::decode(&list().encode()), Ok(list()));
        let cache = SegmentList { closed: false, cache: true, ..list() };
        assert_eq!(SegmentList::decode(&cache.encode()), Ok(cache));
    }

    #[test]
    fn a_list_of_version_1_is_read() {
        let mut bytes = list().encode();
        bytes[4] = 1;
        bytes.drain(FIXED_BYTES_V1..FIXED_BYTES);
        let wanted = SegmentList { next_number: 6, frames_limit: u32::MAX, ..list() };
        assert_eq!(SegmentList::decode(&bytes), Ok(wanted));
    }

    #[test]
    fn contradictions_are_refused() {
        let bytes = list().encode();
        assert!(matches!(
            SegmentList::decode(&bytes[..bytes.len() - 1]),
            Err(SegmentListFault::Length { .. })
        ));
        assert_eq!(SegmentList::decode(&[0; 40]), Err(SegmentListFault::Magic(0)));
        let damaged = |at: usize, value: u8| {
            let mut damaged = bytes.clone();
            damaged[at] = value;
            SegmentList::decode(&damaged)
        };
        assert_eq!(damaged(4, 3), Err(SegmentListFault::Version(3)));
        assert_eq!(damaged(28, 9), Err(SegmentListFault::Flags(9)));
        assert!(matches!(damaged(39, 0xFF), Err(SegmentListFault::Length { .. })));
        let twice = SegmentList { segments: vec![list().segments[1]; 2], ..list() };
        assert_eq!(SegmentList::decode(&twice.encode()), Err(SegmentListFault::Order(4)));
        let none = SegmentList { segments: vec![], ..list() };
        assert_eq!(SegmentList::decode(&none.encode()), Err(SegmentListFault::Order(0)));
        let used = SegmentList { next_number: 5, ..list() };
        assert_eq!(SegmentList::decode(&used.encode()), Err(SegmentListFault::Order(5)));
    }
}
