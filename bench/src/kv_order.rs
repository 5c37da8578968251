//! What the harness asks of a child process that measures a key-value store.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::kv_data::KEY_BYTES;

/// What a store is told about its load.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Tuning {
    /// Nothing: all options but durability are as they come.
    None,
    /// It has `CACHE_BYTES`, knows the size of values, and is asked for single keys.
    Points,
    /// The same, but it will be scanned.
    Scans,
}

/// The keys of a store, which have the numbers from 0 on.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct KvContent {
    /// How many.
    pub keys: u64,
    /// Bytes of each value.
    pub value_bytes: usize,
    /// What the store is told.
    pub tuning: Tuning,
}

impl KvContent {
    /// Bytes of all keys and values.
    pub fn bytes(&self) -> u64 {
        self.keys * (KEY_BYTES + self.value_bytes) as u64
    }
}

/// In which order keys are overwritten.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Rounds {
    /// All keys once, then all once more, and so on.
    InTurn,
    /// Any key at any time.
    Random,
}

/// What a child process is asked to do.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum KvJob {
    /// Set all keys, by `batch` of them as one and without a sync for each; then sync.
    Load {
        /// What to write.
        content: KvContent,
        /// Keys of one write.
        batch: usize,
        /// The load ends here, whatever is left.
        cap_seconds: f64,
    },
    /// In a store that holds this, set keys at random, one by one and without a sync for each; then sync.
    Set {
        /// What it holds.
        content: KvContent,
        /// For how long.
        seconds: f64,
    },
    /// Get keys of a store that holds this.
    Get {
        /// What it holds.
        content: KvContent,
        /// How many of each kind and for each thread.
        reads: u64,
        /// Whether also few keys often, keys that are not there, and two threads.
        all_kinds: bool,
    },
    /// Read a store that holds this in order.
    Scan(KvContent),
    /// Set all keys, then remove them one by one and without a sync for each; then sync. Only the removes are timed.
    Delete {
        /// What to write and remove.
        content: KvContent,
        /// The removes end here, whatever is left.
        cap_seconds: f64,
    },
    /// Set all keys, then again and again.
    Overwrite {
        /// The keys.
        content: KvContent,
        /// How often each is overwritten; in random order, on average.
        times: u64,
        /// In which order.
        order: Rounds,
        /// It ends here, whatever is left.
        cap_seconds: f64,
    },
    /// Set keys of a store that holds this at random, without a sync for each, until killed; the line `ready` comes
    /// after `sets` of them.
    SetUntilKilled {
        /// What it holds.
        content: KvContent,
        /// Sets before it is ready.
        sets: u64,
    },
    /// Something that nobody has tuned a store for.
    Everyday {
        /// What the store holds.
        content: KvContent,
        /// What is done.
        job: Everyday,
    },
    /// Start the command `kvs get` on the store.
    Command {
        /// What the store holds.
        content: KvContent,
        /// The command.
        program: PathBuf,
        /// How often, cached and not.
        runs: u32,
    },
}

/// What is done with a store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Everyday {
    /// Set all keys, one by one.
    Load,
    /// Fill, close, empty the page cache, open, and set a quarter of the keys at random.
    ColdSets,
    /// Fill; then two threads get and set, half and half, some keys far more often than others.
    Mixed {
        /// For how long.
        seconds: f64,
    },
    /// Fill, close, open, read a short range, and scan twice.
    Order {
        /// The command `kvs`, whose `list` is timed if it is there.
        program: PathBuf,
    },
    /// Fill, and read a short range at once.
    RangeAfterLoad,
    /// Load, and then get keys at random on two threads.
    LoadAndGet {
        /// The time of the gets.
        seconds: f64,
    },
    /// Scan a store that is not in the page cache.
    ColdScan {
        /// How it was written.
        written: Written,
    },
    /// Make a store, set one key, and close it.
    OneKey,
    /// Fill, set all keys twice more, and compact.
    Compact,
    /// Fill; then set, get and remove at random.
    Churn {
        /// For how long.
        seconds: f64,
    },
}

/// How the keys came into a store.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Written {
    /// Each once, in no order.
    AtRandom,
    /// Each once, in ascending order.
    InOrder,
    /// In no order, and a quarter as many again. Then the store was compacted.
    Compacted,
}
