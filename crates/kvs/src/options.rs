//! Settings of a store.

use lsfs::codec::{Compression, FrameLayout};
use lsfs::{Durability, Env};

/// Settings of a [`KvStore`](crate::KvStore). The defaults suit most programs.
#[derive(Clone, Debug)]
pub struct Options {
    /// The durability of writes. A handle can have another one
    /// ([`KvStore::with_durability`](crate::KvStore::with_durability)).
    pub durability: Durability,
    /// How values are compressed when they are written. Each value records its own compression, so this may change with
    /// every open.
    pub compression: Compression,
    /// Memory for pages of the index, in bytes. With 12 bytes for each key, all of it stays in memory. The least is 64
    /// KiB. While a checkpoint is written, its pages take memory besides.
    pub index_bytes: usize,
    /// Compaction begins when the stale bytes exceed this percentage of the live bytes plus a 64th of `segment_bytes`.
    /// Files beside the log lower that limit a little. A close compacts to a ninth of it, but writes at most an eighth
    /// of what was written since the open, and a little more. A lower percentage costs more writing
    /// (docs/design/0013-kvs.md).
    pub stale_percent: u32,
    /// Segments of the log grow up to this size in bytes, from 32 KiB to 64 MiB. Most limits of maintenance are in
    /// proportion to it.
    pub segment_bytes: u64,
    /// Whether a missing store is created.
    pub create: bool,
    /// Whether a background task writes checkpoints and compacts. Without it, this is done by
    /// [`KvStore::checkpoint`](crate::KvStore::checkpoint), [`KvStore::compact`](crate::KvStore::compact) and, if much
    /// was written or is stale, by the close.
    pub background: bool,
    /// When keys are sorted for scans and snapshots.
    pub sorting: Sorting,
    /// Make a damaged log writable again, rebuild the index from it, and leave out damaged frames. They are named in
    /// [`OpenReport`](crate::OpenReport).
    pub repair: bool,
    /// Disk and threads.
    pub env: Env,
}

/// When a store writes sorted runs of its keys. A scan first reads and sorts the part of the log that has none.
///
/// A run takes the bytes of each key, less what it shares with its neighbour, and about 9 more. After the first scan or
/// snapshot, a store goes on as with [`Sorting::Always`] until it is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sorting {
    /// Not before somebody scans. A store that is never scanned spends no time and no space on order.
    OnDemand,
    /// The default: when nothing was written for a second, at the close, while most sets add new keys, and while the
    /// log is larger than half of the memory.
    #[default]
    AtRest,
    /// Also while keys are overwritten or removed, in the background.
    Always,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            durability: Durability::Sync,
            compression: Compression::None,
            index_bytes: 256 << 20,
            stale_percent: 68,
            segment_bytes: SEGMENT_BYTES_MAX,
            create: true,
            background: true,
            sorting: Sorting::default(),
            repair: false,
            env: Env::default(),
        }
    }
}

/// The layout of frames in the log. Values are always copied out, so the gap before large bodies that the aligned
/// layout has would be of no use.
pub(crate) const FRAME_LAYOUT: FrameLayout = FrameLayout::Packed;

/// The largest segment, and the largest batch with its frames. A batch may make a segment twice as long, and addresses
/// have 27 bits for the position.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 64 << 20;

impl Options {
    /// The unit of maintenance: 1 MiB with segments of the usual size.
    pub(crate) fn unit_bytes(&self) -> u64 {
        self.segment_bytes / 64
    }
}
