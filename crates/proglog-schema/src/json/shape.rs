//! The columns of a JSON Schema.

use super::nodes::{ALL_TYPES, JsonSchema, Subschema, names_of};
use crate::shape::{ColumnType, FieldShape, Nesting, Shape, Spelling};

/// So many subschemas are followed from one.
const FOLLOWED_MAX: usize = 16;
const NULL: u8 = 1;

pub(crate) fn shape(schema: &JsonSchema, is_typed: bool) -> Shape {
    match object(schema.root(), &mut Nesting::new(is_typed)) {
        fields @ Shape::Struct(_) => fields,
        _ => Shape::Struct(Vec::new()),
    }
}

pub(crate) fn has_property(schema: &JsonSchema, name: &str) -> bool {
    all_of(schema.root()).any(|part| part.named("properties", name).is_some())
}

/// A schema, and those that its values must fit, too.
fn all_of(schema: Subschema<'_>) -> impl Iterator<Item = Subschema<'_>> {
    let mut left = vec![schema];
    std::iter::from_fn(move || left.pop().inspect(|one| left.extend(one.list("allOf").take(FOLLOWED_MAX))))
        .take(FOLLOWED_MAX)
}

/// The subschemas that describe a value which is not null.
fn parts(schema: Subschema<'_>) -> impl Iterator<Item = Subschema<'_>> {
    let mut branches = branches_of(schema).filter(|branch| types_of(*branch) != NULL);
    let only = branches.next().filter(|_| branches.next().is_none());
    all_of(schema).chain(only.into_iter().flat_map(all_of))
}

fn branches_of(schema: Subschema<'_>) -> impl Iterator<Item = Subschema<'_>> {
    schema.list("oneOf").chain(schema.list("anyOf"))
}

fn types_of(schema: Subschema<'_>) -> u8 {
    all_of(schema).fold(ALL_TYPES, |types, part| types & part.types)
}

fn shape_of(schema: Subschema<'_>, nesting: &mut Nesting) -> Shape {
    let types =
        types_of(schema) & branches_of(schema).map(types_of).reduce(|a, b| a | b).unwrap_or(ALL_TYPES);
    let of = match names_of(types & !NULL).as_str() {
        _ if types == ALL_TYPES => return Shape::Open,
        "boolean" => ColumnType::Boolean,
        "integer" => ColumnType::Long,
        "number" => ColumnType::Double,
        "string" => parts(schema)
            .find_map(|part| part.format)
            .filter(|_| nesting.is_typed)
            .unwrap_or(ColumnType::String),
        "object" if nesting.is_typed => return object(schema, nesting),
        "array" if nesting.is_typed => return array(schema, nesting),
        _ => ColumnType::Json,
    };
    Shape::Scalar(of, Spelling::Json)
}

fn object(schema: Subschema<'_>, nesting: &mut Nesting) -> Shape {
    let with_fields = parts(schema).find(|part| part.map("properties").next().is_some());
    let Some(part) = with_fields else {
        let values = parts(schema).map(|part| part.one("additionalProperties")).find(|it| !it.is_absent());
        return values.map_or(Shape::Open, |values| container(values, Shape::Map, nesting));
    };
    let properties = || parts(schema).flat_map(|part| part.map("properties"));
    nesting.enter(part.key(), properties().count(), |nesting| {
        let fields = properties().map(|(name, of)| FieldShape::new(name, shape_of(of, nesting)));
        let fields = Vec::from_iter(fields.filter(|field| field.shape != Shape::Open));
        if fields.is_empty() { Shape::Open } else { Shape::Struct(fields) }
    })
}

fn array(schema: Subschema<'_>, nesting: &mut Nesting) -> Shape {
    if parts(schema).any(|part| part.list("prefixItems").len() > 0) {
        return Shape::JSON;
    }
    let items = parts(schema).map(|part| part.one("items")).find(|it| !it.is_absent());
    items.map_or(Shape::Open, |items| container(items, Shape::List, nesting))
}

fn container(items: Subschema<'_>, around: fn(Box<Shape>) -> Shape, nesting: &mut Nesting) -> Shape {
    // The address of a subschema is even, so this key is not that of the items themselves.
    nesting.enter(items.key() + 1, 1, |nesting| match shape_of(items, nesting) {
        Shape::Open => Shape::Open,
        items => around(items.into()),
    })
}
