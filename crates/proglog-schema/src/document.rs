//! JSON text, read and written without a change to its numbers.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Number, Value};

use crate::walk::Outcome;
use crate::warnings::Warnings;

/// The most JSON that one record becomes.
pub(crate) const DECODED_BYTES_MAX: usize = 16 << 20;

pub(crate) type Fields<'a> = BTreeMap<String, &'a RawValue>;

/// An object, with a name that it repeats. Such a field has its last value, as in most JSON parsers.
#[derive(Default)]
pub(crate) struct Object<'a> {
    fields: Fields<'a>,
    repeated: Option<String>,
}

impl<'a> Object<'a> {
    pub(crate) fn into_fields(self, warnings: &mut Warnings) -> Fields<'a> {
        if let Some(name) = self.repeated {
            warnings.note_repeated(&name);
        }
        self.fields
    }
}

impl<'a> Deserialize<'a> for Object<'a> {
    fn deserialize<D: Deserializer<'a>>(json: D) -> Result<Object<'a>, D::Error> {
        json.deserialize_map(Object::default())
    }
}

impl<'a> Visitor<'a> for Object<'a> {
    type Value = Object<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut members: A) -> Result<Object<'a>, A::Error> {
        while let Some((name, value)) = members.next_entry::<String, _>()? {
            if self.fields.contains_key(&name) {
                self.repeated = Some(name.clone());
            }
            self.fields.insert(name, value);
        }
        Ok(self)
    }
}

pub(crate) fn read<'a, T: Deserialize<'a>>(text: &'a str) -> Outcome<T> {
    serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))
}

/// Reads at most 128 levels. serde_json alone can miss a fraction by its last bit.
pub fn read_exactly(text: &str) -> Outcome<Value> {
    let mut value = read(text)?;
    correct(&mut value, text.trim());
    Ok(value)
}

fn correct(value: &mut Value, text: &str) {
    match value {
        Value::Number(number) if number.is_f64() => {
            *number = text.parse().ok().and_then(Number::from_f64).unwrap_or(number.clone());
        }
        Value::Array(items) if text.contains(['.', 'e', 'E']) => {
            let texts: Vec<&RawValue> = read(text).unwrap_or_default();
            items.iter_mut().zip(texts).for_each(|(item, text)| correct(item, text.get()));
        }
        Value::Object(fields) => {
            for (name, text) in read::<Fields<'_>>(text).unwrap_or_default() {
                fields.entry(name).and_modify(|field| correct(field, text.get()));
            }
        }
        _ => {}
    }
}

/// Valid JSON without its white space.
pub(crate) fn compact(text: &str) -> String {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let stays = |letter: &char| {
        is_quoted ^= *letter == '"' && !is_escaped;
        is_escaped = *letter == '\\' && !is_escaped;
        is_quoted || !letter.is_ascii_whitespace()
    };
    text.chars().filter(stays).collect()
}

/// JSON without the comments that Avro's Java library allows. Lines keep their numbers.
pub(crate) fn without_comments(text: &str) -> String {
    let (mut out, mut rest) = (String::with_capacity(text.len()), text);
    let (mut is_quoted, mut is_escaped) = (false, false);
    while let Some(letter) = rest.chars().next() {
        let comment_bytes = match rest.as_bytes() {
            _ if is_quoted => None,
            [b'/', b'/', ..] => Some(rest.find('\n').unwrap_or(rest.len())),
            [b'/', b'*', ..] => match rest[2..].find("*/") {
                Some(end) => Some(end + 4),
                // The JSON parser reports it.
                None => return out + rest,
            },
            _ => None,
        };
        let (taken, after) = rest.split_at(comment_bytes.unwrap_or(letter.len_utf8()));
        if comment_bytes.is_some() {
            out.extend([" "].into_iter().chain(taken.matches('\n')));
        } else {
            is_quoted ^= letter == '"' && !is_escaped;
            is_escaped = letter == '\\' && !is_escaped;
            out.push(letter);
        }
        rest = after;
    }
    out
}
