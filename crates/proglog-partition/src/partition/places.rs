//! Known places of a partition's log: where a look-up begins, and where the log may begin anew.

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

/// Bytes of the log between two places, at least.
const SPACING_BYTES: u64 = 4 << 20;
/// If there are more places, every second one is dropped. Later ones then lie further apart.
const PLACES_MAX: usize = 8192;
/// Bytes of a place in a snapshot.
const PLACE_BYTES: usize = 48;

/// A place between two entries of the log, with what lies before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Index of the entry that follows.
    pub index: u64,
    /// Offset of the record that follows.
    pub offset: i64,
    /// The greatest timestamp of the records since the place before; `i64::MIN` if there are none.
    pub max_timestamp: i64,
    /// The greatest timestamp of all records before it: the log's time.
    pub log_time: i64,
    /// Bytes of all entries before it.
    pub bytes: u64,
    /// A sum over all entries before it. Equal stretches of two logs change it by the same amount.
    pub digest: u64,
}

impl Place {
    /// The beginning of a log.
    pub(crate) const START: Place =
        Place { index: 0, offset: 0, max_timestamp: i64::MIN, log_time: i64::MIN, bytes: 0, digest: 0 };

    /// Notes records with timestamps up to this one.
    pub(super) fn note_timestamp(&mut self, timestamp: i64) {
        self.max_timestamp = self.max_timestamp.max(timestamp);
        self.log_time = self.log_time.max(timestamp);
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        let Place { index, offset, max_timestamp, log_time, bytes, digest } = *self;
        for field in [index, offset as u64, max_timestamp as u64, log_time as u64, bytes, digest] {
            out.put_u64(field);
        }
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Place, StateFault> {
        Ok(Place {
            index: fields.u64("index of a place")?,
            offset: fields.u64("offset of a place")? as i64,
            max_timestamp: fields.u64("greatest timestamp before a place")? as i64,
            log_time: fields.u64("time of the log")? as i64,
            bytes: fields.u64("bytes before a place")?,
            digest: fields.u64("digest of a place")?,
        })
    }
}

/// The known places of a log, in its order.
///
/// **Invariant.** There is at least one. The first is where the log begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Places(Vec<Place>);

impl Places {
    /// The places of a log that begins here.
    pub fn new(first: Place) -> Places {
        Places(vec![Place { max_timestamp: i64::MIN, ..first }])
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Where the log begins.
    pub fn first(&self) -> Place {
        self.0[0]
    }

    /// Notes the present end of the log if the last place is far enough away. Says whether it is.
    pub(super) fn note(&mut self, end: Place) -> bool {
        let (first, last) = (self.first(), self.last());
        let spacing_bytes = SPACING_BYTES.max((end.bytes - first.bytes) / (PLACES_MAX as u64 / 2));
        end.bytes - last.bytes >= spacing_bytes && self.note_now(end)
    }

    /// Notes the present end of the log if there are records since the last place. Says whether there are.
    pub(super) fn note_records(&mut self, end: Place) -> bool {
        end.offset > self.last().offset && self.note_now(end)
    }

    fn note_now(&mut self, end: Place) -> bool {
        self.0.push(end);
        if self.0.len() > PLACES_MAX {
            self.thin_out();
        }
        true
    }

    /// Drops every second place.
    fn thin_out(&mut self) {
        let mut dropped_max = None;
        let mut at = 0;
        self.0.retain_mut(|place| {
            let is_kept = at % 2 == 0;
            at += 1;
            match dropped_max.take() {
                Some(timestamp) => place.max_timestamp = place.max_timestamp.max(timestamp),
                None if !is_kept => dropped_max = Some(place.max_timestamp),
                None => {}
            }
            is_kept
        });
    }

    /// The last place at or before an offset: a search for it begins there.
    #[doc(hidden)]
    pub fn before_offset(&self, offset: i64) -> Place {
        let after = self.0.partition_point(|place| place.offset <= offset);
        self.0[after.saturating_sub(1)]
    }

    /// The first place at or after an offset.
    pub(super) fn after_offset(&self, offset: i64) -> Option<Place> {
        self.0.get(self.0.partition_point(|place| place.offset < offset)).copied()
    }

    /// The place after which a record may be the first with this timestamp or a greater one. `None` if all of them lie
    /// after the last place, or nowhere.
    pub(crate) fn before_timestamp(&self, timestamp: i64) -> Option<Place> {
        let mut stretches = self.0.iter().zip(&self.0[1..]);
        stretches.find(|(_, end)| end.max_timestamp >= timestamp).map(|(start, _)| *start)
    }

    /// The last place at or before an entry.
    pub(crate) fn before_index(&self, index: u64) -> Place {
        let after = self.0.partition_point(|place| place.index <= index);
        self.0[after.saturating_sub(1)]
    }

    /// The first place at or after an entry.
    pub(super) fn after_index(&self, index: u64) -> Option<Place> {
        self.0.get(self.0.partition_point(|place| place.index < index)).copied()
    }

    /// The stretches between places, and the last one up to the log's end.
    pub(super) fn stretches(&self, end: Place) -> impl Iterator<Item = (Place, Place)> {
        self.0.iter().copied().zip(self.0[1..].iter().copied().chain([end]))
    }

    /// The last place.
    pub fn last(&self) -> Place {
        self.0[self.0.len() - 1]
    }

    /// The place before the last one, or the only one.
    pub(super) fn before_last(&self) -> Place {
        self.0[self.0.len().saturating_sub(2)]
    }

    /// The first place after which at most `keep_bytes` lie, and no stretch before it has a record from
    /// `keep_timestamp` on. Retention deletes what lies before it.
    pub(crate) fn retained_from(
        &self,
        end_bytes: u64,
        keep_bytes: Option<u64>,
        keep_timestamp: Option<i64>,
    ) -> Place {
        let by_bytes = keep_bytes.map_or(0, |keep_bytes| {
            // The log keeps at least as much as was asked for.
            self.0.partition_point(|place| end_bytes - place.bytes >= keep_bytes).saturating_sub(1)
        });
        let by_time = keep_timestamp.map_or(0, |keep_timestamp| {
            self.0[1..].iter().take_while(|end| end.max_timestamp < keep_timestamp).count()
        });
        self.0[by_bytes.max(by_time)]
    }

    /// Drops the places that are not needed for records from `offset` on.
    pub(super) fn begin_at(&mut self, offset: i64) {
        let after = self.0.partition_point(|place| place.offset <= offset);
        self.0.drain(..after.saturating_sub(1));
        self.0[0].max_timestamp = i64::MIN;
    }

    /// Lets the log begin at a place, unless it begins later.
    pub(super) fn begin_with(&mut self, first: Place) {
        if first.index > self.0[0].index {
            self.0.retain(|place| place.index > first.index);
            self.0.insert(0, first);
        }
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put_u32(self.0.len() as u32);
        self.0.iter().for_each(|place| place.encode(out));
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Places, StateFault> {
        let places: Vec<Place> = (0..fields.count(PLACE_BYTES, "places")?)
            .map(|_| Place::decode(fields))
            .collect::<Result<_, _>>()?;
        match places.is_empty() {
            true => Err(StateFault::Value { field: "places", found: 0 }),
            false => Ok(Places(places)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A log with an entry of 1 MiB and one record for each timestamp.
    fn places_of(timestamps: impl IntoIterator<Item = i64>) -> (Places, Place) {
        let (mut places, mut end) = (Places::new(Place::START), Place::START);
        for timestamp in timestamps {
            end = Place { index: end.index + 1, offset: end.offset + 1, bytes: end.bytes + MIB, ..end };
            end.note_timestamp(timestamp);
            if places.note(end) {
                end.max_timestamp = i64::MIN;
            }
        }
        (places, end)
    }

    #[test]
    fn a_search_begins_at_the_last_place_before() {
        let (places, _) = places_of(0..20);
        for (offset, expected) in [(-1, 0), (0, 0), (3, 0), (4, 4), (19, 16), (i64::MAX, 20)] {
            assert_eq!(places.before_offset(offset).offset, expected, "{offset}");
        }
        // One record is far ahead of its time.
        let (places, _) = places_of([1, 2, 3, 4, 5, 90, 6, 7, 8, 9, 10, 11, 12]);
        for (timestamp, expected) in [(0, Some(0)), (4, Some(0)), (5, Some(4)), (11, Some(4)), (91, None)] {
            assert_eq!(places.before_timestamp(timestamp).map(|place| place.offset), expected, "{timestamp}");
        }
    }

    #[test]
    fn a_long_log_has_no_more_places_than_a_short_one() {
        let (places, end) = places_of(0..200_000);
        assert!((PLACES_MAX / 4..=PLACES_MAX).contains(&places.0.len()), "{}", places.0.len());
        for timestamp in [0, 1, 77_777, 150_000, 199_000] {
            let place = places.before_timestamp(timestamp).unwrap();
            assert!((0..200).contains(&(timestamp - place.offset)), "{timestamp}: {place:?}");
        }
        assert!(end.bytes - places.last().bytes < 200 * MIB);
    }

    #[test]
    fn retention_deletes_whole_stretches_only() {
        let (places, end) = places_of(100..120);
        let from = |bytes: Option<u64>, timestamp| {
            places.retained_from(end.bytes, bytes.map(|mib| mib * MIB), timestamp).offset
        };
        for (bytes, timestamp, expected) in [
            (None, None, 0),
            (Some(20), None, 0),
            (Some(17), None, 0),
            (Some(16), None, 4),
            (Some(1), None, 16),
            (Some(0), None, 20),
            (None, Some(100), 0),
            (None, Some(103), 0),
            (None, Some(104), 4),
            (None, Some(1000), 20),
            (Some(16), Some(108), 8),
        ] {
            assert_eq!(from(bytes, timestamp), expected, "{bytes:?} {timestamp:?}");
        }
    }
}
