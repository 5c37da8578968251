//! Blocks in memory: [`BlockWriter`] puts records into them, [`BlockReader`] takes records out of them.
//!
//! Neither does I/O. The writer turns records into the block images of one write. The reader verifies block images and
//! turns them back into records. Streams and final data use both.

pub(crate) mod buffers;
mod reader;
mod writer;

pub(crate) use reader::{BlockReader, Fault, FoundRecord, Reason, Records, Step};
pub(crate) use writer::{Batch, BlockWriter, Identity, PendingRecord};
