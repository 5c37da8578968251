//! The record that a JSON document stands for.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::ensure;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::out::Warning;
use super::{InputArgs, Out, Record, bad, export, listed};

pub(super) type Fields<'a> = BTreeMap<String, &'a RawValue>;

#[derive(Clone, Copy)]
pub(super) enum Meaning {
    /// It has the key, the value and the rest of a record.
    Export,
    Value,
}

impl Meaning {
    pub(super) fn give(self, document: &str, args: &InputArgs, out: &mut Out<'_>) -> anyhow::Result<()> {
        if let Meaning::Export = self {
            return export::give(document, out);
        }
        let mut field =
            |name: &Option<String>| name.as_ref().map(|name| find(document, name, out)).transpose();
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

/// The members of an object, and the names that it repeats. Those have their last value, as in most JSON parsers.
#[derive(Default)]
pub(super) struct Members<'a> {
    pub(super) fields: Fields<'a>,
    pub(super) repeated: BTreeSet<String>,
}

impl<'a> Members<'a> {
    pub(super) fn of(document: &'a str) -> Option<Members<'a>> {
        let mut json = serde_json::Deserializer::from_str(document);
        json.deserialize_map(Members::default()).ok().filter(|_| json.end().is_ok())
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Members<'a>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut members: A) -> Result<Members<'a>, A::Error> {
        while let Some((name, value)) = members.next_entry::<String, _>()? {
            if self.fields.contains_key(&name) {
                self.repeated.insert(name.clone());
            }
            self.fields.insert(name, value);
        }
        Ok(self)
    }
}

pub(super) fn warn_of_repeated(name: &str, out: &mut Out<'_>) {
    out.warn_once(Warning::RepeatedField, || {
        format!("the field {name:?} repeats, and only its last value is used")
    });
}

fn find<'a>(document: &'a str, path: &str, out: &mut Out<'_>) -> anyhow::Result<&'a RawValue> {
    let Members { fields, repeated } =
        Members::of(document).ok_or_else(|| bad(format!("expected an object with the field {path:?}")))?;
    let (name, inner) = match path.split_once('.') {
        Some((outer, inner)) if !fields.contains_key(path) => (outer, Some(inner)),
        _ => (path, None),
    };
    let Some(&found) = fields.get(name) else {
        return Err(bad(format!("there is no field {path:?}, but {}", listed(fields.keys()))));
    };
    if repeated.contains(name) {
        warn_of_repeated(name, out);
    }
    inner.map_or(Ok(found), |inner| find(found.get(), inner, out))
}

/// A string without its quotes, and all else but null as it is written.
pub(super) fn bytes_of(value: &RawValue) -> anyhow::Result<Option<Vec<u8>>> {
    match value.get() {
        "null" => Ok(None),
        text if text.starts_with('"') => match serde_json::from_str::<String>(text) {
            Ok(text) => Ok(Some(text.into_bytes())),
            Err(_) => Err(bad("a string has half of a UTF-16 surrogate pair")),
        },
        text => Ok(Some(text.into())),
    }
}
