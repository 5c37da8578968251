//! Records as Parquet files with Iceberg metadata: docs/design/0033-tables.md.
//!
//! A [`FileBuilder`] turns batches into files. A [`Generation`] knows which offsets each file has, and which files to write again.
//! [`TableState`] adds the snapshots that readers see.
//!
//! **Invariants.** Nothing here does I/O. Each record becomes one row, whatever its bytes are. A field id never changes its type.
//!
//! This is a part of `lsfs-proglog`. Only what that crate re-exports and documents is a promise.

#![doc(hidden)]
#![forbid(unsafe_code)]

mod builder;
mod cells;
mod columns;
mod cursor;
mod data_file;
mod decoding;
mod error;
mod evidence;
mod fields;
mod generation;
mod history;
mod iceberg;
mod last_values;
mod legacy;
mod members;
mod misfits;
mod parquet_file;
mod row_group;
mod rows;
mod scan;
mod shredding;
mod spec;
mod state;

pub use builder::{BuiltFile, FileBuilder};
pub use columns::{COLUMNS_MAX, Columns};
pub use cursor::{Cursor, Witnesses, fingerprint};
pub use data_file::{DataFile, Extremes, FULL_WEIGHT, Stretch};
pub use decoding::SchemaSource;
pub use error::FormatError;
pub use generation::{Generation, UNIFORM_WEIGHT_MAX};
pub use history::{Change, MetadataFile};
pub use iceberg::{Metrics, VERSION_HINT, metadata_path, relocate};
pub use last_values::{LastValues, LiveRecords};
pub use misfits::{Misfit, MisfitGroup};
pub use scan::{RecordSink, scan};
pub use spec::{Evolution, TableSpec, ValueFormat, format_types, parse_types};
pub use state::{Notice, STATE_FILE, TableState};
