//! What the harness asks of a child process.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::contender::{ContenderId, StorePlan};
use crate::kv_order::KvJob;
use crate::measure::Load;

/// What a child process is asked to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Job {
    /// Apply a load to a store and measure it.
    Append {
        /// Preparation of the store.
        plan: StorePlan,
        /// The load.
        load: Load,
    },
    /// Write records, close, and measure nothing.
    Fill(Content),
    /// Write records, close, and measure the space they take.
    Space(Content),
    /// Write for ever; the line `ready` tells when there is something to lose.
    WriteUntilKilled(Content),
    /// Read the whole store, which must hold exactly this.
    ReadBack(Content),
    /// The same, with its files in the page cache.
    ReadCached(Content),
    /// Open the store.
    Open,
    /// Build the index of a store that holds this.
    BuildIndex(Content),
    /// Read records of a store that holds this at random indexes.
    ReadRandom {
        /// What it holds.
        content: Content,
        /// How many are read.
        reads: u64,
    },
    /// Keep the indexes of a store until killed.
    KeepIndexes,
    /// Read records of a store at random indexes until killed.
    ReadUntilKilled,
    /// Something only key-value stores do.
    KeyValue(KvJob),
}

/// Records in a store.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Content {
    /// How many.
    pub records: u64,
    /// Payload bytes of each.
    pub record_bytes: usize,
    /// Records of one append, made durable together.
    pub batch: usize,
}

impl Content {
    /// Records of `record_bytes` that make `total_bytes` together, appended in whole batches of `batch`.
    pub fn of_bytes(total_bytes: u64, record_bytes: usize, batch: usize) -> Self {
        let batches = total_bytes.div_ceil((record_bytes * batch) as u64);
        Content { records: batches * batch as u64, record_bytes, batch }
    }

    /// Payload bytes of all records.
    pub fn payload_bytes(&self) -> u64 {
        self.records * self.record_bytes as u64
    }
}

/// A job, its contender and its place: what travels on the command line.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Order {
    /// Who is measured.
    pub contender: ContenderId,
    /// The directory of its files.
    pub dir: PathBuf,
    /// What to do.
    pub job: Job,
}
