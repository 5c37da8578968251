//! Record streams, open for writing or for reading.

use std::ops::Range;
use std::path::{Path, PathBuf};

use lsfs::codec::Compression;
use lsfs::{Env, Reader, RecordStream};
use lsfs_tools::kinds::RECORD_STREAM;
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

use crate::arrow::BatchCursor;
use crate::buffer::Bytes;
use crate::failure::{Failure, Result};
use crate::handle::{Handle, Noun, refuse_other};
use crate::lane::{Lane, Port, Promise};
use crate::settings::Settings;
use crate::signals::{self, interruptible};

pub(crate) const ITERATOR: Noun = Noun("iterator", "another");
/// What is taken from Python, or given to it, at a time. More objects would wake its collector.
pub(crate) const CHUNK_ITEMS: usize = 256;
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

#[derive(Clone)]
enum Source {
    Writer(RecordStream),
    Reader(Reader),
}

impl Source {
    fn cursor(&self, range: Range<u64>, is_durable_only: bool) -> Result<lsfs::Cursor> {
        Ok(match self {
            Source::Writer(stream) if is_durable_only => stream.follow(range.start),
            Source::Writer(stream) => stream.iter(range),
            Source::Reader(reader) => reader.iter(range)?,
        })
    }
}

/// Index, type and payload.
type Row<'py> = (u64, u64, Bound<'py, PyBytes>);

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Records {
    handle: Handle<Source>,
    compresses: bool,
}

impl Records {
    fn writer(&self) -> Result<RecordStream> {
        match self.handle.get()? {
            Source::Writer(stream) => Ok(stream),
            Source::Reader(_) => Err(PyTypeError::new_err("a reader cannot write").into()),
        }
    }

    fn change<T: Send>(
        &self,
        py: Python<'_>,
        change: impl FnOnce(&RecordStream) -> lsfs::Result<T> + Send,
    ) -> Result<T> {
        py.detach(|| Ok(change(&self.writer()?)?))
    }

    fn payload(&self, payload: Bytes) -> Bytes {
        if self.compresses { payload.into_fixed() } else { payload }
    }
}

#[pymethods]
impl Records {
    #[staticmethod]
    fn write(py: Python<'_>, path: PathBuf, settings: &Settings) -> Result<Records> {
        refuse_other(py, &path, &RECORD_STREAM)?;
        let stream = py.detach(|| RecordStream::open(&path, settings.0.clone()))?;
        let handle = Handle::new(Noun("stream", "a Reader"), &path, Source::Writer(stream));
        Ok(Records { handle, compresses: settings.0.compression != Compression::None })
    }

    #[staticmethod]
    fn read(py: Python<'_>, path: PathBuf) -> Result<Records> {
        let reader = py.detach(|| Reader::open(&path))?;
        Ok(Records {
            handle: Handle::new(Noun("reader", "another"), &path, Source::Reader(reader)),
            compresses: false,
        })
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
            Source::Writer(stream) => Ok(stream.close()?),
            Source::Reader(_) => Ok(()),
        })
    }

    fn append(&self, py: Python<'_>, payload: Bytes, type_code: u64, sync: bool) -> Result<u64> {
        let payload = self.payload(payload);
        let append = if sync { RecordStream::append } else { RecordStream::append_buffered };
        self.change(py, |stream| append(stream, type_code, &payload))
    }

    /// Returns the first index, and the one after the last.
    fn extend(&self, py: Python<'_>, payloads: Vec<Bytes>, type_code: u64, sync: bool) -> Result<(u64, u64)> {
        let payloads: Vec<Bytes> = payloads.into_iter().map(|payload| self.payload(payload)).collect();
        let stream = self.writer()?;
        py.detach(|| {
            let (mut appended, mut unchecked_bytes) = (None::<(u64, u64)>, 0);
            for payload in &payloads {
                if unchecked_bytes > 8 * CHUNK_BYTES {
                    unchecked_bytes = 0;
                    signals::check()?;
                }
                let index = stream.append_buffered(type_code, payload)?;
                appended = Some((appended.map_or(index, |(first, _)| first), index + 1));
                unchecked_bytes += payload.len();
            }
            if sync {
                stream.sync()?;
            }
            Ok(appended.unwrap_or_else(|| (stream.next_index(), stream.next_index())))
        })
    }

    /// Appends without waiting, after all that the lane has. The port gets the index when the record is durable.
    fn submit(&self, lane: &Lane, port: &Port, token: u64, payload: Bytes, type_code: u64) -> Result<()> {
        let (stream, promise, payload) = (self.writer()?, Promise::of(port, token)?, self.payload(payload));
        // Compressing a large one would hold the loop up.
        if payload.len() < CHUNK_BYTES
            && lane.is_idle()?
            && stream.try_append_then(type_code, &payload, promise.callback())?.is_some()
        {
            return Ok(());
        }
        let payload = payload.to_vec();
        lane.queue(promise, move |promise| {
            Ok(stream.append_then(type_code, &payload, promise.callback()).map(drop)?)
        })
    }

    fn sync(&self, py: Python<'_>) -> Result<()> {
        self.change(py, RecordStream::sync)
    }

    fn truncate_after(&self, py: Python<'_>, index: u64) -> Result<()> {
        self.change(py, |stream| stream.truncate_after(index))
    }

    fn purge_before(&self, py: Python<'_>, index: u64) -> Result<()> {
        self.change(py, |stream| stream.purge_before(index))
    }

    fn reset_to(&self, py: Python<'_>, index: u64) -> Result<()> {
        self.change(py, |stream| stream.reset_to(index))
    }

    fn rotate(&self, py: Python<'_>) -> Result<()> {
        self.change(py, RecordStream::rotate)
    }

    /// The first index, the next one, and the first that is not durable.
    fn bounds(&self, py: Python<'_>) -> Result<(u64, u64, u64)> {
        match self.handle.get()? {
            Source::Writer(stream) => Ok((stream.first_index(), stream.next_index(), stream.durable_index())),
            Source::Reader(reader) => {
                let held = py.detach(|| reader.bounds())?;
                Ok((held.start, held.end, held.end))
            }
        }
    }

    fn get<'py>(&self, py: Python<'py>, index: u64) -> Result<Row<'py>> {
        let source = self.handle.get()?;
        let record = py.detach(|| match source {
            Source::Writer(stream) => stream.read(index),
            Source::Reader(reader) => reader.read(index),
        })?;
        Ok((record.index, record.type_code, PyBytes::new(py, &record.payload)))
    }

    /// Without an end it has durable records only.
    fn forward(&self, py: Python<'_>, start: u64, end: Option<u64>) -> Result<Cursor> {
        let cursor =
            py.detach(|| self.handle.get()?.cursor(start..end.unwrap_or(u64::MAX), end.is_none()))?;
        Ok(Cursor::new(self.handle.path(), Way::Forward(Box::new(cursor))))
    }

    fn backward(&self, py: Python<'_>, start: u64, end: u64) -> Result<Cursor> {
        let cursor = match self.handle.get()? {
            Source::Writer(stream) => stream.iter_reverse(start..end),
            Source::Reader(reader) => py.detach(|| reader.iter_reverse(start..end))?,
        };
        Ok(Cursor::new(self.handle.path(), Way::Backward(cursor)))
    }

    fn batches(&self, py: Python<'_>, start: u64, end: u64, size: usize) -> Result<BatchCursor> {
        let cursor = py.detach(|| self.handle.get()?.cursor(start..end, false))?;
        Ok(BatchCursor::new(self.handle.path(), cursor, size))
    }
}

enum Way {
    Forward(Box<lsfs::Cursor>),
    Backward(lsfs::ReverseCursor),
}

/// Calls `next` until a chunk is full, or it returns no size. A failure after the first item waits in `failed` for the next call.
pub(crate) fn fill_chunk(
    failed: &mut Option<Failure>,
    (items_max, bytes_max): (usize, usize),
    mut next: impl FnMut() -> Result<Option<usize>>,
) -> Result<()> {
    failed.take().map_or(Ok(()), Err)?;
    let (mut items, mut bytes) = (0, 0);
    while items < items_max && bytes < bytes_max {
        match next() {
            Ok(Some(size)) => (items, bytes) = (items + 1, bytes + size),
            Ok(None) => break,
            Err(failure) if items == 0 => return Err(failure),
            Err(failure) => {
                *failed = Some(failure);
                break;
            }
        }
    }
    Ok(())
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct Cursor(Handle<(Way, Option<Failure>)>);

impl Cursor {
    fn new(path: &Path, way: Way) -> Cursor {
        Cursor(Handle::new(ITERATOR, path, (way, None)))
    }
}

#[pymethods]
impl Cursor {
    /// The next records; none at the end.
    fn take<'py>(&self, py: Python<'py>) -> Result<Vec<Row<'py>>> {
        py.check_signals()?;
        let (mut rows, mut payloads) = (Vec::new(), Vec::new());
        let mut push = |index, type_code, payload: &[u8]| {
            rows.push((index, type_code, payloads.len()..payloads.len() + payload.len()));
            payloads.extend_from_slice(payload);
            payload.len()
        };
        py.detach(|| {
            self.0.alone(|(way, failed)| {
                fill_chunk(failed, (CHUNK_ITEMS, CHUNK_BYTES), || {
                    Ok(match way {
                        Way::Forward(cursor) => {
                            cursor.next_record()?.map(|next| push(next.index, next.type_code, &next.payload))
                        }
                        Way::Backward(cursor) => {
                            cursor.next_record()?.map(|next| push(next.index, next.type_code, &next.payload))
                        }
                    })
                })
            })
        })?;
        Ok(rows
            .into_iter()
            .map(|(index, type_code, at)| (index, type_code, PyBytes::new(py, &payloads[at])))
            .collect())
    }
}

/// Records that verified, their bytes, all damage in words, and the ranges that a repair found to be lost.
type Report = (u64, u64, Vec<String>, Vec<(u64, u64)>);

#[pyfunction]
pub(crate) fn verify(py: Python<'_>, path: PathBuf) -> Result<Report> {
    let report = py.detach(|| interruptible(move || Ok(lsfs::verify(&Env::default(), &path, |_| {})?)))?;
    let damage = report.damage.iter().map(ToString::to_string).collect();
    Ok((
        report.records,
        report.stored_bytes,
        damage,
        report.lost.iter().map(|lost| (lost.start, lost.end)).collect(),
    ))
}
