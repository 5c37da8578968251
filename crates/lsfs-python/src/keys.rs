//! Key-value stores, their readers and their snapshots.

use std::ops::Bound as End;
use std::path::PathBuf;

use kvs::{Batch, Durability, FeedStart, KvReader, KvStore, Options, Snapshot, Swap};
use lsfs_tools::kinds::KVS_STORE;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;

use crate::buffer::TextOrBytes;
use crate::failure::{Failure, Result};
use crate::handle::{Handle, Noun, refuse_other};
use crate::records::{CHUNK_BYTES, CHUNK_ITEMS, ITERATOR, fill_chunk};
use crate::settings::compression_named;
use crate::signals::interruptible;

#[derive(Clone)]
enum Source {
    Store(KvStore),
    Reader(KvReader),
    Snapshot(Snapshot),
}

impl Source {
    /// The first one may have to sort much of the log. Later ones are too quick for a thread of their own.
    fn snapshot(self, is_first: bool) -> Result<Snapshot> {
        let take = move || match self {
            Source::Store(store) => Ok(store.snapshot()?),
            Source::Reader(reader) => Ok(reader.snapshot()?),
            Source::Snapshot(snapshot) => Ok(snapshot),
        };
        if is_first { interruptible(take) } else { take() }
    }
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Keys {
    handle: Handle<Source>,
    has_sorted: std::sync::atomic::AtomicBool,
}

impl Keys {
    fn new(noun: Noun, path: &std::path::Path, source: Source) -> Keys {
        Keys {
            has_sorted: matches!(source, Source::Snapshot(_)).into(),
            handle: Handle::new(noun, path, source),
        }
    }

    fn store(&self, sync: bool) -> Result<KvStore> {
        match self.handle.get()? {
            Source::Store(store) if sync => Ok(store),
            Source::Store(store) => Ok(store.with_durability(Durability::Buffer)),
            _ => Err(PyTypeError::new_err("only a KvStore can write").into()),
        }
    }

    fn view(&self) -> Result<Snapshot> {
        use std::sync::atomic::Ordering::Relaxed;
        let snapshot = self.handle.get()?.snapshot(!self.has_sorted.load(Relaxed))?;
        self.has_sorted.store(true, Relaxed);
        Ok(snapshot)
    }
}

#[pymethods]
impl Keys {
    #[staticmethod]
    fn write(
        py: Python<'_>,
        path: PathBuf,
        compression: Option<&str>,
        index_bytes: Option<usize>,
        create: bool,
    ) -> Result<Keys> {
        refuse_other(py, &path, &KVS_STORE)?;
        let usual = Options::default();
        let index_bytes = index_bytes.unwrap_or(usual.index_bytes);
        let (options, dir) = (
            Options { compression: compression_named(compression)?, index_bytes, create, ..usual },
            path.clone(),
        );
        // It may have to build its index.
        let store = py.detach(|| interruptible(|| Ok(KvStore::open_with(dir, options)?)))?;
        Ok(Keys::new(Noun("store", "a KvReader"), &path, Source::Store(store)))
    }

    #[staticmethod]
    fn read(py: Python<'_>, path: PathBuf) -> Result<Keys> {
        let dir = path.clone();
        let reader = py.detach(|| interruptible(|| Ok(KvReader::open(dir)?)))?;
        Ok(Keys::new(Noun("reader", "another"), &path, Source::Reader(reader)))
    }

    #[getter]
    fn is_open(&self) -> bool {
        self.handle.is_open()
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.handle.is_inherited()
    }

    fn close(&self, py: Python<'_>) -> Result<()> {
        self.handle.close(py, |source| match source {
            Source::Store(store) => Ok(store.close()?),
            _ => Ok(()),
        })
    }

    fn get(&self, py: Python<'_>, key: TextOrBytes) -> Result<Option<Vec<u8>>> {
        let source = self.handle.get()?;
        Ok(py.detach(|| match source {
            Source::Store(store) => store.get_bytes(&*key),
            Source::Reader(reader) => reader.get_bytes(&*key),
            Source::Snapshot(snapshot) => snapshot.get_bytes(&*key),
        })?)
    }

    fn contains(&self, py: Python<'_>, key: TextOrBytes) -> Result<bool> {
        let source = self.handle.get()?;
        Ok(py.detach(|| match source {
            Source::Store(store) => store.contains(&*key),
            Source::Reader(reader) => reader.contains(&*key),
            Source::Snapshot(snapshot) => snapshot.contains(&*key),
        })?)
    }

    /// The keys of a store. Only that counts them.
    fn count(&self, py: Python<'_>) -> Result<u64> {
        py.detach(|| Ok(self.store(true)?.stats().keys))
    }

    fn put(&self, py: Python<'_>, key: TextOrBytes, value: TextOrBytes, sync: bool) -> Result<()> {
        py.detach(|| Ok(self.store(sync)?.put(&*key, &*value)?))
    }

    fn delete(&self, py: Python<'_>, key: TextOrBytes, sync: bool) -> Result<bool> {
        py.detach(|| Ok(self.store(sync)?.delete(&*key)?))
    }

    /// All changes or none. One without a value removes its key.
    fn apply(
        &self,
        py: Python<'_>,
        changes: Vec<(TextOrBytes, Option<TextOrBytes>)>,
        sync: bool,
    ) -> Result<()> {
        py.detach(|| {
            let mut batch = Batch::new();
            for (key, value) in &changes {
                match value {
                    Some(value) => batch.put(&**key, &**value),
                    None => batch.delete(&**key),
                };
            }
            Ok(self.store(sync)?.write(&batch)?)
        })
    }

    fn swap(
        &self,
        py: Python<'_>,
        key: TextOrBytes,
        expected: Option<TextOrBytes>,
        new: Option<TextOrBytes>,
        sync: bool,
    ) -> Result<bool> {
        py.detach(|| {
            Ok(self.store(sync)?.compare_and_swap(&*key, expected.as_deref(), new.as_deref())? == Swap::Done)
        })
    }

    fn sync(&self, py: Python<'_>) -> Result<()> {
        py.detach(|| Ok(self.store(true)?.sync()?))
    }

    fn compact(&self, py: Python<'_>) -> Result<()> {
        // After Ctrl-C nobody holds this any more, and the compaction ends with its segment.
        let (store, is_wanted) = (self.store(true)?, std::sync::Arc::new(()));
        let wanted = std::sync::Arc::downgrade(&is_wanted);
        py.detach(|| interruptible(move || Ok(store.compact(|_| wanted.strong_count() > 0)?)))
    }

    fn snapshot(&self, py: Python<'_>) -> Result<Keys> {
        Ok(Keys::new(
            Noun("snapshot", "a KvReader"),
            self.handle.path(),
            Source::Snapshot(py.detach(|| self.view())?),
        ))
    }

    /// The keys that begin with `prefix`, from `start` on and before `stop`.
    fn scan(
        &self,
        py: Python<'_>,
        prefix: TextOrBytes,
        start: Option<TextOrBytes>,
        stop: Option<TextOrBytes>,
        reverse: bool,
        values: bool,
    ) -> Result<Scan> {
        let after_prefix = kvs::end_of_prefix(&prefix);
        let start = start.as_deref().unwrap_or_default().max(&*prefix);
        let stop = [stop.as_deref(), after_prefix.as_deref()].into_iter().flatten().min();
        let range = py
            .detach(|| self.view())?
            .range::<[u8]>((End::Included(start), stop.map_or(End::Unbounded, End::Excluded)));
        let pairs: Pairs = match values {
            true => Box::new(range),
            false => Box::new(range.keys().map(|key| Ok((key?, Vec::new())))),
        };
        let pairs = if reverse { Box::new(pairs.rev()) } else { pairs };
        Ok(Scan(Handle::new(ITERATOR, self.handle.path(), (pairs, None))))
    }

    /// `start` is `now`, `first` or a position.
    fn changes(&self, py: Python<'_>, start: &str) -> Result<Feed> {
        let start = match start {
            "now" => FeedStart::Now,
            "first" => FeedStart::First,
            position => FeedStart::At(position.parse()?),
        };
        let feed = match self.handle.get()? {
            Source::Store(store) => py.detach(|| store.changes(start))?,
            Source::Reader(reader) => py.detach(|| reader.changes(start))?,
            Source::Snapshot(_) => return Err(PyTypeError::new_err("a snapshot does not change").into()),
        };
        Ok(Feed(Handle::new(ITERATOR, self.handle.path(), (feed, None))))
    }
}

type Pair = (Vec<u8>, Vec<u8>);
type Pairs = Box<dyn DoubleEndedIterator<Item = kvs::Result<Pair>> + Send>;

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Scan(Handle<(Pairs, Option<Failure>)>);

#[pymethods]
impl Scan {
    /// At most so many keys and values; none at the end.
    fn take(&self, py: Python<'_>, count: usize) -> Result<Vec<Pair>> {
        py.check_signals()?;
        let mut chunk = Vec::new();
        py.detach(|| {
            self.0.alone(|(pairs, failed)| {
                fill_chunk(failed, (count.min(CHUNK_ITEMS), CHUNK_BYTES), || {
                    let Some(pair) = pairs.next().transpose()? else { return Ok(None) };
                    let size = pair.0.len() + pair.1.len();
                    chunk.push(pair);
                    Ok(Some(size))
                })
            })
        })?;
        Ok(chunk)
    }
}

/// Key, value, the position after it, and whether it ends its batch.
type Change = (Vec<u8>, Option<Vec<u8>>, String, bool);

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Feed(Handle<(kvs::Feed, Option<Failure>)>);

#[pymethods]
impl Feed {
    /// The next changes; none if there are none yet.
    fn take(&self, py: Python<'_>) -> Result<Vec<Change>> {
        let mut chunk = Vec::new();
        py.detach(|| {
            self.0.alone(|(feed, failed)| {
                fill_chunk(failed, (CHUNK_ITEMS, CHUNK_BYTES), || {
                    let Some(change) = feed.next_change()? else { return Ok(None) };
                    let size = change.key.len() + change.value.as_ref().map_or(0, Vec::len);
                    chunk.push((change.key, change.value, change.position.to_string(), change.ends_batch));
                    Ok(Some(size))
                })
            })
        })?;
        Ok(chunk)
    }
}
