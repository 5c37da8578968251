//! Keeps a replay from writing images that their files have outgrown.
//!
//! A record revokes the images of one directory. If the journal takes no record, because it is full or has failed, an empty file
//! revokes all its images at once. If that fails too, the write that needs the revocation is refused.
//!
//! **Invariant.** While that file may exist, no acknowledged state depends on an image.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use super::core::{Core, lock, within};
use super::image;
use crate::directory;
use crate::env::Env;
use crate::error::{Error, Result};
use crate::write_path::group_commit::WritePath;
use lsfs_io::{ANY_UNIT_BYTES, OpenMode};

pub(crate) const MARKER_FILE: &str = "images-revoked";

pub(super) fn has_marker(env: &Env, dir: &Path) -> Result<bool> {
    Ok(directory::list(env, dir)?.iter().any(|entry| entry.name == MARKER_FILE))
}

#[derive(Debug)]
pub(super) struct Revocations {
    /// The directories whose images below an index are still to be revoked.
    pub(super) pending: Mutex<BTreeMap<Arc<str>, u64>>,
    /// Set from before the marker is created until after it is removed.
    refuses_images: AtomicBool,
    /// No record from this index on has images.
    images_end: AtomicU64,
    marker: Mutex<Marker>,
}

#[derive(Debug)]
struct Marker {
    is_durable: bool,
    /// The directory of a closed journal may belong to another.
    is_closed: bool,
}

impl Revocations {
    pub(super) fn load(env: &Env, dir: &Path, records_end: u64) -> Result<Revocations> {
        Ok(Revocations {
            pending: Mutex::default(),
            refuses_images: has_marker(env, dir)?.into(),
            images_end: records_end.into(),
            // One that a killed process has left may not be durable.
            marker: Mutex::new(Marker { is_durable: false, is_closed: false }),
        })
    }

    pub(super) fn refuses_images(&self) -> bool {
        self.refuses_images.load(SeqCst)
    }

    /// Notes that images may lie below `end`, and returns whether they count: the marker may have been begun meanwhile.
    pub(super) fn note_images(&self, end: u64) -> bool {
        self.images_end.fetch_max(end, SeqCst);
        !self.refuses_images()
    }

    pub(super) fn close(&self) {
        lock(&self.marker).is_closed = true;
    }
}

impl Core {
    /// Durably revokes a directory's images below `end`, which must be written back. After an error, they stay pending.
    pub(super) fn revoke(&self, name: &Arc<str>, end: u64) -> Result<()> {
        let record = image::encode(name, end, &[]);
        // A failed write may have left its record beyond the end.
        let is_purged = end.min(self.stream.next_index()) <= self.stream.first_index() && !self.has_failed();
        let revoked = match is_purged || self.append_images(&record, record.len() as u64) {
            true => Ok(()),
            // A purge needs no space, and revokes them, too.
            false => self.revoke_all().inspect_err(|_| self.write_back_soon()),
        };
        let mut pending = lock(&self.revocations.pending);
        let latest = pending.remove(name).unwrap_or(0).max(end);
        if revoked.is_err() || latest > end {
            pending.insert(Arc::clone(name), latest);
        }
        revoked
    }

    /// Repeats the pending revocations [`within`] a directory that is written back.
    pub(super) fn revoke_pending(&self, below: &str) -> Result<()> {
        within(&self.revocations.pending, below).iter().try_for_each(|(name, end)| self.revoke(name, *end))
    }

    fn has_failed(&self) -> bool {
        let writer = self.stream.writer();
        matches!(writer.check_usable(&writer.state()), Err(Error::Poisoned { .. }))
    }

    /// Writes all images back, and creates the marker.
    fn revoke_all(&self) -> Result<()> {
        let (mut marker, path) = (lock(&self.revocations.marker), self.dir.join(MARKER_FILE));
        if marker.is_durable {
            return Ok(());
        }
        if marker.is_closed {
            return Err(Error::io(
                "create",
                &path,
                io::Error::other("the journal is closed, and still has images"),
            ));
        }
        self.revocations.refuses_images.store(true, SeqCst);
        self.write_back_images("", || true).into_values().next().map_or(Ok(()), Err)?;
        let disk = &self.env.disk;
        let mode = if disk.exists(&path) { OpenMode::Write } else { OpenMode::CreateNew };
        disk.open(&path, mode, ANY_UNIT_BYTES)
            .and_then(|file| file.sync())
            .map_err(|error| Error::write("create", &path, 0, error))?;
        directory::sync_parent(&self.env, &path)?;
        marker.is_durable = true;
        Ok(())
    }

    /// Lets the journal take images again, once all that the marker revokes are purged.
    pub(super) fn remove_marker_if_needless(&self) -> Result<()> {
        let Revocations { refuses_images, images_end, marker, .. } = &self.revocations;
        let (mut marker, path) = (lock(marker), self.dir.join(MARKER_FILE));
        if !refuses_images.load(SeqCst) || images_end.load(SeqCst) > self.stream.first_index() {
            return Ok(());
        }
        marker.is_durable = false;
        match self.env.disk.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::io("remove", &path, error));
            }
            _ => directory::sync_parent(&self.env, &path)?,
        }
        refuses_images.store(false, SeqCst);
        Ok(())
    }
}
