//! Parquet files. Chunks are encoded here and apart from their file; the `parquet` crate writes page headers and the footer.

mod chunk;
mod hybrid;
mod schema;
mod statistics;

use std::sync::Arc;

use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;

use crate::columns::Column;
use crate::error::FormatError;

pub(crate) use chunk::{Chunk, Levels, Values};
pub(crate) use statistics::{Bound, LeafStatistics};

/// The memory for the description of a chunk.
const CHUNK_BYTES: usize = 1 << 10;

pub(crate) struct RowGroup {
    pub(crate) rows: usize,
    /// One for each leaf column.
    pub(crate) chunks: Vec<Chunk>,
}

impl RowGroup {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.pages.len() + CHUNK_BYTES).sum()
    }
}

pub(crate) fn write_file(columns: &[Column], groups: Vec<RowGroup>) -> Result<Vec<u8>, FormatError> {
    let schema = schema::schema_of(columns)?;
    let out = Vec::with_capacity(groups.iter().map(RowGroup::memory_bytes).sum());
    let properties = WriterProperties::builder().set_offset_index_disabled(true).build();
    let mut file = SerializedFileWriter::new(out, schema.root_schema_ptr(), Arc::new(properties))?;
    for RowGroup { rows, chunks } in groups {
        assert_eq!(chunks.len(), schema.num_columns(), "a row group has a chunk for each leaf");
        let mut group = file.next_row_group()?;
        for (chunk, leaf) in chunks.into_iter().zip(schema.columns()) {
            group.append_column(&chunk.pages, chunk.describe(leaf, rows)?)?;
        }
        group.close()?;
    }
    let mut bytes = file.into_inner()?;
    use_type_order(&mut bytes, schema.num_columns());
    Ok(bytes)
}

/// The crate declares IEEE 754's total order for doubles and has no option against it, but Polars 1.41 and others refuse such a file.
/// The statistics follow the usual order. The footer ends with one Thrift union for each column, its own end, a length and the magic.
fn use_type_order(file: &mut [u8], columns: usize) {
    let (type_order, total_order) = ([0x1c, 0, 0], [0x2c, 0, 0]);
    let end = file.len() - 9;
    for order in file[end - 3 * columns..end].chunks_mut(3) {
        assert!(
            order == type_order || order == total_order,
            "the footer does not end with the column orders"
        );
        order.copy_from_slice(&type_order);
    }
}
