//! Whether a value fits a schema.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Number, Value};

use super::nodes::{JsonSchema, Subschema, identity, is_multiple, names_of, type_of};
use crate::cell::{boolean_of, is_null_marker, of_cell};
use crate::document::{compact, read, read_exactly};
use crate::walk::{Outcome, Walk, require, within};

/// The resources that validation has entered, the innermost first. A `$dynamicRef` is resolved in them.
#[derive(Clone, Copy, Default)]
struct Scope<'a>(Option<(&'a str, &'a Scope<'a>)>);

/// The positions of the properties or items that a subschema has applied to. `None` if no `unevaluated*` keyword asks.
type Evaluated = Option<BTreeSet<usize>>;

fn note(evaluated: &mut Evaluated, position: usize) {
    evaluated.iter_mut().for_each(|positions| _ = positions.insert(position));
}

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
        let mut ways = vec![Value::from(cell.as_str()).to_string(), of_cell(&cell)];
        if cell.is_empty() {
            ways.reverse();
        }
        ways.extend(boolean_of(&cell).map(|truth| truth.to_string()));
        ways.extend(is_null_marker(&cell).then(|| "null".to_string()));
        let fits = |json: &&String| {
            read_exactly(json).and_then(|value| check_cell(schema, &name, &value, walk)).is_ok()
        };
        let chosen = ways.iter().find(fits).or((!cell.is_empty()).then_some(&ways[1]));
        members.extend(chosen.map(|json| format!("{}:{json}", Value::from(name))));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn check_cell(schema: Subschema<'_>, name: &str, value: &Value, walk: &mut Walk) -> Outcome {
    check_property(schema, name, value, Scope::default(), walk)?;
    walk.deeper(|walk| schema.list("allOf").try_for_each(|part| check_cell(part, name, value, walk)))
}

pub(super) fn validate(schema: Subschema<'_>, value: &Value, walk: &mut Walk) -> Outcome {
    check(schema, value, Scope::default(), &mut None, walk)
}

/// Adds to `evaluated` only if the value fits.
fn check(
    schema: Subschema<'_>,
    value: &Value,
    scope: Scope<'_>,
    evaluated: &mut Evaluated,
    walk: &mut Walk,
) -> Outcome {
    if schema.is_absent() {
        return walk.spend(1);
    }
    let is_entered = scope.0.is_some_and(|(innermost, _)| innermost == &*schema.resource);
    let scope = if is_entered { scope } else { Scope(Some((&schema.resource, &scope))) };
    let unevaluated = schema.one(if value.is_array() { "unevaluatedItems" } else { "unevaluatedProperties" });
    let mut own = (evaluated.is_some() || !unevaluated.is_absent()).then(BTreeSet::new);
    walk.deeper(|walk| {
        check_plain(schema, value, walk)?;
        match value {
            Value::Array(items) => check_items(schema, items, scope, &mut own, walk)?,
            Value::Object(fields) => check_properties(schema, fields, scope, &mut own, walk)?,
            _ => {}
        }
        check_in_place(schema, value, scope, &mut own, walk)?;
        let Some(positions) = &mut own else { return Ok(()) };
        if !unevaluated.is_absent() {
            check_unevaluated(unevaluated, value, scope, positions, walk)?;
        }
        walk.spend(positions.len())
    })?;
    evaluated.iter_mut().zip(own).for_each(|(outer, own)| outer.extend(own));
    Ok(())
}

fn check_unevaluated(
    schema: Subschema<'_>,
    value: &Value,
    scope: Scope<'_>,
    evaluated: &mut BTreeSet<usize>,
    walk: &mut Walk,
) -> Outcome {
    for (index, item) in value.as_array().into_iter().flatten().enumerate() {
        if evaluated.insert(index) {
            check(schema, item, scope, &mut None, walk).map_err(within(index))?;
        }
    }
    for (position, (name, field)) in value.as_object().into_iter().flatten().enumerate() {
        if evaluated.insert(position) {
            check(schema, field, scope, &mut None, walk).map_err(within(name))?;
        }
    }
    Ok(())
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

fn check_items(
    schema: Subschema<'_>,
    items: &[Value],
    scope: Scope<'_>,
    evaluated: &mut Evaluated,
    walk: &mut Walk,
) -> Outcome {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let of_item = schema.of_item(index);
        check(of_item, item, scope, &mut None, walk).map_err(within(index))?;
        if !of_item.is_absent() {
            note(evaluated, index);
        }
        require!(
            !schema.has_unique_items || seen.insert(paid_identity(item, walk)?),
            "item {index} is not unique"
        );
    }
    for wanted in schema.list("contains") {
        let fitting =
            (0..items.len()).filter(|at| check(wanted, &items[*at], scope, &mut None, walk).is_ok());
        let count = fitting.inspect(|index| note(evaluated, *index)).count() as u64;
        require!((schema.contained.0..=schema.contained.1).contains(&count), "{count} items fit `contains`");
    }
    Ok(())
}

/// Returns whether a subschema has applied to it.
fn check_property(
    schema: Subschema<'_>,
    name: &str,
    value: &Value,
    scope: Scope<'_>,
    walk: &mut Walk,
) -> Outcome<bool> {
    schema.list("propertyNames").try_for_each(|names| check(names, &name.into(), scope, &mut None, walk))?;
    let applied = schema.of_property(name, walk)?;
    applied.iter().try_for_each(|inner| check(*inner, value, scope, &mut None, walk))?;
    Ok(!applied[0].is_absent())
}

fn check_properties(
    schema: Subschema<'_>,
    fields: &Map<String, Value>,
    scope: Scope<'_>,
    evaluated: &mut Evaluated,
    walk: &mut Walk,
) -> Outcome {
    let due = schema
        .required
        .iter()
        .filter(|(cause, _)| cause.as_ref().is_none_or(|name| fields.contains_key(name)));
    for name in due.flat_map(|(_, names)| names) {
        require!(fields.contains_key(name), "the required property {name:.80} is missing");
    }
    for (position, (name, value)) in fields.iter().enumerate() {
        if check_property(schema, name, value, scope, walk).map_err(within(name))? {
            note(evaluated, position);
        }
    }
    Ok(())
}

/// The members of `allOf`, with the target that a `$dynamicRef` has in this scope.
fn all_of<'a>(schema: Subschema<'a>, scope: Scope<'_>) -> impl Iterator<Item = Subschema<'a>> + use<'a> {
    let resources = std::iter::successors(schema.dynamic_anchor.as_ref().and(scope.0), |(_, outer)| outer.0);
    let outermost = resources.filter_map(|(resource, _)| schema.dynamic_target_in(resource)).last();
    let parts = schema.list("allOf");
    let count = parts.len() - usize::from(outermost.is_some());
    parts.take(count).chain(outermost)
}

fn check_in_place(
    schema: Subschema<'_>,
    value: &Value,
    scope: Scope<'_>,
    evaluated: &mut Evaluated,
    walk: &mut Walk,
) -> Outcome {
    let dependent = schema.map("dependentSchemas").filter_map(|(name, inner)| value.get(name).map(|_| inner));
    all_of(schema, scope).chain(dependent).try_for_each(|part| check(part, value, scope, evaluated, walk))?;
    let mut fitting = |keyword, evaluated: &mut Evaluated| {
        schema.list(keyword).filter(|branch| check(*branch, value, scope, evaluated, walk).is_ok()).count()
    };
    let (one_of, condition) = (fitting("oneOf", evaluated), fitting("if", evaluated));
    // Each branch that fits counts for `unevaluated*`. Otherwise the first is enough.
    let any_of = if evaluated.is_some() { fitting("anyOf", evaluated) } else { 0 };
    require!(fitting("not", &mut None) == 0, "it fits the schema of `not`");
    require!(one_of <= 1, "it fits {one_of} schemas of `oneOf`");
    for (keyword, count) in [("anyOf", any_of), ("oneOf", one_of)] {
        if count == 0 && schema.lists.contains_key(keyword) {
            walk.any(schema.list(keyword), |walk, branch| check(branch, value, scope, &mut None, walk))?;
        }
    }
    let consequence = schema.one(if condition == 1 { "then" } else { "else" });
    schema.list("if").try_for_each(|_| check(consequence, value, scope, evaluated, walk))
}
