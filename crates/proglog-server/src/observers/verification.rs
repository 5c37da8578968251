//! What an observer does about the [`Verdict`] on its cursor: it continues, rewinds, or counts as failing.

use std::ops::Range;
use std::time::{Duration, Instant};

use proglog_node::meta::Topic;
use proglog_partition::partition::DECOMPRESSED_BYTES_MAX;
use proglog_wire::batch::{Batch, Batches};

use super::divergence::{Position, Verdict};
use super::life::Life;
use super::progress::ObserverError;
use super::source::{self, READ_BYTES};

/// A partition waits this long for the batch that shows whether it continues the cursor. Damage, or a store that is down, must
/// not hold up the later records for ever.
const VERIFY_PATIENCE: Duration = Duration::from_secs(10);

impl Life {
    /// Rewinds the cursor if the partition has lost records before it. Returns whether it has.
    pub(super) fn rewind_if_diverged(
        &mut self,
        topic: &Topic,
        partition: usize,
        (start, end): (i64, i64),
    ) -> Result<Result<bool, String>, ObserverError> {
        let next = self.progress.cursor().offsets[partition];
        // An observer with a limit on its lag lacks the records that it has skipped.
        let unverified_from = self
            .progress
            .now
            .unverified
            .get(&partition)
            .filter(|_| self.progress.post.options.max_lag.is_none());
        let unverified = unverified_from.map_or(next, |from| start.max(*from))..next;
        let position = Position {
            topic_name: self.progress.topic().to_string(),
            topic: topic.clone(),
            partition,
            next_offset: next,
            history: self.progress.cursor().histories.get(partition).cloned().unwrap_or_default(),
            needs_proof: !unverified.is_empty(),
        };
        self.verified.remove(&partition);
        let unreadable_since = self.unreadable_since.remove(&partition).unwrap_or_else(Instant::now);
        let readable = match self.ask(|node| position.verify(node, start..end))? {
            Ok(Verdict::Continues(history)) => Ok(history),
            Ok(Verdict::Unproven(history)) => {
                self.compare_records(topic, partition, unverified)?.map(|()| history)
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
                self.unreadable_since.insert(partition, unreadable_since);
                if unreadable_since.elapsed() < VERIFY_PATIENCE {
                    return Ok(Err(reason));
                }
                if next < end {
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

    /// Has the observer count as failing if it lacks the newest record at these offsets. If any of them is reused, so is that one's.
    fn compare_records(
        &mut self,
        topic: &Topic,
        partition: usize,
        offsets: Range<i64>,
    ) -> Result<Result<(), String>, ObserverError> {
        // Markers, aborted records and gaps may precede the cursor, so the search goes back in growing steps.
        let (mut end, mut step) = (offsets.end, 1i64);
        while end > offsets.start {
            let window = end.saturating_sub(step).max(offsets.start)..end;
            match self.lacks_newest(topic, partition, window.clone())? {
                Ok(None) => (end, step) = (window.start, step.saturating_mul(2)),
                Ok(Some(false)) => break,
                Ok(Some(true)) => {
                    return self
                        .note_missed_records(partition, offsets, "it lacks the newest of them")
                        .map(Ok);
                }
                Err(reason) => return Ok(Err(reason)),
            }
        }
        Ok(Ok(()))
    }

    /// Whether the observer lacks the newest record at these offsets, if there is one.
    fn lacks_newest(
        &self,
        topic: &Topic,
        partition: usize,
        offsets: Range<i64>,
    ) -> Result<Result<Option<bool>, String>, ObserverError> {
        let (mut next, mut newest, mut decompressed) = (offsets.start, None, Vec::new());
        while next < offsets.end {
            let named = (self.progress.topic().to_string(), topic.id);
            let batches = match self.ask(|node| source::read(node, named, partition, next, READ_BYTES))? {
                Ok(batches) if batches.is_empty() => return Ok(Err(format!("no batch has offset {next}"))),
                Ok(batches) => batches,
                Err(reason) => return Ok(Err(reason)),
            };
            for batch in Batches::new(&batches, usize::MAX) {
                let batch = batch?;
                if batch.header().base_offset < offsets.end {
                    for record in batch.records(DECOMPRESSED_BYTES_MAX, &mut decompressed)? {
                        let offset = batch.header().offset_of(&record?);
                        if offsets.contains(&offset) {
                            newest = Some((batches.slice_ref(batch.bytes()), offset));
                        }
                    }
                }
                next = batch.header().next_offset().max(next + 1);
            }
            self.progress.step()?;
        }
        let Some((batch, offset)) = newest else { return Ok(Ok(None)) };
        let batch = Batch::decode(&batch, usize::MAX)?;
        let records = batch.records(DECOMPRESSED_BYTES_MAX, &mut decompressed)?.flatten();
        let record =
            records.map(|it| source::candidate(partition, batch.header(), it)).find(|it| it.offset == offset);
        record.map(|record| self.observer.lacks(&record, &self.progress)).transpose().map(Ok)
    }
}
