//! Folders of plain files, which others add and remove meanwhile.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, bail};

use super::Progress;

const PIECE_BYTES: u64 = 4 << 20;

/// `None` for what is not there.
pub(super) fn if_there<T>(path: &Path, result: io::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).with_context(|| format!("could not read {}", path.display())),
    }
}

/// The names in a folder; none if it is not there.
pub(super) fn list(dir: &Path) -> anyhow::Result<Vec<OsString>> {
    let names: io::Result<Vec<OsString>> = fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.file_name())).collect());
    Ok(if_there(dir, names)?.unwrap_or_default())
}

/// Makes a file or the names in a folder durable.
pub(super) fn sync(path: &Path) -> anyhow::Result<()> {
    File::open(path)
        .and_then(|file| file.sync_all())
        .with_context(|| format!("could not sync {}", path.display()))
}

/// Removes a file or a folder durably, if it is there.
pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    let Some(about) = if_there(path, path.symlink_metadata())? else { return Ok(()) };
    let removed = if about.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    removed.with_context(|| format!("could not remove {}", path.display()))?;
    path.parent().map_or(Ok(()), sync)
}

/// The space that the files below a folder take, as far as they can be read.
pub(super) fn allocated_bytes(dir: &Path) -> u64 {
    let of_entry = |entry: fs::DirEntry| match entry.metadata() {
        _ if lsfs::io::volume::is_system_dir(entry.file_name()) => 0,
        Ok(about) if about.is_dir() => allocated_bytes(&entry.path()),
        about => about.map_or(0, |about| about.blocks() * 512),
    };
    fs::read_dir(dir).map_or(0, |entries| entries.flatten().map(of_entry).sum())
}

/// As [`copy`], for a folder that may be a volume of its own. Further down, `.snapshot` may be the name of a published file.
pub(super) fn copy_volume(from: &Path, to: &Path, progress: Progress<'_>) -> anyhow::Result<()> {
    if !from.is_dir() {
        return copy(from, to, progress);
    }
    fs::create_dir(to).with_context(|| format!("could not create {}", to.display()))?;
    for name in list(from)?.into_iter().filter(|name| !lsfs::io::volume::is_system_dir(name)) {
        copy(&from.join(&name), &to.join(&name), progress)?;
    }
    sync(to)
}

/// Copies and syncs a file or a folder, if it is there. Links are followed.
pub(super) fn copy(from: &Path, to: &Path, progress: Progress<'_>) -> anyhow::Result<()> {
    let failed = || format!("could not copy {} to {}", from.display(), to.display());
    let Some(about) = if_there(from, from.metadata())? else { return Ok(()) };
    if about.is_dir() {
        fs::create_dir(to).with_context(failed)?;
        for name in list(from)? {
            copy(&from.join(&name), &to.join(&name), progress)?;
        }
        return sync(to);
    }
    if !about.is_file() {
        bail!("{} is neither a file nor a folder; move it out of the node's directory", from.display());
    }
    let Some(source) = if_there(from, File::open(from))? else { return Ok(()) };
    let mut target = File::create_new(to).with_context(failed)?;
    loop {
        match io::copy(&mut (&source).take(PIECE_BYTES), &mut target).with_context(failed)? {
            0 => return target.sync_all().with_context(failed),
            bytes => progress(bytes)?,
        }
    }
}
