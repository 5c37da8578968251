//! What a partition and its store report of themselves. These are parts of the HTTP interface, so names of fields are promises.

use serde::{Deserialize, Serialize};

/// Something that fails with the store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreTrouble {
    /// Since when, in milliseconds since 1970.
    pub since_ms: i64,
    /// What was wrong the last time.
    pub reason: String,
    /// How many things fail, with this one.
    pub count: u64,
}

/// A name that somebody else has chosen, as a shell takes it. For the commands in answers.
pub fn quoted(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte)) {
        true => name.to_string(),
        false => format!("'{}'", name.replace(char::is_control, "?").replace('\'', "'\\''")),
    }
}

/// One damaged place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    /// The file, from the node's directory on. In the store: `TOPIC/PARTITION`.
    pub place: String,
    /// Whether it is in the store.
    pub is_stored: bool,
    /// The first entry that is lost, if that is known. In the store: the first offset.
    pub first: Option<u64>,
    /// What is wrong.
    pub reason: String,
}

/// Where a record is in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPlace {
    /// The store.
    pub url: String,
    /// The version of the namespace that was looked at.
    pub version: u64,
    /// The file in it.
    pub path: String,
    /// The key of its bytes.
    pub object: String,
    /// Positions of the record's batch: the first, and the one after the last.
    pub range: (u64, u64),
    /// Offsets of the batch: the first, and the one after the last.
    pub batch: (i64, i64),
    /// The checksum of the batch, which was compared with its bytes.
    pub checksum: u32,
}

/// Where a record is on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPlace {
    /// The node.
    pub node: u64,
    /// Its name.
    pub name: String,
    /// Whether it leads the partition.
    pub is_leader: bool,
    /// The term of the leader that took the record.
    pub term: u64,
    /// The entry of the log that holds its batch.
    pub index: u64,
    /// Offsets of the batch: the first, and the one after the last.
    pub batch: (i64, i64),
    /// The checksum of the batch.
    pub checksum: u32,
    /// The directory of the log.
    pub dir: String,
    /// The file of the entry.
    pub file: String,
    /// Where the entry begins in it.
    pub position: u64,
}
