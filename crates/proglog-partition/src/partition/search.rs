//! Looks for records by time, and for the ends of epochs.

use std::ops::{ControlFlow, Range};

use lsfs_raft::{EntryId, EntryKind, RaftLog};
use proglog_wire::batch::{Batch, BatchHeader};

use super::command::Command;
use super::fetch::{ReadError, require_entries};
use super::places::{Place, Places};
use super::sweep::batch_of;
use super::{DECOMPRESSED_BYTES_MAX, look_into};
use crate::reports::RecordPlace;
use crate::tier::{Folder, TierError};

/// A record that was looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// Its offset.
    pub offset: i64,
    /// Its timestamp.
    pub timestamp: i64,
    /// The epoch of the leader that took it.
    pub leader_epoch: i32,
}

/// Hands the batches from a place on over, up to an entry, until `see` breaks off with what it has found.
pub(super) fn search<T>(
    log: &RaftLog,
    from: Place,
    end_index: u64,
    mut see: impl FnMut(&Batch<'_>) -> ControlFlow<T>,
) -> Result<Option<T>, ReadError> {
    let mut entries = log.entries(from.index..end_index)?.skip_gaps();
    loop {
        let seen = entries.lend_next(|entry| {
            Ok(batch_of(&entry)?.map_or(ControlFlow::Continue(()), |batch| see(&batch)))
        })?;
        match seen {
            Some(Ok(ControlFlow::Continue(()))) => {}
            Some(Ok(ControlFlow::Break(found))) => return Ok(Some(found)),
            Some(Err(fault)) => return Err(ReadError::Command { index: entries.next_index() - 1, fault }),
            None => return require_entries(log, end_index).map(|()| None),
        }
    }
}

/// The last batch of a partition whose node is stopped.
///
/// # Errors
/// If the log cannot be read.
pub fn last_batch(log: &RaftLog) -> lsfs_raft::Result<Option<BatchHeader>> {
    let Some(first) = log.first_index()? else { return Ok(None) };
    for index in (first..log.next_index()?).rev() {
        let entry = match log.read(index) {
            Err(error) if error.is_corruption() => continue,
            entry => entry?,
        };
        if entry.kind == EntryKind::Command
            && let Ok(Command::Batch(header)) = Command::decode(&entry.command)
        {
            return Ok(Some(header));
        }
    }
    Ok(None)
}

/// Where the batch with an offset lies.
pub(super) fn locate(
    log: &RaftLog,
    from: Place,
    end_index: u64,
    offset: i64,
) -> Result<Option<RecordPlace>, ReadError> {
    let mut entries = log.entries(from.index..end_index)?.skip_gaps();
    loop {
        let seen = entries.lend_next(|entry| match (entry.kind, Command::decode(entry.command)) {
            (EntryKind::Command, Ok(Command::Batch(header))) if header.next_offset() > offset => {
                Some((entry.id(), header))
            }
            _ => None,
        })?;
        let Some(seen) = seen else { return Ok(None) };
        let Some((EntryId { index, term, .. }, header)) = seen else { continue };
        if header.base_offset > offset {
            return Ok(None);
        }
        let (file, position) = log.file_of(index)?;
        return Ok(Some(RecordPlace {
            term,
            index,
            batch: (header.base_offset, header.next_offset()),
            checksum: header.checksum,
            file: file.display().to_string(),
            position,
            ..RecordPlace::default()
        }));
    }
}

/// The first record from `start` on with this timestamp or a later one, looked for from a place on.
pub(super) fn find_time(
    log: &RaftLog,
    from: Place,
    start: i64,
    end_index: u64,
    timestamp: i64,
) -> Result<Option<FoundRecord>, ReadError> {
    let mut buffer = Vec::new();
    search(log, from, end_index, |batch| {
        first_from_time(batch, start, timestamp, &mut buffer)
            .map_or(ControlFlow::Continue(()), ControlFlow::Break)
    })
}

/// The first record of a batch from `start` on with this timestamp or a later one.
fn first_from_time(
    batch: &Batch<'_>,
    start: i64,
    timestamp: i64,
    buffer: &mut Vec<u8>,
) -> Option<FoundRecord> {
    let header = batch.header();
    if header.max_timestamp < timestamp || header.next_offset() <= start {
        return None;
    }
    let leader_epoch = header.leader_epoch;
    let Ok(records) = batch.records(DECOMPRESSED_BYTES_MAX, buffer) else {
        // Nobody can look into the batch. Its first record is the best answer.
        return Some(FoundRecord {
            offset: header.base_offset.max(start),
            timestamp: header.max_timestamp,
            leader_epoch,
        });
    };
    let mut found = records.map_while(Result::ok).map(|record| FoundRecord {
        offset: header.offset_of(&record),
        timestamp: header.timestamp_of(&record),
        leader_epoch,
    });
    found.find(|found| found.timestamp >= timestamp && found.offset >= start)
}

/// The same for offsets that are in the store, from the version `least` on.
pub async fn find_stored_time(
    folder: &Folder,
    least: u64,
    mut offsets: Range<i64>,
    timestamp: i64,
) -> Result<Option<FoundRecord>, TierError> {
    while let Some(bytes) = folder.batch_from_time(least, offsets.clone(), timestamp).await? {
        let start = offsets.start;
        let look = move || {
            let batch = Batch::decode(&bytes, usize::MAX).expect("it was verified");
            (first_from_time(&batch, start, timestamp, &mut Vec::new()), batch.header().next_offset())
        };
        match look_into(look).await {
            (None, next) if next < offsets.end => offsets.start = next,
            (found, _) => return Ok(found),
        }
    }
    Ok(None)
}

/// The record with the greatest timestamp of those from `start` on.
pub(super) fn find_newest(
    log: &RaftLog,
    places: &Places,
    start: i64,
    end: Place,
) -> Result<Option<FoundRecord>, ReadError> {
    let mut newest = (end, i64::MIN);
    for (from, to) in places.stretches(end) {
        // Some records of the first stretch may be deleted. What they said does not count.
        let timestamp = match from.offset < start {
            true => newest_timestamp(log, from, start, to.index)?,
            false => to.max_timestamp,
        };
        if timestamp > newest.1 {
            newest = (from, timestamp);
        }
    }
    if let Some(found) = find_time(log, newest.0, start, end.index, newest.1)? {
        return Ok(Some(found));
    }
    // Compaction has taken the record that the places know of.
    let timestamp = newest_timestamp(log, places.first(), start, end.index)?;
    find_time(log, places.first(), start, end.index, timestamp)
}

/// The greatest timestamp of the records from `start` on, in the entries from a place on.
fn newest_timestamp(log: &RaftLog, from: Place, start: i64, end_index: u64) -> Result<i64, ReadError> {
    let (mut newest, mut buffer) = (i64::MIN, Vec::new());
    search(log, from, end_index, |batch| {
        let header = batch.header();
        if header.base_offset >= start && header.record_count > 0 {
            newest = newest.max(header.max_timestamp);
        } else if header.next_offset() > start
            && let Ok(records) = batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer)
        {
            let kept = records.map_while(Result::ok).filter(|record| header.offset_of(record) >= start);
            newest = kept.map(|record| header.timestamp_of(&record)).fold(newest, i64::max);
        }
        ControlFlow::<()>::Continue(())
    })?;
    Ok(newest)
}

/// The greatest epoch up to `epoch`, and the offset after its last record.
pub(super) fn end_of_epoch(
    log: &RaftLog,
    places: &Places,
    start: i64,
    end: Place,
    epoch: i32,
) -> Result<Option<(i32, i64)>, ReadError> {
    let term_of = |index| Ok::<_, ReadError>(log.id_of(index)?.map_or(0, |id| id.term as i32));
    let Some(last) = end.index.checked_sub(1) else { return Ok(None) };
    let last_epoch = term_of(last)?;
    if epoch >= last_epoch {
        return Ok((epoch == last_epoch).then_some((epoch, end.offset)));
    }
    // The first entry of a greater epoch. Epochs never go back.
    let (mut low, mut high) = (places.first().index, last);
    while low < high {
        let middle = low + (high - low) / 2;
        if term_of(middle)? > epoch { high = middle } else { low = middle + 1 }
    }
    let Some(before) = low.checked_sub(1).filter(|_| low > places.first().index) else {
        return Ok(Some((epoch, start)));
    };
    let place = places.before_index(low);
    let mut offset = place.offset;
    search(log, place, low, |batch| {
        offset = batch.header().next_offset();
        ControlFlow::<()>::Continue(())
    })?;
    Ok(Some((term_of(before)?, offset.max(start))))
}
