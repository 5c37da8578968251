//! How a stream or final data creates its files and saves its states through the journal.
//!
//! Callers append to the journal's stream themselves, and share its group commit with each other and with the rounds.
//!
//! **Invariants.** The journal keeps a record until its images are durable in their files. Before a file is written in any other
//! way, or closed, its images are written back and revoked: a replay could else hide damage behind an older state.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::core::{Core, lock};
use super::dirty::{DirtyFiles, WriteBackError};
use super::image::{self, CREATION, FileImage};
use super::planted::JournalBug;
use crate::error::{Error, Result};
use crate::stream::writer::Committer;
use lsfs_io::{File, OpenMode, WriteSync};

/// One directory's access to the journal.
#[derive(Debug)]
pub(crate) struct JournaledFiles {
    core: Arc<Core>,
    name: Arc<str>,
    dirty: Arc<DirtyFiles>,
    /// Its records that are not revoked lie below this index. 0 if there are none.
    records_end: AtomicU64,
}

impl JournaledFiles {
    pub(super) fn new(core: Arc<Core>, name: &str, dirty: DirtyFiles) -> JournaledFiles {
        JournaledFiles { core, name: name.into(), dirty: Arc::new(dirty), records_end: AtomicU64::new(0) }
    }

    pub(crate) fn is_working(&self) -> bool {
        self.core.is_open()
    }

    pub(crate) fn segment_synced(&self) -> Arc<Mutex<Result<()>>> {
        Arc::clone(&self.dirty.segment_synced)
    }

    /// Notes that the directory has no state yet, and so may not be durable. It is synced before the first direct write.
    pub(crate) fn note_new_directory(&self) {
        self.dirty.note_new_names();
    }

    /// Comes before a segment is synced: a replay would bring a lost one back without the blocks that have bypassed the journal.
    pub(crate) fn sync_new_names(&self) -> Result<()> {
        self.dirty.sync_new_names()
    }

    /// Creates blank files durably. `None` if the journal has refused them: they then exist, with only zeros.
    ///
    /// The record comes before the headers, because a pair of which a crash has left only one header counts as damaged.
    pub(crate) fn create(&self, images: &[FileImage]) -> Result<Option<Vec<Arc<dyn File>>>> {
        let dirty = &*self.dirty;
        let allocate = |image: &FileImage| {
            let file = dirty.open(image, OpenMode::CreateNew);
            file.and_then(|file| file.allocate(image.file_bytes.into()).map(|()| file))
                .map_err(|error| dirty.write_error(image, error))
        };
        let files = images.iter().map(allocate).collect::<Result<Vec<_>>>()?;
        let _pin = self.core.pin();
        if !JournalBug::CreatesUnrecorded.is_planted() && !self.record(CREATION, images) {
            return Ok(None);
        }
        let mut held = lock(&dirty.images);
        assert!(held.is_empty(), "a directory's files are created before anything is written");
        held.extend_from_slice(images);
        dirty.note_new_names();
        self.core.add_dirty(&self.name, &self.dirty);
        if self.core.revocations.refuses_images() {
            // The record may be revoked already. From here on, a revocation of all images waits for these.
            held.clear();
            return Ok(None);
        }
        for (file, image) in files.iter().zip(images) {
            file.write_all_at(&image.blocks(), 0, WriteSync::Later)
                .map_err(|error| dirty.write_error(image, error))?;
        }
        Ok(Some(files))
    }

    /// Writes the first blocks of a file of at least `file_bytes`. Durable on return.
    pub(crate) fn write(&self, file: &dyn File, file_bytes: u64, blocks: &[u8]) -> Result<()> {
        let image = FileImage::new(file.path(), file_bytes, blocks);
        let mut held = lock(&self.dirty.images);
        file.write_all_at(blocks, 0, WriteSync::Later)
            .map_err(|error| self.dirty.write_error(&image, error))?;
        held.retain(|older| older.file_name != image.file_name);
        held.push(image.clone());
        self.core.add_dirty(&self.name, &self.dirty);
        drop(held);
        if self.record(0, &[image]) || JournalBug::IgnoresRefusal.is_planted() {
            return Ok(());
        }
        Ok(self.settle()?)
    }

    /// Returns whether the journal has made these images durable.
    fn record(&self, revokes_below: u64, images: &[FileImage]) -> bool {
        let bytes = images.iter().map(|image| u64::from(image.image_bytes)).sum();
        let is_durable = self.core.append_images(&image::encode(&self.name, revokes_below, images), bytes);
        self.records_end.store(self.core.stream.next_index().max(1), Ordering::Release);
        is_durable
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.records_end.load(Ordering::Acquire) == 0
    }

    /// Makes the files independent of the journal. After an error it can be repeated.
    pub(crate) fn settle(&self) -> Result<(), WriteBackError> {
        self.core.write_back_files(&self.name, &self.dirty)?;
        let end = self.records_end.load(Ordering::Acquire);
        if end > 0 && !JournalBug::RevokesNothing.is_planted() {
            self.core.revoke(&self.name, end).map_err(WriteBackError::Untouched)?;
        }
        let _kept_if_later = self.records_end.compare_exchange(end, 0, Ordering::AcqRel, Ordering::Acquire);
        Ok(())
    }
}

impl Drop for JournaledFiles {
    fn drop(&mut self) {
        if let Err(error) = self.settle().map_err(Error::from) {
            tracing::warn!(%error, "the journal keeps the files of a closed directory");
        }
    }
}
