//! The block store: a log in a record stream.

use std::ops::Range;
use std::path::Path;

use crate::{Cursor, Env, Error, Reader, Record, RecordRef, RecordStream, Result, StreamOptions};

use crate::log::backend::{Durability, LogRecords, LogSegment, StorageBackend, StoreKind};

/// A log in a record stream.
#[derive(Debug)]
pub(crate) enum BlockStore {
    Writer(RecordStream),
    Reader(Env, Reader),
}

impl BlockStore {
    /// Opens the stream in `dir` for writing, or creates it.
    pub(crate) fn open(env: Env, dir: &Path, options: StreamOptions) -> Result<BlockStore> {
        RecordStream::open_in(env, dir, options).map(BlockStore::Writer)
    }

    /// Opens the stream in `dir` for reading.
    pub(crate) fn open_read_only(env: Env, dir: &Path) -> Result<BlockStore> {
        Reader::open_in(env.clone(), dir).map(|reader| BlockStore::Reader(env, reader))
    }

    fn writer(&self) -> Result<&RecordStream> {
        match self {
            BlockStore::Writer(stream) => Ok(stream),
            BlockStore::Reader(_, reader) => Err(crate::log::read_only(reader.dir())),
        }
    }
}

impl StorageBackend for BlockStore {
    fn kind(&self) -> StoreKind {
        StoreKind::Block
    }

    fn append(&self, type_code: u64, payload: &[u8], durability: Durability) -> Result<u64> {
        let stream = self.writer()?;
        match durability {
            Durability::Buffered => stream.append_buffered(type_code, payload),
            Durability::Durable => stream.append(type_code, payload),
        }
    }

    fn flush(&self) -> Result<()> {
        self.writer()?.sync()
    }

    fn read(&self, offset: u64) -> Result<Record> {
        match self {
            BlockStore::Writer(stream) => stream.read(offset),
            BlockStore::Reader(_, reader) => reader.read(offset),
        }
    }

    fn records(&self, range: Range<u64>) -> Result<Box<dyn LogRecords>> {
        Ok(Box::new(match self {
            BlockStore::Writer(stream) => stream.iter(range),
            BlockStore::Reader(_, reader) => reader.iter(range)?,
        }))
    }

    fn range(&self) -> Result<Range<u64>> {
        match self {
            BlockStore::Writer(stream) => Ok(stream.first_index()..stream.next_index()),
            BlockStore::Reader(_, reader) => reader.bounds(),
        }
    }

    fn segments(&self) -> Result<Vec<LogSegment>> {
        let segment = |base_offset, next_offset, bytes, is_sealed| LogSegment {
            base_offset,
            next_offset,
            bytes,
            is_sealed,
        };
        Ok(match self {
            BlockStore::Writer(stream) => {
                let spans = stream.segments().into_iter();
                spans.map(|s| segment(s.base_index, s.next_index, s.used_bytes, s.is_sealed)).collect()
            }
            BlockStore::Reader(env, reader) => {
                let infos = crate::inspect(env, reader.dir())?.segments.into_iter();
                infos.map(|s| segment(s.base_index, s.next_index, s.used_bytes, s.is_sealed)).collect()
            }
        })
    }

    fn rotate(&self) -> Result<()> {
        self.writer()?.rotate()
    }

    fn drop_before(&self, offset: u64) -> Result<()> {
        let stream = self.writer()?;
        let held = stream.first_index()..stream.next_index();
        if offset > held.end {
            return Err(Error::OutOfRange { index: offset, held });
        }
        let segments = stream.segments();
        match segments.iter().rfind(|segment| segment.is_sealed && segment.next_index <= offset) {
            Some(last) => stream.purge_before(last.next_index),
            None => Ok(()),
        }
    }

    fn replace(&self, run: Range<u64>, records: &mut dyn Iterator<Item = Result<Record>>) -> Result<()> {
        self.writer()?.replace_sealed(run, records)
    }

    fn reset(&self, offset: u64) -> Result<()> {
        self.writer()?.reset_to(offset)
    }

    fn close(&self) -> Result<()> {
        match self {
            BlockStore::Writer(stream) => stream.close(),
            BlockStore::Reader(..) => Ok(()),
        }
    }
}

impl LogRecords for Cursor {
    fn next_record(&mut self) -> Result<Option<RecordRef<'_>>> {
        Cursor::next_record(self)
    }
}
