//! A random value of a random schema is decoded, as by `consume`, and encoded again, as by `produce --schema`.
//!
//! The binary values are written here, and not by the encoder. So equal bytes also mean equal branches of unions.

use lsfs_proof::{Choices, budget};
use proglog_schema::Format;
use prost::encoding::encode_varint;
use serde_json::{Value, json};

use crate::parse;

const VALUES_OF_A_SCHEMA: u64 = 8;
/// Strings that look like values of other types, or like the names of branches.
const TEXTS: [&str; 10] = ["", "A", "NaN", "7", "2026-01-31", "int", "map", "N1", "a", "é\"\n"];
const NUMBERS: [i64; 6] = [0, 1, -1, 7, 20_484, 86_399];
const FRACTIONS: [f64; 8] = [0.5, 0.1, 7.0, -1e20, 1e-30, f32::MAX as f64, f64::INFINITY, f64::NAN];

fn pick<T: Copy>(choices: &mut Choices, all: &[T]) -> T {
    all[choices.below(all.len() as u64) as usize]
}

/// `generate` returns a schema and records of it.
fn check(format: Format, generate: fn(&mut Choices) -> (String, Vec<Vec<u8>>)) {
    for seed in 0..budget("PROGLOG_SCHEMA_SEEDS", 300, 20_000) {
        let (text, records) = generate(&mut Choices::new(seed));
        let parsed = || parse(format, &text).unwrap_or_else(|reason| panic!("seed {seed}: {reason}\n{text}"));
        let (schema, encoder) = (parsed(), parsed().into_encoder(1, None).unwrap());
        for record in records {
            let json =
                schema.decode(&record).unwrap_or_else(|reason| panic!("seed {seed}: {reason}\n{text}"));
            let again = encoder.encode(json.as_bytes(), false).map(|bytes| bytes[5..].to_vec());
            assert_eq!(again, Ok(record), "seed {seed}\n{text}\n{json}");
        }
    }
}

fn put_long(number: i64, out: &mut Vec<u8>) {
    encode_varint((number << 1 ^ number >> 63) as u64, out);
}

fn avro_type(choices: &mut Choices, depth: u64, names: &mut u64) -> Value {
    *names += 1;
    let name = format!("N{names}");
    match choices.below(if depth == 0 { 12 } else { 20 }) {
        at @ 0..8 => {
            ["null", "boolean", "int", "long", "float", "double", "string", "bytes"][at as usize].into()
        }
        8 => json!({"type": "enum", "name": name, "symbols": ["A", pick(choices, &["NaN", "int", "B"])]}),
        9 => json!({"type": "fixed", "name": name, "size": 1}),
        10 => json!({"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": choices.below(3)}),
        11 => {
            let (of, logical) = pick(choices, &[("int", "date"), ("long", "timestamp-millis")]);
            json!({"type": of, "logicalType": logical})
        }
        12 => json!({"type": "array", "items": avro_type(choices, depth - 1, names)}),
        13 | 14 => json!({"type": "map", "values": avro_type(choices, depth - 1, names)}),
        15..18 => {
            let fields =
                [pick(choices, &["a", "int", "N1"]), "b"].into_iter().take(choices.below(3) as usize);
            let fields =
                fields.map(|field| json!({"name": field, "type": avro_type(choices, depth - 1, names)}));
            json!({"type": "record", "name": name, "fields": Vec::from_iter(fields)})
        }
        _ => avro_union(choices, depth, names),
    }
}

fn avro_union(choices: &mut Choices, depth: u64, names: &mut u64) -> Value {
    let key = |of: &Value| of.get("name").or(of.get("type")).unwrap_or(of).clone();
    let mut branches = vec![pick(choices, &["null", "long", "string"]).into()];
    for _ in 0..1 + choices.below(7) {
        let branch = avro_type(choices, depth - 1, names);
        if !branch.is_array() && branches.iter().all(|other| key(other) != key(&branch)) {
            branches.insert(choices.below(branches.len() as u64 + 1) as usize, branch);
        }
    }
    branches.into()
}

fn avro_value(of: &Value, choices: &mut Choices, out: &mut Vec<u8>) {
    let sized = |bytes: &[u8], out: &mut Vec<u8>| {
        put_long(bytes.len() as i64, out);
        out.extend(bytes);
    };
    if let Value::Array(branches) = of {
        let index = choices.below(branches.len() as u64);
        put_long(index as i64, out);
        return avro_value(&branches[index as usize], choices, out);
    }
    match of.get("type").unwrap_or(of).as_str().unwrap() {
        "null" => {}
        "boolean" => out.push(choices.below(2) as u8),
        "long" if of.is_string() && choices.below(2) == 0 => put_long(choices.next() as i64, out),
        "int" | "long" => put_long(pick(choices, &NUMBERS), out),
        "float" => out.extend((pick(choices, &FRACTIONS) as f32).to_le_bytes()),
        "double" => out.extend(pick(choices, &FRACTIONS).to_le_bytes()),
        "bytes" if of.is_object() => sized(&[pick(choices, &[0, 7, 50, 0xff])], out),
        "string" | "bytes" => sized(pick(choices, &TEXTS).as_bytes(), out),
        "enum" => put_long(choices.below(2) as i64, out),
        "fixed" => out.push(pick(choices, b"Aa7\xff")),
        "record" => {
            of["fields"].as_array().unwrap().iter().for_each(|field| avro_value(&field["type"], choices, out))
        }
        word => {
            let count = choices.below(3);
            if count > 0 {
                put_long(count as i64, out);
            }
            // The encoder sorts the keys of a map.
            for key in [pick(choices, &TEXTS[..9]), "z"].into_iter().take(count as usize) {
                if word == "map" {
                    sized(key.as_bytes(), out);
                }
                avro_value(of.get("items").unwrap_or(&of["values"]), choices, out);
            }
            out.push(0);
        }
    }
}

#[test]
fn avro_values_keep_their_bytes() {
    check(Format::Avro, |choices| {
        let schema = avro_union(choices, 3, &mut 0);
        let records = (0..VALUES_OF_A_SCHEMA).map(|_| {
            let mut record = Vec::new();
            avro_value(&schema, choices, &mut record);
            record
        });
        let records = records.collect();
        (schema.to_string(), records)
    });
}

const PROTOBUF_TYPES: [&str; 14] = [
    "bool",
    "int32",
    "int64",
    "uint64",
    "sint64",
    "fixed32",
    "float",
    "double",
    "string",
    "bytes",
    "E",
    "M",
    "google.protobuf.Any",
    "google.protobuf.Timestamp",
];
const LABELS: [&str; 5] = ["", "optional", "repeated", "map", "oneof"];

/// The label and the type of each field of the message `M`. Their numbers count from 1.
type Fields = [(&'static str, &'static str)];

fn put_field(number: u64, (wire_type, bytes): &(u64, Vec<u8>), out: &mut Vec<u8>) {
    encode_varint(number << 3 | wire_type, out);
    if *wire_type == 2 {
        encode_varint(bytes.len() as u64, out);
    }
    out.extend(bytes);
}

/// The wire type and the bytes of a value. It is never the default, which the encoder leaves out.
fn protobuf_value(of: &str, fields: &Fields, choices: &mut Choices, depth: u64) -> (u64, Vec<u8>) {
    let varint = |number: u64| {
        let mut bytes = Vec::new();
        encode_varint(number, &mut bytes);
        (0, bytes)
    };
    let message = |parts: &[(u64, Vec<u8>)]| {
        let mut bytes = Vec::new();
        (1..).zip(parts).for_each(|(number, part)| put_field(number, part, &mut bytes));
        (2, bytes)
    };
    match of {
        "bool" => varint(1),
        "int32" => varint(pick(choices, &NUMBERS[1..]) as u64),
        "int64" | "uint64" | "sint64" => varint(choices.next() | 1),
        // The schema has no name for 2.
        "E" => varint(1 + choices.below(2)),
        "fixed32" => (5, (choices.next() as u32 | 1).to_le_bytes().to_vec()),
        "float" => (5, (pick(choices, &FRACTIONS) as f32).to_le_bytes().to_vec()),
        "double" => (1, pick(choices, &FRACTIONS).to_le_bytes().to_vec()),
        "string" | "bytes" => (2, pick(choices, &TEXTS[1..]).as_bytes().to_vec()),
        "M" => (2, protobuf_message(fields, choices, depth.saturating_sub(1))),
        "google.protobuf.Timestamp" => {
            message(&[varint(1 + choices.below(1 << 32)), varint(1 + choices.below(999_999_999))])
        }
        _ => {
            let (url, content) = match choices.below(2) {
                0 => ("types/M", protobuf_message(fields, choices, depth.saturating_sub(1))),
                _ => ("types/other.Type", b"\x08\x01".to_vec()),
            };
            message(&[(2, url.as_bytes().to_vec()), (2, content)])
        }
    }
}

/// It is never empty. At depth 0 it has only a field that the schema lacks.
fn protobuf_message(fields: &Fields, choices: &mut Choices, depth: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, (label, of)) in (1..).zip(fields).filter(|_| depth > 0) {
        let count = choices.below(3).min(if *label == "repeated" { 2 } else { 1 });
        let mut values = Vec::from_iter((0..count).map(|_| protobuf_value(of, fields, choices, depth)));
        match (*label, values.first()) {
            ("repeated", Some((0 | 1 | 5, _))) => {
                values = vec![(2, values.into_iter().flat_map(|it| it.1).collect())]
            }
            ("map", Some(value)) => {
                let mut entry = Vec::new();
                put_field(1, &(2, pick(choices, &["k", "@unknown"]).as_bytes().to_vec()), &mut entry);
                put_field(2, value, &mut entry);
                values = vec![(2, entry)];
            }
            _ => {}
        }
        values.iter().for_each(|value| put_field(number, value, &mut out));
    }
    if out.is_empty() || choices.below(4) == 0 {
        put_field(99, &(2, b"newer".to_vec()), &mut out);
    }
    out
}

#[test]
fn protobuf_values_keep_their_bytes() {
    check(Format::Protobuf, |choices| {
        let fields = Vec::from_iter(
            (0..1 + choices.below(6)).map(|_| (pick(choices, &LABELS), pick(choices, &PROTOBUF_TYPES))),
        );
        let declarations = (1..).zip(&fields).map(|(number, (label, of))| match *label {
            "map" => format!("map<string, {of}> field_{number} = {number};"),
            "oneof" => format!("oneof choice_{number} {{ {of} field_{number} = {number}; }}"),
            _ => format!("{label} {of} field_{number} = {number};"),
        });
        let text = format!(
            "syntax = 'proto3'; import 'google/protobuf/any.proto'; import 'google/protobuf/timestamp.proto';
            message M {{ {} }} enum E {{ A = 0; B = 1; }}",
            String::from_iter(declarations)
        );
        (
            text,
            (0..VALUES_OF_A_SCHEMA)
                .map(|_| [vec![0], protobuf_message(&fields, choices, 3)].concat())
                .collect(),
        )
    });
}

fn json_schema(choices: &mut Choices, depth: u64) -> Value {
    let kind = choices.below(if depth == 0 { 5 } else { 9 });
    let mut inner = || json_schema(choices, depth - 1);
    match kind {
        0..4 => json!({"type": (["null", "boolean", "integer", "number"][kind as usize])}),
        4 => json!({"type": "string", "pattern": r"^(?!x)[\s\S]{0,255}$"}),
        5 => json!({"type": "array", "prefixItems": [inner()], "unevaluatedItems": inner()}),
        6 => json!({"anyOf": [inner(), inner()]}),
        _ => json!({"allOf": [{"properties": {"a": inner()}}], "unevaluatedProperties": inner()}),
    }
}

/// As text, since its numbers have more digits than a double.
fn json_value(of: &Value, choices: &mut Choices) -> String {
    match of["type"].as_str() {
        Some("null") => "null".to_string(),
        Some("boolean") => pick(choices, &["true", "false"]).to_string(),
        Some("integer") => format!("{}{}", choices.next() as i64, choices.below(100)),
        Some("number") => format!("{}.{}0", choices.next(), choices.next()),
        Some("string") => json!(pick(choices, &TEXTS)).to_string(),
        Some(_) => format!(
            "[{},{}]",
            json_value(&of["prefixItems"][0], choices),
            json_value(&of["unevaluatedItems"], choices)
        ),
        None if of["anyOf"].is_array() => json_value(&of["anyOf"][choices.below(2) as usize], choices),
        None => format!(
            r#"{{"z":{},"a":{}}}"#,
            json_value(&of["unevaluatedProperties"], choices),
            json_value(&of["allOf"][0]["properties"]["a"], choices)
        ),
    }
}

#[test]
fn json_values_keep_their_bytes() {
    check(Format::Json, |choices| {
        let schema = json_schema(choices, 3);
        (
            schema.to_string(),
            (0..VALUES_OF_A_SCHEMA).map(|_| json_value(&schema, choices).into_bytes()).collect(),
        )
    });
}
