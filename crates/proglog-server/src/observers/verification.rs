//! What an observer does about the [`Verdict`] on its cursor: it continues, rewinds, or counts as failing.

use std::ops::Range;
use std::time::{Duration, Instant};

use proglog_node::meta::Topic;
use proglog_partition::partition::DECOMPRESSED_BYTES_MAX;
use proglog_wire::batch::Batches;

use super::cursor::ObserverError;
use super::divergence::{Position, Verdict};
use super::life::Life;
use super::source::{self, READ_BYTES};

/// A partition waits this long for the batch that shows whether it continues the cursor. Damage, or a store that is down, must
/// not hold up the later records for ever.
const VERIFY_PATIENCE: Duration = Duration::from_secs(10);
/// So many offsets before a cursor are compared with an observer's copy at most. Each record takes memory.
const COMPARED_MAX: i64 = 1 << 20;
/// Without a saved cursor, a purge may explain any older gap in that copy. Then only the newest record among so many is compared.
const SAMPLED_MAX: i64 = 4096;

impl Life {
    /// Rewinds the cursor if the partition has lost records before it. Returns whether it has.
    pub(super) fn rewind_if_diverged(
        &mut self,
        topic: &Topic,
        partition: usize,
        (start, end): (i64, i64),
    ) -> Result<Result<bool, String>, ObserverError> {
        let next = self.progress.cursor().offsets[partition];
        let position = Position {
            topic_name: self.progress.topic().to_string(),
            topic: topic.clone(),
            partition,
            next_offset: next,
            history: self.progress.cursor().histories.get(partition).cloned().unwrap_or_default(),
        };
        self.verified.remove(&partition);
        let unreadable_since = self.unreadable_since.remove(&partition);
        let readable = match self.ask(|node| position.verify(node, start..end))? {
            Ok(Verdict::Continues(history)) => {
                self.compare_records(topic, partition, start..next)?.map(|()| history)
            }
            Ok(Verdict::Unreadable(reason)) => Err(reason),
            Ok(Verdict::Diverged(doubtful)) => return self.rewind(partition, doubtful).map(|()| Ok(true)),
            Ok(Verdict::Open) => return Ok(Ok(false)),
            Err(reason) => return Ok(Err(reason)),
        };
        match readable {
            Ok(history) => {
                if history.next_offset().is_some() {
                    *self.progress.now.cursor.history(partition) = history;
                }
                self.progress.now.unverified.remove(&partition);
                self.verified.insert(partition);
            }
            Err(reason) => {
                let unreadable_since = unreadable_since.unwrap_or_else(Instant::now);
                self.unreadable_since.insert(partition, unreadable_since);
                if unreadable_since.elapsed() < VERIFY_PATIENCE {
                    return Ok(Err(reason));
                }
                if next < end {
                    self.progress.now.unverified.remove(&partition);
                    self.note_missed_records(partition, start..next, &reason)?;
                }
            }
        }
        Ok(Ok(false))
    }

    /// Continues at the end of a range in which the observer may have missed records.
    fn rewind(&mut self, partition: usize, doubtful: Range<i64>) -> Result<(), ObserverError> {
        let (before, after) = (self.progress.cursor().offsets[partition], doubtful.end);
        let observer = self.progress.name();
        tracing::warn!(
            observer,
            partition,
            before,
            after,
            "rewound a cursor, since the partition has lost records"
        );
        if !doubtful.is_empty() {
            // First, since an observer that keeps its own cursor would forget the doubt in a crash.
            self.progress.now.unverified.remove(&partition);
            self.note_missed_records(partition, doubtful.clone(), "its history does not reach them")?;
        }
        self.progress.now.reused.push((partition, doubtful.start, before));
        let cursor = &mut self.progress.now.cursor;
        cursor.offsets[partition] = after;
        cursor.history(partition).truncate(doubtful.start);
        self.progress.rewound = Some(partition);
        self.save()?;
        self.progress.rewound = None;
        Ok(())
    }

    /// Has the observer count as failing, durably.
    fn note_missed_records(
        &mut self,
        partition: usize,
        offsets: Range<i64>,
        reason: &str,
    ) -> Result<(), ObserverError> {
        let missed = (partition, offsets.start, offsets.end);
        if self.progress.now.missed_records.contains(&missed) {
            return Ok(());
        }
        tracing::warn!(
            observer = self.progress.name(),
            partition,
            ?offsets,
            reason,
            "may have missed records"
        );
        self.progress.now.missed_records.push(missed);
        self.save()
    }

    /// Has the observer count as failing if it lacks an unverified record at these offsets. Its history cannot always tell: it may
    /// have none, compaction may have removed the batches in it, or a producer may have sent the newest one again.
    fn compare_records(
        &mut self,
        topic: &Topic,
        partition: usize,
        offsets: Range<i64>,
    ) -> Result<Result<(), String>, ObserverError> {
        let Some(&(from, until)) = self.progress.now.unverified.get(&partition) else { return Ok(Ok(())) };
        let start = self.progress.cursor().starts.get(&partition).copied().unwrap_or(0);
        let first = from.map_or(start.max(until - SAMPLED_MAX), |from| from.max(until - COMPARED_MAX));
        let offsets = first.max(offsets.start)..until.min(offsets.end);
        let digests = match self.digests(topic, partition, offsets.clone())? {
            Ok(digests) if !digests.is_empty() => digests,
            other => return Ok(other.map(drop)),
        };
        let digests = if from.is_some() { &digests[..] } else { &digests[digests.len() - 1..] };
        // A miss reads the whole copy, which must not happen again for each partition.
        let reason = if self.progress.now.missed_records.is_empty() {
            match self.observer.lacks(partition, digests, &self.progress) {
                Ok(false) => return Ok(Ok(())),
                Ok(true) => "its copy lacks some of them".to_string(),
                Err(error) => format!("its copy cannot be read: {error}"),
            }
        } else {
            "it may have missed others".to_string()
        };
        self.note_missed_records(partition, from.unwrap_or(0)..offsets.end, &reason).map(Ok)
    }

    /// The digests of the records at these offsets, in their order.
    fn digests(
        &self,
        topic: &Topic,
        partition: usize,
        offsets: Range<i64>,
    ) -> Result<Result<Vec<u64>, String>, ObserverError> {
        let (mut next, mut digests, mut decompressed) = (offsets.start, Vec::new(), Vec::new());
        while next < offsets.end {
            let named = (self.progress.topic().to_string(), topic.id);
            let batches = match self.ask(|node| source::read(node, named, partition, next, READ_BYTES))? {
                Ok(batches) if batches.is_empty() => return Ok(Err(format!("no batch has offset {next}"))),
                Ok(batches) => batches,
                Err(reason) => return Ok(Err(reason)),
            };
            for batch in Batches::new(&batches, usize::MAX) {
                let batch = batch?;
                for record in batch.records(DECOMPRESSED_BYTES_MAX, &mut decompressed)? {
                    let record = source::candidate(partition, batch.header(), record?);
                    if offsets.contains(&record.offset) {
                        digests.push(source::digest(&record));
                    }
                }
                next = batch.header().next_offset().max(next + 1);
            }
            self.progress.step()?;
        }
        Ok(Ok(digests))
    }
}
