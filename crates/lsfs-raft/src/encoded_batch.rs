//! Entries that are encoded before the caller has the turn to write.

use crate::entry::EntryKind;
use crate::progress::Progress;

/// The payloads of the records of consecutive entries.
#[derive(Debug, Default)]
pub(crate) struct EncodedBatch {
    payloads: Vec<u8>,
    entries: Vec<EncodedEntry>,
    first_index: u64,
    pub(crate) ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct EncodedEntry {
    /// Term and leader of the entry.
    of: (u64, u64),
    kind: EntryKind,
    /// End of its payload in `payloads`.
    end: usize,
}

/// At most this much memory is kept for the next batch.
const KEPT_BYTES: usize = 1 << 20;

impl EncodedBatch {
    pub(crate) fn clear(&mut self) {
        self.payloads.clear();
        self.payloads.shrink_to(KEPT_BYTES);
        self.entries.clear();
    }

    /// Adds an entry and returns the size of its payload; `command` appends its command.
    pub(crate) fn put(
        &mut self,
        progress: &Progress,
        index: u64,
        of: (u64, u64),
        kind: EntryKind,
        command: impl FnOnce(&mut Vec<u8>),
    ) -> usize {
        if self.entries.is_empty() {
            (self.first_index, self.ms) = (index, progress.ms);
        }
        let start = self.payloads.len();
        self.payloads.extend_from_slice(&progress.header(index, of, 0));
        command(&mut self.payloads);
        let end = self.payloads.len();
        self.entries.push(EncodedEntry { of, kind, end });
        end - start
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of all payloads.
    pub(crate) fn payload_bytes(&self) -> usize {
        self.payloads.len()
    }

    /// Index of the first entry, if there is one.
    pub(crate) fn first_index(&self) -> Option<u64> {
        (!self.entries.is_empty()).then_some(self.first_index)
    }

    /// Term and leader of each.
    pub(crate) fn ids(&self) -> impl Iterator<Item = (u64, u64)> + Clone {
        self.entries.iter().map(|entry| entry.of)
    }

    /// Type code and payload of each.
    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let mut start = 0;
        self.entries.iter().map(move |entry| {
            let payload = &self.payloads[std::mem::replace(&mut start, entry.end)..entry.end];
            (entry.kind.type_code(), payload)
        })
    }
}
