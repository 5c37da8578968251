//! Settings of a segment set.

use std::fmt;
use std::sync::Arc;

use crate::codec::{FRAME_BODY_BYTES_MAX, FrameLayout};
use crate::error::{Error, Result};
use crate::write_path::space::{INITIAL_SEGMENT_BYTES, READY_PART, SpaceOptions, SpacePolicy};

/// What a set guarantees. Fixed at its creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetKind {
    /// Entries that were synced survive a power failure.
    #[default]
    Durable,
    /// Entries are never synced. After a crash any of them may be gone, but none is ever wrong. Reading bytes that do
    /// not verify returns [`Error::Gone`], not an error about corruption.
    Cache,
}

/// When an append returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// When the entry is durable. In a [`SetKind::Cache`] this is the same as `Buffer`.
    #[default]
    Sync,
    /// At once, while the entry may only be in the memory of this process. It is written to the system after 100 ms or
    /// 256 KiB, and becomes durable with the next synced append, `sync`, seal or close.
    Buffer,
}

/// Returns the owner's bytes for the footer of the segment with this number.
///
/// Called after the segment's last entry was appended, while other appends wait. It must not append to the set.
pub type FooterHook = Arc<dyn Fn(u32) -> Vec<u8> + Send + Sync>;

/// Settings of a segment set. Those marked *fixed* cannot be changed after its creation.
#[derive(Clone)]
pub struct SetOptions {
    /// What the set guarantees. Fixed.
    pub kind: SetKind,
    /// Largest body of an entry in bytes, from 4096 to 1 GiB. It also limits the owner's bytes in a footer. Fixed per
    /// segment.
    pub body_limit_bytes: u32,
    /// The layout of frames. `Packed` saves 11 bytes for each entry below 1 KiB, and up to 4095 for each from 64 KiB
    /// on. But reading the start of an entry below 1 KiB then reads all of it. Programs before format version 2 refuse
    /// such segments. Fixed per segment.
    pub frame_layout: FrameLayout,
    /// Largest size of a segment, up to 2 GiB. Segments grow with the live bytes.
    pub segment_bytes: u64,
    /// Most bytes in one write, unless a single batch is larger. Fixed per segment.
    pub in_flight_bytes: usize,
    /// Size of the first segment, from 32 KiB on. It is not larger than `segment_bytes`.
    pub first_segment_bytes: u64,
    /// How space is prepared for new entries.
    pub space: SpacePolicy,
    /// One part in this many of the used bytes, plus 1 MiB, limits the size of a new segment and of the prepared space.
    /// 4 means a quarter. An owner that compacts frees space by whole segments, so with a greater value less space is
    /// wasted. The limit is raised, up to an eighth, so that a segment takes 32,768 entries.
    pub ready_part: u64,
    /// Whether spare segments are prepared in the background. Turn it off in a program that writes a little and exits.
    pub spares: bool,
    /// Whether a missing set is created.
    pub create: bool,
    /// The owner's part of footers, if any.
    pub footer: Option<FooterHook>,
}

impl Default for SetOptions {
    fn default() -> Self {
        SetOptions {
            kind: SetKind::default(),
            body_limit_bytes: 256 << 20,
            frame_layout: FrameLayout::default(),
            segment_bytes: 64 << 20,
            in_flight_bytes: 2 << 20,
            first_segment_bytes: INITIAL_SEGMENT_BYTES,
            space: SpacePolicy::default(),
            ready_part: READY_PART,
            spares: true,
            create: true,
            footer: None,
        }
    }
}

impl fmt::Debug for SetOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SetOptions")
            .field("kind", &self.kind)
            .field("body_limit_bytes", &self.body_limit_bytes)
            .field("frame_layout", &self.frame_layout)
            .field("segment_bytes", &self.segment_bytes)
            .field("in_flight_bytes", &self.in_flight_bytes)
            .field("first_segment_bytes", &self.first_segment_bytes)
            .field("space", &self.space)
            .field("ready_part", &self.ready_part)
            .field("spares", &self.spares)
            .field("create", &self.create)
            .field("footer", &self.footer.is_some())
            .finish()
    }
}

/// The unit of I/O and of the file header's block.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The smallest segment: a page for the header, and a few more.
const SEGMENT_BYTES_MIN: u64 = 8 * PAGE_BYTES as u64;
/// The largest segment and the largest batch. Positions still fit 32 bits with a footer after it.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 2 << 30;
/// The list is saved again after this many writes of the largest usual size, and at the latest after 8 MiB.
const LIST_REFRESH_WRITES: u64 = 4;
const LIST_REFRESH_BYTES_MAX: u64 = 8 << 20;

impl SetOptions {
    /// The settings for spare segments.
    pub(crate) fn space(&self) -> SpaceOptions {
        let SetOptions { segment_bytes, space: policy, ready_part, .. } = *self;
        SpaceOptions { block_bytes: PAGE_BYTES, segment_bytes, policy, ready_part }
    }

    /// Appended bytes after which the list is saved again.
    pub(crate) fn list_refresh_bytes(&self) -> u64 {
        (LIST_REFRESH_WRITES * self.in_flight_bytes as u64).min(LIST_REFRESH_BYTES_MAX)
    }

    /// The limit of frames in a list that is saved when frames end at `end`. The next list is due when half of it is
    /// used, so that nobody must wait for that list.
    pub(crate) fn frames_limit(&self, end: u64) -> u64 {
        (end + 2 * self.list_refresh_bytes()).min(u32::MAX.into())
    }

    pub(crate) fn check(&self) -> Result<()> {
        let within = |option, value: u64, least: u64, most: u64| {
            if (least..=most).contains(&value) {
                return Ok(());
            }
            let expected = format!("from {least} to {most} bytes");
            Err(Error::InvalidOption { option, value: value.to_string(), expected })
        };
        let page = PAGE_BYTES as u64;
        within("body_limit_bytes", self.body_limit_bytes.into(), page, FRAME_BODY_BYTES_MAX.into())?;
        within("segment_bytes", self.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        within("first_segment_bytes", self.first_segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        within("in_flight_bytes", self.in_flight_bytes as u64, 2 * page, 1 << 30)?;
        if self.ready_part == 0 {
            return Err(Error::InvalidOption {
                option: "ready_part",
                value: self.ready_part.to_string(),
                expected: "at least 1".to_string(),
            });
        }
        Ok(())
    }
}
