//! Converts collected rows into the chunks of one row group.

use std::borrow::Cow;

use proglog_schema::{ColumnType, RecordPart};

use crate::columns::{Column, Columns};
use crate::decoding::Declaration;
use crate::error::FormatError;
use crate::fields::{Found, Occurrence};
use crate::parquet_file::{Chunk, Levels, RowGroup, Values};
use crate::rows::{Row, Rows, Span};
use crate::shredding::{Entry, Scope, Shredder};
use crate::spec::{Evolution, ValueFormat};

const NOT_UTF8: &str = "the value is not UTF-8";

/// It adds the columns that the rows need, without ids, and notes the reason of each misfit in `rows`.
pub(crate) fn convert(
    rows: &mut Rows,
    declarations: &[Declaration],
    columns: &mut Columns,
    evolution: Evolution,
) -> Result<RowGroup, FormatError> {
    let Rows { bytes, all, headers, errors, .. } = rows;
    let part = |span: Span| Cow::from(span.of(bytes));
    let mut chunks = vec![
        flat(ColumnType::Long, Values::Integers, all.iter().map(|row| Some(row.partition.into())))?,
        flat(ColumnType::Long, Values::Integers, all.iter().map(|row| Some(row.offset)))?,
        flat(ColumnType::Timestamptz, Values::Integers, all.iter().map(|row| row.micros))?,
        flat(ColumnType::Binary, Values::Bytes, all.iter().map(|row| row.key.map(part)))?,
        of_headers(ColumnType::String, all, headers.iter().map(|(key, _)| Some(part(*key))))?,
        of_headers(ColumnType::Binary, all, headers.iter().map(|(_, value)| value.map(part)))?,
    ];
    let values = all.iter().map(|row| row.value.map(part));
    match columns.spec.format {
        ValueFormat::Bytes => chunks.push(flat(ColumnType::Binary, Values::Bytes, values)?),
        ValueFormat::Text => {
            let texts = values
                .zip(errors.iter_mut())
                .map(|(value, error)| value.filter(|it| text(it, error).is_some()));
            chunks.push(flat(ColumnType::String, Values::Bytes, texts)?);
        }
        ValueFormat::Auto | ValueFormat::Typed => {
            let objects =
                [RecordPart::Key, RecordPart::Value].map(|of| objects(of, all, bytes, declarations, errors));
            chunks.extend(of_fields(&objects, all, errors, columns, evolution)?);
        }
    }
    let raw = all.iter().zip(&*errors).map(|(row, error)| error.as_ref().and(row.value).map(part));
    chunks.push(flat(ColumnType::Binary, Values::Bytes, raw)?);
    let reasons = errors.iter().map(|error| error.as_ref().map(|it| it.as_bytes().into()));
    chunks.push(flat(ColumnType::String, Values::Bytes, reasons)?);
    Ok(RowGroup { rows: all.len(), chunks })
}

fn text<'a>(bytes: &'a [u8], error: &mut Option<Box<str>>) -> Option<&'a str> {
    str::from_utf8(bytes).map_err(|_| error.get_or_insert(NOT_UTF8.into())).ok()
}

fn objects<'a>(
    part: RecordPart,
    rows: &[Row],
    bytes: &'a [u8],
    declarations: &'a [Declaration],
    errors: &mut [Option<Box<str>>],
) -> Found<'a> {
    let (mut found, mut is_used) = (Found::default(), vec![false; declarations.len()]);
    for ((entry, row), error) in (0..).zip(rows).zip(errors) {
        let Some((span, number)) = row.objects[part as usize] else { continue };
        let declaration = number.map(|number| &declarations[number as usize]);
        if let Some((number, declaration)) = number.zip(declaration)
            && !std::mem::replace(&mut is_used[number as usize], true)
        {
            found.shapes.push((&declaration.shape, declaration.schema_id));
        }
        let (json, shape) = (text(span.of(bytes), error), declaration.map(|it| &it.shape));
        found.values.extend(json.map(|json| Occurrence {
            entry,
            json: json.trim_start_matches('\u{FEFF}'),
            shape,
        }));
    }
    // So a renamed field meets its older name first.
    found.shapes.sort_by_key(|(_, schema_id)| *schema_id);
    found
}

fn of_fields(
    [keys, values]: &[Found<'_>; 2],
    rows: &[Row],
    errors: &mut [Option<Box<str>>],
    columns: &mut Columns,
    evolution: Evolution,
) -> Result<Vec<Chunk>, FormatError> {
    let (mut of_keys, mut of_fields) =
        (std::mem::take(&mut columns.of_keys), std::mem::take(&mut columns.of_fields));
    let entries =
        Vec::from_iter((0..rows.len() as u32).map(|row| Entry { row, definition: 0, repetition: 0 }));
    let scope = Scope { entries: &entries, definition: 0, repetition: 0, depth: 0 };
    let mut shredder = Shredder {
        table: columns,
        evolution,
        rows,
        errors: Vec::new(),
        has_error: errors.iter().map(Option::is_some).collect(),
        chunks: Vec::new(),
        leaves: of_keys.iter().chain(&of_fields).map(Column::leaves).sum(),
        renames: 0,
        is_of_keys: true,
    };
    shredder.fields(&mut of_keys, keys, scope, None)?;
    shredder.is_of_keys = false;
    shredder.fields(&mut of_fields, values, scope, None)?;
    let Shredder { errors: found, chunks, renames, .. } = shredder;
    found.into_iter().for_each(|(row, error)| errors[row as usize] = Some(error.into()));
    (columns.of_keys, columns.of_fields, columns.revision) = (of_keys, of_fields, columns.revision + renames);
    Ok(chunks)
}

fn flat<'a, T>(
    of: ColumnType,
    into_values: fn(Vec<T>) -> Values<'a>,
    cells: impl ExactSizeIterator<Item = Option<T>>,
) -> Result<Chunk, FormatError> {
    let (mut definitions, mut values) = (Vec::with_capacity(cells.len()), Vec::with_capacity(cells.len()));
    for cell in cells {
        definitions.push(cell.is_some().into());
        values.extend(cell);
    }
    let levels = Levels { definitions, max_definition: 1, repetitions: Vec::new(), max_repetition: 0 };
    Chunk::encode(of, &levels, into_values(values))
}

/// The level of definition is 1 for an empty list, 2 for a header without this part, and 3 for one with it.
fn of_headers<'a>(
    of: ColumnType,
    rows: &[Row],
    mut parts: impl Iterator<Item = Option<Cow<'a, [u8]>>>,
) -> Result<Chunk, FormatError> {
    let (mut definitions, mut repetitions, mut values) = (Vec::new(), Vec::new(), Vec::new());
    for row in rows {
        for position in 0..row.headers.max(1) {
            let part = if row.headers > 0 { parts.next().flatten() } else { None };
            definitions.push(1 + u8::from(row.headers > 0) + u8::from(part.is_some()));
            repetitions.push(u8::from(position > 0));
            values.extend(part);
        }
    }
    Chunk::encode(
        of,
        &Levels { definitions, max_definition: 3, repetitions, max_repetition: 1 },
        Values::Bytes(values),
    )
}
