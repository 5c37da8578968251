//! The index of aborted transactions, and what it makes of decided batches.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_wire::batch::{BatchHeader, Marker, each_verified};

/// Bytes of a transaction in a snapshot.
const ABORTED_BYTES: usize = 24;
const NEWEST_MAX: usize = 1024;

/// The first offset of each aborted transaction, by its producer and its last offset.
///
/// A reader takes its clone, which is cheap, before it reads: the index forgets what leaves the log.
#[derive(Clone, Debug, Default, Eq)]
pub(super) struct Aborted {
    older: Arc<Ranges>,
    /// Apart, so that only these are copied when one is added while a reader has its clone.
    newest: Arc<Ranges>,
}

type Ranges = BTreeMap<(i64, i64), i64>;

impl PartialEq for Aborted {
    fn eq(&self, other: &Aborted) -> bool {
        BTreeSet::from_iter(self.all()) == BTreeSet::from_iter(other.all())
    }
}

impl Aborted {
    pub(super) fn len(&self) -> usize {
        self.older.len() + self.newest.len()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = [i64; 3]> {
        self.older.iter().chain(&*self.newest).map(|((id, last), first)| [*id, *last, *first])
    }

    /// Notes a marker at an offset. In this copy, its producer had records without a marker from `open_from` on.
    pub(super) fn note(&mut self, marker: Marker, offset: i64, open_from: Option<i64>) {
        if self.newest.len() >= NEWEST_MAX {
            Arc::make_mut(&mut self.older).extend(&*std::mem::take(&mut self.newest));
        }
        let mut insert =
            |first, last| Arc::make_mut(&mut self.newest).insert((marker.producer_id, last), first);
        let first = marker.first_offset.unwrap_or(offset);
        // They are of an earlier transaction, whose marker is lost.
        if let Some(earlier) = open_from.filter(|earlier| *earlier < first) {
            insert(earlier, first - 1);
        }
        if !marker.commits && first < offset {
            insert(first, offset);
        }
    }

    /// Forgets the transactions that end before an offset.
    pub(super) fn forget_before(&mut self, offset: i64) {
        for ranges in [&mut self.older, &mut self.newest] {
            if ranges.keys().any(|(_, last)| *last < offset) {
                Arc::make_mut(ranges).retain(|(_, last), _| *last >= offset);
            }
        }
    }

    /// The first offset of the aborted transaction that a batch or marker is of.
    fn first_of(&self, header: &BatchHeader) -> Option<i64> {
        let (id, offset) = (header.producer.id, header.base_offset);
        let (_, first) = [&self.older, &self.newest]
            .into_iter()
            .find_map(|ranges| ranges.range((id, offset)..=(id, i64::MAX)).next())?;
        Some(*first).filter(|first| header.transactional && *first <= offset)
    }

    /// Whether a batch has aborted records.
    pub(super) fn has(&self, header: &BatchHeader) -> bool {
        !header.control && self.first_of(header).is_some()
    }

    /// A decided batch in the form that needs no index: an aborted one is empty, and a committed one is plain.
    pub(super) fn settle<'a>(&self, header: &BatchHeader, batch: &'a [u8]) -> Cow<'a, [u8]> {
        match header.transactional && !header.control {
            true if self.has(header) => header.with_records([], None).into(),
            true => header.flagged(batch, false).into(),
            false => batch.into(),
        }
    }

    /// Decided batches for a reader that knows nothing of transactions: they are settled, and markers are empty.
    pub(super) fn hide(&self, batches: Bytes) -> Bytes {
        if each_verified(&batches).all(|(header, _)| !header.transactional) {
            return batches;
        }
        let mut plain = Vec::with_capacity(batches.len());
        for (header, batch) in each_verified(&batches) {
            match header.control {
                true => plain.extend(header.with_records([], None)),
                false => plain.extend_from_slice(&self.settle(&header, batch)),
            }
        }
        plain.into()
    }

    /// The producer and the first offset of each aborted transaction in these batches, for Kafka's clients. They pass over a producer
    /// until its marker, so the batches are cut where one is lost.
    pub(super) fn list(&self, batches: &mut Bytes) -> Vec<(i64, i64)> {
        let (mut listed, mut passed_over, mut length) = (Vec::new(), BTreeSet::new(), 0);
        for (header, batch) in each_verified(batches) {
            let id = header.producer.id;
            match self.first_of(&header) {
                Some(first) => listed.extend(passed_over.insert(id).then_some((id, first))),
                None if passed_over.contains(&id) && header.transactional => break,
                None => {}
            }
            if header.control {
                passed_over.remove(&id);
            }
            length += batch.len();
        }
        batches.truncate(length);
        listed
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put_u32(self.len() as u32);
        self.all().flatten().for_each(|field| out.put_u64(field as u64));
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Aborted, StateFault> {
        let count = fields.count(ABORTED_BYTES, "aborted transactions")?;
        let mut next = || fields.u64("aborted transaction").map(|field| field as i64);
        let all = (0..count).map(|_| Ok(((next()?, next()?), next()?)));
        Ok(Aborted { older: Arc::new(all.collect::<Result<_, StateFault>>()?), newest: Arc::default() })
    }
}
