//! Programs that jump about in a file. Each jump waits for a whole request, so after a few of them the rest of the file is the
//! cheaper thing to fetch.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Semaphore;

use crate::open_file::OpenFile;
use crate::plan;
use crate::seekfs::SeekFs;

/// A file is fetched in parts of this size, of which so many are on their way for all files together.
const PART_BYTES: u64 = 4 << 20;
const PARTS_AT_ONCE: usize = 16;
/// Who reads a header, a footer and an index does not want the whole file. A large file takes one more miss for each so many bytes.
const MISSES_MIN: u64 = 3;
const BYTES_FOR_MISS: u64 = 64 << 20;
/// A miss costs little there, and a query for a few columns would pay for all the others.
const BYTES_FOR_MISS_IN_DIRECTORY: u64 = 512 << 10;

/// Fetches the rest of files that fit into the cache, for as long as reads at random places keep missing it.
#[derive(Debug)]
#[non_exhaustive]
pub struct ScatteredReads {
    file_bytes_max: u64,
    parts: Arc<Semaphore>,
}

impl ScatteredReads {
    /// For the files of `fs`.
    pub fn new(fs: &SeekFs) -> ScatteredReads {
        let disk_bytes = fs.options().disk.as_ref().map_or(0, |(_, bytes)| *bytes);
        let file_bytes_max = disk_bytes.max(fs.options().memory_bytes) / 3;
        ScatteredReads { file_bytes_max, parts: Arc::new(Semaphore::new(PARTS_AT_ONCE)) }
    }

    /// Notes that a range is about to be read. It must be called within a runtime.
    pub fn note(&self, file: &OpenFile, range: &Range<u64>) {
        let (size, extents) = (file.about().size, plan::extents_in(file.about(), range));
        let lacks = |extent| file.fetcher.lacks(&file.source, extent);
        let is_jump = || extents.start > 0 && lacks(extents.start) && lacks(extents.start - 1);
        if size > self.file_bytes_max || !is_jump() {
            return;
        }
        let misses = file.source.scattered_misses.fetch_add(1, Ordering::Relaxed);
        let bytes_for_miss =
            if file.source.is_in_directory() { BYTES_FOR_MISS_IN_DIRECTORY } else { BYTES_FOR_MISS };
        let Some(beyond) = misses.checked_sub(MISSES_MIN + size / bytes_for_miss) else { return };
        // The reader's own bytes come first, by a short request.
        let own = file.fetch_ahead([range.clone()]);
        let (here, count) = (range.start / PART_BYTES, size.div_ceil(PART_BYTES));
        let parts =
            (here..count).chain(0..here).map(|part| part * PART_BYTES..size.min((part + 1) * PART_BYTES));
        let missing = parts.take(16 * PARTS_AT_ONCE).filter(|part| plan::extents_of(part).any(lacks));
        let turns = std::iter::from_fn(|| Arc::clone(&self.parts).try_acquire_owned().ok());
        for (turn, part) in turns.zip(missing).take(2 << beyond.min(4)) {
            let (file, held) = (file.clone(), (turn, own.clone(), file.fetch_ahead([part.clone()])));
            tokio::spawn(async move {
                let _readers_hear_it = file.load(part).await;
                drop(held);
            });
        }
    }
}
