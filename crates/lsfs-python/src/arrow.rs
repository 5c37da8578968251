//! Records in columns, for Arrow's C interface. Whoever takes them shares their memory.

use std::ffi::CStr;
use std::path::Path;
use std::sync::Arc;

use arrow_array::builder::{LargeBinaryBuilder, UInt64Builder};
use arrow_array::cast::AsArray;
use arrow_array::ffi::to_ffi;
use arrow_array::ffi_stream::FFI_ArrowArrayStream;
use arrow_array::{Array, ArrayRef, RecordBatch, RecordBatchIterator, StructArray};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyCapsule};

use crate::failure::{Error, Failure, Result};
use crate::handle::Handle;
use crate::records::{ITERATOR, fill_chunk};

/// A batch ends when its payloads have this size. Larger ones are slower: each takes new pages from the system.
const BATCH_BYTES: usize = 1 << 20;

fn schema() -> SchemaRef {
    let columns =
        [("index", DataType::UInt64), ("type", DataType::UInt64), ("payload", DataType::LargeBinary)];
    Arc::new(Schema::new(columns.map(|(name, of)| Field::new(name, of, false)).to_vec()))
}

/// Its type is `Any` in the released stubs.
fn capsule<'py>(
    py: Python<'py>,
    value: impl Send + 'static,
    name: &'static CStr,
) -> PyResult<Bound<'py, PyAny>> {
    Ok(PyCapsule::new_with_value(py, value, name)?.into_any())
}

fn stream(
    py: Python<'_>,
    batches: impl Iterator<Item = std::result::Result<RecordBatch, ArrowError>> + Send + 'static,
) -> PyResult<Bound<'_, PyAny>> {
    let stream = FFI_ArrowArrayStream::new(Box::new(RecordBatchIterator::new(batches, schema())));
    capsule(py, stream, c"arrow_array_stream")
}

/// Some records, as the columns `index`, `type` and `payload`. pyarrow, Polars and DuckDB take it without a copy.
///
/// >>> with lsfs.RecordStream("events") as log:
/// ...     _ = log.extend([b"viewed", b"bought"])
/// >>> [batch.payloads() for batch in lsfs.Reader("events").batches()]
/// [[b'viewed', b'bought']]
#[pyclass(frozen, module = "lsfs")]
pub(crate) struct Batch(RecordBatch);

#[pymethods]
impl Batch {
    fn __len__(&self) -> usize {
        self.0.num_rows()
    }

    /// A copy of each payload.
    fn payloads<'py>(&self, py: Python<'py>) -> Vec<Bound<'py, PyBytes>> {
        self.0
            .column(2)
            .as_binary::<i64>()
            .iter()
            .flatten()
            .map(|payload| PyBytes::new(py, payload))
            .collect()
    }

    #[pyo3(signature = (requested_schema=None))]
    fn __arrow_c_array__<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<Bound<'py, PyAny>>,
    ) -> PyResult<(Bound<'py, PyAny>, Bound<'py, PyAny>)> {
        // The protocol lets a producer keep its own.
        drop(requested_schema);
        let exported = to_ffi(&StructArray::from(self.0.clone()).to_data());
        let (array, schema) = exported.map_err(|error| Error::new_err(error.to_string()))?;
        Ok((capsule(py, schema, c"arrow_schema")?, capsule(py, array, c"arrow_array")?))
    }

    #[pyo3(signature = (requested_schema=None))]
    fn __arrow_c_stream__<'py>(
        &self,
        py: Python<'py>,
        requested_schema: Option<Bound<'py, PyAny>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        drop(requested_schema);
        stream(py, std::iter::once(Ok(self.0.clone())))
    }
}

struct Batches {
    cursor: lsfs::Cursor,
    failed: Option<Failure>,
    size: usize,
    /// Records and bytes of the batch before. The next one is much like it.
    last: (usize, usize),
}

impl Batches {
    fn next(&mut self) -> Result<Option<RecordBatch>> {
        let (records, bytes) = self.last;
        let (mut indexes, mut types) =
            (UInt64Builder::with_capacity(records), UInt64Builder::with_capacity(records));
        let mut payloads = LargeBinaryBuilder::with_capacity(records, bytes.min(BATCH_BYTES) / 8 * 9);
        fill_chunk(&mut self.failed, (self.size, BATCH_BYTES), || {
            Ok(self.cursor.next_record()?.map(|record| {
                indexes.append_value(record.index);
                types.append_value(record.type_code);
                payloads.append_value(&record.payload);
                record.payload.len()
            }))
        })?;
        self.last = (indexes.values_slice().len(), payloads.values_slice().len());
        let columns: Vec<ArrayRef> =
            vec![Arc::new(indexes.finish()), Arc::new(types.finish()), Arc::new(payloads.finish())];
        let batch = RecordBatch::try_new(schema(), columns).expect("the columns are those of the schema");
        Ok((batch.num_rows() > 0).then_some(batch))
    }
}

#[pyclass(frozen, module = "lsfs._lsfs")]
pub(crate) struct BatchCursor(Arc<Handle<Batches>>);

impl BatchCursor {
    pub(crate) fn new(path: &Path, cursor: lsfs::Cursor, size: usize) -> BatchCursor {
        BatchCursor(Arc::new(Handle::new(
            ITERATOR,
            path,
            Batches { cursor, failed: None, size, last: (0, 0) },
        )))
    }
}

#[pymethods]
impl BatchCursor {
    fn take(&self, py: Python<'_>) -> Result<Option<Batch>> {
        py.check_signals()?;
        Ok(py.detach(|| self.0.alone(Batches::next))?.map(Batch))
    }

    /// All batches. They are read on the consumer's thread, which needs Python only to word a failure.
    fn stream<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let batches = Arc::clone(&self.0);
        let failed = |failure: Failure| ArrowError::ExternalError(PyErr::from(failure).to_string().into());
        stream(py, std::iter::from_fn(move || batches.alone(Batches::next).map_err(failed).transpose()))
    }
}
