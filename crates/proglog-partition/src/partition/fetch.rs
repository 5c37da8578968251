//! Reads batches from an offset on.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use lsfs_raft::{Entries, EntryKind, RaftLog};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::command::{Command, CommandFault};
use crate::tier::TierError;

/// A place between two entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// Index of the entry that follows.
    pub(super) index: u64,
    /// Offset of the record that follows.
    pub(super) offset: i64,
}

/// Batches that were read.
#[derive(Debug)]
pub(super) struct Fetched {
    /// Whole batches, one after the other.
    pub(super) batches: Bytes,
    /// Where the next read goes on.
    pub(super) end: Position,
    /// With what it goes on, unless everything was read.
    pub(super) open: Option<OpenRead>,
}

/// A read that can go on where it has ended.
#[derive(Debug)]
pub(super) struct OpenRead {
    entries: Entries,
    /// The batch that did not fit any more. It is the entry before the next one.
    left_over: Option<Bytes>,
}

/// Where the last reads ended: the next ones go on without a search, and with what was read ahead.
#[derive(Debug, Default)]
pub(super) struct ReadEnds(VecDeque<ReadEnd>);

#[derive(Debug)]
struct ReadEnd {
    position: Position,
    open: Option<(OpenRead, SemaphorePermit<'static>)>,
    /// The compaction sweeps before the read. A later one may have removed what it has read ahead.
    sweeps: u64,
    /// Somebody went on here. Others may still come to it.
    was_taken: bool,
    /// Nobody went on here since [`ReadEnds::forget_idle`].
    is_idle: bool,
}

/// Reads that can go on without a search.
const READ_ENDS_MAX: usize = 64;
/// Memory that a read takes before it has found anything.
pub(super) const RESERVED_BYTES_MAX: usize = 1 << 20;
/// A larger batch that did not fit is read again.
const LEFT_OVER_BYTES_MAX: usize = 1 << 20;
/// What was read ahead takes some MiB, so only so many reads keep it, in all partitions together.
static OPEN_READS: Semaphore = Semaphore::const_new(32);
/// And only so many read at the same time, but for those that have no more than these entries before them.
pub(super) static READS: Semaphore = Semaphore::const_new(16);
pub(super) const SHORT_ENTRIES: u64 = 16;

impl ReadEnds {
    /// Where a read ended whose next offset is this one. What was read ahead is for one reader.
    pub(super) fn take(&mut self, offset: i64, sweeps: u64) -> Option<(Position, Option<OpenRead>)> {
        let end = self.0.iter_mut().rfind(|end| end.position.offset == offset)?;
        end.was_taken = true;
        Some((end.position, end.open.take().filter(|_| end.sweeps == sweeps).map(|(open, _)| open)))
    }

    pub(super) fn keep(&mut self, position: Position, open: Option<OpenRead>, sweeps: u64) {
        let open = open.and_then(|open| Some((open, OPEN_READS.try_acquire().ok()?)));
        if self.0.len() == READ_ENDS_MAX {
            // A fast reader must not take the places of slow ones.
            let oldest_taken = self.0.iter().position(|end| end.was_taken);
            self.0.remove(oldest_taken.unwrap_or(0));
        }
        self.0.push_back(ReadEnd { position, open, sweeps, was_taken: false, is_idle: false });
    }

    /// Gives back the memory of reads that nobody has gone on with since the last call.
    pub(super) fn forget_idle(&mut self) {
        for end in &mut self.0 {
            if end.is_idle {
                end.open = None;
            }
            end.is_idle = true;
        }
    }
}

/// Why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The Raft log.
    #[error(transparent)]
    Log(#[from] lsfs_raft::Error),
    /// An entry is none that this version writes.
    #[error("entry {index}: {fault}")]
    Command {
        /// The entry.
        index: u64,
        /// What is wrong with it.
        fault: CommandFault,
    },
    /// The store that has old records.
    #[error(transparent)]
    Store(#[from] TierError),
}

impl ReadError {
    /// Whether acknowledged records were found damaged.
    pub fn is_corruption(&self) -> bool {
        match self {
            ReadError::Log(error) => error.is_corruption(),
            ReadError::Command { .. } => true,
            ReadError::Store(error) => matches!(error, TierError::Damaged { .. }),
        }
    }
}

/// What is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    /// Batches with records from here on.
    pub(super) offset: i64,
    /// And before this entry, and this offset.
    pub(super) end_index: u64,
    pub(super) end_offset: i64,
    /// No more batches once they have this many bytes.
    pub(super) enough_bytes: usize,
    /// More than one batch never take more.
    pub(super) most_bytes: usize,
}

/// What becomes of an entry.
enum Taken {
    Yes,
    /// It does not fit. It comes first the next time, unless it is too large to be kept.
    TooMuch(Option<Bytes>),
    /// What is wanted was in a damaged entry before it.
    Damaged,
}

/// Takes batches from the commands of the entries after `end`. `None` if the first of them is not wanted, or there is none.
pub(super) fn take_recent(
    commands: Vec<Option<Bytes>>,
    mut end: Position,
    wanted: Wanted,
) -> Option<Fetched> {
    let (mut batches, mut bytes) = (Vec::new(), 0);
    for command in commands {
        if let Some(command) = command
            && let Command::Batch(header) = Command::decode(&command).ok()?
        {
            if header.next_offset() <= wanted.offset {
                return None;
            }
            if header.base_offset >= wanted.end_offset
                || bytes > 0 && (bytes >= wanted.enough_bytes || bytes + command.len() > wanted.most_bytes)
            {
                break;
            }
            (bytes, end.offset) = (bytes + command.len(), header.next_offset());
            batches.push(command);
        }
        end.index += 1;
    }
    let batches = if batches.len() > 1 { batches.concat().into() } else { batches.pop()? };
    Some(Fetched { batches, end, open: None })
}

/// Fails if the log ends before `end_index`. A failed write takes back entries that the other replicas have committed, and that are applied.
pub(super) fn require_entries(log: &RaftLog, end_index: u64) -> Result<(), ReadError> {
    match log.next_index()? {
        next if next < end_index => {
            Err(log.failure().unwrap_or(lsfs_raft::Error::BeyondEnd { index: next, next }).into())
        }
        _ => Ok(()),
    }
}

/// Reads batches into an empty buffer, at least one if there is any. The search begins at `from`, which lies at the offset or before it.
pub(super) fn read_batches(
    log: &RaftLog,
    (from, open): (Position, Option<OpenRead>),
    wanted: Wanted,
    mut batches: BytesMut,
) -> Result<Fetched, ReadError> {
    let Wanted { offset, end_index, end_offset, enough_bytes, most_bytes } = wanted;
    let OpenRead { mut entries, mut left_over } = match open {
        Some(open) => open,
        None => OpenRead { entries: log.entries(from.index..end_index)?.skip_gaps(), left_over: None },
    };
    let mut end = from;
    let mut damage = None;
    loop {
        let mut take = |command: &[u8]| {
            let Command::Batch(header) = Command::decode(command)? else { return Ok(Taken::Yes) };
            if damage.is_some() && batches.is_empty() && header.base_offset > offset {
                return Ok(Taken::Damaged);
            }
            if header.next_offset() > offset {
                if header.base_offset >= end_offset
                    || !batches.is_empty() && batches.len() + command.len() > most_bytes
                {
                    let is_small = command.len() <= LEFT_OVER_BYTES_MAX;
                    return Ok(Taken::TooMuch(is_small.then(|| Bytes::copy_from_slice(command))));
                }
                batches.put_slice(command);
            }
            end.offset = header.next_offset();
            Ok(Taken::Yes)
        };
        let taken = match left_over.take() {
            Some(command) => Ok(Some(take(&command))),
            None => entries.lend_next(|entry| match entry.kind {
                EntryKind::Command => take(entry.command),
                _ => Ok(Taken::Yes),
            }),
        };
        let taken = match taken {
            Err(error) if error.is_corruption() => {
                if !batches.is_empty() {
                    // The next read comes to the damage.
                    return Ok(Fetched { batches: batches.freeze(), end, open: None });
                }
                // It may lie before what is wanted.
                damage = Some(error);
                entries.skip_to(entries.next_index() + 1);
                end.index = entries.next_index();
                continue;
            }
            taken => taken?,
        };
        let open = match taken {
            Some(Ok(Taken::Yes)) => {
                end.index = entries.next_index();
                // The next one would be read in vain if it did not fit.
                if batches.is_empty() || batches.len() < enough_bytes {
                    continue;
                }
                Some(OpenRead { entries, left_over: None })
            }
            Some(Ok(Taken::TooMuch(left_over))) => {
                left_over.map(|batch| OpenRead { entries, left_over: Some(batch) })
            }
            // What is kept of an earlier read ends where the log ended then.
            None if end.index < end_index && entries.next_index() < end_index => {
                require_entries(log, entries.next_index() + 1)?;
                entries = log.entries(end.index..end_index)?.skip_gaps();
                continue;
            }
            Some(Ok(Taken::Damaged)) | None => match damage.filter(|_| batches.is_empty()) {
                Some(error) => return Err(error.into()),
                None => None,
            },
            Some(Err(fault)) => return Err(ReadError::Command { index: entries.next_index() - 1, fault }),
        };
        return Ok(Fetched { batches: batches.freeze(), end, open });
    }
}

#[cfg(test)]
mod tests {
    use lsfs_raft::LogOptions;

    use super::*;

    #[test]
    fn a_read_of_applied_entries_that_the_log_has_lost_fails() {
        let dir = tempfile::tempdir().unwrap();
        let log = RaftLog::open(dir.path(), LogOptions { first_index: 0, ..LogOptions::default() }).unwrap();
        let wanted = Wanted { offset: 0, end_index: 2, end_offset: 2, enough_bytes: 1, most_bytes: 1 };
        let read = read_batches(&log, (Position { index: 0, offset: 0 }, None), wanted, BytesMut::new());
        assert!(matches!(read, Err(ReadError::Log(lsfs_raft::Error::BeyondEnd { index: 0, next: 0 }))));
    }
}
