//! Reads a stretch of the log into a part.

use lsfs::codec::Pointer;
use lsfs::{Entries, Entry};

use super::Part;
use super::sorted::{Gathered, LastCommand};
use crate::command::is_remove;
use crate::error::{Error, Result};
use crate::log::{Log, LogPlace, command_of, next_there};

/// Position of the first entry in a segment, after the page of its header.
const SEGMENT_START: u32 = 4096;

/// The result of [`gather`].
#[derive(Debug)]
pub(crate) struct GatheredPart {
    pub(crate) part: Part,
    /// Whether everything up to the requested end was read.
    pub(crate) is_whole: bool,
}

/// Damage that [`gather`] continues after.
#[derive(Debug)]
pub(crate) struct Skipped {
    /// The place after it.
    pub(crate) end: LogPlace,
    /// The key of the damaged command and its place, if they are known. Reads of the value then meet the damage.
    pub(crate) command: Option<(Vec<u8>, Pointer)>,
}

/// For [`gather`]: any damage is an error.
pub(crate) fn refuse_damage(_: &mut Entries, error: Error) -> Result<Skipped> {
    Err(error)
}

/// Reads the commands between two places, even if they are not durable yet. Without an end, reads up to the durable
/// end. Stops early, between two batches, when the part has `memory_max` bytes. After an error, `skip` decides whether
/// it continues.
pub(crate) fn gather(
    log: &dyn Log,
    from: LogPlace,
    end: Option<LogPlace>,
    memory_max: usize,
    mut skip: impl FnMut(&mut Entries, Error) -> Result<Skipped>,
) -> Result<GatheredPart> {
    let mut gathering = Gathering { gathered: Gathered::default(), commands: 0, end: from };
    let mut entries = log.entries_from(from);
    let mut is_whole = true;
    while end.is_none_or(|end| gathering.end < end) {
        if gathering.gathered.memory_bytes() >= memory_max && gathering.is_between_batches() {
            is_whole = false;
            break;
        }
        match next_there(log, &mut entries) {
            Ok(Some(entry)) => {
                if end.is_some_and(|end| LogPlace::of(entry.pointer) >= end) {
                    break;
                }
                gathering.add(&entry)?;
            }
            Ok(None) => {
                let place = LogPlace::next_of(&entries);
                // The commands after the durable end are in the memory of the log.
                let Some(end) = end.filter(|&end| place < end) else { break };
                gathering.add_unsynced(log, place, end)?;
                entries = log.entries_from(gathering.next_place(place));
            }
            Err(error) => {
                let Skipped { end, command } = skip(&mut entries, error)?;
                if let Some((key, pointer)) = command {
                    gathering.gathered.push(&key, LastCommand { pointer, is_remove: false });
                }
                // Perhaps it was the last command of its batch.
                gathering.end_batch(end);
            }
        }
    }
    Ok(GatheredPart { part: gathering.into_part(from, end.filter(|_| is_whole)), is_whole })
}

struct Gathering {
    gathered: Gathered,
    /// The number of commands up to the end of the last whole batch.
    commands: usize,
    end: LogPlace,
}

impl Gathering {
    fn is_between_batches(&self) -> bool {
        self.commands == self.gathered.len()
    }

    /// The place to read next, if nothing was found at `place`.
    fn next_place(&self, place: LogPlace) -> LogPlace {
        place.max(self.end)
    }

    fn add(&mut self, entry: &Entry) -> Result<()> {
        let key = command_of(entry)?.key;
        self.gathered.push(key, LastCommand { pointer: entry.pointer, is_remove: is_remove(entry.kind) });
        if entry.ends_batch {
            self.end_batch(LogPlace::end_of(entry.pointer));
        }
        Ok(())
    }

    fn end_batch(&mut self, end: LogPlace) {
        self.commands = self.gathered.len();
        self.end = end;
    }

    /// Adds the commands after the durable end. They lie in the active segment, and in the one before if its seal is
    /// not finished.
    fn add_unsynced(&mut self, log: &dyn Log, place: LogPlace, end: LogPlace) -> Result<()> {
        let (mut next, mut count) = (place, 0);
        while next < end {
            match log.read_at(next) {
                Ok(entry) => {
                    self.add(&entry)?;
                    next = LogPlace::end_of(entry.pointer);
                    count += 1;
                }
                // The log continues in the next segment, in which `end` lies.
                Err(lsfs::Error::NoEntry { .. }) if end.segment > next.segment => {
                    next = LogPlace::new(end.segment, SEGMENT_START);
                }
                // The segment was reclaimed meanwhile, so it was sealed, and all of it was durable.
                Err(lsfs::Error::Gone { .. }) if next.segment > place.segment => break,
                // The segment was sealed meanwhile, so all of it is durable.
                Err(lsfs::Error::NoEntry { .. }) if count > 0 => break,
                Err(error) => return Err(Error::from(error)),
            }
        }
        Ok(())
    }

    fn into_part(mut self, from: LogPlace, end: Option<LogPlace>) -> Part {
        self.gathered.truncate(self.commands);
        let to = end.unwrap_or(self.end).max(self.end);
        Part::sorted(from..to, self.gathered)
    }
}
