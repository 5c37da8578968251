//! Avro, by its specification 1.12.

mod compatible;
mod decode;
mod encode;
mod graph;
mod logical;
mod parse;
mod resolved;
mod shape;
mod union;

pub(crate) use compatible::reads;
pub(crate) use decode::decode;
pub(crate) use encode::{check_defaults, encode};
pub(crate) use graph::Avro;
pub(crate) use parse::{check_names, parse};
pub(crate) use shape::shape;
