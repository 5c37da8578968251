//! The snapshots of one run of a log.

use std::io::{self, Write};
use std::sync::Arc;

use crate::error::Result;
use crate::handle::LogHandle;
use crate::log::RaftLog;
use crate::snapshot::{SnapshotReader, SnapshotWriter};
use crate::state::SnapshotMeta;
use crate::write_queue::Deferred;

/// Reads and writes the snapshots of a [`RaftLog`]. It keeps the log open.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Snapshots {
    /// Dropped first: it waits for queued work, also if the future of that work was dropped.
    _log: RaftLog,
    handle: Arc<LogHandle>,
}

impl Snapshots {
    /// Attaches to a running log.
    ///
    /// # Errors
    /// [`Error::Stopped`](crate::Error::Stopped).
    pub fn new(log: &RaftLog) -> Result<Self> {
        Ok(Snapshots { _log: log.clone(), handle: log.handle()? })
    }

    /// Opens the current snapshot.
    ///
    /// # Errors
    /// As for [`RaftLog::read_snapshot`].
    pub fn read(&self) -> Result<SnapshotReader> {
        SnapshotReader::open(self.handle.shared())
    }

    /// Whether `reader` reads the current snapshot of this log.
    pub fn is_current(&self, reader: &SnapshotReader) -> bool {
        reader.is_of(self.handle.shared())
    }

    /// As [`RaftLog::build_snapshot_async`].
    pub fn build_async(
        &self,
        meta: SnapshotMeta,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Deferred<Result<()>> {
        let handle = Arc::clone(&self.handle);
        self.handle.defer_snapshot(move || SnapshotWriter::build(&handle, meta, write))
    }

    /// Begins or continues to receive a snapshot from another node.
    ///
    /// # Errors
    /// As for [`RaftLog::receive_snapshot`].
    pub fn receive(&self, meta: SnapshotMeta) -> Result<SnapshotWriter> {
        SnapshotWriter::receive(&self.handle, meta)
    }
}
