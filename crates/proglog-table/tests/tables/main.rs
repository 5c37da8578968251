//! Records go into a file, and the `parquet` crate's reader says what it holds.

mod cuts;
mod files;
mod fuzz;
mod history;
mod losses;
mod nested;
mod values;

use bytes::Bytes;
use parquet::file::reader::SerializedFileReader;
use parquet::record::Field;
use parquet::record::reader::RowIter;
use proglog_schema::{Format, Schema, SchemaId, Source};
use proglog_table::{
    BuiltFile, Columns, Evolution, FileBuilder, Generation, Stretch, TableSpec, ValueFormat, parse_types,
    scan,
};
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

fn records_of(values: &[impl AsRef<[u8]>]) -> Vec<NewRecord<'_>> {
    values.iter().map(|value| NewRecord { value: Some(value.as_ref()), ..NewRecord::default() }).collect()
}

#[derive(Default)]
struct Table {
    columns: Columns,
    evolution: Evolution,
    /// Their ids and their GUIDs count from 1.
    schemas: Vec<Source>,
}

type Row = Vec<(String, Field)>;

/// The rows of a file, without their nulls.
fn rows_of(BuiltFile { file, bytes }: &BuiltFile) -> Vec<Row> {
    let reader = SerializedFileReader::new(Bytes::from(bytes.clone())).unwrap();
    let mut rows =
        Vec::from_iter(RowIter::from_file_into(Box::new(reader)).map(|row| row.unwrap().into_columns()));
    rows.iter_mut().for_each(|row| row.retain(|(_, cell)| *cell != Field::Null));
    let errors = rows.iter().flatten().filter(|(name, _)| name == "error").count();
    assert_eq!((file.rows, file.misfits), (rows.len() as u64, errors as u64));
    rows
}

impl Table {
    fn new(format: ValueFormat, types: &str) -> Table {
        Table::of(TableSpec { format, types: parse_types(types).unwrap(), ..TableSpec::default() })
    }

    fn of(spec: TableSpec) -> Table {
        Table { columns: Columns::new(spec, [].into(), None), ..Table::default() }
    }

    /// Registers a schema, and returns what encodes a record by it.
    fn register(&mut self, format: Format, text: &str) -> impl Fn(&str) -> Vec<u8> + use<> {
        self.schemas.push(Source { format, references: Vec::new(), text: text.to_string() });
        let id = self.schemas.len();
        let encoder = parse(&self.schemas[id - 1]).unwrap().into_encoder(id as i32, None).unwrap();
        move |json| encoder.encode(json.as_bytes(), false).unwrap()
    }

    fn builder(&self) -> FileBuilder {
        let schemas = self.schemas.clone();
        let mut builder = FileBuilder::new(
            &Generation::new(self.columns.clone(), 0),
            Box::new(move |_, id| {
                let number = match id {
                    SchemaId::Id(number) => number,
                    SchemaId::Guid(guid) => guid.0 as i32,
                };
                Some(parse(schemas.get(number as usize - 1)?).map(|schema| (number, schema)))
            }),
        );
        builder.evolution = self.evolution;
        builder
    }

    fn build(&mut self, wanted: Stretch, records: &[NewRecord<'_>]) -> Vec<BuiltFile> {
        let mut builder = self.builder();
        scan(&mut builder, wanted, &batch_of(records)).unwrap();
        let (built, columns) = builder.finish().unwrap();
        self.columns = columns;
        built
    }

    fn file(&mut self, wanted: Stretch, records: &[NewRecord<'_>]) -> Vec<Row> {
        self.build(wanted, records).iter().flat_map(rows_of).collect()
    }

    /// As a rebuild does, which then reads all records again.
    fn retype(&mut self) {
        assert!(self.columns.is_outgrown());
        self.columns = self.columns.retyped(&self.columns);
    }

    /// What becomes of each value. It must be in `raw` just if there is an error.
    fn add(&mut self, values: &[impl AsRef<[u8]>]) -> Vec<String> {
        let rows = self.file(ALL, &records_of(values));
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
