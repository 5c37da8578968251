//! The last offset of each key, within a budget of memory.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Range;

use siphasher::sip128::SipHasher13;

/// A slot of the table, and half as much again while the table grows, or is sorted.
const SLOT_BYTES: usize = 38;

/// Keys are known by a digest of 128 bits, so long ones cost no more. Its secret is chosen for each pass: nobody can make up two
/// keys that are taken for one.
pub(super) struct KeyMap {
    hasher: SipHasher13,
    keys_max: usize,
    offsets: HashMap<Digest, i64, BuildHasherDefault<Unchanged>>,
    /// All records with these offsets have keys, and were noted.
    noted: Range<i64>,
    /// The last offsets in their order, once all are noted.
    sorted: Vec<i64>,
}

#[derive(PartialEq, Eq)]
struct Digest(u64, u64);

impl Hash for Digest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0);
    }
}

/// A digest needs no second hash.
#[derive(Default)]
struct Unchanged(u64);

impl Hasher for Unchanged {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a digest writes a number");
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl KeyMap {
    pub(super) fn new(memory_bytes: usize, secret: (u64, u64)) -> KeyMap {
        // The table has a power of two of slots, and fills seven eighths of them.
        let slots = 1 << (memory_bytes / SLOT_BYTES).max(8).ilog2();
        let hasher = SipHasher13::new_with_keys(secret.0, secret.1);
        KeyMap {
            hasher,
            keys_max: slots / 8 * 7,
            offsets: HashMap::default(),
            noted: 0..0,
            sorted: Vec::new(),
        }
    }

    fn digest(&self, key: &[u8]) -> Digest {
        let digest = self.hasher.hash(key);
        Digest(digest.h1, digest.h2)
    }

    /// Notes the keys of the next records, each with its offset. Fails with the offset of a new key that there is no room for.
    pub(super) fn note(&mut self, records: &[(Option<&[u8]>, i64)]) -> Result<(), i64> {
        // Hashing comes first, so that the processor waits for several slots at a time.
        let digests: Vec<_> =
            records.iter().map(|(key, offset)| (key.map(|key| self.digest(key)), *offset)).collect();
        for (digest, offset) in digests {
            let Some(digest) = digest else {
                self.noted = 0..0;
                continue;
            };
            if let Some(last) = self.offsets.get_mut(&digest) {
                *last = offset;
            } else if self.offsets.len() < self.keys_max {
                self.offsets.insert(digest, offset);
            } else {
                return Err(offset);
            }
            self.noted = if self.noted.is_empty() { offset } else { self.noted.start }..offset + 1;
        }
        Ok(())
    }

    /// Ends the noting.
    pub(super) fn sort(&mut self) {
        self.sorted = self.offsets.values().copied().collect();
        self.sorted.sort_unstable();
    }

    /// Whether later records are known to have the keys of all records with these offsets. That needs no look at them.
    pub(super) fn replaces_all(&self, offsets: Range<i64>) -> bool {
        let next = self.sorted.get(self.sorted.partition_point(|last| *last < offsets.start));
        self.noted.start <= offsets.start
            && offsets.end <= self.noted.end
            && next.is_some_and(|next| *next >= offsets.end)
    }

    /// Whether a later record has this key.
    pub(super) fn has_later(&self, key: &[u8], offset: i64) -> bool {
        self.offsets.get(&self.digest(key)).is_some_and(|last| *last > offset)
    }

    pub(super) fn clear(&mut self) {
        self.offsets.clear();
        (self.noted, self.sorted) = Default::default();
    }
}
