//! Builds Parquet files in memory: one, and a further one whenever the columns change.

use std::sync::Arc;

use proglog_wire::batch::Record;

use crate::cells::MILLIS_MAX;
use crate::columns::{Column, Columns};
use crate::data_file::{DataFile, FULL_WEIGHT, Stretch, coalesce};
use crate::decoding::{Decoding, Document, SchemaSource, Value};
use crate::error::FormatError;
use crate::generation::Generation;
use crate::iceberg::Metrics;
use crate::last_values::LiveRecords;
use crate::parquet_file::{RowGroup, write_file};
use crate::row_group::convert;
use crate::rows::{Row, Rows};
use crate::scan::RecordSink;
use crate::spec::Evolution;

/// A row group ends when its records take so much memory, or are so many.
const GROUP_BYTES: usize = 32 << 20;
const GROUP_ROWS: usize = 120 << 10;
/// A file that compresses well is full early, so that writing it again stays cheap.
const COMPRESSION_MAX: usize = 16;

pub struct BuiltFile {
    /// It has no name yet.
    pub file: DataFile,
    pub bytes: Vec<u8>,
}

/// The file that takes the next row group.
#[derive(Default)]
struct OpenFile {
    file: DataFile,
    columns: Vec<Column>,
    groups: Vec<RowGroup>,
    /// Of its row groups, before their conversion.
    collected_bytes: usize,
}

pub struct FileBuilder {
    /// The columns that these are to replace.
    pub earlier: Option<Columns>,
    pub evolution: Evolution,
    /// In an upsert table, the only records that it takes.
    pub live: Option<Arc<LiveRecords>>,
    /// How many it has taken, also those without a row.
    pub records: usize,
    columns: Columns,
    /// For each partition, the first offset that the columns have not counted.
    uncounted: Vec<i64>,
    decoding: Decoding,
    rows: Rows,
    /// The offsets since the last row group.
    stretches: Vec<Stretch>,
    open: OpenFile,
    built: Vec<BuiltFile>,
}

impl RecordSink for FileBuilder {
    fn take(
        &mut self,
        partition: u32,
        offset: i64,
        time_ms: i64,
        record: Record<'_>,
    ) -> Result<(), FormatError> {
        if self.live.as_ref().is_some_and(|live| !live.contains(offset)) {
            return Ok(());
        }
        self.records += 1;
        match self.decoding.value(&record) {
            Ok(Value::Deletion) if self.rows.all.is_empty() => self.decoding.clear(),
            Ok(Value::Deletion) => {}
            Ok(Value::Null) => self.push((partition, offset, time_ms), record, None, None),
            Ok(Value::Document(value)) => self.push((partition, offset, time_ms), record, Some(value), None),
            Err(error) => self.push((partition, offset, time_ms), record, None, Some(error)),
        }
        if self.rows.memory_bytes() + self.decoding.memory_bytes >= GROUP_BYTES
            || self.rows.all.len() == GROUP_ROWS
        {
            let last = self.stretches.last_mut().expect("a record lies in a stretch");
            let rest = Stretch { from: offset + 1, ..*last };
            last.until = rest.from;
            self.end_group()?;
            self.stretches.extend((rest.from < rest.until).then_some(rest));
        }
        Ok(())
    }

    fn cover(&mut self, stretch: Stretch) {
        match self.stretches.last_mut() {
            Some(last) if (last.partition, last.until) == (stretch.partition, stretch.from) => {
                last.until = stretch.until
            }
            _ => self.stretches.push(stretch),
        }
    }

    fn is_full(&self) -> bool {
        self.open.file.weight + self.built.iter().map(|built| built.file.weight).sum::<u64>() >= FULL_WEIGHT
    }
}

impl FileBuilder {
    pub fn new(generation: &Generation, schemas: SchemaSource) -> FileBuilder {
        let columns = generation.columns.clone();
        FileBuilder {
            earlier: None,
            evolution: Evolution::default(),
            live: None,
            records: 0,
            uncounted: generation.cursors.iter().map(|cursor| cursor.next).collect(),
            decoding: Decoding::new(columns.spec.clone(), schemas),
            rows: Rows::default(),
            stretches: Vec::new(),
            open: OpenFile::new(&columns),
            built: Vec::new(),
            columns,
        }
    }

    fn push(
        &mut self,
        (partition, offset, time_ms): (u32, i64, i64),
        record: Record<'_>,
        value: Option<Document>,
        error: Option<String>,
    ) {
        // Kafka writes -1 for no timestamp.
        let micros = (0..=MILLIS_MAX as i64).contains(&time_ms).then(|| time_ms * 1000);
        let is_new = self.uncounted.get(partition as usize).is_none_or(|first| offset >= *first);
        let documents = [self.decoding.key(&record), value];
        self.rows.push(Row { partition, offset, micros, is_new, ..Row::default() }, record, documents, error);
    }

    fn end_group(&mut self) -> Result<(), FormatError> {
        let group = convert(&mut self.rows, &self.decoding.declarations, &mut self.columns, self.evolution)?;
        self.columns.assign_ids(self.earlier.as_ref());
        self.columns.note_schemas(self.decoding.declarations.iter().filter_map(|it| it.schema_id));
        if self.open.file.columns != self.columns.revision {
            let former = std::mem::replace(&mut self.open, OpenFile::new(&self.columns));
            self.built.extend((!former.groups.is_empty()).then(|| former.close()).transpose()?);
        }
        let OpenFile { file, groups, collected_bytes, .. } = &mut self.open;
        for row in &self.rows.all {
            file.offsets.add(Some(row.offset));
            file.micros.add(row.micros);
        }
        file.rows += group.rows as u64;
        file.misfits += self.rows.errors.iter().flatten().count() as u64;
        file.stretches.append(&mut self.stretches);
        groups.push(group);
        *collected_bytes += self.rows.memory_bytes();
        file.weight =
            groups.iter().map(RowGroup::memory_bytes).sum::<usize>().max(*collected_bytes / COMPRESSION_MAX)
                as u64;
        self.rows.clear();
        self.decoding.clear();
        Ok(())
    }

    /// The files, and the columns with the new ones. Without any row, there is one empty file.
    pub fn finish(mut self) -> Result<(Vec<BuiltFile>, Columns), FormatError> {
        if !self.rows.all.is_empty() {
            self.end_group()?;
        }
        self.rows = Rows::default();
        self.open.file.stretches.append(&mut self.stretches);
        self.built.push(self.open.close()?);
        for BuiltFile { file, .. } in &mut self.built {
            file.digest = self.live.as_ref().map(|live| live.digest(&file.stretches));
        }
        Ok((self.built, self.columns))
    }
}

impl OpenFile {
    fn new(columns: &Columns) -> OpenFile {
        let file = DataFile { columns: columns.revision, ..DataFile::default() };
        OpenFile { file, columns: columns.all(), ..OpenFile::default() }
    }

    fn close(mut self) -> Result<BuiltFile, FormatError> {
        coalesce(&mut self.file.stretches);
        let metrics = Some(Arc::new(Metrics::of(&self.columns, &self.groups)));
        let bytes = write_file(&self.columns, self.groups)?;
        Ok(BuiltFile { file: DataFile { bytes: bytes.len() as u64, metrics, ..self.file }, bytes })
    }
}
