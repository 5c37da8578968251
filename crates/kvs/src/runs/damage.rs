//! Damage of the log that a reader meets when it sorts the commands.

use std::fmt::Debug;

use lsfs::SkippedDamage;
use lsfs::codec::Pointer;

use super::gather::Skipped;
use crate::error::{Error, Result};
use crate::log::{LogPlace, unverified_key};

/// The index of a reader, which knows the last command of a key also where the log is damaged.
pub(crate) trait LookUp: Send + Sync + Debug {
    /// The index or a hint has all commands before this place.
    fn indexed_end(&self) -> LogPlace;
    /// Whether a look-up has met damage after that place.
    fn has_unindexed_damage(&self) -> bool;
    /// Fails if the last command of a key is damaged, or may be.
    fn check_last(&self, key: &[u8]) -> Result<()>;
}

/// Damage of the log that a reader has met while it sorted the commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogDamage {
    /// Whether there is any. A damaged command whose key is known is in the order of keys, as if it were whole.
    pub(crate) is_there: bool,
    /// The damage where the keys are not known.
    pub(crate) of_unknown_keys: Vec<Error>,
    /// The place after the last damage of this kind. An older command may not be the last one of its key.
    pub(crate) unknown_end: LogPlace,
}

impl LogDamage {
    /// The checksums confirm the first `intact_bytes` of the skipped command.
    pub(super) fn add(
        &mut self,
        index: &dyn LookUp,
        skipped: &SkippedDamage,
        intact_bytes: usize,
        error: Error,
    ) -> Skipped {
        self.is_there = true;
        let end = LogPlace::new(skipped.segment, skipped.positions.end as u32);
        // If the index has the command, a look-up of its key meets the damage. One that does not was for a wrong key, or
        // the key has a later command. But later damage that no hint covers fails the look-up of any key.
        let is_right = |(key, pointer): &(&[u8], Pointer)| {
            let is_indexed = LogPlace::of(*pointer) < index.indexed_end();
            (!is_indexed || index.check_last(key).is_err())
                && (is_indexed && !index.has_unindexed_damage() || is_intact(key, skipped, intact_bytes))
        };
        let command = unverified_key(skipped).filter(is_right).map(|(key, pointer)| (key.to_vec(), pointer));
        if command.is_none() {
            self.of_unknown_keys.push(error);
            self.unknown_end = end;
        }
        Skipped { end, command }
    }
}

/// Whether the damage lies behind the key, which is a part of the skipped body: by its checksums, or since the disk says where it is.
fn is_intact(key: &[u8], skipped: &SkippedDamage, intact_bytes: usize) -> bool {
    skipped.unverified.as_ref().is_some_and(|(_, body)| {
        key.as_ptr_range().end <= body[..intact_bytes].as_ptr_range().end || !body.is_readable_to(body.len())
    })
}
