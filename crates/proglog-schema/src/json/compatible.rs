//! Whether the reader allows each value that the writer allows. What cannot be shown is refused by its keyword.
//!
//! As in Confluent's registry, a default stands in for a required property, and neither the branches of a `oneOf` nor the
//! patterns of properties are taken to overlap.

use std::collections::BTreeSet;

use super::nodes::{
    ALL_TYPES, ARRAY, Bound, JsonSchema, NUMBER, OBJECT, STRING, Subschema, is_multiple, names_of, order,
    type_of,
};
use super::validate::validate;
use crate::walk::{Outcome, Walk, require, within};

const OPEN_CONTENT: &str = "the writer allows any value here, since it lacks \"additionalProperties\": false";

pub(crate) fn reads(reader: &JsonSchema, writer: &JsonSchema) -> Outcome {
    Walk::run(|walk| {
        check(reader.root(), writer.root(), walk)?;
        check_dynamic_anchors(reader, writer, walk)
    })
}

/// A `$dynamicRef` was compared by its static target. Where an anchor has several definitions, they are compared in pairs.
fn check_dynamic_anchors(reader: &JsonSchema, writer: &JsonSchema, walk: &mut Walk) -> Outcome {
    for (name, read) in reader.dynamic_anchors.iter().filter(|(_, definitions)| definitions.len() > 1) {
        let Some(written) = writer.dynamic_anchors.get(name).filter(|written| written.len() == read.len())
        else {
            return Err(format!("the dynamic anchor \"{name:.80}\" has other definitions"));
        };
        // Resources that have kept their URI come first, so that renamed ones are paired with each other.
        let [read, written] = [(read, written), (written, read)].map(|(own, other)| {
            let mut definitions = Vec::from_iter(own);
            definitions.sort_by_key(|(resource, _)| !other.contains_key(*resource));
            definitions
        });
        for ((_, read), (_, written)) in read.into_iter().zip(written) {
            check(reader.at(*read), writer.at(*written), walk).map_err(within("$dynamicAnchor"))?;
        }
    }
    Ok(())
}

fn check(reader: Subschema<'_>, writer: Subschema<'_>, walk: &mut Walk) -> Outcome {
    check_types(reader, writer, ALL_TYPES, walk)
}

/// Looks only at the writer's values of these types.
fn check_types(reader: Subschema<'_>, writer: Subschema<'_>, types: u8, walk: &mut Walk) -> Outcome {
    let types = types & writer.types;
    if types == 0 || reader.is_absent() {
        return walk.spend(1);
    }
    walk.once([reader.key(), writer.key(), types.into()], |walk| {
        walk.spend(reader.steps + writer.steps)?;
        if let Some(values) = &writer.values {
            walk.spend(values.len())?;
            let mut written = values.values().filter(|value| type_of(value) & types != 0);
            return written.try_for_each(|value| {
                validate(reader, value, walk)
                    .or_else(|reason| validate(writer, value, walk).map_or(Ok(()), |()| Err(reason)))
            });
        }
        reader.list("allOf").try_for_each(|part| check_types(part, writer, types, walk))?;
        let mut outcome =
            check_own(reader, writer, types, walk).and_then(|()| check_in_place(reader, writer, types, walk));
        // A part of the writer may be narrow enough by itself.
        for keyword in ["allOf", "anyOf", "oneOf"].into_iter().filter(|it| writer.lists.contains_key(it)) {
            outcome = outcome.or_else(|_| match keyword {
                "allOf" => {
                    walk.any(writer.list(keyword), |walk, part| check_types(reader, part, types, walk))
                }
                _ => writer.list(keyword).try_for_each(|branch| check_types(reader, branch, types, walk)),
            });
        }
        outcome
    })
}

fn narrower(keyword: &str) -> String {
    format!("the reader's {keyword} allows less than the writer does")
}

fn check_own(reader: Subschema<'_>, writer: Subschema<'_>, types: u8, walk: &mut Walk) -> Outcome {
    require!(reader.types != 0, "the reader does not allow it");
    require!(
        types & !reader.types == 0,
        "{} cannot be read as {}",
        names_of(types & !reader.types),
        names_of(reader.types)
    );
    for bound in reader.bounds.iter().filter(|bound| bound.types & types != 0) {
        let implies = |written: &Bound| {
            (written.types, written.side) == (bound.types, bound.side)
                && (bound.allows(&written.limit)
                    || written.is_exclusive && order(&written.limit, &bound.limit).is_eq())
        };
        require!(writer.bounds.iter().any(implies), "{}", narrower(bound.keyword));
    }
    let divides = |factor| writer.multiple_of.as_ref().is_some_and(|written| is_multiple(written, factor));
    let has_count = reader.contained.0 <= writer.contained.0 && writer.contained.1 <= reader.contained.1;
    for (keyword, about, holds) in [
        ("enum", ALL_TYPES, reader.values.is_none()),
        ("multipleOf", NUMBER, reader.multiple_of.as_ref().is_none_or(divides)),
        ("pattern", STRING, reader.pattern.is_none() || reader.pattern == writer.pattern),
        ("uniqueItems", ARRAY, !reader.has_unique_items || writer.has_unique_items),
        (
            "contains",
            ARRAY,
            reader.one("contains").is_absent() || !writer.one("contains").is_absent() && has_count,
        ),
    ] {
        require!(holds || about & types == 0, "{}", narrower(keyword));
    }
    if types & ARRAY != 0 {
        for index in 0..=reader.list("prefixItems").len().max(writer.list("prefixItems").len()) {
            check(reader.of_item(index), writer.of_item(index), walk).map_err(within("items"))?;
        }
        check_each(&["contains", "unevaluatedItems"], reader, writer, walk)?;
        if reader.contained.1 < u64::MAX {
            check_each(&["contains"], writer, reader, walk).map_err(|_| narrower("maxContains"))?;
        }
    }
    if types & OBJECT != 0 { check_properties(reader, writer, walk) } else { Ok(()) }
}

fn check_each(keywords: &[&str], reader: Subschema<'_>, writer: Subschema<'_>, walk: &mut Walk) -> Outcome {
    keywords.iter().try_for_each(|it| check(reader.one(it), writer.one(it), walk).map_err(within(it)))
}

/// Adds the properties that a schema or one of its parts names.
fn declared<'a>(schema: Subschema<'a>, names: &mut BTreeSet<&'a String>, walk: &mut Walk) -> Outcome {
    walk.spend(schema.steps)?;
    names.extend(schema.map("properties").chain(schema.map("patternProperties")).map(|(name, _)| name));
    walk.deeper(|walk| schema.in_place().try_for_each(|part| declared(part, names, walk)))
}

fn check_properties(reader: Subschema<'_>, writer: Subschema<'_>, walk: &mut Walk) -> Outcome {
    for (cause, names) in &reader.required {
        let written = [&None, cause].map(|cause| writer.required.get(cause));
        for name in names.iter().filter(|name| !written.iter().flatten().any(|names| names.contains(*name))) {
            let has_default = reader.named("properties", name).is_some_and(|property| property.has_default);
            require!(has_default, "{name:.80}: only the reader requires it, and has no default for it");
        }
    }
    let has_same_patterns =
        reader.map("patternProperties").map(|it| it.0).eq(writer.map("patternProperties").map(|it| it.0));
    for (name, _) in reader.map("properties").chain(writer.map("properties")) {
        // No pattern needs to be compiled for this.
        if has_same_patterns
            && let [Some(read), Some(written)] = [reader, writer].map(|it| it.named("properties", name))
        {
            check(read, written, walk).map_err(within(name))?;
            continue;
        }
        let written = writer.of_property(name, walk)?;
        for read in reader.of_property(name, walk)? {
            let outcome = walk.any(&written, |walk, written| check(read, *written, walk));
            outcome.map_err(|reason| {
                within(name)(if written[0].is_absent() { OPEN_CONTENT.to_string() } else { reason })
            })?;
        }
    }
    for (pattern, _) in reader.map("patternProperties").chain(writer.map("patternProperties")) {
        let [read, written] = [reader, writer]
            .map(|it| it.named("patternProperties", pattern).unwrap_or(it.one("additionalProperties")));
        check(read, written, walk).map_err(within(pattern))?;
    }
    for (name, read) in reader.map("dependentSchemas") {
        let written = writer.named("dependentSchemas", name).unwrap_or(writer);
        check_types(read, written, OBJECT, walk).map_err(within("dependentSchemas"))?;
    }
    if !reader.one("unevaluatedProperties").is_absent() {
        let (mut read, mut written) = Default::default();
        declared(reader, &mut read, walk).and_then(|()| declared(writer, &mut written, walk))?;
        require!(written.is_subset(&read), "{}", narrower("unevaluatedProperties"));
    }
    check_each(&["additionalProperties", "propertyNames", "unevaluatedProperties"], reader, writer, walk)
}

fn check_in_place(reader: Subschema<'_>, writer: Subschema<'_>, types: u8, walk: &mut Walk) -> Outcome {
    for keyword in ["anyOf", "oneOf"].into_iter().filter(|it| reader.lists.contains_key(it)) {
        let in_a_branch = |written: Subschema<'_>, walk: &mut Walk| {
            let mut each_type = (0..7).map(|bit| 1 << bit & types & written.types).filter(|one| *one != 0);
            walk.spend(1)?;
            each_type.try_for_each(|one| {
                walk.any(reader.list(keyword), |walk, read| check_types(read, written, one, walk))
            })
        };
        let own = [keyword, "oneOf"].into_iter().find(|it| writer.lists.contains_key(it));
        if own.is_none_or(|own| writer.list(own).any(|branch| in_a_branch(branch, walk).is_err())) {
            in_a_branch(writer, walk)?;
        }
    }
    for keyword in ["not", "if"].into_iter().filter(|it| reader.lists.contains_key(it)) {
        let is_implied =
            writer.lists.contains_key(keyword) && check_each(&[keyword], writer, reader, walk).is_ok();
        require!(is_implied, "{}", narrower(&format!("`{keyword}`")));
    }
    reader.list("if").try_for_each(|_| check_each(&["if", "then", "else"], reader, writer, walk))
}
