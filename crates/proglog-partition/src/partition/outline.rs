//! A partition from afar: where its records lie, and when they came. Most of it is known without reading.

use std::cmp::Reverse;
use std::ops::ControlFlow;
use std::time::Duration;

use proglog_wire::batch::BatchHeader;
use proglog_wire::threads::lock;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::places::Place;
use super::search::search;
use super::{FetchError, Partition, ReadError};
use crate::reports::{Finding, quoted};
use crate::tier::StoredFile;

/// More segments than this are shown together.
const BLOCKS_MAX: usize = 128;
/// A timeline tells this many parts of a partition's life apart.
const MOMENTS: i64 = 512;
/// An outline does not wait longer for the store.
const STORE_TIME: Duration = Duration::from_millis(500);
/// An offset that seems older than this is read, since it may hold no record.
const ESTIMATE_MS_MAX: i64 = 10_000;

/// Where records lie, from cold to hot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Home {
    /// Only in the store.
    Store,
    /// In the store, and at least partly in the node's cache.
    Cached,
    Disk,
    /// In the segment that is being written.
    Writing,
}

/// A segment, or some that follow one another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Block {
    pub home: Home,
    pub segments: u64,
    pub bytes: u64,
    /// Its first offset. On the disk, that is known to within 4 MiB.
    pub offset: i64,
    /// No record in it is younger.
    pub newest_ms: Option<i64>,
    pub damage: Option<Damage>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub(crate) reason: String,
    /// What mends it.
    pub(crate) command: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outline {
    pub records: u64,
    /// Those that the store does not have.
    pub local_records: u64,
    pub blocks: Vec<Block>,
}

/// The records before an offset had come by a time. Those since the moment before lie in `home`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub offset: i64,
    pub time_ms: i64,
    pub home: Home,
}

/// How old the record at an offset is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Age {
    /// That offset, or the nearest that there is. A read advances it past offsets without a committed record.
    pub offset: i64,
    /// Offsets from there on. 0 if a consumer of committed records has nothing to read.
    pub records: u64,
    /// It is not younger than this. `None` if there is no such record, or nothing is known of it.
    pub time_ms: Option<i64>,
    /// Whether it was read for that, and whether that has worked.
    pub is_read: bool,
    pub is_exact: bool,
}

/// At most about `BLOCKS_MAX` blocks: neighbours in the same place become one.
pub fn merge_blocks(blocks: Vec<Block>) -> Vec<Block> {
    let most = blocks.iter().map(|block| block.segments).sum::<u64>().div_ceil(BLOCKS_MAX as u64);
    let mut merged: Vec<Block> = Vec::new();
    for block in blocks {
        match merged.last_mut() {
            Some(last)
                if last.segments < most && last.home.max(Home::Cached) == block.home.max(Home::Cached) =>
            {
                last.segments += block.segments;
                last.bytes += block.bytes;
                (last.home, last.newest_ms) =
                    (last.home.max(block.home), last.newest_ms.max(block.newest_ms));
                last.damage = last.damage.take().or(block.damage);
            }
            _ => merged.push(block),
        }
    }
    merged
}

/// Moments in their order, of which those that lie within `grain_ms` become one.
struct Timeline {
    moments: Vec<Moment>,
    grain_ms: i64,
}

impl Timeline {
    fn push(&mut self, offset: i64, time_ms: i64, home: Home) {
        // Producers choose timestamps, and may go back.
        let (least_offset, least_ms) = self.moments.last().map_or((0, 0), |last| (last.offset, last.time_ms));
        let moment = Moment { offset: offset.max(least_offset), time_ms: time_ms.max(least_ms), home };
        match &mut self.moments[..] {
            [.., before, last] if moment.time_ms - before.time_ms <= self.grain_ms && last.home == home => {
                *last = moment
            }
            _ => self.moments.push(moment),
        }
    }
}

fn home_of(file: &StoredFile) -> Home {
    if file.is_cached { Home::Cached } else { Home::Store }
}

/// About when the record at an offset was made: a header has the times of the first and of the youngest.
fn time_in(header: &BatchHeader, offset: i64) -> i64 {
    let part = (offset - header.base_offset).max(0) as f64 / f64::from(header.last_offset_delta.max(1));
    let has_first = !header.log_append_time && !header.delete_horizon;
    let span_ms = if has_first { header.max_timestamp.saturating_sub(header.base_timestamp) } else { 0 };
    header.max_timestamp.saturating_sub((span_ms as f64 * (1.0 - part)) as i64)
}

impl Partition {
    /// The files with records that only the store has, as far as it was last seen.
    fn stored_files(&self) -> Vec<StoredFile> {
        let stored = self.only_stored().zip(self.folder.as_ref());
        stored.map(|((offsets, _), folder)| folder.files(offsets)).unwrap_or_default()
    }

    /// The first entry of the segment that is being written.
    fn first_written(&self) -> u64 {
        self.group.log().segments().ok().and_then(|all| Some(all.last()?.base_index)).unwrap_or_default()
    }

    /// Keeps what a verification has found, instead of what the one before has. Its own reads may not meet that: they have caches.
    #[doc(hidden)]
    pub fn set_findings(&self, findings: Vec<Finding>) {
        *lock(&self.findings) = findings;
    }

    /// Its segments, the oldest first.
    #[doc(hidden)]
    pub fn outline(&self) -> Outline {
        let findings = lock(&self.findings).clone();
        // What has no place is shown at the newest.
        let found = |is_stored, range: std::ops::Range<u64>, is_newest| {
            let is_in = |finding: &&Finding| finding.first.map_or(is_newest, |first| range.contains(&first));
            let finding = findings.iter().filter(|finding| finding.is_stored == is_stored).find(is_in)?;
            Some(format!("lsfs verify has found {}", finding.reason))
        };
        let (mut blocks, files) = (Vec::new(), self.stored_files());
        for (at, file) in files.iter().enumerate() {
            let offsets = file.offsets.start as u64..file.offsets.end as u64;
            let verified = found(true, offsets, at + 1 == files.len())
                .map(|reason| format!("{reason}; put the object back"));
            let damage = file.damage.clone().or(verified).map(|reason| {
                let (topic, number) = file.path.split_once('/').unwrap_or_default();
                let number = number.split('/').next().unwrap_or_default();
                let records = file.offsets.end - self.start_offset();
                Damage {
                    reason: format!("{reason}. The last way out deletes all {records} records up to there, intact ones too:"),
                    command: format!(
                        "lsfs topics trim {topic} --partition {number} --before {}",
                        file.offsets.end
                    ),
                }
            });
            let (offset, newest_ms) = (file.offsets.start, file.newest_ms);
            blocks.push(Block {
                home: home_of(file),
                segments: 1,
                bytes: file.bytes,
                offset,
                newest_ms,
                damage,
            });
        }
        // The command is run elsewhere than the node was started.
        let dir = std::path::absolute(self.dir()).unwrap_or_else(|_| self.dir().to_path_buf());
        let log = self.group.log();
        let (segments, lost) = (log.segments().unwrap_or_default(), log.lost().unwrap_or_default());
        self.group.with_state(|state| {
            let places = state.places();
            for segment in segments
                .iter()
                .filter(|segment| !segment.is_sealed || segment.next_index > places.first().index)
            {
                let is_in = |indexes: &std::ops::Range<u64>| {
                    indexes.start < segment.next_index && indexes.end > segment.base_index
                };
                let met = lost.iter().find(|lost| is_in(&lost.indexes));
                let met = met.map(|lost| format!("{lost} cannot be read, and no other node has helped"));
                let indexes =
                    segment.base_index..if segment.is_sealed { segment.next_index } else { u64::MAX };
                let damage = met.or_else(|| found(false, indexes, !segment.is_sealed)).map(|reason| Damage {
                    reason: format!("{reason}; stop the node, and repair its log"),
                    command: format!("lsfs repair {}", quoted(&dir.to_string_lossy())),
                });
                let after = places.after_index(segment.next_index).unwrap_or_else(|| state.end());
                blocks.push(Block {
                    home: if segment.is_sealed { Home::Disk } else { Home::Writing },
                    segments: 1,
                    bytes: segment.used_bytes,
                    offset: places.before_index(segment.base_index).offset,
                    newest_ms: Some(after.log_time).filter(|time| *time != i64::MIN),
                    damage,
                });
            }
            let (start, next) = (state.start_offset(), state.next_offset());
            let local_records = (next - state.tiered().offset.clamp(start, next)) as u64;
            Outline { records: (next - start) as u64, local_records, blocks: merge_blocks(blocks) }
        })
    }

    /// Where a record lies, and in which file.
    #[doc(hidden)]
    pub async fn home_of(&self, offset: i64) -> Result<Option<(Home, String)>, ReadError> {
        let Some(place) = self.locate(offset).await? else {
            let file = self.stored_files().into_iter().find(|file| file.offsets.contains(&offset));
            return Ok(file.map(|file| (home_of(&file), file.path)));
        };
        let home = if place.index < self.first_written() { Home::Disk } else { Home::Writing };
        Ok(Some((home, place.file.rsplit('/').next().unwrap_or_default().to_string())))
    }

    async fn time_of(&self, offset: i64) -> Result<Option<i64>, FetchError> {
        let batches = self.read_range(offset..i64::MAX, 1, 1).await?;
        Ok(BatchHeader::decode(&batches).ok().map(|header| time_in(&header, offset)))
    }

    /// How old a record is. It is read only if that is allowed, and the places leave much doubt.
    #[doc(hidden)]
    pub async fn age_of(&self, offset: i64, now_ms: i64, may_read: bool) -> Age {
        let (mut offset, stable, next, around) = self.group.with_state(|state| {
            let (offset, places) = (offset.clamp(state.start_offset(), state.next_offset()), state.places());
            let after = places.after_offset(offset + 1).unwrap_or_else(|| state.end());
            let around = (places.before_offset(offset).log_time, after.log_time);
            (
                offset,
                state.stable_offset(),
                state.next_offset(),
                (offset >= state.local_start_offset()).then_some(around),
            )
        });
        if offset >= stable {
            return Age { offset, records: 0, time_ms: None, is_read: false, is_exact: false };
        }
        let is_clear = |(earliest, latest): (i64, i64)| {
            // After one record from the future, the time of the log stands still.
            (now_ms - ESTIMATE_MS_MAX..=now_ms + 1000).contains(&latest)
                && latest.saturating_sub(earliest) <= 1000
        };
        let known_ms = around
            .map(|(_, latest)| latest)
            .or_else(|| self.folder.as_ref()?.files(offset..offset + 1).first()?.newest_ms);
        let (is_read, from) = (may_read && !around.is_some_and(is_clear), offset);
        let found = match is_read {
            true => timeout(STORE_TIME, self.seek_record(&mut offset)).await.ok().and_then(Result::ok),
            false => None,
        };
        let records = (next - offset).max(1) as u64;
        let (records, time_ms) = match found {
            Some(Some(header)) => (records, Some(time_in(&header, offset))),
            Some(None) => (0, None),
            None => (records, known_ms.filter(|_| offset == from)),
        };
        Age { offset, records, time_ms, is_read, is_exact: found.is_some() }
    }

    /// When its records came, and the bytes that were read for that. Places lie 4 MiB apart, which is long in a quiet log: so the longest
    /// stretches are read, up to `read_bytes`.
    #[doc(hidden)]
    pub async fn timeline(&self, read_bytes: u64) -> (Vec<Moment>, u64) {
        let (start, end, stretches) = self.group.with_state(|state| {
            (state.start_offset(), state.end(), state.places().stretches(state.end()).collect::<Vec<_>>())
        });
        if start == end.offset {
            return (Vec::new(), 0);
        }
        let files = self.stored_files();
        let first_ms = timeout(STORE_TIME, self.time_of(start)).await.ok().and_then(Result::ok).flatten();
        let first_ms = first_ms.or_else(|| files.first()?.newest_ms).unwrap_or(end.log_time).max(0);
        let grain_ms = end.log_time.saturating_sub(first_ms).max(0) / MOMENTS;
        let span_ms = |(from, to): &(Place, Place)| to.log_time.saturating_sub(from.log_time.max(first_ms));
        let mut long: Vec<_> = stretches.iter().filter(|stretch| span_ms(stretch) > 2 * grain_ms).collect();
        long.sort_by_key(|stretch| Reverse(span_ms(stretch)));
        let mut left = read_bytes;
        long.retain(|(from, to)| left.checked_sub(to.bytes - from.bytes).map(|rest| left = rest).is_some());

        let (mut timeline, written) = (Timeline { moments: Vec::new(), grain_ms }, self.first_written());
        timeline.push(start, first_ms, Home::Store);
        for file in &files {
            timeline.push(file.offsets.end, file.newest_ms.unwrap_or_default(), home_of(file));
        }
        for stretch @ &(from, to) in &stretches {
            let home = if to.index <= written { Home::Disk } else { Home::Writing };
            if long.contains(&stretch) {
                let read = self.read_log(move |log| {
                    // What cannot be read is drawn as one slope.
                    let _unread = search(log, from, to.index, |batch| {
                        let header = batch.header();
                        timeline.push(header.base_offset, time_in(header, header.base_offset), home);
                        timeline.push(header.next_offset(), header.max_timestamp, home);
                        ControlFlow::<()>::Continue(())
                    });
                    timeline
                });
                timeline = read.await;
            }
            timeline.push(to.offset, to.log_time, home);
        }
        (timeline.moments, read_bytes - left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_segments_become_few_blocks_that_keep_their_places_and_their_damage() {
        let block = |at: i64| Block {
            home: match at {
                0..9000 if at % 2 == 0 => Home::Store,
                0..9000 => Home::Cached,
                9000..9999 => Home::Disk,
                _ => Home::Writing,
            },
            segments: 1,
            bytes: 10,
            offset: at,
            newest_ms: Some(at),
            damage: (at == 777).then(|| Damage { reason: String::new(), command: String::new() }),
        };
        let merged = merge_blocks((0..10_000).map(block).collect());
        assert!(merged.len() <= BLOCKS_MAX + 2, "{}", merged.len());
        let bytes =
            |home| merged.iter().filter(|block| block.home == home).map(|block| block.bytes).sum::<u64>();
        assert_eq!([Home::Cached, Home::Disk, Home::Writing].map(bytes), [90_000, 9990, 10]);
        let damaged = merged.iter().find(|block| block.damage.is_some()).unwrap();
        assert!((damaged.offset..=damaged.newest_ms.unwrap()).contains(&777));
    }

    #[test]
    fn a_timeline_is_short_and_keeps_its_pauses() {
        let mut timeline = Timeline { moments: Vec::new(), grain_ms: 100 };
        for offset in 0..10_000 {
            timeline.push(offset, offset / 10 + if offset < 5000 { 0 } else { 60_000 }, Home::Disk);
        }
        timeline.push(0, i64::MIN, Home::Disk);
        let moments = timeline.moments;
        assert!(moments.len() < 20 && moments.is_sorted_by_key(|moment| (moment.time_ms, moment.offset)));
        assert!(
            moments.windows(2).any(|pair| (pair[0].offset, pair[1].offset) == (4999, 5000)),
            "{moments:?}"
        );
    }
}
