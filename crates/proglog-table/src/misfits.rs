//! Reads the misfits of a data file. The caller fetches the byte ranges: first the footer, then five column chunks of a row group.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parquet::column::reader::ColumnReaderImpl;
use parquet::data_type::{ByteArrayType, DataType, Int64Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, FooterTail, ParquetMetaDataReader, RowGroupMetaData};
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;

use crate::error::FormatError;

/// A record that does not fit the columns of its table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Misfit {
    pub partition: u32,
    pub offset: i64,
    pub time_ms: Option<i64>,
    pub error: String,
    /// The first bytes of the value, or `None` for a tombstone.
    pub value_prefix: Option<Vec<u8>>,
    /// The length of the whole value.
    pub value_bytes: usize,
}

/// A row group that has misfits.
pub struct MisfitGroup {
    pub misfits: u64,
    rows: usize,
    /// `partition`, `offset`, `timestamp`, `raw` and `error`.
    columns: [ColumnChunkMetaData; 5],
}

impl MisfitGroup {
    /// A file ends with this many bytes, which give the length of its footer.
    pub const TAIL_BYTES: u64 = 8;

    /// Where the footer is in a file of this size and with this tail.
    pub fn footer_range(file_bytes: u64, tail: &[u8]) -> Result<Range<u64>, FormatError> {
        let too_short = || ParquetError::EOF("the file is shorter than its footer".to_string());
        let length = FooterTail::try_new(tail.try_into().map_err(|_| too_short())?)?.metadata_length() as u64;
        let start = file_bytes.checked_sub(Self::TAIL_BYTES + length).ok_or_else(too_short)?;
        Ok(start..start + length)
    }

    /// The row groups of a file that have misfits, the last one first.
    pub fn list(footer: &[u8]) -> Result<Vec<MisfitGroup>, FormatError> {
        let metadata = ParquetMetaDataReader::decode_metadata(footer)?;
        let mut groups = Vec::new();
        for group in metadata.row_groups().iter().rev().map(MisfitGroup::of) {
            groups.extend(Some(group?).filter(|group| group.misfits > 0));
        }
        Ok(groups)
    }

    fn of(group: &RowGroupMetaData) -> Result<MisfitGroup> {
        let foreign = || ParquetError::General("the file lacks the columns of a table".to_string());
        let [partition, offset, timestamp, .., raw, error] = group.columns() else { return Err(foreign()) };
        let fitting =
            error.statistics().and_then(|statistics| statistics.null_count_opt()).ok_or_else(foreign)?;
        let rows = usize::try_from(group.num_rows())?;
        let columns = [partition, offset, timestamp, raw, error].map(Clone::clone);
        Ok(MisfitGroup { misfits: (rows as u64).saturating_sub(fitting), rows, columns })
    }

    /// The parts of the file that [`Self::read`] needs.
    pub fn chunk_ranges(&self) -> [Range<u64>; 5] {
        self.columns
            .each_ref()
            .map(ColumnChunkMetaData::byte_range)
            .map(|(start, length)| start..start + length)
    }

    /// Up to `limit` misfits after the first `skip`, counted from the last row. Values are cut to `prefix_bytes`.
    pub fn read(
        &self,
        chunks: &[Bytes; 5],
        skip: usize,
        limit: usize,
        prefix_bytes: usize,
    ) -> Result<Vec<Misfit>, FormatError> {
        let numbers = |column: usize| self.cells::<Int64Type>(column, &chunks[column]);
        let strings = |column: usize| self.cells::<ByteArrayType>(column, &chunks[column]);
        let (partitions, offsets, micros) = (numbers(0)?, numbers(1)?, numbers(2)?);
        let (values, errors) = (strings(3)?, strings(4)?);
        let misfit = |row: usize| {
            let error = String::from_utf8_lossy(errors[row].as_ref()?.data()).into_owned();
            let value = values[row].as_ref().map(|value| value.data());
            Some(Misfit {
                partition: u32::try_from(partitions[row]?).ok()?,
                offset: offsets[row]?,
                time_ms: micros[row].map(|micros| micros / 1000),
                error,
                value_prefix: value.map(|value| value[..value.len().min(prefix_bytes)].to_vec()),
                value_bytes: value.map_or(0, <[u8]>::len),
            })
        };
        let rows = (0..self.rows).rev().filter(|row| errors[*row].is_some());
        Ok(rows.skip(skip).take(limit).filter_map(misfit).collect())
    }

    /// One cell for each row.
    fn cells<T: DataType>(&self, column: usize, chunk: &Bytes) -> Result<Vec<Option<T::T>>> {
        let metadata = &self.columns[column];
        let window = FileWindow { start: metadata.byte_range().0, bytes: chunk.clone() };
        let pages = SerializedPageReader::new(Arc::new(window), metadata, self.rows, None)?;
        let (mut levels, mut values) = (Vec::new(), Vec::new());
        let mut reader = ColumnReaderImpl::<T>::new(metadata.column_descr_ptr(), Box::new(pages));
        reader.read_records(self.rows, Some(&mut levels), None, &mut values)?;
        if levels.len() != self.rows {
            let (path, found, rows) = (metadata.column_path(), levels.len(), self.rows);
            return Err(ParquetError::General(format!("the column {path} has {found} of {rows} rows")));
        }
        let mut values = values.into_iter();
        Ok(levels.into_iter().map(|level| if level > 0 { values.next() } else { None }).collect())
    }
}

/// One column chunk, addressed by its position in the file.
struct FileWindow {
    start: u64,
    bytes: Bytes,
}

impl FileWindow {
    fn relative(&self, position: u64) -> Result<u64> {
        let outside = || ParquetError::General(format!("byte {position} is before its column chunk"));
        position.checked_sub(self.start).ok_or_else(outside)
    }
}

impl Length for FileWindow {
    fn len(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl ChunkReader for FileWindow {
    type T = <Bytes as ChunkReader>::T;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        self.bytes.get_read(self.relative(start)?)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        self.bytes.get_bytes(self.relative(start)?, length)
    }
}
