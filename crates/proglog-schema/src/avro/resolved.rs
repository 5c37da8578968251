//! The form in which Avro's Java library sees a schema: with the types of its references inside, and without reserved attributes
//! where they mean nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::graph::split;
use crate::walk::{Outcome, Walk};

const RESERVED: [&str; 9] =
    ["aliases", "doc", "fields", "items", "name", "namespace", "size", "symbols", "values"];

#[derive(Default)]
struct Resolver<'a> {
    /// The named types of the references.
    imported: BTreeMap<&'a str, &'a Value>,
    written: BTreeSet<&'a str>,
}

/// All schemas are in the normal form of the parser, so their names are full.
pub(super) fn resolve(schema: &Value, imports: &[Value]) -> Outcome<String> {
    let mut resolver = Resolver::default();
    imports.iter().for_each(|import| resolver.collect(import));
    let mut resolved = Walk::run(|walk| resolver.resolve(schema, "", walk))?;
    resolved.sort_all_objects();
    Ok(resolved.to_string())
}

/// The reserved attributes that a type has.
fn attributes_of(schema: &Value) -> &'static [&'static str] {
    match schema["type"].as_str() {
        Some("record" | "error") => &["name", "doc", "aliases", "fields"],
        Some("enum") => &["name", "doc", "aliases", "symbols"],
        Some("fixed") => &["name", "doc", "aliases", "size"],
        Some("array") => &["items"],
        Some("map") => &["values"],
        _ => &[],
    }
}

fn name_of(schema: &Value) -> Option<&str> {
    schema["name"].as_str().filter(|_| attributes_of(schema).contains(&"name"))
}

impl<'a> Resolver<'a> {
    fn collect(&mut self, schema: &'a Value) {
        self.imported.extend(name_of(schema).map(|name| (name, schema)));
        schema.as_array().into_iter().flatten().for_each(|branch| self.collect(branch));
        for attribute in attributes_of(schema) {
            match (*attribute, &schema[attribute]) {
                ("fields", Value::Array(fields)) => {
                    fields.iter().for_each(|field| self.collect(&field["type"]))
                }
                ("items" | "values", inner) => self.collect(inner),
                _ => {}
            }
        }
    }

    fn resolve(&mut self, schema: &'a Value, space: &str, walk: &mut Walk) -> Outcome<Value> {
        walk.deeper(|walk| match schema {
            Value::Array(branches) => {
                branches.iter().map(|branch| self.resolve(branch, space, walk)).collect()
            }
            Value::Object(attributes) => self.object(schema, attributes, space, walk),
            name => match name.as_str().and_then(|name| self.imported.get(name)) {
                Some(definition) => self.resolve(definition, space, walk),
                None => Ok(name.clone()),
            },
        })
    }

    fn object(
        &mut self,
        schema: &'a Value,
        attributes: &'a Map<String, Value>,
        outer_space: &str,
        walk: &mut Walk,
    ) -> Outcome<Value> {
        let (own, mut out) = (attributes_of(schema), Map::new());
        let space = match name_of(schema) {
            Some(name) if !self.written.insert(name) => return Ok(name.into()),
            Some(name) => split(name).0,
            None => outer_space,
        };
        if space.is_empty() && !outer_space.is_empty() {
            out.insert("namespace".to_string(), "".into());
        }
        for (attribute, value) in attributes {
            let value = match attribute.as_str() {
                idle if RESERVED.contains(&idle) && !own.contains(&idle) => continue,
                "items" | "values" => self.resolve(value, space, walk)?,
                "fields" => {
                    let fields = value.as_array().into_iter().flatten();
                    fields.map(|field| self.field(field, space, walk)).collect::<Outcome<_>>()?
                }
                _ => value.clone(),
            };
            out.insert(attribute.clone(), value);
        }
        Ok(if out.len() == 1 { schema["type"].clone() } else { out.into() })
    }

    fn field(&mut self, field: &'a Value, space: &str, walk: &mut Walk) -> Outcome<Value> {
        let resolve = |(attribute, value): (&'a String, &'a Value)| {
            let value = if attribute == "type" { self.resolve(value, space, walk)? } else { value.clone() };
            Ok((attribute.as_str(), value))
        };
        field.as_object().into_iter().flatten().map(resolve).collect()
    }
}
