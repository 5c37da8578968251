//! Fuzz targets for a table's state file, and for the values that become its rows.

use lsfs_proof::{budget, fuzz_target, fuzz_with_rounds};
use proglog_table::TableState;

use crate::Table;
use crate::files::grown;
use crate::values::with_chosen_types;

#[test]
fn a_fuzzed_state_is_refused_or_can_be_used() {
    let (state, _) = grown(2, 10);
    assert_eq!(TableState::decode(&state.encode()), Ok(Some(state.clone())));
    assert!(TableState::decode(br#"{"version": 2}"#).unwrap_err().contains("upgrade"));
    fuzz_target(&[state.encode()], |input| {
        if let Ok(Some(state)) = TableState::decode(input) {
            assert_eq!((state.unread(&state.held()), state.trimmed(&state.held())), (Vec::new(), None));
        }
    });
}

#[test]
fn each_line_becomes_a_row() {
    let sample = br#"{"n":-1.20e+3,"x":"12345678901234567","m":"1.5","d":"2026-01-31","t":"11:40","tz":"9999-12-31T23:59:60-23:00","s":"\u00e9","j":[{}]}"#;
    // Each line is a value. With a second one, a column's type is inferred from values that may disagree.
    let seeds = [sample.to_vec(), [&sample[..], &sample[..]].join(&b'\n')];
    fuzz_with_rounds(&seeds, budget("PROGLOG_FUZZ_ROUNDS", 50, 2000), |input| {
        let values: Vec<&[u8]> = input.split(|byte| *byte == b'\n').collect();
        for mut table in [Table::default(), with_chosen_types()] {
            for (value, row) in values.iter().zip(table.add(&values)) {
                let text = std::str::from_utf8(value).unwrap_or_default();
                let json = serde_json::from_str::<serde::de::IgnoredAny>(text.trim_start_matches('\u{FEFF}'));
                assert!(row.contains("error=") || json.is_ok(), "{}", value.escape_ascii());
            }
        }
    });
}
