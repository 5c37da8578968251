//! The first pass over a partition of an upsert table: finds the last record of each key, and the files that have others.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::ops::Range;

use ahash::AHasher;
use proglog_wire::batch::Record;
use siphasher::sip::SipHasher13;
use siphasher::sip128;

use crate::data_file::{DataFile, FULL_WEIGHT, Stretch};
use crate::error::FormatError;
use crate::generation::{Generation, MERGED_MIN};
use crate::scan::RecordSink;

/// Each takes about 40 bytes of memory, and twice that while the map grows.
const KEYS_MAX: usize = 7_000_000;

/// The offset of a record, and a digest that tells it from one that got this offset after a recovery.
type Live = (i64, u64);

#[derive(Default)]
pub struct LastValues {
    by_key: HashMap<u128, Live, BuildHasherDefault<AHasher>>,
    /// From before the topic was compacted. No record replaces them.
    keyless: Vec<Live>,
}

impl RecordSink for LastValues {
    fn take(&mut self, _: u32, offset: i64, time_ms: i64, record: Record<'_>) -> Result<(), FormatError> {
        let key = record.key.map(|key| sip128::SipHasher13::new().hash(key).as_u128());
        let live = record.value.map(|value| {
            let mut digest = SipHasher13::new();
            digest.write(&key.unwrap_or(0).to_le_bytes());
            digest.write(&offset.to_le_bytes());
            digest.write(&time_ms.to_le_bytes());
            digest.write(value);
            (offset, digest.finish())
        });
        match (key, live) {
            (Some(key), Some(live)) => drop(self.by_key.insert(key, live)),
            (Some(key), None) => drop(self.by_key.remove(&key)),
            (None, live) => self.keyless.extend(live),
        }
        if self.by_key.len() + self.keyless.len() > KEYS_MAX {
            Err(FormatError::TooManyKeys(KEYS_MAX))
        } else {
            Ok(())
        }
    }
}

impl LastValues {
    pub fn finish(self) -> LiveRecords {
        let mut live = self.keyless;
        live.extend(self.by_key.into_values());
        live.sort_unstable();
        LiveRecords(live)
    }
}

/// The records of one partition that belong in its table, by offset.
pub struct LiveRecords(Vec<Live>);

impl LiveRecords {
    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.0.binary_search_by_key(&offset, |(offset, _)| *offset).is_ok()
    }

    fn within<'a>(&'a self, stretches: &'a [Stretch]) -> impl Iterator<Item = &'a Live> {
        let position = |offset: i64| self.0.partition_point(|(live, _)| *live < offset);
        stretches.iter().flat_map(move |it| &self.0[position(it.from)..position(it.until)])
    }

    pub fn count(&self, stretches: &[Stretch]) -> usize {
        self.within(stretches).count()
    }

    pub(crate) fn digest(&self, stretches: &[Stretch]) -> u64 {
        self.within(stretches).fold(0, |sum, (_, digest)| sum.wrapping_add(*digest))
    }

    /// The numbers of a partition's files that must go, and the offsets to write in their place. A file that loses no row stays,
    /// unless it is one of many small ones.
    pub fn plan(&self, generation: &Generation, read: Stretch) -> (Vec<usize>, Vec<Stretch>) {
        let is_here =
            |file: &DataFile| file.stretches.first().is_some_and(|it| it.partition == read.partition);
        let is_small = |file: &DataFile| file.weight < FULL_WEIGHT / MERGED_MIN as u64;
        let files = || generation.files.iter().enumerate().filter(|(_, file)| is_here(file));
        let merges = files().filter(|(_, file)| is_small(file)).count() >= MERGED_MIN;
        let (kept, stale): (Vec<_>, Vec<_>) = files().partition(|(_, file)| {
            file.digest == Some(self.digest(&file.stretches))
                && file.stretches.iter().all(|it| it.until <= read.until)
                && !(merges && is_small(file))
        });
        let mut covered = Vec::from_iter(kept.iter().flat_map(|(_, file)| file.stretches.iter().copied()));
        covered.sort();
        covered.push(Stretch { from: read.until, ..read });
        let (mut gaps, mut from) = (Vec::new(), read.from);
        for stretch in covered {
            gaps.extend((from < stretch.from).then_some(Stretch { from, until: stretch.from, ..read }));
            from = from.max(stretch.until);
        }
        gaps.retain(|gap| self.count(&[*gap]) > 0);
        (stale.into_iter().map(|(at, _)| at).collect(), gaps)
    }
}

impl Generation {
    /// Has the files that lack columns written again by the next pass, if the table is small. Returns whether there are any.
    pub fn outdate_narrow_files(&mut self) -> bool {
        let mut from = 0;
        while let Some(narrow) = self.narrow(from) {
            (self.files[narrow.start].digest, from) = (None, narrow.end);
        }
        from > 0
    }

    /// Whether a partition has such a file.
    pub fn is_outdated(&self, partition: u32) -> bool {
        self.files
            .iter()
            .any(|file| file.digest.is_none() && file.stretches.iter().any(|it| it.partition == partition))
    }

    /// Notes that the files of a partition have no rows before the topic's start.
    pub fn clamp(&mut self, partition: u32, topic: &[Range<i64>]) {
        for file in &mut self.files {
            file.stretches.retain_mut(|it| {
                it.partition != partition || it.retained(topic).map(|retained| *it = retained).is_some()
            });
        }
    }
}
