//! The columns of a JSON Schema.

use super::nodes::{ALL_TYPES, JsonSchema, Subschema, names_of};
use crate::shape::{ColumnType, Shape, Spelling};

/// So many subschemas are followed from one.
const FOLLOWED_MAX: usize = 16;
const NULL: u8 = 1;

pub(crate) fn shape(schema: &JsonSchema) -> Shape {
    let properties = all_of(schema.root()).flat_map(|part| part.map("properties"));
    Shape::Fields(
        properties.filter_map(|(name, of)| Some((name.clone(), (column(of)?, Spelling::Json)))).collect(),
    )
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

/// `None` if it leaves the type open.
fn column(schema: Subschema<'_>) -> Option<ColumnType> {
    let types_of = |schema| all_of(schema).fold(ALL_TYPES, |types, part| types & part.types);
    let branches = schema.list("oneOf").chain(schema.list("anyOf")).map(types_of).reduce(|a, b| a | b);
    let types = types_of(schema) & branches.unwrap_or(ALL_TYPES);
    (types != ALL_TYPES).then(|| match names_of(types & !NULL).as_str() {
        "boolean" => ColumnType::Boolean,
        "integer" => ColumnType::Long,
        "number" => ColumnType::Double,
        "string" => ColumnType::String,
        _ => ColumnType::Json,
    })
}
