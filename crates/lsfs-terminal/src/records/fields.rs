//! The record that a JSON document stands for.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde_json::value::RawValue;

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

pub(super) fn fields_of(document: &str) -> Option<Fields<'_>> {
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
