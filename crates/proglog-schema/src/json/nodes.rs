//! A schema in the keywords of draft 2020-12. Subschemas are places in one list, and `$ref` is a member of `allOf`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use serde_json::{Number, Value};

use super::pattern::Patterns;
use crate::shape::ColumnType;
use crate::walk::{Outcome, Walk};

/// Types are bits, in the order of [`TYPE_NAMES`]. The last one is a number with a fraction.
pub(super) const TYPE_NAMES: [&str; 7] =
    ["null", "boolean", "object", "array", "string", "integer", "number"];
pub(super) const OBJECT: u8 = 1 << 2;
pub(super) const ARRAY: u8 = 1 << 3;
pub(super) const STRING: u8 = 1 << 4;
pub(super) const NUMBER: u8 = 3 << 5;
pub(super) const ALL_TYPES: u8 = 127;

/// A keyword that limits a number or a size, the types that it is about, and the side on which it allows values.
pub(super) const BOUNDS: [(&str, u8, Ordering); 10] = [
    ("minimum", NUMBER, Ordering::Greater),
    ("maximum", NUMBER, Ordering::Less),
    ("exclusiveMinimum", NUMBER, Ordering::Greater),
    ("exclusiveMaximum", NUMBER, Ordering::Less),
    ("minLength", STRING, Ordering::Greater),
    ("maxLength", STRING, Ordering::Less),
    ("minItems", ARRAY, Ordering::Greater),
    ("maxItems", ARRAY, Ordering::Less),
    ("minProperties", OBJECT, Ordering::Greater),
    ("maxProperties", OBJECT, Ordering::Less),
];

/// The places of the schema `true`, and of the whole schema.
pub(super) const ANYTHING: usize = 0;
const ROOT: usize = 1;

pub(crate) struct JsonSchema {
    pub(super) nodes: Vec<Node>,
    pub(super) patterns: Mutex<Patterns>,
    /// The places of the dynamic anchors that are referred to, by their name and their resource.
    pub(super) dynamic_anchors: BTreeMap<String, BTreeMap<Arc<str>, usize>>,
}

#[derive(Default)]
pub(super) struct Node {
    pub(super) types: u8,
    /// Of `enum` or `const`, each by its [`identity`].
    pub(super) values: Option<BTreeMap<String, Value>>,
    pub(super) bounds: Vec<Bound>,
    pub(super) multiple_of: Option<Number>,
    pub(super) pattern: Option<String>,
    /// The type that its `format` names. It is an annotation, so no value is checked against it.
    pub(super) format: Option<ColumnType>,
    pub(super) has_unique_items: bool,
    /// `minContains` and `maxContains`.
    pub(super) contained: (u64, u64),
    /// The properties that must be there: always, or if another one is.
    pub(super) required: BTreeMap<Option<String>, BTreeSet<String>>,
    pub(super) has_default: bool,
    /// The URI of the document, or of the part with an `$id`, that it is in.
    pub(super) resource: Arc<str>,
    /// The anchor of its `$dynamicRef`, whose static target is the last member of `allOf`. That of a `$recursiveRef` is empty.
    pub(super) dynamic_anchor: Option<String>,
    /// Subschemas by their keyword: single ones and arrays, and those that have names.
    pub(super) lists: BTreeMap<&'static str, Vec<usize>>,
    pub(super) maps: BTreeMap<&'static str, BTreeMap<String, usize>>,
    /// What it takes to look at all of this.
    pub(super) steps: usize,
}

pub(super) struct Bound {
    pub(super) keyword: &'static str,
    pub(super) types: u8,
    pub(super) side: Ordering,
    pub(super) limit: Number,
    pub(super) is_exclusive: bool,
}

impl Bound {
    pub(super) fn allows(&self, number: &Number) -> bool {
        match order(number, &self.limit) {
            Ordering::Equal => !self.is_exclusive,
            side => side == self.side,
        }
    }
}

pub(super) fn order(a: &Number, b: &Number) -> Ordering {
    match (a.as_i128(), b.as_i128()) {
        (Some(a), Some(b)) => a.cmp(&b),
        _ => a.as_f64().partial_cmp(&b.as_f64()).unwrap_or(Ordering::Equal),
    }
}

pub(super) fn is_multiple(number: &Number, factor: &Number) -> bool {
    if let (Some(number), Some(factor)) = (number.as_i128(), factor.as_i128()) {
        return number % factor == 0;
    }
    let times = number.as_f64().zip(factor.as_f64()).map_or(f64::NAN, |(number, factor)| number / factor);
    (times - times.round()).abs() <= 2.0 * f64::EPSILON * times.abs()
}

pub(super) fn type_of(value: &Value) -> u8 {
    1 << match value {
        Value::Null => 0,
        Value::Bool(_) => 1,
        Value::Object(_) => 2,
        Value::Array(_) => 3,
        Value::String(_) => 4,
        Value::Number(number) if number.as_f64().is_some_and(|it| it.fract() == 0.0) => 5,
        Value::Number(_) => 6,
    }
}

pub(super) fn names_of(types: u8) -> String {
    let names = Vec::from_iter((0..7).filter(|bit| types >> bit & 1 == 1).map(|bit| TYPE_NAMES[bit]));
    names.join(" or ").replace("integer or number", "number")
}

/// A text that equal values share, such as 1 and 1.0.
pub(super) fn identity(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(identity)).join(",")),
        Value::Object(fields) => {
            let fields = BTreeSet::from_iter(
                fields.iter().map(|(name, field)| format!("{name:?}:{}", identity(field))),
            );
            format!("{{{}}}", Vec::from_iter(fields).join(","))
        }
        other => other.to_string().trim_end_matches(".0").to_string(),
    }
}

/// A node with the schema that it is a part of.
#[derive(Clone, Copy)]
pub(super) struct Subschema<'a>(&'a JsonSchema, usize);

impl JsonSchema {
    pub(crate) fn takes_arrays(&self) -> bool {
        let branches = self.root().list("anyOf").chain(self.root().list("oneOf"));
        branches.chain([self.root()]).any(|schema| schema.types != ALL_TYPES && schema.types & ARRAY != 0)
    }

    pub(super) fn root(&self) -> Subschema<'_> {
        Subschema(self, ROOT)
    }

    pub(super) fn at(&self, place: usize) -> Subschema<'_> {
        Subschema(self, place)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Subschema<'_>> {
        (0..self.nodes.len()).map(|at| Subschema(self, at))
    }
}

impl Deref for Subschema<'_> {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0.nodes[self.1]
    }
}

impl<'a> Subschema<'a> {
    /// No other subschema of any schema has this number.
    pub(super) fn key(self) -> usize {
        std::ptr::from_ref::<Node>(&self).addr()
    }

    /// Whether it stands for a keyword that is not there.
    pub(super) fn is_absent(self) -> bool {
        self.1 == ANYTHING
    }

    pub(super) fn list(
        self,
        keyword: &str,
    ) -> impl ExactSizeIterator<Item = Subschema<'a>> + Clone + use<'a> {
        let places = self.0.nodes[self.1].lists.get(keyword).map_or(&[][..], Vec::as_slice);
        places.iter().map(move |at| Subschema(self.0, *at))
    }

    pub(super) fn one(self, keyword: &str) -> Subschema<'a> {
        self.list(keyword).next().unwrap_or(Subschema(self.0, ANYTHING))
    }

    pub(super) fn map(self, keyword: &str) -> impl Iterator<Item = (&'a String, Subschema<'a>)> + use<'a> {
        self.0.nodes[self.1]
            .maps
            .get(keyword)
            .into_iter()
            .flatten()
            .map(move |(name, at)| (name, Subschema(self.0, *at)))
    }

    pub(super) fn named(self, keyword: &str, name: &str) -> Option<Subschema<'a>> {
        Some(Subschema(self.0, *self.maps.get(keyword)?.get(name)?))
    }

    /// The subschemas that are about the same value.
    pub(super) fn in_place(self) -> impl Iterator<Item = Subschema<'a>> {
        let lists = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else"]
            .into_iter()
            .flat_map(move |it| self.list(it));
        lists.chain(self.map("dependentSchemas").map(|(_, schema)| schema))
    }

    pub(super) fn of_item(self, index: usize) -> Subschema<'a> {
        let own = self.lists.get("prefixItems").and_then(|places| places.get(index));
        own.map_or(self.one("items"), |at| Subschema(self.0, *at))
    }

    /// All that a property must fit.
    pub(super) fn of_property(self, name: &str, walk: &mut Walk) -> Outcome<Vec<Subschema<'a>>> {
        let mut schemas = Vec::from_iter(self.named("properties", name));
        for (pattern, schema) in self.map("patternProperties") {
            schemas.extend(self.matches(pattern, name, walk)?.then_some(schema));
        }
        Ok(if schemas.is_empty() { vec![self.one("additionalProperties")] } else { schemas })
    }

    pub(super) fn matches(self, pattern: &str, text: &str, walk: &mut Walk) -> Outcome<bool> {
        self.0.patterns.lock().unwrap_or_else(PoisonError::into_inner).matches(pattern, text, walk)
    }

    /// The subschema to which its `$dynamicRef` leads, if this resource has the anchor.
    pub(super) fn dynamic_target_in(self, resource: &str) -> Option<Subschema<'a>> {
        Some(self.0.at(*self.0.dynamic_anchors.get(self.dynamic_anchor.as_ref()?)?.get(resource)?))
    }
}
