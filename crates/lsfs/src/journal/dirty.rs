//! The files of one directory whose newest images only the journal has made durable.
//!
//! A write-back writes each image again before it syncs. Nobody keeps these files open, so the system may have dropped a page
//! that it could not write, and the error with it. A failed write-back can therefore be repeated, and a replay is a write-back.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use super::core::lock;
use super::image::FileImage;
use super::planted::JournalBug;
use crate::codec::{FileHeader, FileKind};
use crate::env::Env;
use crate::error::{Error, Result};
use crate::final_data::read_state;
use crate::unreadable;
use lsfs_io::{AlignedBuf, File, OpenMode, WriteSync, parent_of};

#[derive(Debug)]
pub(super) struct DirtyFiles {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    /// One for each file. The lock is held while any of the files is written.
    pub(super) images: Mutex<Vec<FileImage>>,
    /// The first failed sync of a segment. Its stream shares this, since that sync may have lost its blocks, too.
    pub(super) segment_synced: Arc<Mutex<Result<()>>>,
    /// Whether the images are from before a crash. Otherwise a missing file was removed on purpose.
    is_replayed: bool,
    /// Whether the names of the files, and that of the directory, may not be durable. The lock is held while they are synced.
    has_new_names: Mutex<bool>,
}

/// Why files still depend on their images.
#[derive(Debug)]
pub(crate) enum WriteBackError {
    /// A file could not be opened, its name not synced, or its images not revoked. Its bytes are as they were.
    Untouched(Error),
    /// A read, a write or a sync has failed.
    Io(Error),
}

impl From<WriteBackError> for Error {
    fn from((WriteBackError::Untouched(error) | WriteBackError::Io(error)): WriteBackError) -> Error {
        error
    }
}

/// What a file has in the place of its image.
enum Contents {
    Same,
    /// An earlier version, a torn one, or nothing.
    Stale,
    /// A later version, with the block of its header.
    Newer(AlignedBuf),
    /// Another file has taken its name.
    Foreign,
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

impl DirtyFiles {
    pub(super) fn new(env: &Env, dir: PathBuf, replayed: Vec<FileImage>) -> DirtyFiles {
        let (is_replayed, segment_synced) = (!replayed.is_empty(), Arc::new(Mutex::new(Ok(()))));
        let (images, has_new_names) = (Mutex::new(replayed), Mutex::new(false));
        DirtyFiles { env: env.clone(), dir, images, segment_synced, is_replayed, has_new_names }
    }

    /// Has the next write-back sync the directory and its parent.
    pub(super) fn note_new_names(&self) {
        *lock(&self.has_new_names) = true;
    }

    /// Whether a crash has come before the first write-back, and so may have taken the directory. Its parent was durable.
    fn may_lack_dir(&self) -> bool {
        self.is_replayed && *lock(&self.has_new_names) && self.env.disk.exists(&parent_of(&self.dir))
    }

    pub(super) fn open(&self, image: &FileImage, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        self.env.disk.open_cached(&self.dir.join(&image.file_name), mode, image.header.block_bytes as usize)
    }

    pub(super) fn write_error(&self, image: &FileImage, error: io::Error) -> Error {
        Error::write("write", &self.dir.join(&image.file_name), image.file_bytes.into(), error)
    }

    /// Whether a file lacks its image. A creation that has not reached its first state lacks nothing, unless it looks damaged.
    pub(super) fn are_behind(&self) -> bool {
        let is_behind = |image: &FileImage| match self.open(image, OpenMode::Read) {
            Ok(file) => {
                matches!(compare(&*file, image), Ok(Contents::Stale))
                    || file.len().is_ok_and(|len| len < image.file_bytes.into())
            }
            Err(error) => {
                is_missing(&error) && (self.may_lack_dir() || self.env.disk.list(&self.dir).is_ok())
            }
        };
        let images = lock(&self.images);
        let reads_as_new = || {
            let mut stems = images.iter().filter_map(|image| image.file_name.strip_suffix(".a"));
            stems.all(|stem| matches!(read_state(&self.env, &self.dir, stem), Ok(None)))
        };
        images.iter().any(is_behind) && !(images.iter().all(FileImage::is_blank) && reads_as_new())
    }

    /// Makes the images durable in their files, and then calls `clean` before anybody adds another.
    pub(super) fn write_back(&self, clean: impl FnOnce()) -> Result<(), WriteBackError> {
        let mut images = lock(&self.images);
        if self.may_lack_dir() {
            let created = self.env.disk.create_dir_unsynced(&self.dir);
            created.map_err(|error| {
                WriteBackError::Untouched(Error::write("create directory", &self.dir, 4096, error))
            })?;
        }
        for image in images.iter() {
            // Held from the open to the sync: a failed sync of the stream in between would lose the image unnoticed.
            let mut segment_synced =
                (image.header.kind == FileKind::Segment).then(|| lock(&self.segment_synced));
            let mut opened = self.open(image, OpenMode::Write);
            if self.is_replayed && opened.as_ref().is_err_and(is_missing) {
                // A file system without a journal of its own can also lose an unsynced file whose name was synced.
                opened = self.open(image, OpenMode::CreateNew).inspect(|_| self.note_new_names());
            }
            let file = match opened {
                // It was removed.
                Err(error) if is_missing(&error) => continue,
                opened => opened.map_err(|error| {
                    WriteBackError::Untouched(Error::io("open", &self.dir.join(&image.file_name), error))
                })?,
            };
            self.restore(&*file, image, segment_synced.as_deref_mut()).map_err(WriteBackError::Io)?;
        }
        self.sync_new_names().map_err(WriteBackError::Untouched)?;
        *images = Vec::new();
        clean();
        Ok(())
    }

    pub(super) fn sync_new_names(&self) -> Result<()> {
        let mut has_new_names = lock(&self.has_new_names);
        if *has_new_names && !JournalBug::LeavesNamesUnsynced.is_planted() {
            for dir in [&self.dir, &parent_of(&self.dir)] {
                if let Some(error) = self.env.disk.sync_dir(dir).err().filter(|error| !is_missing(error)) {
                    return Err(Error::io("sync directory", dir, error));
                }
            }
        }
        *has_new_names = false;
        Ok(())
    }

    fn restore(&self, file: &dyn File, image: &FileImage, first_sync: Option<&mut Result<()>>) -> Result<()> {
        let failed = |error| self.write_error(image, error);
        let blocks = match compare(file, image).map_err(failed)? {
            Contents::Foreign => return Ok(()),
            // That version may be torn, but its pair needs this file to have a header and its length.
            Contents::Newer(header) if !JournalBug::RestoresOverNewer.is_planted() => header,
            _ => image.blocks(),
        };
        if file.len().map_err(failed)? < image.file_bytes.into() {
            file.allocate(image.file_bytes.into()).map_err(failed)?;
        }
        file.write_all_at(&blocks, 0, WriteSync::Later).map_err(failed)?;
        if JournalBug::RestoresUnsynced.is_planted() {
            return Ok(());
        }
        let synced = file.sync().map_err(|error| Error::io("sync", file.path(), error));
        if let Some(first) = first_sync.filter(|first| first.is_ok()) {
            first.clone_from(&synced);
        }
        synced
    }
}

fn compare(file: &dyn File, image: &FileImage) -> io::Result<Contents> {
    let (mut found, own) = (AlignedBuf::zeroed(image.image_bytes as usize), &image.header);
    unreadable::read_filling(file, &mut found, 0)?;
    Ok(match FileHeader::decode(&found) {
        Ok(header) if header.stream_id != own.stream_id => Contents::Foreign,
        Ok(header) if own.kind == FileKind::Segment && header.segment_id != own.segment_id => {
            Contents::Foreign
        }
        Ok(header) if header.epoch > own.epoch => {
            let mut block = AlignedBuf::zeroed(own.block_bytes as usize);
            block.copy_from_slice(&found[..own.block_bytes as usize]);
            Contents::Newer(block)
        }
        _ if found[..] == image.blocks()[..] => Contents::Same,
        _ => Contents::Stale,
    })
}
