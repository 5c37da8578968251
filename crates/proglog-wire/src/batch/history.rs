//! Finds the offset up to which a partition still has the batches that a reader has read, after a loss of its end.
//!
//! New batches reuse the lost offsets. They begin a leader epoch, but after a restore that may have the number of a lost one. So a
//! reader remembers the first and the last batch of each epoch: if the first one is still there, the whole epoch is the same one.
//!
//! `header_at` gives the first batch that ends after an offset, or `None` if that is deleted. It is asked only within `offsets`,
//! which are those that the partition has decided.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::BatchHeader;
use crate::checksum::crc32c;

/// The digest of a batch that compaction has changed.
const NO_DIGEST: i64 = -1;

/// A batch's leader epoch, next offset, digest and last offset delta.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Mark(i32, i64, i64, #[serde(default)] u32);

/// What a partition has in the place of a batch.
#[derive(PartialEq)]
enum Found {
    Same,
    /// Retention or compaction has removed the evidence.
    Unknown,
    /// Another batch of this leader epoch, or the end of the partition.
    Other(Option<i32>),
}

/// Whether a batch only fills a gap, and so proves nothing.
fn is_filler(header: &BatchHeader) -> bool {
    header.record_count == 0 && !header.is_of_transaction()
}

/// Tells a batch from another one at its offsets.
fn digest(header: &BatchHeader) -> i64 {
    if header.is_of_transaction() {
        // An abort empties a batch, and keeps its producer. Markers have no sequence, but the server's time.
        let producer = header.producer;
        let time_ms = if producer.base_sequence < 0 { header.max_timestamp } else { 0 };
        let fields = [producer.id, producer.epoch.into(), producer.base_sequence.into(), time_ms];
        crc32c(fields.map(i64::to_be_bytes).as_flattened()).into()
    } else if !header.delete_horizon && header.record_count > header.last_offset_delta {
        header.checksum.into()
    } else {
        NO_DIGEST
    }
}

impl Mark {
    fn of(header: &BatchHeader) -> Mark {
        Mark(header.leader_epoch, header.next_offset(), digest(header), header.last_offset_delta)
    }

    fn epoch(self) -> i32 {
        self.0
    }

    fn next(self) -> i64 {
        self.1
    }

    fn base(self) -> i64 {
        self.1.saturating_sub(1 + i64::from(self.3))
    }

    fn compare(self, found: &BatchHeader) -> Found {
        let Mark(epoch, next, digest, _) = Mark::of(found);
        let has_digests = digest != NO_DIGEST && self.2 != NO_DIGEST;
        if is_filler(found) || found.base_offset >= self.next() && epoch >= self.epoch() {
            Found::Unknown
        } else if (epoch, next) != (self.epoch(), self.next()) || has_digests && digest != self.2 {
            Found::Other(Some(epoch))
        } else if has_digests {
            Found::Same
        } else {
            Found::Unknown
        }
    }
}

/// Where a partition stops having what a reader has read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommonEnd {
    /// The reader has not read the records from here on.
    pub offset: i64,
    /// Its history does not tell whether it has read those from here to `offset`.
    pub unknown_from: i64,
    /// It has read those from here to `unknown_from`, unless their leader epoch has the number of a lost one: the batch that would
    /// show that is deleted.
    pub unproven_from: i64,
}

/// The first and the last batch that were read in each leader epoch of one partition, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchHistory(Vec<Mark>);

/// How many of the marks may be left after a loss, and the newest of them that certainly is.
struct Survivors {
    count: usize,
    proof: Option<Mark>,
}

impl BatchHistory {
    /// Notes the next batch. Beyond `most` batches it forgets old ones, but not the oldest, which shows a loss of everything.
    pub fn note(&mut self, header: &BatchHeader, most: usize) {
        if is_filler(header) || self.next_offset().is_some_and(|next| header.next_offset() <= next) {
            return;
        }
        if matches!(self.0[..], [.., first, _] if first.epoch() == header.leader_epoch) {
            self.0.pop();
        }
        self.0.push(Mark::of(header));
        if self.0.len() > most.max(2) {
            self.0.remove(1);
        }
    }

    /// Notes the batch before a position that the reader has not reached by reading it.
    pub async fn note_before<E, F: Future<Output = Result<Option<BatchHeader>, E>>>(
        &mut self,
        (position, most): (i64, usize),
        offsets: &Range<i64>,
        header_at: impl Fn(i64) -> F,
    ) -> Result<(), E> {
        if offsets.start < position && position <= offsets.end && self.next_offset() < Some(position) {
            let found = header_at(position - 1).await?;
            found.filter(|it| it.base_offset < position).inspect(|it| self.note(it, most));
        }
        Ok(())
    }

    /// Forgets the batches from an offset on.
    pub fn truncate(&mut self, offset: i64) {
        self.0.retain(|mark| mark.base() < offset);
    }

    /// The offset after the newest batch.
    pub fn next_offset(&self) -> Option<i64> {
        self.0.last().map(|mark| mark.next())
    }

    /// That of the newest batch.
    pub fn leader_epoch(&self) -> Option<i32> {
        self.0.last().map(|mark| mark.epoch())
    }

    /// Takes the newest batch out. The rest changes only with the leader epoch.
    pub fn split_off_newest(&mut self) -> BatchHistory {
        BatchHistory(Vec::from_iter(self.0.pop()))
    }

    /// Undoes [`BatchHistory::split_off_newest`].
    pub fn append(&mut self, newer: &BatchHistory) {
        self.0.extend(&newer.0);
    }

    /// Whether the partition certainly lacks a batch that was read. As a rule, that takes one read.
    pub async fn has_lost<E, F: Future<Output = Result<Option<BatchHeader>, E>>>(
        &self,
        offsets: &Range<i64>,
        header_at: impl Fn(i64) -> F,
    ) -> Result<bool, E> {
        let Survivors { count, proof } = self.survivors(offsets, &header_at).await?;
        let Some(&newest) = self.0.last().filter(|newest| proof != Some(**newest)) else { return Ok(false) };
        if count < self.0.len() {
            return Ok(true);
        }
        // The newest batch is gone, but no later epoch can begin before it.
        let before = offsets.start..newest.base().max(offsets.start);
        let later = end_of_epoch(newest.epoch(), before.clone(), &header_at).await?;
        Ok(skip_gaps(later..before.end, &header_at).await? < before.end)
    }

    /// Where a reader at `position` must continue after a loss.
    pub async fn common_end<E, F: Future<Output = Result<Option<BatchHeader>, E>>>(
        &self,
        position: i64,
        offsets: &Range<i64>,
        header_at: impl Fn(i64) -> F,
    ) -> Result<CommonEnd, E> {
        let Survivors { count, proof } = self.survivors(offsets, &header_at).await?;
        let (kept, lost) = (self.0[..count].last(), self.0.get(count));
        let high = lost.map_or(position, |lost| lost.base().min(position)).min(offsets.end);
        let low = proof.map_or(offsets.start, Mark::next).min(high);
        let mut known = low;
        if let Some(kept) = kept {
            known = end_of_epoch(kept.epoch(), low..high, &header_at).await?;
        }
        // Between marks of two epochs, and before the oldest, the reader may have read epochs that it has no marks of.
        let offset = match (kept, lost) {
            (Some(kept), Some(lost)) if kept.epoch() == lost.epoch() => known,
            (Some(_), None) => known,
            (_, Some(lost)) => end_of_epoch(lost.epoch(), known..high, &header_at).await?,
            (None, None) => high,
        };
        let unknown_from = skip_gaps(known..offset, &header_at).await?;
        let is_proven = low == known || proof.map(Mark::epoch) == kept.map(|kept| kept.epoch());
        Ok(CommonEnd { offset, unknown_from, unproven_from: if is_proven { unknown_from } else { low } })
    }

    async fn survivors<E, F: Future<Output = Result<Option<BatchHeader>, E>>>(
        &self,
        offsets: &Range<i64>,
        header_at: &impl Fn(i64) -> F,
    ) -> Result<Survivors, E> {
        let (mut count, mut repeated_epoch) = (self.0.len(), None);
        for at in (0..self.0.len()).rev() {
            let mark = self.0[at];
            let found = if mark.next() > offsets.end || repeated_epoch == Some(mark.epoch()) {
                Found::Other(None)
            } else if mark.next() <= offsets.start {
                Found::Unknown
            } else {
                header_at(mark.next() - 1).await?.map_or(Found::Unknown, |found| mark.compare(&found))
            };
            match found {
                Found::Same => return Ok(Survivors { count, proof: Some(mark) }),
                Found::Unknown => {}
                Found::Other(epoch) => {
                    // A leader gives an offset out once. So this is another leader, even if it began with the same bytes.
                    repeated_epoch = epoch.filter(|epoch| *epoch == mark.epoch()).or(repeated_epoch);
                    count = at;
                }
            }
        }
        Ok(Survivors { count, proof: None })
    }
}

/// The first of some offsets that is of a later leader epoch, or their end.
async fn end_of_epoch<E, F: Future<Output = Result<Option<BatchHeader>, E>>>(
    epoch: i32,
    Range { start: mut low, end: mut high }: Range<i64>,
    header_at: &impl Fn(i64) -> F,
) -> Result<i64, E> {
    while low < high {
        let middle = low + (high - low) / 2;
        match header_at(middle).await? {
            Some(found) if found.leader_epoch > epoch => high = middle,
            _ => low = middle + 1,
        }
    }
    Ok(low)
}

/// The first of some offsets that is in a batch and not in a gap, or their end.
async fn skip_gaps<E, F: Future<Output = Result<Option<BatchHeader>, E>>>(
    Range { mut start, end }: Range<i64>,
    header_at: &impl Fn(i64) -> F,
) -> Result<i64, E> {
    while start < end {
        match header_at(start).await? {
            Some(found) if is_filler(&found) => start = found.next_offset().max(start + 1),
            found => return Ok(found.map_or(start, |found| found.base_offset.clamp(start, end))),
        }
    }
    Ok(end)
}
