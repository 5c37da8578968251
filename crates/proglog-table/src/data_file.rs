//! What a table knows of one Parquet file.

use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::iceberg::Metrics;

/// A file with this weight takes no more records.
pub const FULL_WEIGHT: u64 = 32 << 20;

/// Offsets of one partition, without `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u32, i64, i64)", into = "(u32, i64, i64)")]
pub struct Stretch {
    pub partition: u32,
    pub from: i64,
    pub until: i64,
}

impl From<(u32, i64, i64)> for Stretch {
    fn from((partition, from, until): (u32, i64, i64)) -> Stretch {
        Stretch { partition, from, until }
    }
}

impl From<Stretch> for (u32, i64, i64) {
    fn from(Stretch { partition, from, until }: Stretch) -> (u32, i64, i64) {
        (partition, from, until)
    }
}

/// The values of one column in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extremes {
    /// The least and the greatest.
    pub(crate) bounds: Option<[i64; 2]>,
    pub(crate) nulls: u64,
}

impl Extremes {
    pub(crate) fn add(&mut self, value: Option<i64>) {
        let Some(value) = value else { return self.nulls += 1 };
        self.bounds =
            Some(self.bounds.map_or([value; 2], |[least, most]| [least.min(value), most.max(value)]));
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFile {
    /// The version of the namespace that its writer has read, and its number in that update.
    pub id: (u64, u32),
    pub rows: u64,
    pub misfits: u64,
    pub bytes: u64,
    /// What it takes to write it: about its bytes, but more if it compresses very well.
    pub weight: u64,
    /// The revision of the columns that it has.
    pub columns: usize,
    pub offsets: Extremes,
    pub micros: Extremes,
    pub stretches: Vec<Stretch>,
    #[serde(default)]
    pub written_ms: i64,
    /// The snapshot that has added it. `None` until there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<u64>,
    /// The number of the manifest that has its metrics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<u64>,
    /// Its metrics, until a manifest has them.
    #[serde(skip)]
    pub metrics: Option<Arc<Metrics>>,
    /// In an upsert table, the digest of its live records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<u64>,
    /// Whether it has rows outside its stretches, which a recovery took from the topic.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_records: bool,
}

impl Stretch {
    /// The part that the topic still has. `topic` has the offsets of each partition.
    pub(crate) fn retained(&self, topic: &[Range<i64>]) -> Option<Stretch> {
        Some(Stretch { from: self.from.max(topic[self.partition as usize].start), ..*self })
            .filter(|it| it.from < it.until)
    }
}

/// Sorts stretches, and joins those that follow one another.
pub(crate) fn coalesce(stretches: &mut Vec<Stretch>) {
    stretches.sort();
    stretches.dedup_by(|next, last| {
        let follows = (next.partition, next.from) == (last.partition, last.until);
        last.until = if follows { next.until } else { last.until };
        follows
    });
}

impl DataFile {
    /// Its path for Iceberg, and the one for plain readers, which it loses as soon as it is replaced.
    pub fn paths(&self) -> [String; 2] {
        ["files", "data"].map(|folder| format!("{folder}/{:010}-{:04}.parquet", self.id.0, self.id.1))
    }

    /// Whether it has rows that the topic no longer has.
    pub fn is_sealed(&self, topic: &[Range<i64>]) -> bool {
        self.has_lost_records || self.stretches.iter().any(|it| it.retained(topic) != Some(*it))
    }

    /// Its newest timestamp. If a row has none, that is when the file was written.
    pub fn newest_ms(&self) -> i64 {
        let newest = self.micros.bounds.map_or(0, |[_, micros]| micros / 1000);
        if self.micros.nulls > 0 { newest.max(self.written_ms) } else { newest }
    }
}
