//! Records as Parquet files with Iceberg metadata: docs/design/0033-tables.md.
//!
//! A [`FileBuilder`] turns batches into one file. [`TableState`] knows which offsets each file has, and which files to write again.
//!
//! **Invariants.** Nothing here does I/O. Each record becomes one row, whatever its bytes are. A column never changes its type.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod builder;
mod cells;
mod chunks;
mod columns;
mod cursor;
mod iceberg;
mod members;
mod misfits;
mod rewrites;
mod row_group;
mod rows;
mod state;

pub use builder::{FileBuilder, SchemaSource};
pub use columns::{COLUMNS_MAX, Columns, ValueFormat};
pub use cursor::{Cursor, Witnesses, fingerprint};
pub use misfits::{Misfit, MisfitGroup};
pub use state::{DataFile, Extremes, FULL_WEIGHT, STATE_FILE, Stretch, TableState};
