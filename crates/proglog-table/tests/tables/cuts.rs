//! The same records give the same table, however they are cut into updates.

use lsfs_proof::{Choices, budget, setting};
use proglog_schema::Format;
use proglog_table::{Stretch, ValueFormat};
use serde_json::{Map, Value};

use super::{ALL, Row, Table, records_of};

const SCALARS: [&str; 10] =
    ["1", "-7", "2.5", "1e3", "9007199254740993", "18446744073709551615", "true", r#""a""#, r#""7""#, "null"];

/// A field prefers some kinds of value, so that most columns have a clear type and some do not.
fn value(choices: &mut Choices, preferred: u64, depth: u32) -> String {
    let kind = if choices.below(8) == 0 { choices.below(14) } else { (preferred + choices.below(2)) % 14 };
    let count = choices.below(3);
    match kind {
        10 | 11 if depth < 3 => object(choices, preferred * 7 + 3, depth + 1),
        12 | 13 if depth < 3 => {
            format!(
                "[{}]",
                Vec::from_iter((0..count).map(|_| value(choices, preferred * 5 + 2, depth + 1))).join(",")
            )
        }
        kind => SCALARS[kind as usize % SCALARS.len()].to_string(),
    }
}

fn object(choices: &mut Choices, preferred: u64, depth: u32) -> String {
    let fields = Vec::from_iter((0..4).filter(|_| choices.below(3) > 0));
    let members = fields
        .into_iter()
        .map(|field| format!(r#""f{field}":{}"#, value(choices, preferred + 4 * field, depth)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

/// Without the order of columns, their nulls, and which of a row's reasons came first.
fn answer(row: &Row) -> Value {
    fn plain(field: &parquet::record::Field) -> Value {
        use parquet::record::Field::{Group, ListInternal, Null};
        match field {
            Null => Value::Null,
            Group(members) => cells(members.get_column_iter()),
            ListInternal(list) => list.elements().iter().map(plain).collect(),
            scalar => format!("{scalar:?}").into(),
        }
    }
    fn cells<'a>(cells: impl Iterator<Item = (&'a String, &'a parquet::record::Field)>) -> Value {
        let mut cells = Vec::from_iter(cells.map(|(name, cell)| (name.clone(), plain(cell))));
        cells.retain(|(name, cell)| name != "error" && !cell.is_null());
        cells.sort_by(|one, other| one.0.cmp(&other.0));
        Map::from_iter(cells).into()
    }
    cells(row.iter().map(|(name, cell)| (name, cell)))
}

/// Updates a table at each cut, and rebuilds it whenever its columns are outgrown.
fn table_of(mut table: Table, values: &[Vec<u8>], cuts: &[i64]) -> Vec<Value> {
    let (records, mut rows, mut from) = (records_of(values), Vec::new(), 0);
    for &until in cuts {
        rows.extend(table.file(Stretch { from, until, ..ALL }, &records));
        if table.columns.is_outgrown() {
            table.retype();
            rows = table.file(Stretch { until, ..ALL }, &records);
            assert!(!table.columns.is_outgrown(), "one rebuild settles the types");
        }
        from = until;
    }
    rows.iter().map(answer).collect()
}

#[test]
fn no_answer_depends_on_when_the_updates_ran() {
    let first = setting("LSFS_SEED", 1);
    for seed in first..first + budget("PROGLOG_CUT_SEEDS", 150, 5000) {
        let mut choices = Choices::new(seed);
        let format = [ValueFormat::Auto, ValueFormat::Typed][seed as usize % 2];
        let (mut registry, preferred, count) =
            (Table::default(), choices.below(14), 1 + choices.below(20) as i64);
        let encoders = ["int", "double", "string"].map(|of| {
            let schema =
                format!(r#"{{"type": "record", "name": "R", "fields": [{{"name": "f0", "type": "{of}"}}]}}"#);
            registry.register(Format::Avro, &schema)
        });
        let values = Vec::from_iter((0..count).map(|_| match choices.below(30) as usize {
            at @ ..3 if seed % 3 == 0 => {
                encoders[at](if at == 2 { r#"{"f0": "s"}"# } else { r#"{"f0": 4}"# })
            }
            _ => object(&mut choices, preferred, 0).into_bytes(),
        }));
        let cuts = Vec::from_iter((1..count).filter(|_| choices.below(3) == 0).chain([count]));
        let new = || Table { schemas: registry.schemas.clone(), ..Table::new(format, "") };
        for (at, (cut, whole)) in
            table_of(new(), &values, &cuts).iter().zip(table_of(new(), &values, &[count])).enumerate()
        {
            assert_eq!(*cut, whole, "seed {seed}, cuts {cuts:?}, record {at}: {}", values[at].escape_ascii());
        }
    }
}
