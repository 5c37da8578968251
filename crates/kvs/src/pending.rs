//! Pending commands: in the log and not in the index yet. Some were found by the open, the others were appended since.
//! Look-ups search them before the index. [`apply`](crate::apply) puts them into the index.

use std::ops::Range;

use lsfs::Entry;
use lsfs::codec::Pointer;

use crate::error::Result;
use crate::hint::{HashedPlace, HintTable};
use crate::index::KeyHasher;
use crate::log::{LogPlace, command_of};
use crate::segments::{Candidate, Hit, SegmentSlots};

/// An appended command.
#[derive(Clone, Copy, Debug)]
struct Appended {
    hash: u64,
    place: LogPlace,
}

/// The places of the pending commands, for look-ups.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    /// Commands that the open found, or that were deferred: one table for each stretch of the log, oldest first.
    opened: Vec<HintTable>,
    /// Commands appended since, in the order of the log. [`ApplyQueue`] has the same ones.
    appended: Vec<Appended>,
    /// A Bloom filter of the hashes in `appended`.
    appended_bits: [u64; APPENDED_BITS_WORDS],
}

/// 1024 bits for some dozens of commands: few look-ups of other keys find their bit set.
const APPENDED_BITS_WORDS: usize = 16;

/// With so many tables, no more commands are deferred. Each look-up searches all tables.
const TABLES_MAX: usize = 256;

/// The word and the bit of a hash.
fn bit_of(hash: u64) -> (usize, u64) {
    // The index uses the upper bits, so they tell less here.
    let bit = hash as usize % (APPENDED_BITS_WORDS * 64);
    (bit / 64, 1 << (bit % 64))
}

impl Pending {
    /// Whether a command with this hash may be pending. If not, the index alone decides.
    #[inline]
    pub(crate) fn may_have(&self, hash: u64) -> bool {
        let (word, bit) = bit_of(hash);
        self.appended_bits[word] & bit != 0 || self.has_opened()
    }

    /// Whether commands that the open found are still pending.
    pub(crate) fn has_opened(&self) -> bool {
        !self.opened.is_empty()
    }

    /// Adds an appended command. Those that the open found for its hash were applied before.
    pub(crate) fn push_appended(&mut self, hash: u64, place: LogPlace) {
        self.appended.push(Appended { hash, place });
        let (word, bit) = bit_of(hash);
        self.appended_bits[word] |= bit;
    }

    /// The segment of the last appended command.
    pub(crate) fn last_appended_segment(&self) -> Option<u32> {
        Some(self.appended.last()?.place.segment)
    }

    /// Removes the oldest appended commands, which are in the index now.
    pub(crate) fn applied_appended(&mut self, count: usize) {
        self.appended.drain(..count);
        self.appended_bits = Default::default();
        for command in &self.appended {
            let (word, bit) = bit_of(command.hash);
            self.appended_bits[word] |= bit;
        }
    }

    /// Adds the commands of the next stretch of the log, found by the open.
    pub(crate) fn push_opened(&mut self, table: HintTable) {
        if !table.is_empty() {
            self.opened.push(table);
        }
    }

    /// Treats the appended commands as if an open had found them. Returns `false` if there is no room for that.
    pub(crate) fn defer_appended(&mut self) -> bool {
        if self.opened.len() >= TABLES_MAX {
            return false;
        }
        let places: Vec<HashedPlace> =
            self.appended.iter().map(|command| HashedPlace::new(command.hash, command.place)).collect();
        self.push_opened(HintTable::new(&places));
        self.applied_appended(places.len());
        true
    }

    /// The places of commands that may have this hash, newest first.
    pub(crate) fn candidates(&self, hash: u64, slots: &SegmentSlots) -> impl Iterator<Item = Candidate> {
        let appended = self.appended.iter().rev().filter(move |command| command.hash == hash);
        let opened = self.opened.iter().rev().flat_map(move |table| table.places(hash).rev());
        let places = appended.map(|command| command.place).chain(opened.map(|command| command.place));
        places.filter_map(|place| {
            Some(Candidate { address: slots.known_address(place)?, place, is_pending: true })
        })
    }

    /// The oldest command of the open that may have this hash.
    pub(crate) fn oldest(&self, hash: u64) -> Option<HashedPlace> {
        self.opened.iter().find_map(|table| table.places(hash).next())
    }

    /// The hash of any command that the open found.
    pub(crate) fn any_hash(&self) -> Option<u64> {
        self.opened.first()?.any_hash()
    }

    /// Removes a command of the open, the oldest with its hash, which is in the index now.
    pub(crate) fn applied(&mut self, hash: u64, oldest: HashedPlace) {
        if let Some(at) = self.opened.iter().position(|table| table.places(hash).next() == Some(oldest)) {
            self.opened[at].applied(oldest);
            if self.opened[at].is_empty() {
                self.opened.remove(at);
            }
        }
    }
}

/// Commands that are applied together. More would not make their memory reads overlap more, and each look-up walks over
/// them.
const QUEUED_MAX: usize = 32;
/// The queue is also applied when its keys have this many bytes.
const QUEUED_KEY_BYTES_MAX: usize = 64 << 10;

/// Fewer are enough while other writers would wait for them.
const CONTENDED_GROUP: usize = 12;
/// In a cold store, so many commands wait for the disk to read what they replace.
const IN_FLIGHT: usize = 128;
/// Commands that are applied together in a cold store, where each costs a page fault.
const COLD_GROUP: usize = 4;
/// Reads from memory after which a store is no longer cold.
const COLD_READS: u32 = 256;

/// Commands to be applied, in the order of the log.
#[derive(Debug, Default)]
pub(crate) struct ApplyQueue {
    pub(crate) commands: Vec<QueuedCommand>,
    pub(crate) keys: Vec<u8>,
    /// The store counts as cold until so many more reads have found their frames in memory.
    cold_reads: u32,
}

/// A command to be applied.
#[derive(Debug)]
pub(crate) struct QueuedCommand {
    pub(crate) hash: u64,
    pub(crate) kind: u8,
    pub(crate) pointer: Pointer,
    pub(crate) replaces: Replaces<Range<usize>>,
}

/// What a command replaces.
#[derive(Clone, Debug)]
pub(crate) enum Replaces<Key> {
    /// This command, or none. It was looked up after all earlier commands were pending or applied, so it is still right
    /// when this one is applied.
    Known(Option<Hit>),
    /// The last command for this key, which is looked up when this one is applied.
    LastOf(Key),
}

impl ApplyQueue {
    /// Whether there are enough commands to apply them together.
    pub(crate) fn is_full(&self) -> bool {
        self.commands.len() >= QUEUED_MAX || self.keys.len() >= QUEUED_KEY_BYTES_MAX
    }

    /// How many of the newest commands need not be applied before the next one is added.
    pub(crate) fn may_wait(&self, is_contended: bool) -> usize {
        match self.is_cold() && self.keys.len() < QUEUED_KEY_BYTES_MAX {
            true if self.commands.len() >= IN_FLIGHT + COLD_GROUP => IN_FLIGHT,
            false if self.is_full() || (is_contended && self.commands.len() >= CONTENDED_GROUP) => 0,
            _ => self.commands.len(),
        }
    }

    /// Whether replaced frames had to come from the disk lately.
    pub(crate) fn is_cold(&self) -> bool {
        self.cold_reads > 0
    }

    pub(crate) fn count_read(&mut self, was_cached: bool) {
        self.cold_reads = if was_cached { self.cold_reads.saturating_sub(1) } else { COLD_READS };
    }

    pub(crate) fn push(&mut self, hash: u64, kind: u8, pointer: Pointer, replaces: Replaces<&[u8]>) {
        let replaces = match replaces {
            Replaces::Known(hit) => Replaces::Known(hit),
            Replaces::LastOf(key) => {
                self.keys.extend_from_slice(key);
                Replaces::LastOf(self.keys.len() - key.len()..self.keys.len())
            }
        };
        self.commands.push(QueuedCommand { hash, kind, pointer, replaces });
    }

    /// The oldest commands that can be looked up together, because none of them replaces another.
    pub(crate) fn independent(&self, among: Range<usize>) -> &[QueuedCommand] {
        let first = &self.commands[among.start..among.end.min(among.start + QUEUED_MAX)];
        let is_repeated = |at: &usize| first[..*at].iter().any(|command| command.hash == first[*at].hash);
        let end = (1..first.len()).find(is_repeated).unwrap_or(first.len());
        &first[..end]
    }

    /// Adds a command read from the log. Returns the hash of its key.
    pub(crate) fn push_entry(&mut self, hasher: KeyHasher, entry: &Entry) -> Result<u64> {
        let key = command_of(entry)?.key;
        let hash = hasher.hash(key);
        self.push(hash, entry.kind, entry.pointer, Replaces::LastOf(key));
        Ok(hash)
    }

    /// Where the keys begin that are still needed.
    fn first_key_at(&self) -> usize {
        let first = self.commands.iter().find_map(|command| match &command.replaces {
            Replaces::LastOf(key) => Some(key.start),
            Replaces::Known(_) => None,
        });
        first.unwrap_or(self.keys.len())
    }

    /// Removes the oldest commands, which are applied now.
    pub(crate) fn remove_oldest(&mut self, count: usize) {
        self.commands.drain(..count);
        let unused = self.first_key_at();
        if 2 * unused >= self.keys.len() {
            self.keys.drain(..unused);
            for command in &mut self.commands {
                if let Replaces::LastOf(key) = &mut command.replaces {
                    *key = key.start - unused..key.end - unused;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(commands: impl IntoIterator<Item = (u64, u32, u32)>) -> HintTable {
        let place =
            |(hash, segment, position)| HashedPlace::new(hash << 40, LogPlace::new(segment, position));
        HintTable::new(&commands.into_iter().map(place).collect::<Vec<_>>())
    }

    #[test]
    #[ignore = "slow"]
    fn a_key_that_was_set_very_often_is_applied_in_time() {
        const SETS: u32 = 200_000;
        let mut slots = SegmentSlots::default();
        assert!(slots.address(LogPlace::new(1, 0)).is_some());
        let mut pending = Pending::default();
        pending.push_opened(part((0..SETS).map(|n| (7, 1, n))));
        // If each step walked over all of them, this would take minutes.
        for n in 0..SETS {
            assert_eq!(pending.candidates(7 << 40, &slots).next().unwrap().place.position, SETS - 1);
            let oldest = pending.oldest(7 << 40).unwrap();
            assert_eq!(oldest.place.position, n);
            pending.applied(7 << 40, oldest);
        }
        assert!(!pending.has_opened() && !pending.may_have(7));
    }

    #[test]
    fn commands_of_a_hash_are_found_newest_first_and_leave_oldest_first() {
        let mut slots = SegmentSlots::default();
        (1..=3).for_each(|segment| assert!(slots.address(LogPlace::new(segment, 0)).is_some()));
        let mut pending = Pending::default();
        pending.push_opened(part([(7, 1, 100), (9, 1, 200), (7, 2, 50)]));
        pending.push_opened(part([(3, 2, 90), (7, 3, 10)]));
        let places = |pending: &Pending, hash: u64| -> Vec<(u32, u32)> {
            let candidates = pending.candidates(hash << 40, &slots);
            candidates.map(|candidate| (candidate.place.segment, candidate.place.position)).collect()
        };
        assert_eq!(places(&pending, 7), [(3, 10), (2, 50), (1, 100)]);
        assert_eq!(places(&pending, 8), []);
        let mut left = 5;
        for (hash, expected) in [(7, 100), (7, 50), (9, 200), (7, 10), (3, 90)] {
            let oldest = pending.oldest(hash << 40).unwrap();
            assert_eq!(oldest.place.position, expected);
            pending.applied(hash << 40, oldest);
            left -= 1;
            assert_eq!(pending.has_opened(), left > 0);
            assert_eq!(pending.any_hash().is_none(), left == 0);
        }
        assert_eq!(places(&pending, 7), []);
    }
}

#[cfg(test)]
mod queue_tests {
    use lsfs::codec::FrameLayout;

    use super::*;

    fn pointer(position: u32) -> Pointer {
        Pointer::new(1, position, 10, FrameLayout::Packed)
    }

    #[test]
    fn commands_for_one_hash_are_not_applied_together() {
        let mut queue = ApplyQueue::default();
        for (position, hash) in [5, 6, 7, 6, 5, 5].into_iter().enumerate() {
            queue.push(hash, 1, pointer(position as u32), Replaces::LastOf(b"key"));
        }
        let mut parts = Vec::new();
        while !queue.commands.is_empty() {
            let part: Vec<u64> =
                queue.independent(0..queue.commands.len()).iter().map(|command| command.hash).collect();
            queue.remove_oldest(part.len());
            parts.push(part);
        }
        assert_eq!(parts, [vec![5, 6, 7], vec![6, 5], vec![5]]);
        assert!(queue.keys.is_empty());
    }

    #[test]
    fn many_commands_or_long_keys_are_enough() {
        let mut queue = ApplyQueue::default();
        for n in 0..QUEUED_MAX as u32 {
            assert!(!queue.is_full(), "{n}");
            queue.push(n.into(), 1, pointer(n), Replaces::Known(None));
        }
        assert!(queue.is_full());
        let mut queue = ApplyQueue::default();
        queue.push(1, 1, pointer(0), Replaces::LastOf(&[0; QUEUED_KEY_BYTES_MAX]));
        assert!(queue.is_full());
    }
}
