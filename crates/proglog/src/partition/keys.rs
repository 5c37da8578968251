//! The last offset of each key, within a budget of memory.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use siphasher::sip128::SipHasher13;

/// A slot of the table, and half as much again while the table grows.
const SLOT_BYTES: usize = 38;

/// Keys are known by a digest of 128 bits, so long ones cost no more. Its secret is chosen for each pass: nobody can make up two
/// keys that are taken for one.
pub(super) struct KeyMap {
    hasher: SipHasher13,
    keys_max: usize,
    offsets: HashMap<Digest, i64, BuildHasherDefault<Unchanged>>,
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
        KeyMap { hasher, keys_max: slots / 8 * 7, offsets: HashMap::default() }
    }

    fn digest(&self, key: &[u8]) -> Digest {
        let digest = self.hasher.hash(key);
        Digest(digest.h1, digest.h2)
    }

    /// Notes the last record of a key so far. Returns `false` if the key is new, and there is no room for it.
    pub(super) fn note(&mut self, key: &[u8], offset: i64) -> bool {
        let digest = self.digest(key);
        if let Some(last) = self.offsets.get_mut(&digest) {
            *last = offset;
            return true;
        }
        self.offsets.len() < self.keys_max && self.offsets.insert(digest, offset).is_none()
    }

    /// Whether a later record has this key.
    pub(super) fn has_later(&self, key: &[u8], offset: i64) -> bool {
        self.offsets.get(&self.digest(key)).is_some_and(|last| *last > offset)
    }

    pub(super) fn clear(&mut self) {
        self.offsets.clear();
    }
}
