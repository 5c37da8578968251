//! Kafka's record batch, version 2: bytes to values and back, as pure functions.
//!
//! A batch is a [`BatchHeader`] of 61 bytes and a body: one or more [`Record`]s, compressed together or not at all.
//! Clients build batches with a [`BatchBuilder`]. A server checks each record, and stores and sends the bytes as they came,
//! but for some fields of the header, and unless the topic wants another compression.
//! [`Batches`] are several, one after the other, as requests and answers have them.
//!
//! **Invariants.** No function here does I/O, allocates by a length it has not checked, or panics on any input that it
//! decodes. All integers are big-endian, or of variable length.

mod batches;
mod builder;
mod compacted;
mod compression;
mod fault;
#[cfg(test)]
#[cfg(feature = "server")]
mod fuzz;
mod header;
#[cfg(feature = "server")]
mod history;
#[cfg(feature = "server")]
mod intake;
mod marker;
mod record;

pub use batches::{Batch, Batches, each_verified};
pub use builder::{BatchBuilder, BatchFull};
pub use compression::{Compression, DecompressFault};
pub use fault::BatchFault;
pub use header::{BATCH_HEADER_BYTES, BatchHeader, Producer};
#[cfg(feature = "server")]
pub use history::{BatchHistory, CommonEnd};
#[cfg(feature = "server")]
pub use intake::{BadRecord, DECOMPRESSED_BYTES_MAX, Intake, Rejected};
pub use marker::{Marker, TRANSACTIONAL_IDS};
pub use record::{NewRecord, Record, RecordFault, RecordHeader, RecordHeaders, Records};
