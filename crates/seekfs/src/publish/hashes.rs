//! The hashes of local files, kept between runs so that an unchanged file is not read again. docs/format.md has the layout.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::local::Stamp;
use crate::layout::FileHash;
use crate::manifest::crc32c;

const MAGIC: &[u8] = b"seekfs hashes 1\n";
const ENTRY_BYTES: usize = 48;

/// The hash that a file had, by its device, inode, size and times.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct KnownHashes {
    /// With whether this run has met the file.
    by_stamp: Mutex<HashMap<Stamp, (FileHash, bool)>>,
}

impl KnownHashes {
    /// Reads what [`KnownHashes::encode`] has written. Any other bytes give no hashes.
    pub fn decode(bytes: &[u8]) -> KnownHashes {
        let sound = bytes.split_last_chunk().filter(|(rest, sum)| crc32c(rest) == u32::from_le_bytes(**sum));
        let entries = sound.and_then(|(rest, _)| rest.strip_prefix(MAGIC)).unwrap_or_default();
        let entry = |entry: &[u8; ENTRY_BYTES]| {
            Some((*entry.first_chunk()?, (FileHash(*entry.last_chunk()?), false)))
        };
        KnownHashes { by_stamp: Mutex::new(entries.as_chunks().0.iter().filter_map(entry).collect()) }
    }

    /// The hashes of the files that were met since it was read.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        for (stamp, (hash, _)) in self.by_stamp().iter().filter(|(_, (_, was_met))| *was_met) {
            bytes.extend(stamp.iter().chain(&hash.0));
        }
        bytes.extend(crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn by_stamp(&self) -> MutexGuard<'_, HashMap<Stamp, (FileHash, bool)>> {
        self.by_stamp.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, stamp: Stamp) -> Option<FileHash> {
        let mut by_stamp = self.by_stamp();
        let (hash, was_met) = by_stamp.get_mut(&stamp)?;
        *was_met = true;
        Some(*hash)
    }

    pub(super) fn insert(&self, stamp: Stamp, hash: FileHash) {
        self.by_stamp().insert(stamp, (hash, true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_damage_never_gives_another_hash() {
        let (known, hash) = (KnownHashes::default(), FileHash::of(b"a"));
        known.insert([7; 16], hash);
        let sound = known.encode();
        assert_eq!(KnownHashes::decode(&sound).get([7; 16]), Some(hash));
        let checksummed = |body: &[u8]| [body, &crc32c(body).to_le_bytes()].concat();
        lsfs_proof::fuzz(&sound, |bytes| {
            let body = &bytes[..bytes.len().saturating_sub(4)];
            let valid = checksummed(body);
            // libFuzzer sees the operands of comparisons, so it also finds other files with a valid checksum.
            assert!(bytes == valid || KnownHashes::decode(bytes).by_stamp().is_empty());

            let (entries, _) = body.strip_prefix(MAGIC).unwrap_or_default().as_chunks::<ENTRY_BYTES>();
            let expected: HashMap<_, _> =
                entries.iter().map(|entry| entry.split_at(size_of::<Stamp>())).collect();
            let decoded = KnownHashes::decode(&valid);
            assert_eq!(decoded.by_stamp().len(), expected.len());
            for (stamp, hash) in expected {
                assert_eq!(decoded.get(stamp.try_into().unwrap()).unwrap().0, hash);
            }
        });
    }

    #[test]
    fn any_changed_byte_or_truncation_gives_no_hashes() {
        let known = KnownHashes::default();
        known.insert([7; 16], FileHash::of(b"a"));
        let sound = known.encode();
        for at in 0..sound.len() {
            assert!(KnownHashes::decode(&sound[..at]).by_stamp().is_empty(), "{at}");
            for mask in 1..=u8::MAX {
                let mut damaged = sound.clone();
                damaged[at] ^= mask;
                assert!(KnownHashes::decode(&damaged).by_stamp().is_empty(), "{at}, {mask}");
            }
        }
    }
}
