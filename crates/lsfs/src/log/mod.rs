//! Segmented logs over interchangeable stores.
//!
//! The principal type is [`Log`]: numbered records in segments, kept by a [`StorageBackend`]. The `block` store is a
//! [`RecordStream`]. The `mmap` store has plain frames in mapped files, as other programs write them; a
//! [`StorageCleanup`] removes the segments that it drops, by default from the [`LocalFileSystem`].
//!
//! Programs that do not need plain frames should use a record stream of the engine directly.

mod backend;
mod block_store;
mod cleanup;
mod mmap_store;

use std::ops::{Bound, Range, RangeBounds};
use std::path::Path;
use std::sync::Arc;

pub use backend::{Durability, LogRecords, LogSegment, StorageBackend, StoreKind};
pub use cleanup::{DroppedSegment, LocalFileSystem, StorageCleanup};
pub use mmap_store::{MmapInfo, MmapSegmentInfo, inspect_mmap, is_mmap_log, verify_mmap};

use crate::stream::recovery::refuse_orphans;
use crate::{Env, Error, Record, RecordStream, Result, StreamOptions};

use block_store::BlockStore;
use mmap_store::{MmapOptions, MmapStore};

/// What a path should hold, for error messages.
const LOG: &str = "a log";

/// Settings of a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The store of a new log. An existing log keeps its own.
    pub store: StoreKind,
    /// Size limit of a segment in bytes. Only a segment with a single record may be larger.
    pub segment_bytes: u64,
    /// The most records of a segment.
    pub segment_entries: u64,
    /// Largest payload in bytes. An existing log in the block store keeps the limit with which it was created.
    pub record_limit_bytes: u32,
    /// Offset of the first record of a new log.
    pub first_offset: u64,
    /// Whether to create the log if it is missing.
    pub create: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        let stream = StreamOptions::default();
        LogOptions {
            store: StoreKind::default(),
            segment_bytes: stream.segment_bytes,
            segment_entries: u64::MAX,
            record_limit_bytes: stream.record_limit_bytes,
            first_offset: 0,
            create: true,
        }
    }
}

impl LogOptions {
    fn mmap(&self) -> MmapOptions {
        MmapOptions {
            segment_bytes: self.segment_bytes,
            segment_entries: self.segment_entries,
            record_limit_bytes: self.record_limit_bytes.into(),
            first_offset: self.first_offset,
        }
    }

    fn stream(&self) -> StreamOptions {
        StreamOptions {
            segment_bytes: self.segment_bytes,
            segment_records: self.segment_entries,
            record_limit_bytes: self.record_limit_bytes,
            first_index: self.first_offset,
            create: self.create,
            ..StreamOptions::default()
        }
    }

    fn check(&self) -> Result<()> {
        if self.segment_entries == 0 {
            let (option, value) = ("segment_entries", "0".to_string());
            return Err(Error::InvalidOption { option, value, expected: "at least 1".to_string() });
        }
        self.stream().check()
    }
}

/// A log: records numbered 0, 1, 2, ... in segments.
///
/// A handle for any number of threads. One process at a time has a log open for writing; others can read it meanwhile.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// use lsfs::log::{Log, LogOptions, StoreKind};
///
/// let options = LogOptions { store: StoreKind::Mmap, ..LogOptions::default() };
/// let log = Log::open(dir.path().join("events"), options)?;
/// log.append_buffered(0, b"signed in")?;
/// let offset = log.append(0, b"signed out")?; // both are durable on return
/// assert_eq!(log.read(offset)?.payload, b"signed out");
/// log.close()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Log {
    backend: Box<dyn StorageBackend>,
}

impl Log {
    /// Opens the log in `dir` for writing, or creates it.
    ///
    /// # Errors
    /// [`Error::Locked`] if another writer has it open, [`Error::Corrupt`] if it is damaged where it would be written,
    /// [`Error::NotFound`] if `dir` holds something else.
    pub fn open(dir: impl AsRef<Path>, options: LogOptions) -> Result<Log> {
        Log::open_in(Env::default(), dir, options)
    }

    /// As [`Log::open`], on the given disk and runtime.
    pub fn open_in(env: Env, dir: impl AsRef<Path>, options: LogOptions) -> Result<Log> {
        Log::open_store(env, dir.as_ref(), options, None)
    }

    /// As [`Log::open_in`]. With the `mmap` store, `cleanup` removes dropped segments.
    pub fn open_with(
        env: Env,
        dir: &Path,
        options: LogOptions,
        cleanup: Arc<dyn StorageCleanup>,
    ) -> Result<Log> {
        Log::open_store(env, dir, options, Some(cleanup))
    }

    fn open_store(
        env: Env,
        dir: &Path,
        options: LogOptions,
        cleanup: Option<Arc<dyn StorageCleanup>>,
    ) -> Result<Log> {
        options.check()?;
        if options.create {
            let failed = |error| Error::write("create directory", dir, 4096, error);
            env.disk.create_dir_all(dir).map_err(failed)?;
        }
        let backend: Box<dyn StorageBackend> = match store_in(&env, dir)?.unwrap_or(options.store) {
            StoreKind::Block => Box::new(BlockStore::open(env, dir, options.stream())?),
            StoreKind::Mmap => {
                if store_in(&env, dir)?.is_none() {
                    if !options.create {
                        return Err(not_found(dir));
                    }
                    mmap_store::refuse_occupied(&env, dir)?;
                }
                Box::new(MmapStore::open(env, dir, options.mmap(), cleanup)?)
            }
        };
        Ok(Log { backend })
    }

    /// Opens the log in `dir` for reading. Takes no lock and changes nothing, so it works while a writer is open and on
    /// a read-only file system.
    ///
    /// # Errors
    /// [`Error::NotFound`] if there is no log.
    pub fn open_read_only(dir: impl AsRef<Path>) -> Result<Log> {
        Log::open_read_only_in(Env::default(), dir, LogOptions::default())
    }

    /// As [`Log::open_read_only`], on the given disk and runtime. Of the options, only the record limit is used.
    pub fn open_read_only_in(env: Env, dir: impl AsRef<Path>, options: LogOptions) -> Result<Log> {
        let dir = dir.as_ref();
        let backend: Box<dyn StorageBackend> = match store_in(&env, dir)? {
            Some(StoreKind::Mmap) => Box::new(MmapStore::open_read_only(env, dir, options.mmap())?),
            Some(StoreKind::Block) => Box::new(BlockStore::open_read_only(env, dir)?),
            None => return Err(not_found(dir)),
        };
        Ok(Log { backend })
    }

    /// A log on a storage backend of the caller.
    pub fn over(backend: Box<dyn StorageBackend>) -> Log {
        Log { backend }
    }

    /// Which store the log has.
    pub fn store(&self) -> StoreKind {
        self.backend.kind()
    }

    /// Appends a record; returns its offset. The record is durable on return.
    ///
    /// # Errors
    /// [`Error::TooLarge`] and [`Error::InvalidOption`] change nothing; the mapped store returns the latter for an
    /// empty payload or a type code. [`Error::NoSpace`] in the mapped store changes nothing either.
    /// [`Error::Indeterminate`] if the sync failed: after reopening, the record may be there or not.
    /// [`Error::Poisoned`] after any earlier failure.
    pub fn append(&self, type_code: u64, payload: &[u8]) -> Result<u64> {
        self.backend.append(type_code, payload, Durability::Durable)
    }

    /// Appends a record. It becomes durable with the next [`Log::flush`] or [`Log::append`], or when its segment is
    /// sealed.
    ///
    /// # Errors
    /// As for [`Log::append`].
    pub fn append_buffered(&self, type_code: u64, payload: &[u8]) -> Result<u64> {
        self.backend.append(type_code, payload, Durability::Buffered)
    }

    /// Appends several records; returns their offsets. They are durable on return. Not atomic: a crash may leave the
    /// first of them.
    ///
    /// # Errors
    /// As for [`Log::append`].
    pub fn append_batch(&self, records: &[(u64, &[u8])]) -> Result<Range<u64>> {
        self.backend.append_batch(records, Durability::Durable)
    }

    /// Makes everything appended before the call durable.
    ///
    /// # Errors
    /// As for [`Log::append`].
    pub fn flush(&self) -> Result<()> {
        self.backend.flush()
    }

    /// The record with this offset.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] outside the log, [`Error::LeftOut`] in a gap that a rewrite left, [`Error::Corrupt`] if it
    /// is damaged.
    pub fn read(&self, offset: u64) -> Result<Record> {
        self.backend.read(offset)
    }

    /// Reads the records of a range in order. Without a start it begins at the lowest offset.
    ///
    /// # Errors
    /// If the current bounds of the log cannot be read.
    pub fn iter(&self, range: impl RangeBounds<u64>) -> Result<Box<dyn LogRecords>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start.saturating_add(1),
            Bound::Unbounded => self.lowest_offset()?,
        };
        let end = match range.end_bound() {
            Bound::Included(end) => end.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.backend.records(start..end)
    }

    /// The lowest offset. In an empty log, the offset of the next record.
    ///
    /// # Errors
    /// Only in a log that is open for reading: if it has changed and can no longer be read.
    pub fn lowest_offset(&self) -> Result<u64> {
        Ok(self.backend.range()?.start)
    }

    /// The highest offset, or `None` in an empty log.
    ///
    /// # Errors
    /// As for [`Log::lowest_offset`].
    pub fn highest_offset(&self) -> Result<Option<u64>> {
        let range = self.backend.range()?;
        Ok(if range.is_empty() { None } else { Some(range.end - 1) })
    }

    /// The offset that the next record will get.
    ///
    /// # Errors
    /// As for [`Log::lowest_offset`].
    pub fn next_offset(&self) -> Result<u64> {
        Ok(self.backend.range()?.end)
    }

    /// Bytes of all segments.
    ///
    /// # Errors
    /// As for [`Log::lowest_offset`].
    pub fn total_bytes(&self) -> Result<u64> {
        self.backend.total_bytes()
    }

    /// Number of segments.
    ///
    /// # Errors
    /// As for [`Log::lowest_offset`].
    pub fn segment_count(&self) -> Result<usize> {
        Ok(self.backend.segments()?.len())
    }

    /// The segments, oldest first; the last is the active one.
    ///
    /// # Errors
    /// As for [`Log::lowest_offset`].
    pub fn segments(&self) -> Result<Vec<LogSegment>> {
        self.backend.segments()
    }

    /// Seals the active segment and begins a new one, unless it is empty.
    ///
    /// # Errors
    /// As for [`Log::append`].
    pub fn rotate(&self) -> Result<()> {
        self.backend.rotate()
    }

    /// Drops the segments in which all records are before `offset`, but never the active one. Durable on return.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if `offset` is after the end of the log. If a file cannot be removed, earlier segments are
    /// gone and the others are unchanged.
    pub fn truncate_before(&self, offset: u64) -> Result<()> {
        self.backend.drop_before(offset)
    }

    /// Replaces the sealed segments that cover exactly the offsets of `run` with one that holds `records`. Atomic, also
    /// if power fails. Offsets must rise; those without a record become gaps.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] if `run` does not begin and end with sealed segments, or if a record is outside it.
    /// Nothing has changed then.
    pub fn replace(&self, run: Range<u64>, records: impl IntoIterator<Item = Result<Record>>) -> Result<()> {
        self.backend.replace(run, &mut records.into_iter())
    }

    /// Drops all records. The next one will get `offset`. Durable on return. Atomic, also if power fails.
    ///
    /// # Errors
    /// [`Error::InvalidOption`] for an offset of 2^63 or more.
    pub fn reset(&self, offset: u64) -> Result<()> {
        LogOptions { first_offset: offset, ..LogOptions::default() }.check()?;
        self.backend.reset(offset)
    }

    /// Makes everything durable and releases the log. Later appends fail with [`Error::Closed`].
    ///
    /// # Errors
    /// As for [`Log::append`]. The log is released even then.
    pub fn close(&self) -> Result<()> {
        self.backend.close()
    }
}

/// The store of the log in `dir`; `None` if there is none.
///
/// # Errors
/// If the directory cannot be listed.
pub fn store_in(env: &Env, dir: &Path) -> Result<Option<StoreKind>> {
    match env.disk.list(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("list", dir, error)),
        Ok(_) if is_mmap_log(env, dir)? => Ok(Some(StoreKind::Mmap)),
        Ok(_) if RecordStream::is_in(env, dir)? => Ok(Some(StoreKind::Block)),
        // Its manifests are lost, which an open then reports.
        Ok(_) if refuse_orphans(env, dir, None).is_err_and(|error| error.is_corruption()) => {
            Ok(Some(StoreKind::Block))
        }
        Ok(_) => Ok(None),
    }
}

/// The error for a change of a log that is open for reading.
fn read_only(dir: &Path) -> Error {
    let source =
        std::io::Error::new(std::io::ErrorKind::ReadOnlyFilesystem, "the log is open for reading only");
    Error::io("write to", dir, source)
}

fn not_found(dir: &Path) -> Error {
    let reason = "it holds no segments".to_string();
    Error::NotFound { path: dir.to_path_buf(), expected: LOG, reason }
}
