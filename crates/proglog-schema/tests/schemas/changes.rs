//! The tables in `changes/`.

use std::collections::BTreeSet;

use proglog_schema::Format::{self, Avro, Json, Protobuf};

use crate::{in_full, schema};

const TABLES: [(Format, &str); 3] = [
    (Avro, include_str!("changes/avro.txt")),
    (Protobuf, include_str!("changes/protobuf.txt")),
    (Json, include_str!("changes/json.txt")),
];

fn rows(table: &str) -> impl Iterator<Item = [&str; 3]> {
    let lines = table.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| Vec::from_iter(line.split(" | ").map(str::trim)).try_into().unwrap())
}

#[test]
fn each_change_gets_the_verdict_of_its_table() {
    for (format, table) in TABLES {
        for row @ [level, old, new] in rows(table) {
            let (old, new) = (schema(format, old), schema(format, new));
            let (backward, forward) = (new.reads(&old), old.reads(&new));
            let expected = ["BACKWARD", "FORWARD"].map(|way| level == way || level == "FULL");
            assert_eq!([backward.is_ok(), forward.is_ok()], expected, "{row:?}: {backward:?}, {forward:?}");
            assert_eq!((old.reads(&old), new.reads(&new)), (Ok(()), Ok(())), "{row:?}");
        }
    }
}

#[test]
#[ignore = "interop"]
fn apache_avro_agrees_on_each_pair_of_schemas_but_for_the_scale_of_decimals() {
    let Some(jars) = lsfs_proof::installed("avro") else { return };
    let texts = Vec::from_iter(BTreeSet::from_iter(
        rows(TABLES[0].1).flat_map(|[_, old, new]| [old, new].map(in_full)),
    ));
    let mut java = lsfs_proof::command("java");
    java.arg("-cp")
        .arg(jars.join("*"))
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/schemas/Verdicts.java"));
    let output = java.args(&texts).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(printed.lines().count(), texts.len(), "{}", String::from_utf8_lossy(&output.stderr));
    for (reader, line) in texts.iter().zip(printed.lines()) {
        let ((verdicts, rewritten), parsed) = (line.split_once(' ').unwrap(), schema(Avro, reader));
        assert_eq!(
            schema(Avro, rewritten).digest,
            parsed.digest,
            "Java's clients send {rewritten} for {reader}"
        );
        for (writer, verdict) in texts.iter().zip(verdicts.chars()) {
            let has_other_scale = reader != writer && reader.contains("scale") && writer.contains("scale");
            assert_eq!(
                parsed.reads(&schema(Avro, writer)).is_ok(),
                verdict == 'C' && !has_other_scale,
                "{reader} reads {writer}"
            );
        }
    }
}
