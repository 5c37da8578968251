//! The bytes of Python's objects, without a copy. The only `unsafe` of this crate.
//!
//! Another thread of Python may change a buffer meanwhile, as it may during `os.write`. Its address and length stay. The engine copies
//! it once, and looks only at that copy. What looks at bytes twice, such as a compressor, gets [`Bytes::into_fixed`].

#![allow(unsafe_code)]

use std::ops::Deref;

use pyo3::buffer::PyUntypedBuffer;
use pyo3::exceptions::PyTypeError;
use pyo3::inspect::PyStaticExpr;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyMemoryView, PyString};
use pyo3::{type_hint_identifier, type_hint_union};

const BUFFER: PyStaticExpr = type_hint_identifier!("collections.abc", "Buffer");

/// Anything with a buffer.
pub(crate) enum Bytes {
    Fixed(PyBackedBytes),
    Lent(PyUntypedBuffer),
    Copied(Vec<u8>),
}

impl Bytes {
    pub(crate) fn into_fixed(self) -> Bytes {
        match self {
            Bytes::Lent(_) => Bytes::Copied(self.to_vec()),
            fixed => fixed,
        }
    }
}

impl FromPyObject<'_, '_> for Bytes {
    type Error = PyErr;
    const INPUT_TYPE: PyStaticExpr = BUFFER;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Bytes> {
        if let Ok(bytes) = object.cast::<PyBytes>() {
            return Ok(Bytes::Fixed(bytes.to_owned().into()));
        }
        if object.is_instance_of::<PyString>() {
            return Err(PyTypeError::new_err("expected bytes, not text; call .encode() on it"));
        }
        match PyUntypedBuffer::get(&object) {
            Ok(buffer) if buffer.is_c_contiguous() && buffer.len_bytes() > 0 => Ok(Bytes::Lent(buffer)),
            // One with gaps, or without dimensions.
            _ => match PyMemoryView::from(&object) {
                Ok(view) => view.call_method0("tobytes")?.extract(),
                Err(error) if error.is_instance_of::<PyTypeError>(object.py()) => {
                    let found = object.get_type().name()?;
                    Err(PyTypeError::new_err(format!(
                        "expected bytes, or anything with a buffer, not {found}"
                    )))
                }
                Err(error) => Err(error),
            },
        }
    }
}

impl Deref for Bytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Bytes::Fixed(bytes) => bytes,
            Bytes::Copied(bytes) => bytes,
            // SAFETY: the buffer is contiguous and not empty, and its owner keeps it in place until it is released.
            Bytes::Lent(buffer) => unsafe {
                std::slice::from_raw_parts(buffer.buf_ptr().cast(), buffer.len_bytes())
            },
        }
    }
}

/// A key or a value, as `dbm` takes it: text stands for its UTF-8.
pub(crate) struct TextOrBytes(Bytes);

impl FromPyObject<'_, '_> for TextOrBytes {
    type Error = PyErr;
    const INPUT_TYPE: PyStaticExpr = type_hint_union!(type_hint_identifier!("builtins", "str"), BUFFER);

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<TextOrBytes> {
        Ok(TextOrBytes(match object.cast::<PyString>() {
            Ok(text) => Bytes::Copied(text.to_str()?.as_bytes().to_vec()),
            Err(_) => object.extract::<Bytes>()?.into_fixed(),
        }))
    }
}

impl Deref for TextOrBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

/// A buffer that `readinto` fills.
pub(crate) struct Target(PyUntypedBuffer);

impl FromPyObject<'_, '_> for Target {
    type Error = PyErr;
    const INPUT_TYPE: PyStaticExpr = BUFFER;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Target> {
        let buffer = PyUntypedBuffer::get(&PyMemoryView::from(&object)?.into_any())?;
        match !buffer.readonly() && buffer.is_c_contiguous() {
            true => Ok(Target(buffer)),
            false => Err(PyTypeError::new_err(
                "expected a buffer that can be written and has no gaps, such as a bytearray",
            )),
        }
    }
}

impl Target {
    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        match self.0.len_bytes() {
            0 => &mut [],
            // SAFETY: as for `Bytes::Lent`, and its owner allows writing.
            len => unsafe { std::slice::from_raw_parts_mut(self.0.buf_ptr().cast(), len) },
        }
    }
}

/// The bytes that a buffer has now.
#[pyfunction]
pub(crate) fn frozen(py: Python<'_>, buffer: Bytes) -> PyResult<Bound<'_, PyBytes>> {
    match buffer {
        Bytes::Fixed(bytes) => Ok(bytes.into_pyobject(py)?),
        other => Ok(PyBytes::new(py, &other)),
    }
}
