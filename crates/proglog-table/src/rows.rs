//! Collects the records of one row group. No value is converted yet, so a new column can see them all first.

use proglog_wire::batch::Record;

use crate::decoding::Document;

/// Each takes more memory here than in its batch.
const HEADERS_MAX: usize = 100_000;
/// The memory that the conversion takes for each JSON value.
const VALUE_BYTES: usize = 32;

/// A part of [`Rows::bytes`].
#[derive(Clone, Copy)]
pub(crate) struct Span(u32, u32);

impl Span {
    pub(crate) fn of(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.0 as usize..self.1 as usize]
    }
}

#[derive(Default)]
pub(crate) struct Row {
    pub(crate) partition: u32,
    pub(crate) offset: i64,
    pub(crate) micros: Option<i64>,
    /// Whether the columns have not counted its values yet.
    pub(crate) is_new: bool,
    pub(crate) key: Option<Span>,
    pub(crate) value: Option<Span>,
    /// The JSON objects with the fields of its key and of its value, each with the number of its declaration.
    pub(crate) objects: [Option<(Span, Option<u32>)>; 2],
    pub(crate) headers: u32,
}

#[derive(Default)]
pub(crate) struct Rows {
    pub(crate) bytes: Vec<u8>,
    pub(crate) all: Vec<Row>,
    pub(crate) headers: Vec<(Span, Option<Span>)>,
    /// For each row, the first reason why the columns lack a part of its record.
    pub(crate) errors: Vec<Option<Box<str>>>,
    /// The memory that it needs beside `bytes`.
    other_bytes: usize,
}

impl Rows {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.other_bytes
    }

    /// Keeps the buffers, since fresh pages would cost a fault each.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.all.clear();
        self.headers.clear();
        self.errors.clear();
        self.other_bytes = 0;
    }

    /// Adds a record to a row that has its position. `documents` are those of the key and of the value.
    pub(crate) fn push(
        &mut self,
        mut row: Row,
        record: Record<'_>,
        documents: [Option<Document>; 2],
        mut error: Option<String>,
    ) {
        [row.key, row.value] = [record.key, record.value].map(|bytes| Some(self.keep(bytes?)));
        for (object, document) in row.objects.iter_mut().zip(documents) {
            let Some(Document { json, declaration }) = document else { continue };
            let Some(span) = json.map(|json| self.keep(json.as_bytes())).or(row.value) else { continue };
            // A sum of bytes is vectorized, and a count is not.
            let commas =
                |part: &[u8]| usize::from(part.iter().map(|byte| u8::from(*byte == b',')).sum::<u8>());
            self.other_bytes +=
                VALUE_BYTES * (1 + span.of(&self.bytes).chunks(255).map(commas).sum::<usize>());
            *object = Some((span, declaration));
        }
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
        self.all.push(Row { headers: headers.len() as u32, ..row });
        self.errors.push(error.map(Into::into));
    }

    fn keep(&mut self, bytes: &[u8]) -> Span {
        self.bytes.extend_from_slice(bytes);
        Span((self.bytes.len() - bytes.len()) as u32, self.bytes.len() as u32)
    }
}
