//! Keeps some of the disk free, so that a full one can still be emptied.
//!
//! Nothing is appended once little is left. If others fill the disk nevertheless, the node gives up a file that holds space:
//! with that it can start, and delete.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use lsfs::{Env, reserve};

/// With less free space than this, nothing is appended.
const FREE_MIN: u64 = 48 << 20;
/// And as much more for each partition: all of them may need a new segment at the same time.
const FREE_MIN_OF_PARTITION: u64 = 1 << 20;
/// What a partition takes when it is made.
const PARTITION_BYTES: u64 = 1 << 20;
/// The size of the file that holds space. With half as much left on the disk, it is given up.
const HELD_BYTES: u64 = 16 << 20;
/// Others use the disk, too, so it is asked again after this time. Until then, a full disk stops a log whose segment runs out.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// After a batch that did not fit, all are refused for this time.
const REFUSE_TIME: Duration = Duration::from_millis(500);

/// What can still be appended.
pub(crate) struct Room {
    env: Env,
    dir: PathBuf,
    /// Bytes until the disk is asked again.
    left: AtomicI64,
    /// The last batch did not fit.
    is_full: AtomicBool,
    /// When it was last asked, in milliseconds of the runtime's clock.
    asked_at: AtomicU64,
}

impl Room {
    pub(crate) fn new(env: Env, dir: PathBuf) -> Room {
        let room = Room {
            env,
            dir,
            left: AtomicI64::new(0),
            is_full: AtomicBool::new(false),
            asked_at: AtomicU64::new(0),
        };
        room.need();
        room
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        // A disk that does not say how full it is says so when it is written.
        self.env.disk.free_bytes(&self.dir).unwrap_or(u64::MAX)
    }

    /// Gives up the space that is held, if there is hardly any other. For what must be written now: given up before, others would
    /// take it.
    pub(crate) fn need(&self) {
        if self.free_bytes() < HELD_BYTES / 2 {
            reserve::give_up(&self.env, &self.dir);
        }
    }

    /// Bytes that a node with this many partitions can still take. Below 0 it is too full.
    fn left(&self, partitions: usize) -> i64 {
        let least = FREE_MIN + partitions as u64 * FREE_MIN_OF_PARTITION;
        i64::try_from(self.free_bytes()).unwrap_or(i64::MAX) - least as i64
    }

    /// Whether a node that has others should let them take what is written.
    pub(crate) fn is_nearly_full(&self, partitions: usize) -> bool {
        self.left(partitions) < FREE_MIN as i64
    }

    /// Holds some space, once there is enough.
    pub(crate) fn hold(&self, partitions: usize) {
        if self.left(partitions) > HELD_BYTES as i64 {
            reserve::keep(&self.env, &self.dir, HELD_BYTES);
        }
    }

    /// Whether there is room for more partitions beside those that there are.
    pub(crate) fn has_partitions(&self, more: usize, partitions: usize) -> bool {
        self.left(partitions + more) >= (more as u64 * PARTITION_BYTES) as i64
    }

    /// Whether there is room for this many bytes.
    pub(crate) fn take(&self, bytes: usize, partitions: impl FnOnce() -> usize) -> bool {
        let now = self.env.runtime.now().as_millis() as u64;
        let age = Duration::from_millis(now.saturating_sub(self.asked_at.load(Ordering::Relaxed)));
        if age < REFUSE_TIME && self.is_full.load(Ordering::Relaxed) {
            // A smaller batch would overtake the one before it, and its producer would be told of a gap.
            return false;
        }
        if age < ASK_AGAIN_AFTER && self.left.fetch_sub(bytes as i64, Ordering::Relaxed) >= bytes as i64 {
            return true;
        }
        let left = self.left(partitions()) - bytes as i64;
        // Segments are prepared ahead, so half of it may be taken already.
        self.left.store(left / 2, Ordering::Relaxed);
        self.is_full.store(left < 0, Ordering::Relaxed);
        self.asked_at.store(now, Ordering::Relaxed);
        left >= 0
    }
}
