//! The keys that the writer has appended last. They become a part without a read of the log.

use lsfs::codec::Pointer;

use super::Part;
use super::sorted::{Gathered, LastCommand};
use crate::command::is_remove;
use crate::log::LogPlace;

/// All commands of a stretch of the log, which begins and ends between batches. They may be dropped at any time.
#[derive(Debug, Default)]
pub(crate) struct Recent {
    pub(crate) from: LogPlace,
    to: LogPlace,
    commands: Gathered,
    /// The keys of the store at `from`.
    keys_before: u64,
}

impl Recent {
    /// Prepares for a batch at the end of the log. Drops the earlier ones if they take too much memory, or do not end there.
    pub(crate) fn begin_batch(&mut self, log_end: LogPlace, keys: u64, memory_max: usize) {
        if self.to != log_end || self.memory_bytes() > memory_max {
            *self = Recent { from: log_end, to: log_end, commands: Gathered::default(), keys_before: keys };
        }
    }

    pub(crate) fn push(&mut self, key: &[u8], kind: u8, pointer: Pointer) {
        self.commands.push(key, LastCommand { pointer, is_remove: is_remove(kind) });
        self.to = LogPlace::end_of(pointer);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.commands.memory_bytes()
    }

    /// Whether most commands have added a key to a store that now has so many.
    pub(crate) fn is_load(&self, keys: u64) -> bool {
        2 * keys.saturating_sub(self.keys_before) > self.commands.len() as u64
    }

    /// Whether there are commands, and none of them lies before this place.
    pub(crate) fn follows(&self, place: LogPlace) -> bool {
        place <= self.from && self.from < self.to
    }

    pub(crate) fn into_part(self) -> Part {
        Part::sorted(self.from..self.to, self.commands)
    }
}
