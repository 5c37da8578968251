//! Records go into a file, and the `parquet` crate's reader says what it holds.

mod files;
mod fuzz;
mod values;

use bytes::Bytes;
use parquet::file::reader::SerializedFileReader;
use parquet::record::Field;
use parquet::record::reader::RowIter;
use proglog_schema::{Schema, SchemaId, Source};
use proglog_table::{Columns, FileBuilder, Stretch};
use proglog_wire::batch::{BatchBuilder, Compression, NewRecord, Producer};

const ALL: Stretch = Stretch { partition: 3, from: 0, until: i64::MAX };

fn parse(source: &Source) -> Result<Schema, String> {
    Schema::parse(source, &|_| Err("there are no references".to_string()))
}

fn batch_of(records: &[NewRecord<'_>]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None, 64 << 20);
    records.iter().for_each(|record| builder.push(record).unwrap());
    builder.finish(Producer::NONE).unwrap().to_vec()
}

#[derive(Default)]
struct Table {
    columns: Columns,
    /// Their ids and their GUIDs count from 1.
    schemas: Vec<Source>,
}

impl Table {
    /// The rows of the next file, without their nulls.
    fn file(&mut self, wanted: Stretch, records: &[NewRecord<'_>]) -> Vec<Vec<(String, Field)>> {
        let schemas = self.schemas.clone();
        let mut builder = FileBuilder::new(
            self.columns.clone(),
            Box::new(move |id| {
                let number = match id {
                    SchemaId::Id(number) => number,
                    SchemaId::Guid(guid) => guid.0 as i32,
                };
                Some(parse(schemas.get(number as usize - 1)?).map(|schema| (number, schema)))
            }),
        );
        builder.push(wanted, &batch_of(records)).unwrap();
        let (file, bytes);
        (file, bytes, self.columns) = builder.finish().unwrap();
        let mut rows = Vec::from_iter(
            RowIter::from_file_into(Box::new(SerializedFileReader::new(Bytes::from(bytes)).unwrap()))
                .map(|row| row.unwrap().into_columns()),
        );
        rows.iter_mut().for_each(|row| row.retain(|(_, cell)| *cell != Field::Null));
        let errors = rows.iter().flatten().filter(|(name, _)| name == "error").count();
        assert_eq!((file.rows, file.misfits), (rows.len() as u64, errors as u64));
        rows
    }

    /// What becomes of each value. It must be in `raw` just if there is an error.
    fn add(&mut self, values: &[impl AsRef<[u8]>]) -> Vec<String> {
        let records = Vec::from_iter(
            values.iter().map(|value| NewRecord { value: Some(value.as_ref()), ..NewRecord::default() }),
        );
        let rows = self.file(ALL, &records);
        assert_eq!(rows.len(), values.len());
        let shown = rows.into_iter().zip(values).map(|(mut row, value)| {
            if row.last().unwrap().0 == "error" {
                assert_eq!(
                    row.remove(row.len() - 2),
                    ("raw".to_string(), Field::Bytes(value.as_ref().into()))
                );
            }
            in_words(&row[4..])
        });
        shown.collect()
    }

    /// Each line is a value, `->` and its cells.
    fn expect(&mut self, lines: &str) {
        let (values, expected): (Vec<_>, Vec<_>) = lines
            .lines()
            .map(|line| line.split_once("->").unwrap())
            .map(|(a, b)| (a.trim(), b.trim()))
            .unzip();
        self.add(&values).iter().zip(expected).for_each(|(found, expected)| assert_eq!(found, expected));
    }

    fn types(&self) -> String {
        let all = Vec::from_iter(self.columns.listed().map(|(name, of, _)| format!("{name}:{of}")));
        all[5..all.len() - 2].join(" ")
    }
}

fn in_words(cells: &[(String, Field)]) -> String {
    let word = |(name, cell): &(String, Field)| match cell {
        Field::Str(text) => format!("{name}={text}"),
        Field::Double(number) => format!("{name}={number:?}"),
        Field::TimestampMicros(count) | Field::TimeMicros(count) => format!("{name}={count}"),
        Field::Date(days) => format!("{name}={days}"),
        other => format!("{name}={}", other.to_string().trim_end_matches('.')),
    };
    Vec::from_iter(cells.iter().map(word)).join(" ")
}
