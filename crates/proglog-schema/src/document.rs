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

/// The JSON that a cell of a table stands for, where no string is expected.
pub(crate) fn of_cell(cell: &str) -> String {
    match cell.trim() {
        "" => "null".to_string(),
        word if word.eq_ignore_ascii_case("true") || word.eq_ignore_ascii_case("false") => {
            word.to_lowercase()
        }
        text if read::<&RawValue>(text).is_ok() => text.to_string(),
        text => text.parse::<i64>().map_or_else(|_| Value::from(text), Value::from).to_string(),
    }
}
