//! Parquet's schema and column chunks. Chunks are encoded apart from their file, since its columns are known only at its end.

use std::iter::repeat_n;
use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, LogicalType, Repetition, TimeUnit, Type as Physical, ZstdLevel};
use parquet::column::writer::{ColumnCloseResult, ColumnWriterImpl};
use parquet::data_type::{
    BoolType, ByteArrayType, DataType, DoubleType, FixedLenByteArrayType, Int32Type, Int64Type,
};
use parquet::errors::Result;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::{SerializedFileWriter, SerializedPageWriter, TrackedWrite};
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};
use proglog_schema::ColumnType;

use crate::columns::{Columns, Described, HEADER_IDS, LAST, OFFSET};

const VALUES_AT_ONCE: usize = 1024;
/// The memory for the description of a chunk.
pub(crate) const CHUNK_BYTES: usize = 1 << 10;

/// Text is most of a file, and gets the better compression. A sum spends its time in decompressing numbers, so they get the faster one.
fn properties(physical: Physical) -> Arc<WriterProperties> {
    let zstd = Compression::ZSTD(ZstdLevel::default());
    let properties = WriterProperties::builder()
        .set_compression(if physical == Physical::BYTE_ARRAY { zstd } else { Compression::SNAPPY })
        .set_statistics_enabled(EnabledStatistics::Chunk)
        .set_offset_index_disabled(true)
        // A column of distinct values gives its dictionary up soon.
        .set_dictionary_page_size_limit(64 << 10)
        .set_column_dictionary_enabled(OFFSET.name.into(), false)
        .set_column_compression(OFFSET.name.into(), zstd);
    Arc::new(properties.build())
}

pub(crate) fn schema_of(columns: &Columns) -> Result<SchemaDescriptor> {
    let fields = columns
        .all()
        .map(|Described { id, name, of }| of.map_or_else(|| headers(id, name), |of| leaf(id, name, of)));
    let root = Type::group_type_builder("table").with_fields(fields.collect::<Result<_>>()?);
    Ok(SchemaDescriptor::new(Arc::new(root.build()?)))
}

fn headers(id: i32, name: &str) -> Result<TypePtr> {
    let [element, key, value] = HEADER_IDS;
    let group = |name, repetition, fields| {
        Type::group_type_builder(name).with_repetition(repetition).with_fields(fields)
    };
    let parts = vec![leaf(key, "key", ColumnType::String)?, leaf(value, "value", ColumnType::Binary)?];
    let element = group("element", Repetition::REQUIRED, parts).with_id(Some(element)).build()?;
    let list = group("list", Repetition::REPEATED, vec![element.into()]).build()?;
    Ok(group(name, Repetition::OPTIONAL, vec![list.into()])
        .with_id(Some(id))
        .with_logical_type(Some(LogicalType::List))
        .build()?
        .into())
}

/// As appendix A of Iceberg's specification maps the types.
fn leaf(id: i32, name: &str, of: ColumnType) -> Result<TypePtr> {
    let plain = |physical| Type::primitive_type_builder(name, physical).with_id(Some(id));
    let annotated = |physical, logical| plain(physical).with_logical_type(Some(logical));
    let leaf = match of {
        ColumnType::Boolean => plain(Physical::BOOLEAN),
        ColumnType::Long => plain(Physical::INT64),
        ColumnType::Double => plain(Physical::DOUBLE),
        ColumnType::Binary => plain(Physical::BYTE_ARRAY),
        ColumnType::String | ColumnType::Json => annotated(Physical::BYTE_ARRAY, LogicalType::String),
        ColumnType::Date => annotated(Physical::INT32, LogicalType::Date),
        ColumnType::Time => annotated(Physical::INT64, LogicalType::time(false, TimeUnit::MICROS)),
        ColumnType::Timestamp => annotated(Physical::INT64, LogicalType::timestamp(false, TimeUnit::MICROS)),
        ColumnType::Timestamptz => annotated(Physical::INT64, LogicalType::timestamp(true, TimeUnit::MICROS)),
        ColumnType::Decimal(precision, scale) => {
            let logical = LogicalType::decimal(scale.into(), precision.into());
            let bits_with_sign = 10u128.pow(precision.into()).ilog2() + 2;
            let decimal = match precision {
                ..=9 => annotated(Physical::INT32, logical),
                10..=18 => annotated(Physical::INT64, logical),
                _ => annotated(Physical::FIXED_LEN_BYTE_ARRAY, logical)
                    .with_length(bits_with_sign.div_ceil(8) as i32),
            };
            decimal.with_precision(precision.into()).with_scale(scale.into())
        }
    };
    Ok(leaf.with_repetition(Repetition::OPTIONAL).build()?.into())
}

pub(crate) struct Levels {
    pub(crate) definition: i16,
    /// Whether the entry is in the same row as the one before it.
    pub(crate) repeats: bool,
}

/// One column of one row group.
pub(crate) struct Chunk {
    pub(crate) pages: Bytes,
    closed: ColumnCloseResult,
}

impl Chunk {
    pub(crate) fn flat<T: DataType>(
        leaf: &ColumnDescPtr,
        values: impl Iterator<Item = Option<T::T>>,
    ) -> Result<Chunk> {
        Chunk::nested::<T>(
            leaf,
            values.map(|value| (Levels { definition: value.is_some().into(), repeats: false }, value)),
        )
    }

    pub(crate) fn nested<T: DataType>(
        leaf: &ColumnDescPtr,
        entries: impl Iterator<Item = (Levels, Option<T::T>)>,
    ) -> Result<Chunk> {
        let mut pages = TrackedWrite::new(Vec::new());
        let mut writer = ColumnWriterImpl::<T>::new(
            Arc::clone(leaf),
            properties(leaf.physical_type()),
            Box::new(SerializedPageWriter::new(&mut pages)),
        );
        let (mut values, mut definitions, mut repetitions) = (Vec::new(), Vec::new(), Vec::new());
        let is_list = leaf.max_rep_level() > 0;
        for (Levels { definition, repeats }, value) in entries {
            if definitions.len() >= VALUES_AT_ONCE && !repeats {
                writer.write_batch(&values, Some(&definitions), is_list.then_some(&repetitions))?;
                values.clear();
                definitions.clear();
                repetitions.clear();
            }
            values.extend(value);
            definitions.push(definition);
            repetitions.push(repeats.into());
        }
        writer.write_batch(&values, Some(&definitions), is_list.then_some(&repetitions))?;
        Ok(Chunk { closed: writer.close()?, pages: pages.into_inner()?.into_boxed_slice().into() })
    }

    fn of_nulls(leaf: &ColumnDescPtr, rows: usize) -> Result<Chunk> {
        match leaf.physical_type() {
            Physical::BOOLEAN => Chunk::flat::<BoolType>(leaf, repeat_n(None, rows)),
            Physical::INT32 => Chunk::flat::<Int32Type>(leaf, repeat_n(None, rows)),
            Physical::INT64 => Chunk::flat::<Int64Type>(leaf, repeat_n(None, rows)),
            Physical::DOUBLE => Chunk::flat::<DoubleType>(leaf, repeat_n(None, rows)),
            Physical::BYTE_ARRAY => Chunk::flat::<ByteArrayType>(leaf, repeat_n(None, rows)),
            _ => Chunk::flat::<FixedLenByteArrayType>(leaf, repeat_n(None, rows)),
        }
    }
}

/// Joins row groups to a file. Each gets nulls in the columns that came after it.
pub(crate) fn join(columns: &Columns, groups: Vec<Vec<Chunk>>) -> Result<Vec<u8>> {
    let schema = schema_of(columns)?;
    let bytes = groups.iter().flatten().map(|chunk| chunk.pages.len() + CHUNK_BYTES).sum();
    let mut file = SerializedFileWriter::new(
        Vec::with_capacity(bytes),
        schema.root_schema_ptr(),
        properties(Physical::BYTE_ARRAY),
    )?;
    for mut chunks in groups {
        let last = chunks.split_off(chunks.len() - LAST.len());
        for leaf in &schema.columns()[chunks.len()..schema.num_columns() - LAST.len()] {
            chunks.push(Chunk::of_nulls(leaf, last[0].closed.rows_written as usize)?);
        }
        let mut group = file.next_row_group()?;
        for Chunk { pages, closed } in chunks.into_iter().chain(last) {
            group.append_column(&pages, closed)?;
        }
        group.close()?;
    }
    let mut bytes = file.into_inner()?;
    use_type_order(&mut bytes, schema.num_columns());
    Ok(bytes)
}

/// The crate declares IEEE 754's total order for doubles and has no option against it, but Polars 1.41 and others refuse such a file.
/// Its statistics are valid in the usual order, too. The footer ends with one Thrift union for each column, its own end, a length and the magic.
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
