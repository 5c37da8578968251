//! Avro, by its specification 1.12.

mod compatible;
mod decode;
mod encode;
mod logical;
mod parse;
mod types;

pub(crate) use compatible::reads;
pub(crate) use decode::decode;
pub(crate) use encode::{check_defaults, encode};
pub(crate) use parse::parse;
pub(crate) use types::Avro;
