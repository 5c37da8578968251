//! Protobuf, with protox as its parser and prost-reflect for its records.

mod built_in;
mod compatible;
mod from_json;
mod lenient;
mod parse;
mod print;
mod records;
mod shape;
mod to_json;

pub(crate) use compatible::reads;
pub(crate) use parse::{parse, serialized};
pub(crate) use records::{choose, decode, encode, message_of};
pub(crate) use shape::shape;
