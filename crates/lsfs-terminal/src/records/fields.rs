//! The record that a JSON document stands for.

use std::collections::BTreeMap;

use anyhow::ensure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Format, Header, InputArgs, Out, Record, bad, listed};

const CONTENT: [&str; 4] = ["key", "key_base64", "value", "value_base64"];
/// The last three say where a record was, and are ignored.
const BESIDE: [&str; 7] =
    ["timestamp", "headers", "base64_headers", "partition", "topic", "offset", "position"];
/// What a schema has made of the content. They are ignored, too.
const DECODED: [&str; 4] = ["key_json", "key_schema_id", "value_json", "value_schema_id"];
const OTHER_JSON: &str = "for other JSON, give --key-field, or --input-format jsonl or json-array";

type Fields<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Clone, Copy)]
pub(super) enum Meaning {
    /// It has the key, the value and the rest of a record.
    Export,
    Value,
}

impl Meaning {
    pub(super) fn of(first: &str, args: &InputArgs, format: Format) -> Meaning {
        let has_content =
            fields_of(first).is_some_and(|fields| CONTENT.iter().any(|name| fields.contains_key(*name)));
        if format == Format::Json && has_content && !args.names_fields() && !args.has_no_exports {
            Meaning::Export
        } else {
            Meaning::Value
        }
    }

    pub(super) fn give(self, document: &str, args: &InputArgs, out: &mut Out<'_>) -> anyhow::Result<()> {
        if let Meaning::Export = self {
            return give_export(document, out);
        }
        let field = |name: &Option<String>| name.as_ref().map(|name| find(document, name)).transpose();
        let (key, value) = (field(&args.key_field)?, field(&args.value_field)?.map(bytes_of).transpose()?);
        ensure!(
            key.is_none_or(|key| !key.get().starts_with(['n', '{', '['])),
            bad(
                "its --key-field is null, an object or an array: expected a string or number, in one object for each record"
            )
        );
        let key = key.map(bytes_of).transpose()?;
        let value = value.as_ref().map_or(Some(document.as_bytes()), Option::as_deref);
        out.give(Record { key: key.flatten().as_deref(), value, ..Record::default() })
    }
}

fn fields_of(document: &str) -> Option<Fields<'_>> {
    serde_json::from_str(document).ok()
}

fn find<'a>(document: &'a str, path: &str) -> anyhow::Result<&'a RawValue> {
    let fields =
        fields_of(document).ok_or_else(|| bad(format!("expected an object with the field {path:?}")))?;
    match (fields.get(path), path.split_once('.')) {
        (Some(found), _) => Ok(found),
        (None, Some((outer, inner))) if fields.contains_key(outer) => find(fields[outer].get(), inner),
        _ => Err(bad(format!("there is no field {path:?}, but {}", listed(fields.keys())))),
    }
}

/// A string without its quotes, and all else but null as it is written.
fn bytes_of(value: &RawValue) -> anyhow::Result<Option<Vec<u8>>> {
    match value.get() {
        "null" => Ok(None),
        text if text.starts_with('"') => match serde_json::from_str::<String>(text) {
            Ok(text) => Ok(Some(text.into_bytes())),
            Err(_) => Err(bad("a string has half of a UTF-16 surrogate pair")),
        },
        text => Ok(Some(text.into())),
    }
}

/// `None` if it is missing or null.
fn typed<'a, T: Deserialize<'a>>(
    fields: &Fields<'a>,
    name: &str,
    expected: &str,
) -> anyhow::Result<Option<T>> {
    fields
        .get(name)
        .map_or(Ok(None), |field| serde_json::from_str(field.get()))
        .map_err(|_| bad(format!("{name} is not {expected}")))
}

fn content(fields: &Fields<'_>, plain: &str, encoded: &str) -> anyhow::Result<Option<Vec<u8>>> {
    match (fields.get(plain), fields.contains_key(encoded)) {
        (Some(_), true) => Err(bad(format!("both {plain} and {encoded} are there"))),
        (Some(value), false) => bytes_of(value),
        (None, false) => Ok(None),
        (None, true) => {
            let text: String =
                typed(fields, encoded, "a string")?.ok_or_else(|| bad(format!("{encoded} is null")))?;
            STANDARD.decode(text).map(Some).map_err(|error| bad(format!("{encoded}: {error}")))
        }
    }
}

fn headers(fields: &Fields<'_>) -> anyhow::Result<Vec<Header>> {
    /// An array of two, or an object as rpk prints it.
    #[derive(Deserialize)]
    struct Pair<'a> {
        key: String,
        #[serde(borrow)]
        value: &'a RawValue,
    }
    let pairs = match fields.get("headers").and_then(|headers| fields_of(headers.get())) {
        Some(object) => Vec::from_iter(object.into_iter().map(|(key, value)| Pair { key, value })),
        None => typed(fields, "headers", r#"like [["name","value"]]"#)?.unwrap_or_default(),
    };
    let mut headers = pairs
        .into_iter()
        .map(|pair| Ok((pair.key, bytes_of(pair.value)?)))
        .collect::<anyhow::Result<Vec<_>>>()?;
    for at in typed::<Vec<usize>>(fields, "base64_headers", "a list of numbers")?.unwrap_or_default() {
        let decoded = headers.get(at).and_then(|(_, value)| STANDARD.decode(value.as_ref()?).ok());
        let decoded = decoded.ok_or_else(|| bad(format!("header {at} is not in base64")))?;
        headers[at].1 = Some(decoded);
    }
    Ok(headers)
}

fn give_export(document: &str, out: &mut Out<'_>) -> anyhow::Result<()> {
    let fields = fields_of(document).ok_or_else(|| bad("it is not a JSON object, as the first record is"))?;
    let unknown = listed(
        fields
            .keys()
            .filter(|name| !CONTENT.iter().chain(&BESIDE).chain(&DECODED).any(|known| known == name)),
    );
    ensure!(
        unknown.is_empty(),
        bad(format!("a record with key and value cannot have {unknown}; {OTHER_JSON}"))
    );
    ensure!(
        fields.contains_key("value") || fields.contains_key("value_base64"),
        bad("neither value nor value_base64 is there")
    );
    let written = fields
        .get("timestamp")
        .and_then(|time| time.get().strip_prefix('"')?.strip_suffix('"')?.parse::<jiff::Timestamp>().ok());
    let timestamp = match written {
        Some(time) => Some(time.as_millisecond()),
        None => typed(&fields, "timestamp", "whole milliseconds since 1970, or like 2026-01-31T11:40Z")?,
    };
    if matches!(timestamp, Some(1_000_000_000..4_000_000_000))
        && !std::mem::replace(&mut out.has_doubted, true)
    {
        out.target.warn(&format!(
            "the timestamp in line {} looks like seconds, but counts as milliseconds, and so lies in 1970",
            out.line
        ));
    }
    out.give(Record {
        key: content(&fields, "key", "key_base64")?.as_deref(),
        value: content(&fields, "value", "value_base64")?.as_deref(),
        timestamp,
        partition: typed(&fields, "partition", "the number of a partition")?,
        headers: &headers(&fields)?,
    })
}
