//! The place of an observer in its topic, and its stored forms.

use std::collections::{BTreeMap, BTreeSet};

use proglog_wire::batch::BatchHistory;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Why an observer cannot go on. It is started again after a pause.
pub type ObserverError = Box<dyn std::error::Error + Send + Sync>;

/// The place of an observer in its topic. The default is that of one that has not begun.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    pub(super) cluster_id: String,
    /// `None` while there never was such a topic.
    pub(super) topic_id: Option<u32>,
    /// A cursor with fewer replays is out of date.
    pub(super) replays: u64,
    pub(super) offsets: Vec<i64>,
    /// The restores of the node that the offsets allow for. After any other one, they may be those of lost records.
    pub(super) restores: BTreeSet<String>,
    /// By partition. If it has other batches there, it has reused offsets.
    pub(super) histories: Vec<BatchHistory>,
    /// By partition, where a backup was last told to skip to. It need not have the records before that.
    pub(super) starts: BTreeMap<usize, i64>,
}

/// A cursor in formats that name their fields.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Cursor", rename = "Cursor")]
struct NamedFields {
    cluster_id: String,
    topic_id: Option<u32>,
    replays: u64,
    offsets: Vec<i64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    restores: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    histories: Vec<BatchHistory>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    starts: BTreeMap<usize, i64>,
}

/// Binary formats may go by position, so they keep the released fields. After a restore, such a cursor is rewound at each start.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Cursor", rename = "Cursor")]
struct PositionalFields {
    cluster_id: String,
    topic_id: Option<u32>,
    replays: u64,
    offsets: Vec<i64>,
    #[serde(skip)]
    restores: BTreeSet<String>,
    #[serde(skip)]
    histories: Vec<BatchHistory>,
    #[serde(skip)]
    starts: BTreeMap<usize, i64>,
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => NamedFields::serialize(self, serializer),
            false => PositionalFields::serialize(self, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Cursor, D::Error> {
        match deserializer.is_human_readable() {
            true => NamedFields::deserialize(deserializer),
            false => PositionalFields::deserialize(deserializer),
        }
    }
}

impl Cursor {
    /// For each partition, the offset of the first record that was not observed.
    pub fn offsets(&self) -> &[i64] {
        &self.offsets
    }

    /// How often its observer was replayed. One that keeps its state itself sees by this that records come again.
    pub fn replays(&self) -> u64 {
        self.replays
    }

    /// Its bytes, for an observer that keeps it.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and a text are JSON")
    }

    /// The cursor with these bytes.
    ///
    /// # Errors
    /// If they are none.
    pub fn decode(bytes: &[u8]) -> Result<Cursor, ObserverError> {
        serde_json::from_slice(bytes).map_err(|error| format!("a cursor cannot be read: {error}").into())
    }

    pub(super) fn history(&mut self, partition: usize) -> &mut BatchHistory {
        self.histories.resize(self.histories.len().max(partition + 1), BatchHistory::default());
        &mut self.histories[partition]
    }

    /// Whether its offsets mean the same records in a later cursor.
    pub(super) fn has_same_records(&self, later: &Cursor) -> bool {
        (&self.cluster_id, self.topic_id) == (&later.cluster_id, later.topic_id)
            && self.restores.is_superset(&later.restores)
    }

    pub(super) fn has_begun(&self) -> bool {
        !self.cluster_id.is_empty()
    }
}
