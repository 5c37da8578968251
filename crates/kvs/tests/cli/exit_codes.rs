//! The table of exit codes in docs/operations.md is what the command does: its examples are run.

use std::fs;
use std::io::Read;
use std::path::PathBuf;

use crate::support::{command, damage, kvs, spawn};

/// Code, meaning and example of each row; a row's cells are code, meaning, `lsfs`, `kvs`, what to do.
fn rows() -> Vec<(i32, String, String)> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations.md");
    let document = fs::read_to_string(path).unwrap();
    let table = document.lines().skip_while(|line| !line.starts_with("| code |")).skip(2);
    let rows = table.take_while(|line| line.starts_with('|')).map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        (cells[1].parse().unwrap(), cells[2].to_string(), cells[4].trim_matches('`').to_string())
    });
    rows.collect()
}

#[test]
fn every_example_of_the_table_ends_as_it_says() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    for name in ["store", "damaged", "busy"] {
        kvs(dir, &["--dir", name, "set", "greeting", "hello"]).expect(0, "");
        // What comes after damage tells it from a torn write.
        kvs(dir, &["--dir", name, "set", "other", "value"]).expect(0, "");
    }
    damage(&dir.join("damaged"), "hello");
    let _writer = kvs::KvStore::open(dir.join("busy")).unwrap();
    let rows = rows();
    assert_eq!(rows.iter().map(|(code, ..)| *code).collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    let help = kvs(dir, &["--help"]).stdout().split_whitespace().collect::<Vec<_>>().join(" ");
    for (code, meaning, example) in rows {
        let arguments: Vec<&str> = example.split(' ').collect();
        assert_eq!(arguments[0], "kvs", "{example}");
        let output = command(dir, &arguments[1..]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{example}: {said}");
        let short = format!("{code} {}", meaning.split(':').next().unwrap());
        assert!(help.contains(&short), "{short:?} is not in {help}");
    }
}

#[test]
fn nobody_reading_is_no_error_and_no_stays_no() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let lines: String = (0..50_000).map(|n| format!("{{\"key\":\"{n}\",\"value\":\"{n}\"}}\n")).collect();
    crate::support::kvs_with_input(dir, &["load"], lines.as_bytes()).expect(0, "50000\n");
    for (arguments, code) in [
        (&["list"][..], 0),
        (&["dump"], 0),
        (&["get", "7"], 0),
        (&["stats"], 0),
        (&["get", "-e", "nobody"], 1),
        (&["rm", "nobody"], 1),
    ] {
        let mut child = spawn(&mut command(dir, arguments));
        drop(child.stdout.take());
        let mut said = String::new();
        child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        assert_eq!((child.wait().unwrap().code(), &*said), (Some(code), ""), "{arguments:?}");
    }
}
