//! Fuzz targets for a table's state file, its manifests and its chosen types, and for the values that become its rows.

use lsfs_proof::{budget, fuzz_target, fuzz_with_rounds};
use proglog_table::{TableState, ValueFormat, format_types, parse_types, relocate};

use crate::Table;
use crate::history::Folder;
use crate::values::with_chosen_types;

fn folder(is_legacy: bool) -> Folder {
    let mut folder = Folder::new(is_legacy);
    folder.append(r#"{"n": 1}"#);
    folder.publish();
    folder
}

#[test]
fn a_fuzzed_state_is_refused_or_can_be_used() {
    assert!(TableState::decode(br#"{"version": 3}"#).unwrap_err().to_string().contains("upgrade"));
    fuzz_target(&[false, true].map(|is_legacy| folder(is_legacy).state.encode()), |input| {
        if let Ok(Some(state)) = TableState::decode(input) {
            let (table, held) = (&state.current, state.current.held(i64::MAX));
            assert!(table.unread(&held).is_empty() && state.paths().contains("table.json"));
        }
    });
}

#[test]
fn a_fuzzed_manifest_is_refused_or_copied() {
    let files = folder(false).files;
    // The header of each is long, and is not parsed.
    let blocks = files
        .iter()
        .filter(|(path, _)| path.ends_with(".avro"))
        .map(|(_, bytes)| &bytes[bytes.windows(5).position(|it| it == b"\xffsync").unwrap()..]);
    fuzz_with_rounds(&Vec::from_iter(blocks), budget("PROGLOG_FUZZ_ROUNDS", 50, 2000), |input| {
        for path in ["metadata/manifest-", "metadata/snap-"] {
            let copy = |bytes: &[u8]| relocate(path, bytes, ["", ""], &|url| Some((url.to_string(), 1)));
            assert!(copy(input).ok().is_none_or(|bytes| !bytes.is_empty()));
        }
    });
}

#[test]
fn fuzzed_types_are_refused_or_read_the_same_again() {
    fuzz_target(&[r#""a,b"=decimal(9,2), c.d=long"#], |input| {
        if let Ok(types) = parse_types(&String::from_utf8_lossy(input)) {
            assert_eq!(parse_types(&format_types(&types)), Ok(types));
        }
    });
}

#[test]
fn each_line_becomes_a_row() {
    let sample = br#"{"n":-1.20e+3,"x":"12345678901234567","m":"1.5","d":"2026-01-31","t":"11:40","tz":"9999-12-31T23:59:60-23:00","s":"\u00e9","j":[{}]}"#;
    // Each line is a value. With a second one, a column's type is inferred from values that may disagree.
    let envelope = br#"{"schema":{"type":"struct","fields":[{"field":"m","type":"map","keys":{"type":"string"},"values":{"type":"array","items":{"name":"org.apache.kafka.connect.data.Decimal","parameters":{"scale":"2"}}}}]},"payload":{"m":{"a":["BOI="]}}}"#;
    let seeds = [sample.to_vec(), [&sample[..], &sample[..]].join(&b'\n'), envelope.to_vec()];
    fuzz_with_rounds(&seeds, budget("PROGLOG_FUZZ_ROUNDS", 50, 2000), |input| {
        let values: Vec<&[u8]> = input.split(|byte| *byte == b'\n').collect();
        for mut table in [Table::default(), with_chosen_types(), Table::new(ValueFormat::Typed, "")] {
            for (value, row) in values.iter().zip(table.add(&values)) {
                let text = std::str::from_utf8(value).unwrap_or_default();
                let json = serde_json::from_str::<serde::de::IgnoredAny>(text.trim_start_matches('\u{FEFF}'));
                assert!(row.contains("error=") || json.is_ok(), "{}", value.escape_ascii());
            }
        }
    });
}

#[test]
fn a_value_with_one_wrong_byte_is_a_misfit_if_it_is_no_json() {
    let sample = br#"{"a":"0123456789abcdef", "b":10.25,"c":0,"d":[true,null,1],"e":false,"f":"x"}"#;
    let changed = |(at, byte): (usize, &u8)| [&sample[..at], &[*byte], &sample[at + 1..]].concat();
    let changes =
        (0..sample.len()).flat_map(|at| b"\"\\\x1f\x7f \n,:]}0.e-".iter().map(move |byte| (at, byte)));
    let values =
        Vec::from_iter(changes.map(changed).chain((1..sample.len()).map(|end| sample[..end].to_vec())));
    let values = Vec::from_iter(values.iter().map(Vec::as_slice));
    for (value, row) in values.iter().zip(Table::new(ValueFormat::Typed, "").add(&values)) {
        let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(value).is_ok();
        assert_eq!(row.contains("invalid JSON") || row.contains("not a JSON"), !is_json, "{row}");
    }
}
