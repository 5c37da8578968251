//! Splits JSON objects and arrays. Their values stay text, so nesting takes no stack and numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// A name, which is empty in an array, and a value.
pub(crate) type Member<'a> = (Cow<'a, str>, &'a str);

/// Replaces `members` with those of an object. Each value is a part of `json`.
pub(crate) fn split_object<'a>(
    json: &'a str,
    most: usize,
    members: &mut Vec<Member<'a>>,
) -> Result<(), String> {
    if !json.trim_ascii_start().starts_with('{') {
        return Err("the value is not a JSON object".to_string());
    }
    split(json, most, members)
}

/// The same for an object or an array.
pub(crate) fn split<'a>(json: &'a str, most: usize, members: &mut Vec<Member<'a>>) -> Result<(), String> {
    members.clear();
    let mut reader = serde_json::Deserializer::from_str(json);
    let read = reader.deserialize_any(Splitter { members, most }).and_then(|()| reader.end());
    read.map_err(|error| match error.is_data() {
        true if json.starts_with('[') => format!("the value has more than {most} elements"),
        true => format!("the value has more than {most} fields"),
        false => format!("the value is invalid JSON: {error}"),
    })
}

/// Whether a valid object or array has a value that is not null.
pub(crate) fn has_content(json: &str) -> bool {
    if !json.contains("null") {
        return !json[1..json.len() - 1].trim_ascii().is_empty();
    }
    let (mut members, most) = (Vec::new(), 100_000);
    split(json, most, &mut members).is_err() || members.iter().any(|(_, value)| *value != "null")
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Splitter<'a, 'b> {
    members: &'b mut Vec<Member<'a>>,
    most: usize,
}

impl<'a> Splitter<'a, '_> {
    fn push<E: Error>(&mut self, name: Cow<'a, str>, value: &'a RawValue) -> Result<(), E> {
        if self.members.len() == self.most {
            return Err(E::invalid_length(self.most + 1, self));
        }
        self.members.push((name, value.get()));
        Ok(())
    }
}

impl<'a> Visitor<'a> for Splitter<'a, '_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((Name(name), value)) = map.next_entry()? {
            self.push(name, value)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while let Some(value) = elements.next_element()? {
            self.push("".into(), value)?;
        }
        Ok(())
    }
}
