//! A record as one line of JSON, for `consume --json` and exports: docs/input.md.

use std::borrow::Cow;
use std::io::{self, Write};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::filter::Candidate;

#[derive(Serialize)]
struct Line<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// A tombstone has `null` here.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<&'a str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// The bytes stay beside these, so that `produce` can store the same record again.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_json: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema_id: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_json: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(Cow<'a, str>, Option<Cow<'a, str>>)>,
    /// The positions of the headers whose value is in base64.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    base64_headers: Vec<usize>,
}

/// The bytes as text, or else in base64.
fn text_or_base64(bytes: Option<&[u8]>) -> (Option<&str>, Option<String>) {
    let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok());
    (text, bytes.filter(|_| text.is_none()).map(|bytes| BASE64_STANDARD.encode(bytes)))
}

impl<'a> Line<'a> {
    fn new(topic: &'a str, stored: &Candidate<'a>, decoded: [Option<(i32, &'a str)>; 2]) -> Line<'a> {
        let ((key, key_base64), (value, value_base64)) =
            (text_or_base64(stored.key), text_or_base64(stored.value));
        let [(key_schema_id, key_json), (value_schema_id, value_json)] = decoded
            .map(|part| part.and_then(|(id, json)| Some((id, serde_json::from_str(json).ok()?))).unzip());
        let (mut headers, mut base64_headers) = (Vec::new(), Vec::new());
        for (position, (name, value)) in stored.headers.iter().enumerate() {
            let (text, base64) = text_or_base64(*value);
            base64_headers.extend(base64.is_some().then_some(position));
            headers.push((String::from_utf8_lossy(name), text.map(Cow::Borrowed).or(base64.map(Cow::Owned))));
        }
        Line {
            topic,
            partition: stored.partition,
            offset: stored.offset,
            timestamp: stored.timestamp,
            key,
            key_base64,
            value: value_base64.is_none().then_some(value),
            value_base64,
            key_schema_id,
            key_json,
            value_schema_id,
            value_json,
            headers,
            base64_headers,
        }
    }
}

/// Writes a record and a line feed. `decoded` has the schema id and the JSON of its key and of its value.
pub fn write_json_line(
    topic: &str,
    record: &Candidate<'_>,
    decoded: [Option<(i32, &str)>; 2],
    out: &mut impl Write,
) -> io::Result<()> {
    serde_json::to_writer(&mut *out, &Line::new(topic, record, decoded))?;
    out.write_all(b"\n")
}
