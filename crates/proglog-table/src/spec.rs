//! What the settings of a topic say about the rows and columns of its table.

use std::collections::BTreeMap;

use proglog_schema::ColumnType;
use serde::{Deserialize, Serialize};

/// The setting `table.format`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ValueFormat {
    #[default]
    Auto,
    Typed,
    Text,
    Bytes,
}

/// A table is rebuilt when this changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableSpec {
    pub format: ValueFormat,
    /// The setting `table.types`. A nested field has the path `outer.inner`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub types: BTreeMap<String, ColumnType>,
    /// The schemas of the subject `table.schema`, the newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schema_ids: Vec<i32>,
    /// Whether it has only the last value of each key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_upsert: bool,
}

impl TableSpec {
    pub fn has_fields(&self) -> bool {
        matches!(self.format, ValueFormat::Auto | ValueFormat::Typed)
    }

    pub(crate) fn nests(&self) -> bool {
        self.format == ValueFormat::Typed
    }

    /// Whether keys and the envelopes of Kafka Connect are decoded. Released tables have neither of these forms.
    pub(crate) fn unwraps(&self) -> bool {
        self.nests() || self.is_upsert && self.has_fields()
    }
}

/// What happens when a field outgrows its column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Evolution {
    /// The table is written again with the wider type.
    #[default]
    Rewrite,
    /// The field gets a second column, since the topic no longer has all rows.
    Split,
    /// Nothing, and no column is renamed, until all nodes read version 2 of the state.
    Deferred,
}

/// Reads `FIELD=TYPE,...`. A field with a comma, an equals sign or a leading quote is written as a JSON string.
pub fn parse_types(text: &str) -> Result<BTreeMap<String, ColumnType>, String> {
    let (mut types, mut rest) = (BTreeMap::new(), text.trim_start());
    while !rest.is_empty() {
        let (field, after) = split_field(rest).ok_or("expected FIELD=TYPE")?;
        let search_from =
            after.find([',', '(']).filter(|at| after[*at..].starts_with('(')).and(after.find(')'));
        let end = after.match_indices(',').map(|(at, _)| at).find(|at| Some(*at) > search_from);
        let (of, next) = after.split_at(end.unwrap_or(after.len()));
        if types.insert(field, of.trim().parse()?).is_some() {
            return Err("a field has two types".to_string());
        }
        rest = next.strip_prefix(',').unwrap_or(next).trim_start();
    }
    Ok(types)
}

/// The first field, and what follows its equals sign.
fn split_field(text: &str) -> Option<(String, &str)> {
    if !text.starts_with('"') {
        let (field, rest) =
            text.split_once('=').filter(|(field, _)| !field.is_empty() && !field.contains(','))?;
        return Some((field.trim_end().to_string(), rest));
    }
    let mut strings = serde_json::Deserializer::from_str(text).into_iter();
    let field = strings.next()?.ok()?;
    Some((field, text[strings.byte_offset()..].trim_start().strip_prefix('=')?))
}

/// The text that [`parse_types`] reads.
pub fn format_types(types: &BTreeMap<String, ColumnType>) -> String {
    let pair = |(field, of): (&String, &ColumnType)| {
        let is_plain = !field.is_empty() && field.trim() == field && !field.contains([',', '=', '"']);
        let field =
            if is_plain { field.clone() } else { serde_json::Value::from(field.as_str()).to_string() };
        format!("{field}={}", of.to_string().replace(' ', ""))
    };
    Vec::from_iter(types.iter().map(pair)).join(",")
}
