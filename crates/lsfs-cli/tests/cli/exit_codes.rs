//! The table of exit codes in docs/operations.md is what the command does: its examples are run.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::lsfs;
use crate::support::{Lsfs, Scratch, record};

fn operations() -> String {
    fs::read_to_string(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations.md")).unwrap()
}

/// Code, meaning and example of each row; a row's cells are code, meaning, `lsfs`, `kvs`, what to do.
fn rows(document: &str) -> Vec<(i32, String, String)> {
    let table = document.lines().skip_while(|line| !line.starts_with("| code |")).skip(2);
    let rows = table.take_while(|line| line.starts_with('|')).map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        (cells[1].parse().unwrap(), cells[2].to_string(), cells[3].trim_matches('`').to_string())
    });
    rows.collect()
}

/// Changes a byte in the middle of the first record.
fn damage(dir: &Path) {
    let segment = fs::OpenOptions::new().write(true).open(dir.join("00000000000000000000.seg")).unwrap();
    segment.write_all_at(b"x", 4096 + 70).unwrap();
}

#[test]
fn every_example_of_the_table_ends_as_it_says() {
    let scratch = Scratch::new();
    for name in ["events", "damaged", "busy"] {
        record(&scratch.path(name), &[b"a line that is long enough to be hit", b"two"]);
    }
    damage(&scratch.path("damaged"));
    let mut writing = lsfs!("record", "--ack", &scratch.path("busy")).spawn();
    writing.feed(b"three\n");
    writing.next_index().unwrap();
    let rows = rows(&operations());
    assert_eq!(rows.iter().map(|(code, ..)| *code).collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    let help = lsfs!("--help").run().expect(0).text().split_whitespace().collect::<Vec<_>>().join(" ");
    for (code, meaning, example) in rows {
        let arguments: Vec<_> = example.split(' ').map(std::ffi::OsStr::new).collect();
        assert_eq!(arguments[0], "lsfs", "{example}");
        let finished = Lsfs::new(&arguments[1..]).in_dir(&scratch.path("")).run();
        assert_eq!(finished.code, Some(code), "{example}: {}", finished.stderr);
        assert_eq!(finished.stderr.is_empty(), code == 0, "{example}: {}", finished.stderr);
        let short = format!("{code} {}", meaning.split(':').next().unwrap());
        assert!(help.contains(&short), "{short:?} is not in {help}");
    }
}

#[test]
fn nobody_reading_is_no_error_and_damage_still_counts() {
    let scratch = Scratch::new();
    let (sound, damaged) = (scratch.path("sound"), scratch.path("damaged"));
    let lines = [&b"a line that is long enough to be hit"[..]; 20_000];
    record(&sound, &lines);
    record(&damaged, &lines);
    damage(&damaged);
    for (command, dir, code) in
        [("cat", &sound, 0), ("inspect", &sound, 0), ("verify", &sound, 0), ("verify", &damaged, 4)]
    {
        let mut running = lsfs!(command, dir).spawn();
        running.close_stdout();
        assert_eq!(running.wait().code(), Some(code), "{command} {}", dir.display());
    }
}

/// All names of fields in a value, also in those below it.
fn field_names(value: &serde_json::Value, names: &mut std::collections::BTreeSet<String>) {
    match value {
        serde_json::Value::Object(fields) => {
            for (name, value) in fields {
                names.insert(name.clone());
                field_names(value, names);
            }
        }
        serde_json::Value::Array(items) => items.iter().for_each(|item| field_names(item, names)),
        _ => {}
    }
}

/// Fails unless docs/operations.md names every field.
#[track_caller]
pub(crate) fn expect_documented(values: &[serde_json::Value]) {
    let (document, mut names) = (operations(), std::collections::BTreeSet::new());
    let (_, document) = document.split_once("\n## JSON").expect("operations.md has a section on JSON");
    values.iter().for_each(|value| field_names(value, &mut names));
    let missing: Vec<_> = names.iter().filter(|name| !document.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/operations.md does not name {missing:?}");
}

#[test]
#[cfg(feature = "no-mount")]
fn a_build_without_the_mount_refuses_the_command_and_the_setting() {
    let scratch = Scratch::new();
    let (point, config) = (scratch.path("mnt"), scratch.path("lsfs.toml"));
    fs::create_dir(&point).unwrap();
    fs::write(&config, format!("[[mount]]\npath = '{}'\n", point.display())).unwrap();
    lsfs!("mount", &point, "--detach").run().expect(2).says(&["this build cannot mount"]);
    lsfs!("seekfs", "serve", "--config", &config).run().expect(2).says(&["this build cannot mount"]);
}
