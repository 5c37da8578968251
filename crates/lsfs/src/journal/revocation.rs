//! Keeps a replay from writing images that their files have outgrown.
//!
//! A record revokes the images of one directory. A failed journal takes no record and cannot be purged, so an empty file revokes
//! all its images at once.
//!
//! **Invariant.** While that file exists, no acknowledged state depends on an image.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use super::core::{Core, lock, within};
use super::image;
use super::parallel::REPLAY_THREADS;
use crate::directory;
use crate::env::Env;
use crate::error::{Error, Result};
use crate::write_path::group_commit::WritePath;
use lsfs_io::{ANY_UNIT_BYTES, OpenMode};

const MARKER_FILE: &str = "images-revoked";

pub(super) fn has_marker(env: &Env, dir: &Path) -> Result<bool> {
    Ok(directory::list(env, dir)?.iter().any(|entry| entry.name == MARKER_FILE))
}

#[derive(Debug, Default)]
pub(super) struct Revocations {
    /// The directories whose images below an index are still to be revoked.
    pub(super) pending: Mutex<BTreeMap<Arc<str>, u64>>,
    is_marked: AtomicBool,
    /// Held while the marker is made. The directory of a closed journal may belong to another.
    is_closed: Mutex<bool>,
}

impl Revocations {
    pub(super) fn load(env: &Env, dir: &Path) -> Result<Revocations> {
        Ok(Revocations { is_marked: has_marker(env, dir)?.into(), ..Revocations::default() })
    }

    pub(super) fn is_marked(&self) -> bool {
        self.is_marked.load(Ordering::Acquire)
    }

    pub(super) fn close(&self) {
        *lock(&self.is_closed) = true;
    }
}

impl Core {
    /// Revokes a directory's images below `end`, which must be written back. Returns whether that is durable.
    pub(super) fn revoke(&self, name: &Arc<str>, end: u64) -> bool {
        let record = image::encode(name, end, &[]);
        // A failed write may have left its record beyond the end.
        let is_purged = end <= self.stream.first_index() && !self.has_failed();
        let is_revoked =
            is_purged || self.append_images(&record, record.len() as u64) || self.revoke_all_if_failed();
        let mut pending = lock(&self.revocations.pending);
        let latest = pending.remove(name).unwrap_or(0).max(end);
        if !is_revoked || latest > end {
            pending.insert(Arc::clone(name), latest);
        }
        is_revoked
    }

    /// Tries the pending revocations [`within`] a directory that is written back.
    pub(super) fn revoke_pending(&self, below: &str) {
        for (name, end) in within(&self.revocations.pending, below) {
            if !self.revoke(&name, end) {
                break;
            }
        }
    }

    fn has_failed(&self) -> bool {
        let writer = self.stream.writer();
        matches!(writer.check_usable(&writer.state()), Err(Error::Poisoned { .. }))
    }

    /// Returns whether the marker is durable.
    fn revoke_all_if_failed(&self) -> bool {
        let has_failed = self.has_failed();
        let is_closed = lock(&self.revocations.is_closed);
        if self.revocations.is_marked() {
            return true;
        }
        if *is_closed
            || !has_failed
            || self.has_pins()
            || !self.write_back_images("", REPLAY_THREADS).is_empty()
        {
            return false;
        }
        let created = self
            .create_marker()
            .inspect_err(|error| tracing::warn!(%error, "a failed journal keeps its images"));
        self.revocations.is_marked.store(created.is_ok(), Ordering::Release);
        created.is_ok()
    }

    fn create_marker(&self) -> Result<()> {
        let (disk, path) = (&self.env.disk, self.dir.join(MARKER_FILE));
        let mode = if disk.exists(&path) { OpenMode::Write } else { OpenMode::CreateNew };
        disk.open(&path, mode, ANY_UNIT_BYTES)
            .and_then(|file| file.sync())
            .map_err(|error| Error::io("create", &path, error))?;
        directory::sync_parent(&self.env, &path)
    }

    /// Lets the journal take images again. The revoked ones must be purged.
    pub(super) fn remove_marker(&self) -> Result<()> {
        let path = self.dir.join(MARKER_FILE);
        match self.env.disk.remove(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Error::io("remove", &path, error));
            }
            _ => directory::sync_parent(&self.env, &path)?,
        }
        self.revocations.is_marked.store(false, Ordering::Release);
        Ok(())
    }
}
