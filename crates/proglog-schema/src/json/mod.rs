//! JSON Schema, from draft 4 to 2020-12.

mod compatible;
mod nodes;
mod parse;
mod pattern;
mod shape;
mod translate;
mod validate;

pub(crate) use compatible::reads;
pub(crate) use nodes::JsonSchema;
pub(crate) use parse::parse;
pub(crate) use shape::{has_property, shape};
pub(crate) use validate::encode;
