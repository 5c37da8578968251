//! Writes a large object of a directory store without stalling the logs on the same disk.
//!
//! A small durable write waits for whatever the device was given before it. So the bytes are synced in steps, not all at the end.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use object_store::{PutMode, PutPayload};

/// Smaller objects are synced once.
pub(super) const BYTES_MIN: usize = 8 << 20;
const STEP_BYTES: usize = 1 << 20;

/// Publishes a file durably, whole or not at all. `depth` is the number of its path's parts below the store's root.
/// Returns false if it exists, and `mode` is `Create`.
pub(super) fn write(path: &Path, depth: usize, payload: &PutPayload, mode: &PutMode) -> io::Result<bool> {
    let dirs: Vec<&Path> = path.ancestors().skip(1).take(depth).collect();
    let prepare = || create_dirs(&dirs).and_then(|()| stage(path));
    let (file, staged) = match prepare() {
        // Garbage collection removes old empty folders, but no new one.
        Err(error) if error.kind() == ErrorKind::NotFound => prepare()?,
        prepared => prepared?,
    };
    let published = fill(file, payload).and_then(|()| match mode {
        PutMode::Create => Ok(unless_exists(fs::hard_link(&staged, path))?.is_some()),
        _ => fs::rename(&staged, path).map(|()| true),
    });
    // After a rename, the name may already be another writer's.
    if published.is_err() || *mode == PutMode::Create {
        let _left_to_remove_unfinished = fs::remove_file(&staged);
    }
    let is_published = published?;
    dirs.iter().try_for_each(|dir| sync_dir(dir))?;
    Ok(is_published)
}

/// Creates all but the last, which is the root. Each is durable at once, since other writers trust a folder that exists.
fn create_dirs(dirs: &[&Path]) -> io::Result<()> {
    for pair in dirs.windows(2).rev() {
        let (dir, parent) = (pair[0], pair[1]);
        if unless_exists(fs::create_dir(dir))?.is_some() {
            sync_dir(parent)?;
        }
    }
    Ok(())
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn unless_exists<T>(created: io::Result<T>) -> io::Result<Option<T>> {
    match created {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(None),
        created => created.map(Some),
    }
}

/// Creates `PATH#NUMBER`, which no list of objects shows.
fn stage(path: &Path) -> io::Result<(File, PathBuf)> {
    for number in 1..u32::MAX {
        let mut staged = path.as_os_str().to_owned();
        staged.push(format!("#{number}"));
        if let Some(file) = unless_exists(File::create_new(&staged))? {
            return Ok((file, staged.into()));
        }
    }
    Err(ErrorKind::AlreadyExists.into())
}

fn fill(mut file: File, payload: &PutPayload) -> io::Result<()> {
    let mut unsynced = 0;
    for piece in payload.iter().flat_map(|bytes| bytes.chunks(STEP_BYTES)) {
        file.write_all(piece)?;
        unsynced += piece.len();
        if unsynced >= STEP_BYTES {
            file.sync_data()?;
            unsynced = 0;
        }
    }
    file.sync_all()
}
