//! Which files a table keeps.

use lsfs_proof::{Choices, setting};
use proglog_table::{Cursor, DataFile, FULL_WEIGHT, Stretch, TableState};

/// Each record weighs 1.
fn file_of(id: u64, stretches: Vec<Stretch>) -> DataFile {
    let rows = stretches.iter().map(|it| (it.until - it.from) as u64).sum();
    DataFile { id: (id, 0), rows, weight: rows, stretches, ..DataFile::default() }
}

/// A table after so many updates, and how often each record was written.
pub(crate) fn grown(updates: u64, most_records: u64) -> (TableState, u64) {
    let seed = setting("LSFS_SEED", 1);
    eprintln!("seed {seed}");
    let (mut state, mut choices, mut topic, mut written) =
        (TableState::new(1), Choices::new(seed), [0..0, 0..0], 0);
    state.cursors = vec![Cursor::default(); 2];
    for id in 0..updates {
        topic.iter_mut().for_each(|it| it.end += 1 + choices.below(most_records) as i64);
        state.files.push(file_of(id, state.unread(&topic)));
        state.cursors.iter_mut().zip(&topic).for_each(|(cursor, it)| cursor.next = it.end);
        while let Some(files) = state.mergeable() {
            let merged = file_of(updates + id, state.contents(files.clone(), &topic));
            written += merged.rows;
            state.replace(files, vec![merged], id as i64);
        }
    }
    let rows = (topic[0].end + topic[1].end) as u64;
    assert_eq!((state.held(), state.files.iter().map(|file| file.rows).sum()), (topic.to_vec(), rows));
    assert!(state.files.len() as u64 <= 30 + 2 * rows / FULL_WEIGHT, "{} files", state.files.len());
    (state, 1 + written / rows)
}

#[test]
fn merging_keeps_files_few_and_writes_no_record_often() {
    for most_records in [10, FULL_WEIGHT / 100, FULL_WEIGHT / 4] {
        let (_, times) = grown(1500, most_records);
        assert!(times <= 7, "{times} times with {most_records}");
    }
}

#[test]
fn a_replaced_file_leaves_plain_readers_at_once_and_iceberg_after_an_hour() {
    let (mut state, _) = grown(3, 1);
    assert_eq!((state.obsolete(&[1..3, 0..3]), state.trimmed(&[1..3, 0..3])), (None, Some(0..1)));
    let paths = state.files[0].paths();
    state.replace(state.obsolete(&[1..3, 1..3]).unwrap(), Vec::new(), 0);
    for (now_ms, expected) in [(3_599_999, [true, false]), (3_600_000, [false, false])] {
        state.expire(now_ms);
        assert_eq!(paths.each_ref().map(|path| state.paths().contains(path)), expected);
    }
}

#[test]
fn a_golden_state_with_witnesses_decodes() {
    let golden = concat!(
        r#"{"version":1,"topic_id":3,"uuid":"","updated_ms":0,"#,
        r#""columns":{"format":"auto","chosen":{},"of_fields":[]},"#,
        r#""cursors":[{"next":10,"last_batch":[2,10,-1]}],"#,
        r#""witnesses":{"0":[{"cursor":{"next":5,"last_batch":[2,5,77]},"producer":4503599627371496},"#,
        r#"{"cursor":{"next":9,"last_batch":[2,9,88]},"producer":null}]},"#,
        r#""files":[],"retired":[],"snapshots":[]}"#,
    );
    let state = TableState::decode(golden.as_bytes()).unwrap().unwrap();
    let cursor = |next: i64, checksum: i64| Cursor { next, last_batch: Some([2, next, checksum]) };
    assert_eq!(state.witnesses.cursors(0), [cursor(5, 77), cursor(9, 88)]);
    assert_eq!(String::from_utf8(state.encode()).unwrap(), golden);
}
