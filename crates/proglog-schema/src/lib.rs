//! Avro, Protobuf and JSON schemas: whether one reads what another has written, and their records as JSON.
//!
//! **Invariants.** Nothing here opens a file or a socket. Any schema and any record takes bounded time, memory and stack.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod avro;
mod cell;
mod config;
mod connect;
mod context;
mod contract;
mod decoder;
mod document;
mod guid;
mod json;
mod protobuf;
mod schema;
mod shape;
mod source;
mod varint;
mod walk;
mod warnings;

pub use config::Config;
pub use connect::connect_shape;
pub use context::{GLOBAL_CONTEXT, context_of, qualify};
pub use contract::{Contract, Metadata, RuleSet, VERSION_PROPERTY};
pub use decoder::{Decoder, Framed, RecordPart, SchemaId};
pub use document::read_exactly;
pub use guid::Guid;
pub use schema::{Encoder, Schema};
pub use shape::{ColumnType, FieldShape, NESTING_MAX, PRECISION_MAX, Shape, Spelling};
pub use source::{Compatibility, Format, Reference, SCHEMA_BYTES_MAX, Source};
pub use warnings::Warnings;
