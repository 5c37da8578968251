//! Splits a JSON object into its members. Their values stay text, so nesting takes no stack and numbers keep their digits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::columns::COLUMNS_MAX;

type Members<'a> = Vec<(Cow<'a, str>, &'a str)>;

/// Each value is a part of `json`.
pub(crate) fn members(json: &str) -> Result<Members<'_>, String> {
    if !json.trim_ascii_start().starts_with('{') {
        return Err("the value is not a JSON object".to_string());
    }
    let mut reader = serde_json::Deserializer::from_str(json);
    let read = reader.deserialize_map(Splitter).and_then(|members| reader.end().map(|()| members));
    read.map_err(|error| match error.is_data() {
        true => format!("the value has more than {COLUMNS_MAX} fields"),
        false => format!("the value is invalid JSON: {error}"),
    })
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Splitter;

impl<'a> Visitor<'a> for Splitter {
    type Value = Members<'a>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Members<'a>, A::Error> {
        let mut members = Vec::with_capacity(16);
        while let Some((Name(name), value)) = map.next_entry::<_, &RawValue>()? {
            if members.len() == COLUMNS_MAX {
                return Err(A::Error::invalid_length(COLUMNS_MAX + 1, &self));
            }
            members.push((name, value.get()));
        }
        Ok(members)
    }
}
