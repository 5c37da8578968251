//! The ceilings of a log storage: one in memory that costs nothing, and one that adds a plain write and a sync.

use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::Result;
use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftTypeConfig};

use crate::command::Types;
use crate::disk::RawFile;

/// A log in memory. Its copies share the entries.
#[derive(Clone, Default)]
pub struct MemoryLog {
    contents: Arc<Mutex<Contents>>,
    /// Takes the size of each append, and what to call when as many bytes are on the disk.
    disk: Option<Sender<(usize, IOFlushed<Types>)>>,
}

#[derive(Default)]
struct Contents {
    vote: Option<VoteOf<Types>>,
    /// The entry at index 0, and all after it: the nodes take no snapshots, so nothing is purged.
    entries: Vec<EntryOf<Types>>,
}

impl MemoryLog {
    /// A log whose appends wait until a file has as many bytes. What came during a sync shares the next one.
    pub fn on_raw_file(path: &Path) -> Result<MemoryLog> {
        let mut file = RawFile::create(path)?;
        let (disk, appends) = mpsc::channel::<(usize, IOFlushed<Types>)>();
        thread::spawn(move || {
            while let Ok(first) = appends.recv() {
                let batch: Vec<_> = std::iter::once(first).chain(appends.try_iter()).collect();
                let written = file.write(batch.iter().map(|(bytes, _)| bytes).sum());
                for (_, callback) in batch {
                    callback.io_completed(written.as_ref().copied().map_err(|error| error.kind().into()));
                }
            }
        });
        Ok(MemoryLog { disk: Some(disk), ..MemoryLog::default() })
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn command_bytes(entry: &EntryOf<Types>) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

impl RaftLogReader<Types> for MemoryLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<EntryOf<Types>>>
    where
        RB: RangeBounds<u64> + Clone + std::fmt::Debug + OptionalSend,
    {
        let contents = self.contents();
        let len = contents.entries.len();
        let first = match range.start_bound() {
            Bound::Included(&first) => first as usize,
            Bound::Excluded(&before) => before as usize + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(&last) => last as usize + 1,
            Bound::Excluded(&end) => end as usize,
            Bound::Unbounded => len,
        };
        Ok(contents.entries.get(first..end.min(len)).unwrap_or_default().to_vec())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.contents().vote)
    }
}

impl RaftLogStorage<Types> for MemoryLog {
    type LogReader = MemoryLog;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_log_id = self.contents().entries.last().map(RaftEntry::log_id);
        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> MemoryLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.contents().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = <Types as RaftTypeConfig>::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let bytes = {
            let mut contents = self.contents();
            let before = contents.entries.len();
            contents.entries.extend(entries);
            contents.entries[before..].iter().map(command_bytes).sum()
        };
        match &self.disk {
            Some(disk) => disk.send((bytes, callback)).map_err(|_| io::ErrorKind::BrokenPipe)?,
            None => callback.io_completed(Ok(())),
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<Types>>) -> io::Result<()> {
        let len = last_log_id.map_or(0, |last| last.index as usize + 1);
        self.contents().entries.truncate(len);
        Ok(())
    }

    async fn purge(&mut self, _log_id: LogIdOf<Types>) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "this benchmark purges nothing"))
    }
}
