//! How far a table has read its partitions, and the batches that show whether a restore has changed what it read.

use std::collections::BTreeMap;

use proglog_wire::batch::{BatchHeader, TRANSACTIONAL_IDS};
use serde::{Deserialize, Serialize};

/// Of one partition. Each costs a read in every update.
const WITNESSES_MAX: usize = 256;

/// How far a partition was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub next: i64,
    /// The [`fingerprint`] of the batch with the offset before `next`.
    pub last_batch: Option<[i64; 3]>,
    /// The newest timestamp of that batch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<i64>,
}

/// Tells a batch from one that got its offsets after a recovery. It stays when the batch moves to the object store.
pub fn fingerprint(header: &BatchHeader) -> [i64; 3] {
    [
        header.leader_epoch.into(),
        header.next_offset(),
        if header.record_count > 0 { header.checksum.into() } else { -1 },
    ]
}

/// A batch with rows in the table. A cursor cannot show that a restore has aborted them: their marker may lie after it, and commit
/// and abort markers have the same fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Witness {
    cursor: Cursor,
    /// The batch's transactional producer, until its marker is read.
    producer: Option<i64>,
}

/// For each partition with transactions: its last batch with records, and the last batch of each transaction whose marker follows that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witnesses(BTreeMap<u32, Vec<Witness>>);

impl Witnesses {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes a partition's next batch. Markers and aborted batches have no records.
    pub fn note(&mut self, partition: u32, header: &BatchHeader) {
        let producer = Some(header.producer.id).filter(|id| TRANSACTIONAL_IDS.contains(id));
        if producer.is_none() && !self.0.contains_key(&partition) {
            return;
        }
        let kept = self.0.entry(partition).or_default();
        if header.record_count > 0 {
            kept.retain(|it| it.producer.is_some() && it.producer != producer);
            let cursor =
                Cursor { next: header.next_offset(), last_batch: Some(fingerprint(header)), time_ms: None };
            kept.push(Witness { cursor, producer });
            kept.drain(..kept.len().saturating_sub(WITNESSES_MAX));
        } else {
            kept.iter_mut().filter(|it| it.producer == producer).for_each(|it| it.producer = None);
        }
    }

    pub(crate) fn forget(&mut self, partition: u32) {
        self.0.remove(&partition);
    }

    /// The position after each witness of a partition.
    pub fn cursors(&self, partition: u32) -> Vec<Cursor> {
        self.0.get(&partition).into_iter().flatten().map(|it| it.cursor).collect()
    }
}
