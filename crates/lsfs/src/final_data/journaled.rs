//! A pair whose new files and small states go into the page cache, and become durable in a [`Journal`](crate::Journal).
//!
//! Both files may then be unsynced, and torn by the same power failure. The journal has the newest image of each.

use std::sync::Arc;

use super::{State, StatePair};
use crate::block::PendingRecord;
use crate::codec::FileHeader;
use crate::error::{Error, Result};
use crate::journal::dirty::WriteBackError;
use crate::journal::files::JournaledFiles;
use crate::journal::image::FileImage;
use lsfs_io::{File, OpenMode};

impl StatePair {
    pub(crate) fn with_journal(self, journal: Option<Arc<JournaledFiles>>) -> StatePair {
        assert!(
            journal.is_none() || self.env.disk.is_lean(),
            "an image needs each state at the start of a file"
        );
        if let (Some(journal), None) = (&journal, &self.state) {
            journal.note_new_directory();
        }
        StatePair { journal, ..self }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Comes before each direct write. A failed write or sync stops the pair, but a lack of descriptors or a refused
    /// revocation does not.
    pub(super) fn settle(&mut self) -> Result<()> {
        let settled = self.journal.as_ref().map_or(Ok(()), |journal| journal.settle());
        if let Err(WriteBackError::Io(error)) = &settled {
            self.failure.get_or_insert_with(|| error.clone());
        }
        settled.map_err(Error::from)
    }

    fn working_journal(&self) -> Option<Arc<JournaledFiles>> {
        self.journal.clone().filter(|journal| self.failure.is_none() && journal.is_working())
    }

    /// Creates both files and this segment through the journal, and returns the segment's file. `None` if the journal takes
    /// nothing, or an interrupted creation has left files: the direct way copes with those.
    pub(crate) fn create_journaled(&mut self, segment: Option<FileImage>) -> Result<Option<Arc<dyn File>>> {
        let is_new = self.state.is_none() && !self.paths.iter().any(|path| self.env.disk.exists(path));
        let Some(journal) = self.working_journal().filter(|_| is_new) else { return Ok(None) };
        // The same headers as in `make_room`, in the same order.
        let header = self.header(0, 0, 0);
        let headers = [FileHeader { other_file_bytes: 0, ..header }, header];
        let pair = [0, 1].map(|at| FileImage::blank(&self.paths[at], self.limit_bytes(), &headers[at]));
        let Some(files) = journal.create(&Vec::from_iter(pair.into_iter().chain(segment)))? else {
            return Ok(None);
        };
        // Each direct write settles first, which syncs the names.
        (self.are_names_durable, self.is_prepared) = (true, true);
        Ok(files.into_iter().nth(2))
    }

    /// See [`FinalData::set_journaled`](super::FinalData::set_journaled).
    pub(crate) fn set_journaled(&mut self, bytes: &[u8]) -> Result<u64> {
        let (block_bytes, file_bytes) = (self.options.block_bytes, self.limit_bytes());
        let fits = block_bytes as u64 + PendingRecord::space_bytes_max(bytes.len(), block_bytes)
            <= file_bytes
            && bytes.len() <= self.options.state_limit_bytes as usize;
        let Some(journal) = self.working_journal().filter(|_| fits) else { return self.set(bytes) };
        self.create_journaled(None)?;
        let Some(file) = self.open_next_if_prepared() else { return self.set(bytes) };
        self.is_prepared = true;
        self.files[self.next_holder()] = Some(file);
        let version = self.state.as_ref().map_or(0, |state| state.version).saturating_add(1);
        let written = self.switch(version, bytes, |file, image| journal.write(file, file_bytes, image));
        (self.files, self.current) = ([None, None], None);
        written.inspect_err(|error| self.failure = Some(error.clone()))?;
        self.state = Some(State { version, bytes: bytes.into() });
        Ok(version)
    }

    /// The file for the next state, through the page cache, if both have their headers and their length.
    fn open_next_if_prepared(&self) -> Option<Arc<dyn File>> {
        let open = |at: usize| {
            let file =
                self.env.disk.open_cached(&self.paths[at], OpenMode::Write, self.options.block_bytes).ok()?;
            (file.len().ok()? >= self.limit_bytes()).then_some(file)
        };
        let next = self.next_holder();
        let has_other = match self.is_prepared {
            true => self.env.disk.exists(&self.paths[1 - next]),
            false => self.state.is_some() && open(1 - next).is_some(),
        };
        if has_other { open(next) } else { None }
    }
}
