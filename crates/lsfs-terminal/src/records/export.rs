//! Exported records, as `consume --json`, `kvs dump`, `kvs watch`, `rpk topic consume` and `kcat -J` print them.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::ensure;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::fields::{Fields, Members, bytes_of, warn_of_repeated};
use super::out::Warning;
use super::{Header, Out, Record, bad, listed};

const CONTENT: [&str; 4] = ["key", "key_base64", "value", "value_base64"];
const METADATA: [&str; 4] = ["timestamp", "headers", "base64_headers", "partition"];
/// Where a record was stored. These are never loaded.
const SOURCE: [&str; 3] = ["topic", "offset", "position"];
/// What a schema made of the content. These are never loaded.
const DECODED: [&str; 4] = ["key_json", "key_schema_id", "value_json", "value_schema_id"];
const KCAT: [&str; 4] = ["payload", "ts", "tstype", "broker"];
const OTHER_JSON: &str = "for other JSON, give --key-field, or --input-format jsonl or json-array";

/// What the characters in a document's strings stand for.
#[derive(Clone, Copy)]
enum Strings {
    Text,
    /// Each is one byte of the input.
    Bytes,
}

struct Export<'a> {
    fields: Fields<'a>,
    repeated: BTreeSet<String>,
    strings: Strings,
}

/// Whether the first document of an input is an exported record. Warns if it only resembles one.
pub(super) fn is_export(document: &str, out: &mut Out<'_>) -> bool {
    let Some(export) = Export::parse(document, Strings::Text) else { return false };
    if !CONTENT.iter().any(|name| export.has(name)) {
        return false;
    }
    // With a key it is meant as a record, so a misspelled field is an error.
    if export.has("key") || export.has("key_base64") {
        return true;
    }
    let foreign =
        listed(export.fields.keys().filter(|name| !export.knows(name) || !export.is_plausible(name)));
    if !foreign.is_empty() {
        out.warn(&format!(
            "whole documents are stored, since no exported record has such a {foreign}; \
             --value-field value stores only that field"
        ));
    }
    foreign.is_empty()
}

pub(super) fn give(document: &str, out: &mut Out<'_>) -> anyhow::Result<()> {
    let export = Export::parse(document, Strings::Text);
    export.ok_or_else(|| bad("it is not a JSON object, as the first record is"))?.give(out)
}

/// kcat prints binary keys, values and headers unescaped, so its JSON need not be UTF-8. Returns `None` for other documents.
pub(super) fn give_binary(document: &[u8], out: &mut Out<'_>) -> Option<anyhow::Result<()>> {
    let text = String::from_iter(document.iter().copied().map(char::from));
    let export = Export::parse(&text, Strings::Bytes)?;
    (export.is_kcat() && export.is_from_topic()).then(|| export.give(out))
}

impl<'a> Export<'a> {
    fn parse(document: &'a str, strings: Strings) -> Option<Export<'a>> {
        let Members { fields, repeated } = Members::of(document)?;
        Some(Export { fields, repeated, strings })
    }

    fn has(&self, name: &str) -> bool {
        self.fields.contains_key(name)
    }

    fn is_kcat(&self) -> bool {
        self.has("payload") && !["value", "value_base64", "timestamp"].iter().any(|name| self.has(name))
    }

    fn knows(&self, name: &str) -> bool {
        [&CONTENT[..], &METADATA, &SOURCE, &DECODED].iter().any(|names| names.contains(&name))
            || KCAT.contains(&name) && self.is_kcat()
    }

    /// Whether the field is there, with a value that an export could have.
    fn is_plausible(&self, name: &str) -> bool {
        let Some(json) = self.fields.get(name).map(|field| field.get()) else { return false };
        let text = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or_default();
        let consists_of =
            |marks: &[u8]| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || marks.contains(&byte));
        match name {
            "topic" => !text.is_empty() && consists_of(b"._-"),
            "offset" => json.parse::<u64>().is_ok(),
            "position" => text.split('-').count() == 3 && consists_of(b"-"),
            _ => true,
        }
    }

    fn is_from_topic(&self) -> bool {
        ["topic", "partition", "offset"].iter().all(|name| self.is_plausible(name))
    }

    /// The fields that are not loaded, without those that only say where a true export was taken from.
    fn dropped(&self, unsupported: &[&str]) -> String {
        let is_from_topic = self.is_from_topic();
        let is_dropped = |name: &str| match name {
            "topic" | "offset" => !is_from_topic,
            "partition" | "timestamp" | "ts" => !is_from_topic && unsupported.contains(&name),
            "position" => !self.is_plausible(name),
            // `consume` prints the bytes beside these, but kcat prints only the decoded JSON.
            _ if DECODED.contains(&name) => !is_from_topic || self.is_kcat(),
            _ => unsupported.contains(&name),
        };
        listed(self.fields.keys().filter(|name| is_dropped(name)))
    }

    /// `None` if the field is missing or null.
    fn typed<T: Deserialize<'a>>(&self, name: &str, expected: &str) -> anyhow::Result<Option<T>> {
        let Some(field) = self.fields.get(name).copied() else { return Ok(None) };
        serde_json::from_str(field.get()).map_err(|_| bad(format!("{name} is not {expected}")))
    }

    fn restore(&self, bytes: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        match self.strings {
            Strings::Text => Ok(bytes),
            Strings::Bytes => String::from_utf8_lossy(&bytes)
                .chars()
                .map(|letter| {
                    u8::try_from(letter).map_err(|_| bad("it mixes raw bytes with Unicode escapes"))
                })
                .collect(),
        }
    }

    fn bytes_of(&self, value: &RawValue) -> anyhow::Result<Option<Vec<u8>>> {
        bytes_of(value)?.map(|bytes| self.restore(bytes)).transpose()
    }

    fn content(&self, plain: &str, encoded: &str) -> anyhow::Result<Option<Vec<u8>>> {
        match (self.fields.get(plain), self.has(encoded)) {
            (Some(_), true) => Err(bad(format!("both {plain} and {encoded} are there"))),
            (Some(value), false) => self.bytes_of(value),
            (None, false) => Ok(None),
            (None, true) => {
                let text: String =
                    self.typed(encoded, "a string")?.ok_or_else(|| bad(format!("{encoded} is null")))?;
                STANDARD.decode(text).map(Some).map_err(|error| bad(format!("{encoded}: {error}")))
            }
        }
    }

    fn headers(&self) -> anyhow::Result<Vec<Header>> {
        let pairs = self.fields.get("headers").map_or(Some(Vec::new()), |json| header_pairs(json.get()));
        let mut headers = Vec::new();
        for HeaderPair { key, value } in
            pairs.ok_or_else(|| bad(r#"headers is not like [["name","value"]]"#))?
        {
            let name = String::from_utf8(self.restore(key.into_bytes())?);
            headers.push((name.map_err(|_| bad("a header name is not UTF-8"))?, self.bytes_of(value)?));
        }
        for at in self.typed::<Vec<usize>>("base64_headers", "a list of numbers")?.unwrap_or_default() {
            let decoded = headers.get(at).and_then(|(_, value)| STANDARD.decode(value.as_ref()?).ok());
            let decoded = decoded.ok_or_else(|| bad(format!("header {at} is not in base64")))?;
            headers[at].1 = Some(decoded);
        }
        Ok(headers)
    }

    fn timestamp(&self, name: &str, out: &mut Out<'_>) -> anyhow::Result<Option<i64>> {
        let written = self.fields.get(name).and_then(|time| {
            time.get().strip_prefix('"')?.strip_suffix('"')?.parse::<jiff::Timestamp>().ok()
        });
        if written.is_some_and(|time| time.subsec_nanosecond() % 1_000_000 != 0) {
            out.warn_once(Warning::TimestampTruncated, || "timestamps are truncated to milliseconds".into());
        }
        let timestamp = match written {
            Some(time) => Some(time.as_millisecond()),
            None => self.typed(name, "whole milliseconds since 1970, or like 2026-01-31T11:40Z")?,
        };
        // The range begins with dates such as 20260131.
        if matches!(timestamp, Some(10_000_000..4_000_000_000)) {
            out.warn_once(Warning::TimestampInSeconds, || {
                "the timestamp looks like seconds or a date, but counts as milliseconds, and so lies in 1970"
                    .into()
            });
        }
        Ok(timestamp)
    }

    fn give(&self, out: &mut Out<'_>) -> anyhow::Result<()> {
        let unknown = listed(self.fields.keys().filter(|name| !self.knows(name)));
        ensure!(
            unknown.is_empty(),
            bad(format!("a record with key and value cannot have {unknown}; {OTHER_JSON}"))
        );
        let (value, timestamp) = if self.is_kcat() { ("payload", "ts") } else { ("value", "timestamp") };
        ensure!(self.has(value) || self.has("value_base64"), bad("neither value nor value_base64 is there"));
        let dropped = self.dropped(out.target.unsupported_fields());
        if !dropped.is_empty() {
            out.warn_once(Warning::DroppedFields, || {
                format!("it is read as an exported record, which drops {dropped}; {OTHER_JSON}")
            });
        }
        if let Some(name) = self.repeated.first() {
            warn_of_repeated(name, out);
        }
        let timestamp = self.timestamp(timestamp, out)?;
        out.give(Record {
            key: self.content("key", "key_base64")?.as_deref(),
            value: self.content(value, "value_base64")?.as_deref(),
            timestamp,
            partition: self.typed("partition", "the number of a partition")?,
            headers: &self.headers()?,
        })
    }
}

/// An array of two, or an object as rpk prints it.
#[derive(Deserialize)]
struct HeaderPair<'a> {
    key: String,
    #[serde(borrow)]
    value: &'a RawValue,
}

/// Reads a list of pairs, an object, or kcat's list in which names and values alternate.
fn header_pairs(json: &str) -> Option<Vec<HeaderPair<'_>>> {
    if json.starts_with('{') {
        return serde_json::Deserializer::from_str(json).deserialize_map(HeaderObject).ok();
    }
    let items = serde_json::from_str::<Option<Vec<&RawValue>>>(json).ok()?.unwrap_or_default();
    if !items.first().is_some_and(|first| first.get().starts_with('"')) {
        return items.into_iter().map(|pair| serde_json::from_str(pair.get()).ok()).collect();
    }
    items
        .chunks(2)
        .map(|pair| Some(HeaderPair { key: serde_json::from_str(pair[0].get()).ok()?, value: pair.get(1)? }))
        .collect()
}

/// Keeps the order of an object's members and repeated names, which a map would lose.
struct HeaderObject;

impl<'de> Visitor<'de> for HeaderObject {
    type Value = Vec<HeaderPair<'de>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut pairs = Vec::new();
        while let Some((key, value)) = members.next_entry()? {
            pairs.push(HeaderPair { key, value });
        }
        Ok(pairs)
    }
}
