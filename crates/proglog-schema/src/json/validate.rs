//! Whether a value fits a schema.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Number, Value};

use super::nodes::{JsonSchema, Subschema, identity, is_multiple, names_of, type_of};
use crate::document::{compact, of_cell, read, read_exactly};
use crate::walk::{Outcome, Walk, require, within};

pub(crate) fn encode(schema: &JsonSchema, json: &str, is_row: bool) -> Outcome<String> {
    Walk::run(|walk| {
        let json = if is_row { &typed_row(schema.root(), json, walk)? } else { json };
        validate(schema.root(), &read_exactly(json)?, walk)?;
        Ok(compact(json))
    })
}

/// A cell stays a string where one fits. An empty one that fits neither so nor as null is left out.
fn typed_row(schema: Subschema<'_>, json: &str, walk: &mut Walk) -> Outcome<String> {
    let mut members = Vec::new();
    for (name, cell) in read::<BTreeMap<String, String>>(json)? {
        let mut ways = [Value::from(cell.as_str()).to_string(), of_cell(&cell)];
        if cell.is_empty() {
            ways.reverse();
        }
        let fits = |json: &&String| {
            read_exactly(json).and_then(|value| check_cell(schema, &name, &value, walk)).is_ok()
        };
        let chosen = ways.iter().find(fits).or((!cell.is_empty()).then_some(&ways[1]));
        members.extend(chosen.map(|json| format!("{}:{json}", Value::from(name))));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn check_cell(schema: Subschema<'_>, name: &str, value: &Value, walk: &mut Walk) -> Outcome {
    check_property(schema, name, value, walk)?;
    walk.deeper(|walk| schema.list("allOf").try_for_each(|part| check_cell(part, name, value, walk)))
}

pub(super) fn validate(schema: Subschema<'_>, value: &Value, walk: &mut Walk) -> Outcome {
    if schema.is_absent() {
        return walk.spend(1);
    }
    walk.deeper(|walk| {
        check_plain(schema, value, walk)?;
        match value {
            Value::Array(items) => check_items(schema, items, walk)?,
            Value::Object(fields) => check_properties(schema, fields, walk)?,
            _ => {}
        }
        check_in_place(schema, value, walk)
    })
}

fn paid_identity(value: &Value, walk: &mut Walk) -> Outcome<String> {
    let text = identity(value);
    walk.spend(text.len() / 2).map(|()| text)
}

fn check_plain(schema: Subschema<'_>, value: &Value, walk: &mut Walk) -> Outcome {
    walk.spend(schema.steps + value.as_str().map_or(0, |text| text.len() / 256))?;
    let found = type_of(value);
    require!(schema.types != 0, "the schema does not allow it");
    require!(schema.types & found != 0, "expected {}, found {}", names_of(schema.types), names_of(found));
    if let Some(values) = &schema.values {
        let text = paid_identity(value, walk)?;
        require!(values.contains_key(&text), "{text:.60} is not in the enum");
    }
    let size: Number = match value {
        Value::Number(number) => number.clone(),
        Value::String(text) => text.chars().count().into(),
        Value::Array(items) => items.len().into(),
        Value::Object(fields) => fields.len().into(),
        Value::Null | Value::Bool(_) => return Ok(()),
    };
    for bound in schema.bounds.iter().filter(|bound| bound.types & found != 0) {
        require!(bound.allows(&size), "{} is {}, found {size}", bound.keyword, bound.limit);
    }
    if let (Some(factor), Value::Number(number)) = (&schema.multiple_of, value) {
        require!(is_multiple(number, factor), "{number} is not a multiple of {factor}");
    }
    if let (Some(pattern), Value::String(text)) = (&schema.pattern, value) {
        require!(
            schema.matches(pattern, text, walk)?,
            "\"{text:.60}\" does not match the pattern {pattern:.80}"
        );
    }
    Ok(())
}

fn check_items(schema: Subschema<'_>, items: &[Value], walk: &mut Walk) -> Outcome {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        validate(schema.of_item(index), item, walk).map_err(within(index))?;
        require!(
            !schema.has_unique_items || seen.insert(paid_identity(item, walk)?),
            "item {index} is not unique"
        );
    }
    for wanted in schema.list("contains") {
        let count = items.iter().filter(|item| validate(wanted, item, walk).is_ok()).count() as u64;
        require!((schema.contained.0..=schema.contained.1).contains(&count), "{count} items fit `contains`");
    }
    Ok(())
}

fn check_property(schema: Subschema<'_>, name: &str, value: &Value, walk: &mut Walk) -> Outcome {
    schema.list("propertyNames").try_for_each(|names| validate(names, &name.into(), walk))?;
    schema.of_property(name, walk)?.into_iter().try_for_each(|inner| validate(inner, value, walk))
}

fn check_properties(schema: Subschema<'_>, fields: &Map<String, Value>, walk: &mut Walk) -> Outcome {
    let due = schema
        .required
        .iter()
        .filter(|(cause, _)| cause.as_ref().is_none_or(|name| fields.contains_key(name)));
    for name in due.flat_map(|(_, names)| names) {
        require!(fields.contains_key(name), "the required property {name:.80} is missing");
    }
    fields
        .iter()
        .try_for_each(|(name, value)| check_property(schema, name, value, walk).map_err(within(name)))
}

fn check_in_place(schema: Subschema<'_>, value: &Value, walk: &mut Walk) -> Outcome {
    if let Some(keyword) = schema.lists.keys().find(|keyword| keyword.starts_with("unevaluated")) {
        return Err(walk.give_up(&format!("{keyword} beside other subschemas is not supported")));
    }
    let dependent = schema.map("dependentSchemas").filter_map(|(name, inner)| value.get(name).map(|_| inner));
    schema.list("allOf").chain(dependent).try_for_each(|part| validate(part, value, walk))?;
    let mut fitting = |keyword| schema.list(keyword).filter(|it| validate(*it, value, walk).is_ok()).count();
    let (one_of, condition) = (fitting("oneOf"), fitting("if"));
    require!(fitting("not") == 0, "it fits the schema of `not`");
    require!(one_of <= 1, "it fits {one_of} schemas of `oneOf`");
    for (keyword, is_open) in [("anyOf", true), ("oneOf", one_of == 0)] {
        if is_open && schema.lists.contains_key(keyword) {
            walk.any(schema.list(keyword), |walk, branch| validate(branch, value, walk))?;
        }
    }
    schema
        .list("if")
        .try_for_each(|_| validate(schema.one(if condition == 1 { "then" } else { "else" }), value, walk))
}
