//! Converts collected rows, one column after the other.

use std::borrow::Cow;

use bytes::Bytes;
use parquet::basic::Type as Physical;
use parquet::data_type::{
    BoolType, ByteArray, ByteArrayType, DataType, DoubleType, FixedLenByteArrayType, Int32Type, Int64Type,
};
use parquet::errors::Result;
use parquet::schema::types::ColumnDescPtr;
use proglog_schema::{ColumnType, Spelling};

use crate::cells::{Cell, infer};
use crate::chunks::{Chunk, Levels, schema_of};
use crate::columns::{Columns, ValueFormat};
use crate::rows::{Row, Rows, Slot, Span};

pub(crate) struct RowGroup {
    pub(crate) rows: usize,
    pub(crate) misfits: usize,
    pub(crate) chunks: Vec<Chunk>,
}

/// Also returns empty rows with the new columns.
pub(crate) fn convert(
    Rows { mut columns, bytes, all: mut rows, headers, slots, .. }: Rows,
) -> Result<(RowGroup, Rows)> {
    let bytes = Bytes::from(bytes);
    let type_of =
        |slot: &Slot| slot.of.unwrap_or_else(|| infer(slot.found.iter().map(|it| it.json.of(&bytes))));
    columns.extend(slots[columns.of_fields.len()..].iter().map(|slot| (slot.field.as_str(), type_of(slot))));
    let schema = schema_of(&columns)?;
    let [partition, offset, timestamp, key, header_key, header_value, fields @ .., raw, error] =
        schema.columns()
    else {
        unreachable!("each table has these columns")
    };
    let array = |span: Span| ByteArray::from(bytes.slice_ref(span.of(&bytes)));
    let mut chunks = vec![
        Chunk::flat::<Int64Type>(partition, rows.iter().map(|row| Some(row.partition.into())))?,
        Chunk::flat::<Int64Type>(offset, rows.iter().map(|row| Some(row.offset)))?,
        Chunk::flat::<Int64Type>(timestamp, rows.iter().map(|row| row.micros))?,
        Chunk::flat::<ByteArrayType>(key, rows.iter().map(|row| row.key.map(array)))?,
        of_headers(header_key, &rows, headers.iter().map(|(key, _)| Some(array(*key))))?,
        of_headers(header_value, &rows, headers.iter().map(|(_, value)| value.map(array)))?,
    ];
    for ((slot, leaf), column) in slots.into_iter().zip(fields).zip(&columns.of_fields) {
        chunks.push(
            Conversion { slot, leaf, of: column.of, columns: &columns, bytes: &bytes, rows: &mut rows }
                .run()?,
        );
    }
    chunks.push(Chunk::flat::<ByteArrayType>(
        raw,
        rows.iter().map(|row| row.error.as_ref().and(row.value).map(array)),
    )?);
    chunks.push(Chunk::flat::<ByteArrayType>(
        error,
        rows.iter().map(|row| row.error.as_deref().map(Into::into)),
    )?);
    let group =
        RowGroup { rows: rows.len(), misfits: rows.iter().filter(|row| row.error.is_some()).count(), chunks };
    // Fresh pages would cost a fault each.
    let mut next = Rows::new(columns);
    (next.bytes, next.all) = (bytes.into(), rows);
    next.bytes.clear();
    next.all.clear();
    Ok((group, next))
}

/// The level of definition is 1 for an empty list, 2 for a header without this part, and 3 for one with it.
fn of_headers(
    leaf: &ColumnDescPtr,
    rows: &[Row],
    mut parts: impl Iterator<Item = Option<ByteArray>>,
) -> Result<Chunk> {
    let entries = rows.iter().flat_map(|row| (0..row.headers.max(1)).map(|at| (row.headers > 0, at > 0)));
    let entries = entries.map(|(has_headers, repeats)| {
        let part = if has_headers { parts.next().flatten() } else { None };
        (Levels { definition: 1 + i16::from(has_headers) + i16::from(part.is_some()), repeats }, part)
    });
    Chunk::nested::<ByteArrayType>(leaf, entries)
}

/// Fills the column of one field.
struct Conversion<'a> {
    slot: Slot,
    leaf: &'a ColumnDescPtr,
    of: ColumnType,
    columns: &'a Columns,
    bytes: &'a Bytes,
    rows: &'a mut [Row],
}

impl<'a> Conversion<'a> {
    fn run(self) -> Result<Chunk> {
        let Conversion { of, leaf, bytes, .. } = self;
        let array = |value: Cow<'_, [u8]>| match value {
            Cow::Borrowed(part) => ByteArray::from(bytes.slice_ref(part)),
            Cow::Owned(own) => own.into(),
        };
        // In the other formats, the one column takes the value as it is.
        match if self.columns.format == ValueFormat::Auto { of } else { ColumnType::Json } {
            ColumnType::Json => self.fill::<ByteArrayType>(|cell| Some(array(cell.json.into()))),
            ColumnType::String => self.fill::<ByteArrayType>(|cell| cell.string().map(array)),
            ColumnType::Binary => self.fill::<ByteArrayType>(|cell| cell.binary().map(array)),
            ColumnType::Boolean => self.fill::<BoolType>(Cell::boolean),
            ColumnType::Long => self.fill::<Int64Type>(Cell::long),
            ColumnType::Double => self.fill::<DoubleType>(Cell::double),
            ColumnType::Date => self.fill::<Int32Type>(Cell::date),
            ColumnType::Time | ColumnType::Timestamp | ColumnType::Timestamptz => {
                self.fill::<Int64Type>(|cell| cell.micros(of))
            }
            ColumnType::Decimal(precision, scale) => match leaf.physical_type() {
                Physical::INT32 => {
                    self.fill::<Int32Type>(|cell| Some(cell.decimal(precision, scale)? as i32))
                }
                Physical::INT64 => {
                    self.fill::<Int64Type>(|cell| Some(cell.decimal(precision, scale)? as i64))
                }
                _ => self.fill::<FixedLenByteArrayType>(|cell| {
                    Some(
                        cell.decimal(precision, scale)?.to_be_bytes()[16 - leaf.type_length() as usize..]
                            .to_vec()
                            .into(),
                    )
                }),
            },
        }
    }

    fn fill<T: DataType>(self, convert: impl Fn(Cell<'a>) -> Option<T::T>) -> Result<Chunk> {
        let Conversion { slot: Slot { field, found, .. }, leaf, of, columns, bytes, rows } = self;
        let (is_chosen, mut found) = (columns.chosen.get(&field) == Some(&of), found.iter().peekable());
        let hint = match of {
            ColumnType::Timestamp => " without a zone",
            ColumnType::Timestamptz => " with a zone",
            _ => "",
        };
        let values = (0..).zip(rows).map(|(number, row)| {
            let it = found.next_if(|it| it.row == number)?;
            let cell = Cell {
                json: it.json.of(bytes),
                spelling: it.spelling,
                is_loose: is_chosen || it.spelling != Spelling::Json,
            };
            let value = convert(cell);
            if value.is_none() && row.error.is_none() && !cell.is_blank() {
                row.error = Some(
                    format!(
                        "{field:.80}: expected {of}{hint}, found {:.40}",
                        String::from_utf8_lossy(cell.json)
                    )
                    .into(),
                );
            }
            value
        });
        Chunk::flat::<T>(leaf, values)
    }
}
