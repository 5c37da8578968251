//! Data streams and final data.

use std::io::{Read, Seek, SeekFrom, Write};
use std::path::PathBuf;

use lsfs::codec::Mark;
use lsfs::{DataStreamOptions, FinalDataOptions, State};
use lsfs_tools::kinds::{DATA_STREAM, FINAL_DATA};
use pyo3::prelude::*;

use crate::buffer::{Bytes, Target};
use crate::failure::{Poisoned, Result};
use crate::handle::{Handle, Noun, refuse_other};
use crate::settings::Settings;

/// Bytes between two looks for signals.
const PIECE_BYTES: usize = 8 << 20;

/// Number and position.
fn place_of(mark: Mark) -> (u64, u64) {
    (mark.number, mark.byte_count)
}

/// A stream, and whether a write is half way: it has failed, or looks for signals.
struct Writing(lsfs::DataStream, bool);

impl Writing {
    fn whole(&mut self) -> Result<&mut lsfs::DataStream> {
        match self.1 {
            true => Err(Poisoned::new_err(
                "a write has not come to its end; open the stream again, at its last mark",
            )
            .into()),
            false => Ok(&mut self.0),
        }
    }

    fn mark_rest(&mut self) -> Result<()> {
        if self.0.position() > self.0.last_mark().map_or(0, |mark| mark.byte_count) {
            self.whole()?.mark()?;
        }
        Ok(())
    }
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct DataStream(Handle<Writing>);

#[pymethods]
impl DataStream {
    #[new]
    fn new(py: Python<'_>, path: PathBuf, settings: &Settings) -> Result<DataStream> {
        refuse_other(py, &path, &DATA_STREAM)?;
        let options = DataStreamOptions { compression: settings.0.compression, stream: settings.0.clone() };
        let stream = py.detach(|| lsfs::DataStream::open(&path, options))?;
        Ok(DataStream(Handle::new(Noun("stream", "a DataReader"), &path, Writing(stream, false))))
    }

    #[getter]
    fn is_open(&self) -> bool {
        self.0.is_open()
    }

    fn write(&self, py: Python<'_>, bytes: Bytes) -> Result<usize> {
        let pieces = bytes.len().div_ceil(PIECE_BYTES).max(1);
        for number in 0..pieces {
            let piece = &bytes[number * PIECE_BYTES..bytes.len().min((number + 1) * PIECE_BYTES)];
            py.check_signals()?;
            py.detach(|| {
                self.0.alone(|writing| {
                    if number == 0 {
                        writing.whole()?;
                    }
                    writing.1 = true;
                    writing.0.write_all(piece)?;
                    writing.1 = number + 1 < pieces;
                    Ok(())
                })
            })?;
        }
        Ok(bytes.len())
    }

    fn position(&self, py: Python<'_>) -> Result<u64> {
        py.detach(|| self.0.alone(|writing| Ok(writing.0.position())))
    }

    fn last_mark(&self, py: Python<'_>) -> Result<Option<(u64, u64)>> {
        py.detach(|| self.0.alone(|writing| Ok(writing.0.last_mark().map(place_of))))
    }

    fn mark(&self, py: Python<'_>) -> Result<(u64, u64)> {
        py.detach(|| self.0.alone(|writing| Ok(place_of(writing.whole()?.mark()?))))
    }

    /// Marks, if any bytes follow the last mark.
    fn sync(&self, py: Python<'_>) -> Result<()> {
        py.detach(|| self.0.alone(Writing::mark_rest))
    }

    #[pyo3(signature = (marks=true))]
    fn close(&self, py: Python<'_>, marks: bool) -> Result<()> {
        self.0.close(py, |mut writing| {
            if marks {
                writing.mark_rest()?;
            }
            Ok(writing.0.close()?)
        })
    }
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct DataReader {
    handle: Handle<lsfs::DataReader>,
    #[pyo3(get)]
    last_mark: Option<(u64, u64)>,
}

#[pymethods]
impl DataReader {
    #[new]
    fn new(py: Python<'_>, path: PathBuf) -> Result<DataReader> {
        let reader = py.detach(|| lsfs::DataReader::open(&path))?;
        let last_mark = reader.last_mark().map(place_of);
        Ok(DataReader { handle: Handle::new(Noun("reader", "another"), &path, reader), last_mark })
    }

    #[getter]
    fn is_inherited(&self) -> bool {
        self.handle.is_inherited()
    }

    /// Fills the target with the bytes from a position on. They must be there.
    fn read(&self, py: Python<'_>, position: u64, mut target: Target) -> Result<()> {
        for (piece, position) in target.bytes().chunks_mut(PIECE_BYTES).zip((position..).step_by(PIECE_BYTES))
        {
            py.check_signals()?;
            py.detach(|| {
                self.handle.alone(|reader| {
                    Ok(reader.seek(SeekFrom::Start(position)).and_then(|_| reader.read_exact(piece))?)
                })
            })?;
        }
        Ok(())
    }

    fn close(&self, py: Python<'_>) -> Result<()> {
        self.handle.close(py, |_reader| Ok(()))
    }
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct FinalData(Handle<lsfs::FinalData>);

#[pymethods]
impl FinalData {
    #[new]
    fn new(py: Python<'_>, path: PathBuf) -> Result<FinalData> {
        refuse_other(py, &path, &FINAL_DATA)?;
        let data = py.detach(|| lsfs::FinalData::open(&path, FinalDataOptions::default()))?;
        Ok(FinalData(Handle::new(Noun("final data", "it with FinalData.read"), &path, data)))
    }

    #[getter]
    fn is_open(&self) -> bool {
        self.0.is_open()
    }

    /// Version and state.
    fn get(&self, py: Python<'_>) -> Result<Option<(u64, Vec<u8>)>> {
        py.detach(|| {
            self.0.alone(|data| Ok(data.get().map(|State { version, bytes }| (version, bytes.to_vec()))))
        })
    }

    fn set(&self, py: Python<'_>, state: Bytes) -> Result<u64> {
        let state = state.into_fixed();
        py.detach(|| self.0.alone(|data| Ok(data.set(&state)?)))
    }

    /// Each state is durable already.
    fn sync(&self) {}

    fn close(&self, py: Python<'_>) -> Result<()> {
        self.0.close(py, |data| Ok(data.close()?))
    }
}

#[pyfunction]
pub(crate) fn read_state(py: Python<'_>, path: PathBuf) -> Result<Option<Vec<u8>>> {
    Ok(py.detach(|| lsfs::FinalData::read(&path))?.map(|state| state.bytes.to_vec()))
}
