//! Which files a table keeps.

use lsfs_proof::{Choices, setting};
use std::sync::Arc;

use bytes::Bytes;
use parquet::file::reader::{FileReader, SerializedFileReader};
use proglog_table::{Columns, DataFile, FULL_WEIGHT, Generation, LastValues, Stretch, scan};
use proglog_wire::batch::NewRecord;

use super::{ALL, Table, batch_of, records_of};

/// Each record weighs 1.
pub(crate) fn file_of(id: u64, stretches: Vec<Stretch>) -> DataFile {
    let rows = stretches.iter().map(|it| (it.until - it.from) as u64).sum();
    DataFile { id: (id, 0), rows, weight: rows, stretches, ..DataFile::default() }
}

/// A table after so many updates, and how often each record was written.
fn grown(updates: u64, most_records: u64) -> (Generation, u64) {
    let seed = setting("LSFS_SEED", 1);
    eprintln!("seed {seed}");
    let (mut table, mut choices, mut topic, mut written) =
        (Generation::new(Columns::default(), 2), Choices::new(seed), [0..0, 0..0], 0);
    for id in 0..updates {
        topic.iter_mut().for_each(|it| it.end += 1 + choices.below(most_records) as i64);
        table.files.push(file_of(id, table.unread(&topic)));
        table.cursors.iter_mut().zip(&topic).for_each(|(cursor, it)| cursor.next = it.end);
        while let Some(files) = table.mergeable(0) {
            let merged = file_of(updates + id, table.contents(files.clone(), &topic));
            written += merged.rows;
            table.replace(files, vec![merged]);
        }
    }
    let rows = (topic[0].end + topic[1].end) as u64;
    assert_eq!(
        (table.held(i64::MAX), table.files.iter().map(|file| file.rows).sum()),
        (topic.to_vec(), rows)
    );
    assert!(table.files.len() as u64 <= 30 + 2 * rows / FULL_WEIGHT, "{} files", table.files.len());
    (table, 1 + written / rows)
}

#[test]
fn merging_keeps_files_few_and_writes_no_record_often() {
    for most_records in [10, FULL_WEIGHT / 100, FULL_WEIGHT / 4] {
        let (_, times) = grown(1500, most_records);
        assert!(times <= 7, "{times} times with {most_records}");
    }
}

#[test]
fn retention_takes_only_files_that_are_old_enough() {
    let (table, _) = grown(3, 1);
    let (partly, wholly) = ([1..3, 0..3], [1..3, 1..3]);
    assert_eq!((table.obsolete(&partly, i64::MAX), table.trimmed(&partly, i64::MAX)), (None, Some(0..1)));
    assert_eq!((table.obsolete(&wholly, i64::MAX), table.obsolete(&wholly, 0)), (Some(0..1), None));
    assert_eq!((table.trimmed(&partly, 0), table.first_unsealed(&partly)), (None, 1));
}

#[test]
fn an_upsert_writes_only_the_files_again_that_lose_a_row() {
    let change = |key: &'static str, value: Option<&'static str>| NewRecord {
        key: Some(key.as_bytes()),
        value: value.map(str::as_bytes),
        ..NewRecord::default()
    };
    let mut records = ["a", "b", "c", "d"].map(|key| change(key, Some("{}"))).to_vec();
    let mut table = Generation::new(Columns::default(), 4);
    let mut update = |records: &[NewRecord<'_>]| {
        let (read, batch, mut values) =
            (Stretch { until: records.len() as i64, ..ALL }, batch_of(records), LastValues::default());
        scan(&mut values, read, &batch).unwrap();
        let live = Arc::new(values.finish());
        let (stale, gaps) = live.plan(&table, read);
        stale.iter().rev().for_each(|at| table.replace(*at..at + 1, Vec::new()));
        for gap in gaps {
            let mut builder = Table::default().builder();
            builder.live = Some(Arc::clone(&live));
            scan(&mut builder, gap, &batch).unwrap();
            table.files.extend(builder.finish().unwrap().0.into_iter().map(|built| built.file));
        }
        (stale, Vec::from_iter(table.files.iter().map(|file| file.rows)))
    };
    assert_eq!([update(&records[..2]), update(&records)], [(vec![], vec![2]), (vec![], vec![2, 2])]);
    records.extend([change("c", None), change("d", Some("{}"))]);
    assert_eq!(update(&records), (vec![1], vec![2, 1]));
    // After a recovery, the same offset has another value.
    records[0] = change("a", Some("{ }"));
    assert_eq!(update(&records), (vec![0], vec![1, 2]));
}

#[test]
fn the_bounds_of_text_are_its_least_and_greatest_value() {
    for seed in 0..200 {
        let mut choices = Choices::new(seed);
        let prefix = "m".repeat(choices.below(18) as usize);
        let mut letters =
            || String::from_iter((0..choices.below(5)).map(|_| ['a', 'z', 'é'][choices.below(3) as usize]));
        let texts = Vec::from_iter((0..2 + seed % 50).map(|_| format!("{prefix}{}", letters())));
        let texts = texts.iter().cycle().take(texts.len() * (1 + 2 * (seed as usize % 2)));
        let values = Vec::from_iter(texts.clone().map(|text| format!(r#"{{"s": "{text}"}}"#)));
        let built = Table::default().build(ALL, &records_of(&values)).remove(0);
        let reader = SerializedFileReader::new(Bytes::from(built.bytes)).unwrap();
        let chunks = reader.metadata().row_group(0).columns();
        let bounds = chunks.iter().find(|it| it.column_path().string() == "s").unwrap().statistics().unwrap();
        let expected = [texts.clone().min(), texts.max()].map(|text| text.map(String::as_bytes));
        assert_eq!([bounds.min_bytes_opt(), bounds.max_bytes_opt()], expected, "seed {seed}");
    }
}
