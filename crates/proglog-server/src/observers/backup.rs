//! The observer `backup`, and reading what it has written. The records of its stream are in docs/format.md.
//!
//! **Invariant.** Batches count only if a cursor follows them. So the backup has each record once, wherever it was interrupted.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};

use lsfs::{Env, Reader, RecordStream, ReverseCursor, StreamOptions};
use proglog_node::node::create_closed_dir;
use proglog_wire::batch::{
    Batch, BatchBuilder, BatchHistory, Compression, NewRecord, Producer, RecordHeader,
};
use serde::{Deserialize, Serialize};

use super::cursor::{Cursor, ObserverError};
use super::life::LogObserver;
use super::progress::Progress;
use super::saved::Saved;
use super::source;
use crate::filter::Candidate;

/// The first record.
const MARK: &[u8] = b"proglog backup 1";
/// Type codes: the mark, a partition and a batch, a cursor.
const FIRST: u64 = 0;
const BATCH: u64 = 1;
const CURSOR: u64 = 2;
/// The settings that a restored topic gets. Others would change or delete its records, or need a store.
const SETTINGS: [&str; 2] = ["cleanup.policy", "max.message.bytes"];
const BATCH_BYTES: usize = 1 << 20;
/// More than the largest record that a topic takes, decompressed.
const RECORD_BYTES_MAX: usize = proglog_kafka::protocol::REQUEST_BYTES_MAX;

/// Copies a topic into a record stream.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// The directory of the stream.
    pub dir: PathBuf,
}

/// What a record with a cursor says.
#[derive(Debug, Default, Serialize, Deserialize)]
struct End {
    cursor: Cursor,
    /// Of the topic, in the batches before it.
    records: u64,
    settings: BTreeMap<String, String>,
    /// The histories of the cursor have only their newest batches, and that with this index has the others. They would
    /// outweigh a trickle of records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    histories_at: Option<u64>,
    #[serde(flatten)]
    missed: Missed,
}

/// Why a backup counts as failing. It keeps this itself, since neither a replay nor another name brings the records.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Missed {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missed_records: Vec<(usize, i64, i64)>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    missed_tombstones: bool,
}

impl Missed {
    /// Gives both what either knows. Returns whether that has changed this one.
    fn merge(&mut self, saved: &mut Saved) -> bool {
        let before = self.clone();
        let new = saved.missed_records.iter().filter(|range| !before.missed_records.contains(range));
        self.missed_records.extend(new);
        self.missed_tombstones |= saved.missed_tombstones;
        (saved.missed_records, saved.missed_tombstones) =
            (self.missed_records.clone(), self.missed_tombstones);
        *self != before
    }
}

/// Takes the newest batch out of each history.
fn split_off_newest(histories: &mut [BatchHistory]) -> Vec<BatchHistory> {
    histories.iter_mut().map(BatchHistory::split_off_newest).collect()
}

/// Adds the older batches of the cursor with an index. A purge may have taken that, which only leaves more in doubt after a loss.
fn complete_histories(stream: &RecordStream, index: u64, histories: &mut [BatchHistory]) {
    let whole = stream.read(index).ok().and_then(|it| serde_json::from_slice::<End>(&it.payload).ok());
    let mut older = whole.unwrap_or_default().cursor.histories;
    split_off_newest(&mut older);
    for (history, mut older) in histories.iter_mut().zip(older) {
        older.append(history);
        *history = older;
    }
}

/// The last cursor, and its index. Without one, that of the mark.
fn last_cursor(mut records: ReverseCursor) -> Result<(End, u64), ObserverError> {
    while let Some(record) = records.next_record()? {
        if record.type_code == CURSOR {
            return Ok((serde_json::from_slice(&record.payload)?, record.index));
        }
    }
    Ok((End::default(), 0))
}

/// Whether a stream is a backup, by its first record. A purge takes the mark, and then a cursor tells.
fn is_backup(first: lsfs::Result<lsfs::Record>, all: ReverseCursor) -> Result<bool, ObserverError> {
    match first {
        Ok(first) => Ok(first.type_code == FIRST && first.payload == MARK),
        Err(error) if error.is_corruption() => Err(error.into()),
        Err(_) => match last_cursor(all) {
            Err(error) if error.is::<lsfs::Error>() => Err(error),
            last => Ok(last.is_ok_and(|(_, index)| index > 0)),
        },
    }
}

impl Backup {
    /// An observer that goes on where the stream ends.
    ///
    /// # Errors
    /// If the directory cannot be used, or holds another stream.
    pub fn open(&self) -> Result<impl LogObserver + use<>, ObserverError> {
        let options =
            StreamOptions { record_limit_bytes: RECORD_BYTES_MAX as u32, ..StreamOptions::default() };
        create_closed_dir(&self.dir)?;
        let stream = RecordStream::open(&self.dir, options).map_err(|error| match error.is_corruption() {
            // So it is, too, after somebody has emptied the directory beside the writer.
            true => format!("{error}; for a new backup, move {} away", self.dir.display()).into(),
            false => ObserverError::from(error),
        })?;
        if stream.next_index() == 0 {
            stream.append(FIRST, MARK)?;
        }
        if !is_backup(stream.read(0), stream.iter_reverse(..))? {
            return Err(format!(
                "{} holds a stream that is no backup; choose another directory",
                self.dir.display()
            )
            .into());
        }
        let (End { cursor: mut kept, records, settings, histories_at, missed }, index) =
            last_cursor(stream.iter_reverse(..))?;
        if let Some(index) = histories_at {
            complete_histories(&stream, index, &mut kept.histories);
        }
        if index + 1 < stream.next_index() {
            stream.truncate_after(index)?;
        }
        let batch = BatchBuilder::new(Compression::Lz4, BATCH_BYTES);
        Ok(Copying {
            dir: self.dir.clone(),
            stream,
            kept,
            older: None,
            records,
            settings,
            missed,
            batch,
            partition: 0,
        })
    }
}

struct Copying {
    dir: PathBuf,
    stream: RecordStream,
    /// The last cursor in the stream.
    kept: Cursor,
    /// The index of the last cursor that has whole histories, and those without their newest batches.
    older: Option<(u64, Vec<BatchHistory>)>,
    records: u64,
    settings: BTreeMap<String, String>,
    missed: Missed,
    /// Records of one partition that are not in the stream yet.
    batch: BatchBuilder,
    partition: i32,
}

impl Copying {
    fn write_batch(&mut self) -> lsfs::Result<()> {
        if let Some(batch) = self.batch.finish(Producer::NONE) {
            self.stream.append_buffered(BATCH, &[&self.partition.to_le_bytes(), batch].concat())?;
        }
        self.batch.set_limit(BATCH_BYTES);
        Ok(())
    }

    fn write_cursor(&mut self, cursor: Cursor) -> Result<(), ObserverError> {
        let (records, settings, missed) = (self.records, self.settings.clone(), self.missed.clone());
        let mut end = End { cursor: cursor.clone(), records, settings, histories_at: None, missed };
        let mut older = cursor.histories.clone();
        let newest = split_off_newest(&mut older);
        if let Some((index, _)) = self.older.as_ref().filter(|(_, written)| *written == older) {
            (end.cursor.histories, end.histories_at) = (newest, Some(*index));
        }
        let index = self.stream.append(CURSOR, &serde_json::to_vec(&end)?)?;
        (self.kept, self.older) = (cursor, Some((end.histories_at.unwrap_or(index), older)));
        Ok(())
    }

    /// The offsets before which it has all that it will get. A replay does not bring those records again.
    fn offsets_in(&self, cursor: &Cursor) -> &[i64] {
        if self.kept.has_same_records(cursor) { &self.kept.offsets } else { &[] }
    }

    /// A replay gives the cursor the topic of the present, whichever the backup is of.
    fn check_topic(&mut self, progress: &Progress) -> Result<(), ObserverError> {
        let (kept, now, former_ids) =
            (&self.kept, progress.cursor(), &progress.post.node.identity().former_ids);
        let is_same_cluster = kept.cluster_id == now.cluster_id || former_ids.contains(&kept.cluster_id);
        if kept.topic_id.is_none() || is_same_cluster && kept.topic_id == now.topic_id {
            Ok(())
        } else {
            self.change_topic()
        }
    }
}

/// Does something with a record as a producer takes it.
pub(super) fn as_new<T>(record: &Candidate<'_>, take: impl FnOnce(&NewRecord<'_>) -> T) -> T {
    let headers: Vec<_> = record.headers.iter().map(|&(key, value)| RecordHeader { key, value }).collect();
    take(&NewRecord { timestamp: record.timestamp, key: record.key, value: record.value, headers: &headers })
}

impl LogObserver for Copying {
    fn observe(&mut self, record: &Candidate<'_>, progress: &mut Progress) -> Result<(), ObserverError> {
        if self
            .offsets_in(progress.cursor())
            .get(record.partition as usize)
            .is_some_and(|next| record.offset < *next)
        {
            return Ok(());
        }
        self.records += 1;
        as_new(record, |new| {
            if record.partition != self.partition || self.batch.push(new).is_err() {
                self.write_batch()?;
                self.partition = record.partition;
                self.batch.set_limit(RECORD_BYTES_MAX);
                self.batch.push(new)?;
                self.batch.set_limit(BATCH_BYTES);
            }
            Ok(())
        })
    }

    fn flush(&mut self, progress: &mut Progress) -> Result<(), ObserverError> {
        // The system goes on writing to files that have no name any more.
        if !RecordStream::is_in(&Env::default(), &self.dir)? {
            return Err(format!("{} was removed; a new backup begins there", self.dir.display()).into());
        }
        let mut cursor = progress.cursor().clone();
        self.check_topic(progress)?;
        let mut has = self.offsets_in(&cursor).to_vec();
        if let Some(has) = progress.rewound.and_then(|partition| has.get_mut(partition)) {
            *has = 0;
        }
        for (partition, has) in has.into_iter().enumerate().take(cursor.offsets.len()) {
            if has > cursor.offsets[partition] {
                cursor.offsets[partition] = has;
                *cursor.history(partition) = self.kept.histories.get(partition).cloned().unwrap_or_default();
            }
        }
        if self.missed.merge(&mut progress.now) || cursor != self.kept {
            self.write_batch()?;
            let topic = source::find(&progress.post.node, progress.topic()).ok().flatten();
            if let Some(topic) = topic {
                let settings = topic.settings.explicit().filter(|(name, _)| SETTINGS.contains(name));
                self.settings = settings.map(|(name, value)| (name.to_string(), value.to_string())).collect();
            }
            self.write_cursor(cursor)?;
        }
        Ok(())
    }

    fn keeps_records(&self) -> bool {
        true
    }

    /// The backup has no offsets, so it looks for equal records, the newest first.
    fn lacks(&self, partition: usize, digests: &[u64], progress: &Progress) -> Result<bool, ObserverError> {
        let mut missing: HashSet<u64> = digests.iter().copied().collect();
        let (mut stored, mut count, mut decompressed) = (self.stream.iter_reverse(..), 0, Vec::new());
        while !missing.is_empty()
            && let Some(stored) = stored.next_record()?
        {
            progress.step()?;
            if stored.type_code == BATCH && stored.payload.starts_with(&(partition as u32).to_le_bytes()) {
                let (_, batch) = decode_batch(&stored.payload)?;
                for record in batch.records(RECORD_BYTES_MAX, &mut decompressed)? {
                    missing.remove(&source::digest(&source::candidate(partition, batch.header(), record?)));
                    count += 1;
                }
            }
        }
        // A late start or a purge explains the lack of older ones.
        Ok(digests.iter().rev().take(count).any(|digest| missing.contains(digest)))
    }

    fn needs_tombstones(&self) -> bool {
        true
    }

    fn cursor(&self) -> Option<Cursor> {
        Some(self.kept.clone())
    }

    fn change_topic(&mut self) -> Result<(), ObserverError> {
        let dir = self.dir.display();
        Err(format!("{dir} is the backup of another topic, or of a deleted one with this name; move it away")
            .into())
    }

    fn report(&self) -> serde_json::Value {
        serde_json::json!({"dir": self.dir.display().to_string(), "records": self.records, "stored_bytes": self.stream.stats().live_bytes})
    }
}

/// The partition and the batch in the payload of a `BATCH` record.
fn decode_batch(payload: &[u8]) -> Result<(usize, Batch<'_>), ObserverError> {
    let (partition, batch) = payload.split_first_chunk().ok_or("a batch of the backup has no partition")?;
    Ok((u32::from_le_bytes(*partition) as usize, Batch::decode(batch, RECORD_BYTES_MAX)?))
}

/// Reads a backup, also one that is being written.
#[derive(Debug)]
pub struct BackupReader {
    records: lsfs::Cursor,
    end: End,
    payload: Vec<u8>,
}

impl BackupReader {
    /// The backup in a directory; `None` if that holds anything else.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn open(dir: &Path) -> Result<Option<BackupReader>, ObserverError> {
        if !RecordStream::is_in(&Env::default(), dir).unwrap_or(false) {
            return Ok(None);
        }
        let reader = Reader::open(dir)?;
        if !is_backup(reader.read(0), reader.iter_reverse(..)?)? {
            return Ok(None);
        }
        let (end, index) = last_cursor(reader.iter_reverse(..)?)?;
        Ok(Some(BackupReader {
            records: reader.iter(reader.bounds()?.start..index)?,
            end,
            payload: Vec::new(),
        }))
    }

    /// How many partitions its topic has.
    pub fn partitions(&self) -> usize {
        self.end.cursor.offsets.len()
    }

    /// The settings of that topic which decide what it takes and keeps.
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.end.settings
    }

    /// The next batch, and its partition.
    ///
    /// # Errors
    /// If the backup is damaged.
    pub fn next_batch(&mut self) -> Result<Option<(usize, Batch<'_>)>, ObserverError> {
        while let Some(record) = self.records.next_record()? {
            if record.type_code == BATCH {
                self.payload = record.payload.to_vec();
                return decode_batch(&self.payload).map(Some);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_backup_batches() {
        let mut builder = BatchBuilder::new(Compression::None, 1 << 10);
        builder.push(&NewRecord::default()).unwrap();
        let mut payload = 7u32.to_le_bytes().to_vec();
        payload.extend_from_slice(builder.finish(Producer::NONE).unwrap());
        assert_eq!(decode_batch(&payload).unwrap().0, 7);
        let seeds: [&[u8]; 1] = [&payload];
        lsfs_proof::fuzz_target(&seeds, |input| {
            if let Ok((partition, batch)) = decode_batch(input) {
                assert!(input.starts_with(&(partition as u32).to_le_bytes()));
                assert!(input[4..].starts_with(batch.bytes()));
            }
        });
    }
}
