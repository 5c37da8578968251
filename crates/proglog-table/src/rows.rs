//! Collects the records of one row group, and notes where each field is. No value is converted yet, so a new column can see them all first.

use std::collections::BTreeMap;
use std::sync::Arc;

use proglog_schema::{ColumnType, Decoder, Framed, SchemaId, Shape, Spelling};
use proglog_wire::batch::Record;

use crate::columns::{COLUMNS_MAX, Columns, VALUE, ValueFormat};
use crate::members::members;

const NAME_BYTES_MAX: usize = 255;
/// Each takes more memory here than in its batch.
const HEADERS_MAX: usize = 100_000;

/// A part of [`Rows::bytes`].
#[derive(Clone, Copy)]
pub(crate) struct Span(u32, u32);

impl Span {
    pub(crate) fn of(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.0 as usize..self.1 as usize]
    }
}

pub(crate) struct Row {
    pub(crate) partition: u32,
    pub(crate) offset: i64,
    pub(crate) micros: Option<i64>,
    pub(crate) key: Option<Span>,
    pub(crate) value: Option<Span>,
    pub(crate) headers: u32,
    /// The first reason why the columns lack a part of the record.
    pub(crate) error: Option<Box<str>>,
}

pub(crate) struct Occurrence {
    pub(crate) row: u32,
    pub(crate) json: Span,
    pub(crate) spelling: Spelling,
}

/// A column, or what becomes one.
pub(crate) struct Slot {
    pub(crate) field: String,
    pub(crate) of: Option<ColumnType>,
    pub(crate) found: Vec<Occurrence>,
}

/// The slots for the fields of a schema.
#[derive(Default)]
struct Declared {
    is_single: bool,
    slots: BTreeMap<String, (Result<usize, String>, Spelling)>,
}

#[derive(Default)]
pub(crate) struct Rows {
    pub(crate) columns: Columns,
    pub(crate) bytes: Vec<u8>,
    pub(crate) all: Vec<Row>,
    pub(crate) headers: Vec<(Span, Option<Span>)>,
    /// Those of `columns` come first.
    pub(crate) slots: Vec<Slot>,
    /// The first slot of each field.
    by_field: BTreeMap<String, usize>,
    /// The slot of the last member at each position. Most records have their fields in the same order.
    by_position: Vec<usize>,
    /// By schema, and by the indexes of a Protobuf message.
    declared: BTreeMap<SchemaId, BTreeMap<Vec<u8>, Arc<Declared>>>,
    /// The memory that it uses beside `bytes`.
    other_bytes: usize,
}

impl Rows {
    pub(crate) fn new(columns: Columns) -> Rows {
        let mut rows = Rows { by_position: vec![usize::MAX; COLUMNS_MAX], ..Rows::default() };
        for column in &columns.of_fields {
            rows.push_slot(&column.field, Some(column.of));
        }
        Rows { columns, ..rows }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.other_bytes
    }

    /// A value that names a schema comes with a decoder that has learned it, if the registry has it.
    pub(crate) fn push(
        &mut self,
        (partition, offset): (u32, i64),
        micros: Option<i64>,
        record: Record<'_>,
        framed: Option<(&Framed<'_>, &Decoder)>,
    ) {
        let [key, value] = [record.key, record.value].map(|bytes| Some(self.keep(bytes?)));
        let mut error =
            record.value.zip(value).and_then(|(bytes, span)| self.push_value(bytes, span, framed).err());
        let (mut given, before) = (record.headers, self.headers.len());
        for header in given.by_ref().take(HEADERS_MAX) {
            let name = String::from_utf8_lossy(header.key);
            if name.as_bytes() != header.key {
                error.get_or_insert_with(|| "the key of a header is not UTF-8".to_string());
            }
            let spans = (self.keep(name.as_bytes()), header.value.map(|bytes| self.keep(bytes)));
            self.headers.push(spans);
        }
        let error = given.next().map(|_| format!("the record has more than {HEADERS_MAX} headers")).or(error);
        let headers = &self.headers[before..];
        self.other_bytes += size_of::<Row>() + size_of_val(headers) + error.as_ref().map_or(0, String::len);
        self.all.push(Row {
            partition,
            offset,
            micros,
            key,
            value,
            headers: headers.len() as u32,
            error: error.map(Into::into),
        });
    }

    fn keep(&mut self, bytes: &[u8]) -> Span {
        self.bytes.extend_from_slice(bytes);
        Span((self.bytes.len() - bytes.len()) as u32, self.bytes.len() as u32)
    }

    fn push_value(
        &mut self,
        value: &[u8],
        span: Span,
        framed: Option<(&Framed<'_>, &Decoder)>,
    ) -> Result<(), String> {
        let text = || str::from_utf8(value).map_err(|_| "the value is not UTF-8".to_string());
        match self.columns.format {
            ValueFormat::Bytes => self.note(0, span, Spelling::Json),
            ValueFormat::Text => text().and_then(|_| self.note(0, span, Spelling::Json)),
            ValueFormat::Auto => {
                let Some((value, decoder)) = framed else { return self.push_members(text()?, span, None) };
                let json = decoder.decode(value)?;
                let (span, declared) = (self.keep(json.as_bytes()), self.declare(value, decoder)?);
                match declared.is_single || !json.starts_with('{') {
                    true if json == "null" => Ok(()),
                    true => self.push_member(0, VALUE, span, Some(&declared)),
                    false => self.push_members(&json, span, Some(&declared)),
                }
            }
        }
    }

    /// A member that finds no column does not hold up the others.
    fn push_members(&mut self, json: &str, span: Span, declared: Option<&Declared>) -> Result<(), String> {
        let mut outcome = Ok(());
        for (position, (name, value)) in members(json.trim_start_matches('\u{FEFF}'))?.into_iter().enumerate()
        {
            if value != "null" {
                let start = span.0 + (value.as_ptr().addr() - json.as_ptr().addr()) as u32;
                outcome = outcome.and(self.push_member(
                    position,
                    &name,
                    Span(start, start + value.len() as u32),
                    declared,
                ));
            }
        }
        outcome
    }

    fn push_member(
        &mut self,
        position: usize,
        field: &str,
        json: Span,
        declared: Option<&Declared>,
    ) -> Result<(), String> {
        if let Some((slot, spelling)) = declared.and_then(|it| it.slots.get(field)) {
            return self.note(slot.clone()?, json, *spelling);
        }
        if self.slots.get(self.by_position[position]).is_none_or(|slot| slot.field != field) {
            self.by_position[position] = match self.by_field.get(field) {
                Some(slot) => *slot,
                None => self.add_slot(field, self.columns.chosen.get(field).copied())?,
            };
        }
        self.note(self.by_position[position], json, Spelling::Json)
    }

    fn note(&mut self, slot: usize, json: Span, spelling: Spelling) -> Result<(), String> {
        let (Slot { field, found, .. }, row) = (&mut self.slots[slot], self.all.len() as u32);
        if found.last().is_some_and(|last| last.row == row) {
            return Err(format!("{field:.80}: the value has this field twice"));
        }
        found.push(Occurrence { row, json, spelling });
        self.other_bytes += size_of::<Occurrence>();
        Ok(())
    }

    /// Gives each field of a record's schema a column of its type.
    fn declare(&mut self, value: &Framed<'_>, decoder: &Decoder) -> Result<Arc<Declared>, String> {
        let indexes = decoder.message_indexes(value)?;
        if let Some(known) = self.declared.get(&value.schema).and_then(|messages| messages.get(indexes)) {
            return Ok(Arc::clone(known));
        }
        let (is_single, fields) = match decoder.shape(value)? {
            Shape::Fields(fields) => (false, fields),
            Shape::Single(only) => (true, vec![(VALUE.to_string(), only)]),
        };
        let mut slots = BTreeMap::new();
        for (field, (of, spelling)) in fields {
            let found =
                self.slots.iter().position(|slot| slot.field == field && slot.of.is_none_or(|it| it == of));
            let slot = found
                .map_or_else(|| self.add_slot(&field, None), Ok)
                .inspect(|at| self.slots[*at].of = Some(of));
            self.other_bytes += field.len() + NAME_BYTES_MAX;
            slots.insert(field, (slot, spelling));
        }
        let messages = self.declared.entry(value.schema).or_default();
        Ok(Arc::clone(messages.entry(indexes.to_vec()).or_insert(Arc::new(Declared { is_single, slots }))))
    }

    /// A field whose type a user has chosen always gets a column.
    fn add_slot(&mut self, field: &str, chosen: Option<ColumnType>) -> Result<usize, String> {
        if field.len() > NAME_BYTES_MAX {
            return Err(format!("{field:.80}: the name of a column has at most {NAME_BYTES_MAX} bytes"));
        }
        if self.slots.len() >= COLUMNS_MAX && chosen.is_none() {
            return Err(format!("{field:.80}: the table has its {COLUMNS_MAX} columns already"));
        }
        Ok(self.push_slot(field, chosen))
    }

    fn push_slot(&mut self, field: &str, of: Option<ColumnType>) -> usize {
        self.by_field.entry(field.to_string()).or_insert(self.slots.len());
        self.slots.push(Slot { field: field.to_string(), of, found: Vec::new() });
        self.slots.len() - 1
    }
}
