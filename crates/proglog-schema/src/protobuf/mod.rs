//! Protobuf, with protox as its parser and prost-reflect for its records.

mod built_in;
mod compatible;
mod parse;
mod print;
mod records;
mod shape;

pub(crate) use compatible::reads;
pub(crate) use parse::{parse, serialized};
pub(crate) use print::print;
pub(crate) use records::{choose, decode, encode, message_of};
pub(crate) use shape::shape;
