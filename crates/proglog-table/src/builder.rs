//! Builds one Parquet file in memory.

use std::ops::RangeInclusive;

use proglog_schema::{Decoder, Framed, RecordPart, Schema, SchemaId};
use proglog_wire::batch::{Batches, DECOMPRESSED_BYTES_MAX, Record};

use crate::chunks::{CHUNK_BYTES, Chunk, join};
use crate::columns::{Columns, ValueFormat};
use crate::cursor::{Cursor, fingerprint};
use crate::row_group::convert;
use crate::rows::Rows;
use crate::state::{DataFile, FULL_WEIGHT, Stretch};

/// A row group ends when its records take so much memory, or are so many.
const GROUP_BYTES: usize = 24 << 20;
const GROUP_ROWS: usize = 120 << 10;
/// A file that compresses well is full early, so that writing it again stays cheap.
const COMPRESSION_MAX: usize = 16;
/// From 1970 to 9999. Kafka writes -1 for no timestamp, and readers fail on later years.
const TIMESTAMPS: RangeInclusive<i64> = 0..=253_402_214_400_000;

/// Finds the schema that a record names, and its numeric id.
pub type SchemaSource = Box<dyn Fn(SchemaId) -> Option<Result<(i32, Schema), String>> + Send>;

pub struct FileBuilder {
    schemas: SchemaSource,
    decoder: Decoder,
    rows: Rows,
    groups: Vec<Vec<Chunk>>,
    file: DataFile,
    /// Of the finished row groups, before and after their conversion.
    collected_bytes: usize,
    encoded_bytes: usize,
}

impl FileBuilder {
    pub fn new(columns: Columns, schemas: SchemaSource) -> FileBuilder {
        let (decoder, groups, file) = Default::default();
        FileBuilder {
            schemas,
            decoder,
            rows: Rows::new(columns),
            groups,
            file,
            collected_bytes: 0,
            encoded_bytes: 0,
        }
    }

    pub fn is_full(&self) -> bool {
        self.file.weight >= FULL_WEIGHT
    }

    /// Adds the wanted records, or only the first batches if they fill the file. Returns where to go on, unless there was no batch.
    pub fn push(&mut self, wanted: Stretch, batches: &[u8]) -> Result<Option<Cursor>, String> {
        let (Stretch { partition, from, until }, mut buffer, mut cursor) = (wanted, Vec::new(), None);
        for batch in Batches::new(batches, usize::MAX) {
            let batch = batch.map_err(|fault| fault.to_string())?;
            let header = batch.header();
            for record in
                batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer).map_err(|fault| fault.to_string())?
            {
                let record = record.map_err(|fault| fault.to_string())?;
                let (offset, ms) = (header.offset_of(&record), header.timestamp_of(&record));
                if !(from..until).contains(&offset) {
                    continue;
                }
                let micros = TIMESTAMPS.contains(&ms).then(|| ms * 1000);
                self.file.offsets.add(Some(offset));
                self.file.micros.add(micros);
                let framed = self.learn_schema_of(&record);
                self.rows.push((partition, offset), micros, record, framed.as_ref().zip(Some(&self.decoder)));
                if self.rows.memory_bytes() >= GROUP_BYTES || self.rows.all.len() == GROUP_ROWS {
                    self.end_group()?;
                }
            }
            cursor = Some(Cursor {
                next: header.next_offset().clamp(from, until),
                last_batch: Some(fingerprint(header)),
            });
            if header.next_offset() >= until || self.is_full() {
                break;
            }
        }
        let until = cursor.map_or(from, |cursor| cursor.next);
        match self.file.stretches.last_mut() {
            _ if until == from => return Ok(None),
            Some(last) if (last.partition, last.until) == (partition, from) => last.until = until,
            _ => self.file.stretches.push(Stretch { until, ..wanted }),
        }
        Ok(cursor)
    }

    /// Returns the value if it names a schema that is to be used.
    fn learn_schema_of<'a>(&mut self, record: &Record<'a>) -> Option<Framed<'a>> {
        let value = record.value.filter(|_| self.rows.columns.format == ValueFormat::Auto)?;
        let framed =
            Framed::of(RecordPart::Value, value, record.headers.clone().map(|it| (it.key, it.value)))?;
        if !self.decoder.knows(framed.schema)
            && let Some(schema) = (self.schemas)(framed.schema)
        {
            self.decoder.learn(framed.schema, schema);
        }
        Some(framed)
    }

    fn end_group(&mut self) -> Result<(), String> {
        self.collected_bytes += self.rows.memory_bytes();
        let (group, rows) = convert(std::mem::take(&mut self.rows)).map_err(|error| error.to_string())?;
        self.rows = rows;
        self.file.rows += group.rows as u64;
        self.file.misfits += group.misfits as u64;
        self.encoded_bytes += group.chunks.iter().map(|chunk| chunk.pages.len()).sum::<usize>();
        let described_bytes = (self.groups.len() + 1) * group.chunks.len() * CHUNK_BYTES;
        self.file.weight =
            (self.encoded_bytes + described_bytes).max(self.collected_bytes / COMPRESSION_MAX) as u64;
        self.groups.push(group.chunks);
        Ok(())
    }

    /// The file, which has no name yet, its bytes, and the columns with the new ones.
    pub fn finish(mut self) -> Result<(DataFile, Vec<u8>, Columns), String> {
        if !self.rows.all.is_empty() {
            self.end_group()?;
        }
        let columns = std::mem::take(&mut self.rows).columns;
        let bytes = join(&columns, self.groups).map_err(|error| error.to_string())?;
        Ok((
            DataFile { bytes: bytes.len() as u64, columns: columns.of_fields.len(), ..self.file },
            bytes,
            columns,
        ))
    }
}
