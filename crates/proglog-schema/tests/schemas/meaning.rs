//! Values keep their meaning: branches of unions, logical types, the cells of exports, and what a Protobuf schema does not describe.

use proglog_schema::Format::{Avro, Json, Protobuf};
use serde_json::json;

use crate::records::{encode, there_and_back};
use crate::{assert_fails, schema};

const EVENTS: &str = r#"["null",{"type":"record","name":"a.Created","fields":[{"name":"user","type":"long"}]},
    {"type":"record","name":"a.Deleted","fields":[{"name":"user","type":"long"}]},
    {"type":"record","name":"a.Renamed","fields":[{"name":"user","type":"long"},{"name":"to","type":"string","default":""}]}]"#;

fn logical(of: &str, name: &str) -> String {
    json!({"type": of, "logicalType": name, "precision": 12, "scale": 8}).to_string()
}

/// The JSON of the Avro field that a cell becomes.
fn of_cell(field_type: &str, cell: &str) -> Result<String, String> {
    let text = format!(r#"fields {{"name":"a","type":{field_type}}}"#);
    let json = there_and_back(Avro, &text, &json!({"a": cell}).to_string(), true)?;
    Ok(json[5..json.len() - 1].to_string())
}

#[test]
fn a_branch_is_named_only_where_its_value_does_not_tell_it() {
    let date_or_text = format!(r#"[{},"string"]"#, logical("int", "date"));
    for (text, record, json) in [
        (EVENTS, &[2, 14][..], r#"{"a.Created":{"user":7}}"#),
        (EVENTS, &[4, 14], r#"{"a.Deleted":{"user":7}}"#),
        (EVENTS, &[6, 14, 0], r#"{"user":7,"to":""}"#),
        (EVENTS, &[0], "null"),
        (r#"["int","long"]"#, &[0, 14], "7"),
        (r#"["int","long"]"#, &[2, 14], r#"{"long":7}"#),
        (r#"["int",{"type":"map","values":"int"}]"#, b"\x02\x02\x06int\x0e\0", r#"{"int":7}"#),
        (r#"["int","long",{"type":"map","values":"int"}]"#, b"\x04\x02\x06int\x0e\0", r#"{"map":{"int":7}}"#),
        (&date_or_text, b"\x02\x142026-01-31", r#""2026-01-31""#),
    ] {
        assert_eq!(schema(Avro, text).decode(record).as_deref(), Ok(json));
        assert_eq!(encode(Avro, text, json, false).as_deref(), Ok(record), "{json}");
    }
    assert_eq!(encode(Avro, EVENTS, r#"{"Deleted":{"user":7}}"#, false), Ok(vec![4, 14]));
    assert_fails(encode(Avro, EVENTS, r#"{"user":7}"#, false), "it fits both a.Created and a.Deleted");
    assert_fails(of_cell(EVENTS, r#"{"user":7}"#), "a: it fits both");
    assert_eq!(of_cell(EVENTS, r#"{"Deleted":{"user":7}}"#).as_deref(), Ok(r#"{"a.Deleted":{"user":7}}"#));
}

#[test]
fn a_logical_type_takes_only_its_values() {
    for (of, name, json, expected) in [
        ("string", "uuid", r#""n/a""#, "expected a uuid"),
        ("string", "uuid", r#""""#, "expected a uuid"),
        ("int", "time-millis", "86400000", "not a time of day"),
        ("long", "time-micros", "-1", "not a time of day"),
        ("int", "date", "20260131", "not in the years 1 to 9999"),
        ("long", "timestamp-millis", "1769817600000000", "not in the years 1 to 9999"),
        ("long", "local-timestamp-micros", "-9223372036854775807", "not in the years 1 to 9999"),
        ("bytes", "decimal", "1e-9", "8 of them after the point"),
        ("bytes", "decimal", "1e2000000000", "at most 12 digits"),
    ] {
        assert_fails(encode(Avro, &logical(of, name), json, false), expected);
    }
}

#[test]
fn a_cell_with_one_meaning_is_taken() {
    let (date, time, decimal) =
        (logical("int", "date"), logical("long", "timestamp-millis"), logical("bytes", "decimal"));
    let uuid = r#""0f8fad5b-d9cb-469f-a165-70867728950e""#;
    for (of, cells, json) in [
        (&*date, &["9999-12-31", "9999/12/31", "9999-12-31 00:00:00"][..], "2932896"),
        (
            &time,
            &["1971-01-01 01:00:00+01", "1971-01-01 00:00:00 UTC", "1971-01-01 01:00:00.0000000 +01:00"],
            "31536000000",
        ),
        (&time, &["9999-12-31T23:59:59.999Z"], "253402300799999"),
        (&decimal, &["0E-8", "-0", "0e9"], "0.00000000"),
        (&decimal, &[".5", "+5E-1", "0.050e1"], "0.50000000"),
        (&decimal, &["-1.2E+3", "-1200."], "-1200.00000000"),
        (
            &logical("string", "uuid"),
            &["{0F8FAD5B-D9CB-469F-A165-70867728950E}", "0f8fad5bd9cb469fa16570867728950e"],
            uuid,
        ),
        (r#""double""#, &[".5", "+0.5", "5E-1"], "0.5"),
        (r#""double""#, &["-inf"], r#""-Infinity""#),
        (r#""long""#, &["12.00", "12.", "+12"], "12"),
        (r#""boolean""#, &["t", "Y", "1"], "true"),
        (r#"["boolean","int"]"#, &["1"], "1"),
        (r#"["null","bytes"]"#, &[r"\x41fF", "Aÿ"], r#""Aÿ""#),
        (&logical("int", "time-millis"), &["9:40", "09:40:00"], "34800000"),
        (r#"["null","int"]"#, &["NULL", r"\N"], "null"),
        (r#"["null","string"]"#, &["NULL"], r#""NULL""#),
    ] {
        cells.iter().for_each(|cell| assert_eq!(of_cell(of, cell).as_deref(), Ok(json), "{of} {cell}"));
    }
    let row = r#"{"a":"t","b":".5","c":"\\N","d":"2026-01-31 11:40:00+01"}"#;
    let message = "syntax = 'proto3'; import 'google/protobuf/timestamp.proto';
        message M { bool a = 1; double b = 2; optional int32 c = 3; google.protobuf.Timestamp d = 4; }";
    assert_eq!(
        there_and_back(Protobuf, message, row, true).as_deref(),
        Ok(r#"{"a":true,"b":0.5,"d":"2026-01-31T10:40:00Z"}"#)
    );
    let object = r#"open {"a":{"type":"boolean"},"b":{"type":"number"},"c":{"type":["null","integer"]}}"#;
    assert_eq!(
        there_and_back(Json, object, row, true).as_deref(),
        Ok(r#"{"a":true,"b":0.5,"c":null,"d":"2026-01-31 11:40:00+01"}"#)
    );
}

#[test]
fn a_cell_with_several_meanings_is_refused_by_name() {
    let (date, time) = (logical("int", "date"), logical("long", "timestamp-millis"));
    for (of, cell, expected) in [
        (&*date, "46053", "a: 46053 is ambiguous: as a count of its type's unit, it is on 2096-02-02"),
        (&date, "01/02/2026", "a: expected a number or a text like 2026-01-31"),
        (&time, "1769817600", "it is on 1970-01-21"),
        (&time, "20260131114000", "it is on 2612-"),
        (r#""long""#, "1.23457E+11", "a: expected long"),
        (r#""long""#, "12.000", "a: expected long"),
        (&date, "32874", "it is on 2060-"),
        (r#""double""#, "1,234", "a: expected double"),
    ] {
        assert_fails(of_cell(of, cell), expected);
    }
}

#[test]
fn what_a_protobuf_schema_lacks_hides_only_itself() {
    let text = "syntax = 'proto3'; import 'google/protobuf/any.proto'; message M { int32 a = 1; google.protobuf.Any b = 2; }";
    for (record, json) in [
        (&b"\0\x08\x07\x18\x01"[..], r#"{"a":7,"@unknown":"GAE="}"#),
        (b"\0\x08\x07\x12\x09\x0a\x03t/X\x12\x02\x08\x01", r#"{"a":7,"b":{"@type":"t/X","@value":"CAE="}}"#),
        (b"\0\x12\x09\x0a\x03t/M\x12\x02\x18\x01", r#"{"a":0,"b":{"@type":"t/M","a":0,"@unknown":"GAE="}}"#),
        (b"\0\x12\x08\x0a\x03t/M\x12\x01\x08", r#"{"a":0,"b":{"@type":"t/M","@value":"CA=="}}"#),
        (b"\0\x12\0", r#"{"a":0,"b":{"@type":"","@value":""}}"#),
    ] {
        assert_eq!(schema(Protobuf, text).decode(record).as_deref(), Ok(json));
        assert_eq!(encode(Protobuf, text, json, false).as_deref(), Ok(record), "{json}");
    }
    assert_fails(encode(Protobuf, text, r#"{"@unknown":"CA=="}"#, false), "@unknown: ");
}

#[test]
fn a_bare_value_takes_the_branch_that_it_is_nearest_to() {
    let records = r#"[{"type":"record","name":"B","fields":[{"name":"a","type":"double"},{"name":"b","type":"int","default":0}]},
        {"type":"record","name":"A","fields":[{"name":"a","type":"double"}]}]"#;
    assert_eq!(there_and_back(Avro, records, r#"{"a":7}"#, false).as_deref(), Ok(r#"{"a":7.0}"#));
    let decimal_first = format!(r#"[{},"double"]"#, logical("bytes", "decimal"));
    assert_eq!(there_and_back(Avro, &decimal_first, "19.9", false).as_deref(), Ok("19.90000000"));

    let list = r#"{"type":"record","name":"A","fields":[{"name":"next","type":["null","A",
        {"type":"record","name":"B","fields":[{"name":"next","type":["null","A","B"]},{"name":"x","type":"int","default":0}]}]}]}"#;
    let deep = [r#"{"next":"#.repeat(40), "null".to_string(), "}".repeat(40)].concat();
    assert_eq!(there_and_back(Avro, list, &deep, false), Ok(deep));
}

#[test]
fn a_stored_value_that_breaks_its_logical_type_does_not_move_to_another_branch() {
    let text = format!(r#"[{},"bytes"]"#, logical("string", "uuid"));
    let json = schema(Avro, &text).decode(b"\0\x06n/a").unwrap();
    assert_fails(encode(Avro, &text, &json, false), "expected a uuid");
    assert_eq!(
        encode(Avro, &logical("int", "date-yyyymmdd"), "20260131", false).err(),
        None,
        "an unknown type is ignored"
    );
}
