//! Changes to schemas, records, and bad input.

mod bad_input;
mod changes;
mod contracts;
mod fuzz;
mod json_keywords;
mod meaning;
mod other_parsers;
mod records;
mod round_trip;

use proglog_schema::{Format, Schema, Source};

fn parse(format: Format, text: &str) -> Result<Schema, String> {
    Schema::parse(&Source { format, text: text.to_string(), references: Vec::new() }, &|_| unreachable!())
}

/// The text that a short form stands for.
fn in_full(short: &str) -> String {
    match short.split_once(' ').unwrap_or((short, "")) {
        ("fields", rest) => format!(r#"{{"type":"record","name":"R","fields":[{rest}]}}"#),
        ("open", rest) => format!(r#"{{"type":"object","properties":{rest}}}"#),
        ("closed", rest) => {
            format!(r#"{{"type":"object","additionalProperties":false,"properties":{rest}}}"#)
        }
        (syntax @ ("proto2" | "proto3"), rest) => format!("syntax = '{syntax}'; message M {{ {rest} }}"),
        _ => short.to_string(),
    }
}

fn schema(format: Format, short: &str) -> Schema {
    parse(format, &in_full(short)).unwrap_or_else(|reason| panic!("{short:.200}: {reason}"))
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T, String>, expected: &str) {
    let reason = outcome.err().unwrap_or_else(|| panic!("no error with {expected:?}"));
    assert!(reason.contains(expected) && reason.len() < 1000, "expected {expected:?}, found {reason:.1000}");
}
