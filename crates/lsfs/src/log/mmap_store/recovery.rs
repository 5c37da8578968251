//! Opening a mapped store. docs/durability.md, "The mapped store", explains the steps.

use std::path::Path;
use std::sync::Arc;

use crate::codec::MappedFrameLook;
use crate::{Env, Error, LOCK_NAME, Result};

use super::files::{
    self, INDEX_EXTENSION, LOG_EXTENSION, MappedFile, Names, RESET_EXTENSION, SPARSE_EXTENSION,
};
use super::segment::{Active, Place, Sealed};
use super::{MmapOptions, is_written, open_active};
use crate::log::cleanup::{DroppedSegment, StorageCleanup};

/// What a path should hold, for error messages.
const MMAP_LOG: &str = "a mapped log";
/// Initial length of a segment's files.
const INITIAL_BYTES: u64 = 64 << 10;
const INITIAL_INDEX_BYTES: u64 = 4096;
/// Attempts to read the directory: a writer may rotate or drop segments meanwhile.
const ATTEMPTS: usize = 20;

/// Whether `dir` holds a mapped log: its segment files, or the marker of an unfinished reset.
pub fn is_mmap_log(env: &Env, dir: &Path) -> Result<bool> {
    let names = Names::list(env, dir)?;
    Ok(!names.logs.is_empty() || names.reset.is_some())
}

/// Refuses to create a log in a directory with other files. A lone index is allowed: a crash during the creation leaves
/// one.
pub(crate) fn refuse_occupied(env: &Env, dir: &Path) -> Result<()> {
    let entries = env.disk.list(dir).map_err(|error| Error::io("list", dir, error))?;
    let is_ours = |name: &str| name == LOCK_NAME || files::base_before(name, INDEX_EXTENSION).is_some();
    match entries.iter().find(|entry| !is_ours(&entry.name)) {
        None => Ok(()),
        Some(entry) => {
            let reason = format!("it holds the file {}; use an empty or new directory", entry.name);
            Err(Error::NotFound { path: dir.to_path_buf(), expected: MMAP_LOG, reason })
        }
    }
}

/// The segment at `base`, with the names of all files it may have.
pub(super) fn dropped(base: u64) -> DroppedSegment {
    // The sparse table comes after the data, which cannot be read without it.
    let names =
        [LOG_EXTENSION, INDEX_EXTENSION, SPARSE_EXTENSION].map(|extension| format!("{base:020}.{extension}"));
    DroppedSegment { base_offset: base, names: names.into() }
}

/// Creates the files of an empty segment; their names are durable on return.
pub(super) fn create_segment(env: &Env, dir: &Path, base: u64) -> Result<Active> {
    // The index comes first, since only a `.log` file makes a segment. An older index with this name belongs to a
    // segment that was dropped.
    let index_path = files::path_of(dir, base, INDEX_EXTENSION);
    remove_if_there(env, &index_path)?;
    let index = MappedFile::create(env, &index_path, INITIAL_INDEX_BYTES)?;
    let log = MappedFile::create(env, &files::path_of(dir, base, LOG_EXTENSION), INITIAL_BYTES)?;
    files::sync_parent(env, &log.path)?;
    Ok(Active::new(base, log, Some(index)))
}

pub(super) fn remove_if_there(env: &Env, path: &Path) -> Result<()> {
    env.disk.remove_if_there(path).map_err(|error| Error::io("remove", path, error))
}

/// Recovers the log for writing. The caller holds the lock.
pub(super) fn recover(
    env: &Env,
    dir: &Path,
    options: &MmapOptions,
    cleanup: &dyn StorageCleanup,
) -> Result<(Vec<Arc<Sealed>>, Active)> {
    // 1. Finish a reset that was begun.
    let mut names = Names::list(env, dir)?;
    if let Some(offset) = names.reset {
        finish_reset(env, dir, offset, cleanup)?;
        names = Names::list(env, dir)?;
    }

    // 2. Finish a rewrite if its table has its final name; drop any other.
    for (name, rewrite) in &names.unfinished {
        match rewrite {
            Some((base, id))
                if files::read_sparse(env, dir, *base)?.is_some_and(|table| table.rewrite_id == *id) =>
            {
                finish_rewrite(env, dir, *base, *id, cleanup)?;
            }
            _ => remove_if_there(env, &dir.join(name))?,
        }
    }
    if !names.unfinished.is_empty() {
        names = Names::list(env, dir)?;
    }

    // 3. Each segment ends where the next one begins. Remove tables and indexes without a segment.
    for base in
        names.sparse.iter().chain(&names.indexes).filter(|base| names.logs.binary_search(base).is_err())
    {
        cleanup.remove(&dropped(*base))?;
    }
    let Some((&last, sealed)) = names.logs.split_last() else {
        return Ok((Vec::new(), create_segment(env, dir, options.first_offset)?));
    };
    let mut sealed = sealed_of(dir, sealed, last);
    if let Some(table) = files::read_sparse(env, dir, last)? {
        // The segment after a rewritten one is missing: a crash has lost its empty file.
        sealed.push(Arc::new(Sealed::new(last, table.next_offset, files::path_of(dir, last, LOG_EXTENSION))));
        return Ok((sealed, create_segment(env, dir, table.next_offset)?));
    }

    // 4. Walk the frames of the last segment. Clear the bytes after them, durably, before anything is appended.
    let mut active = open_active(env, dir, last, true)?;
    active.scan(options.record_limit_bytes)?;
    active.check_end(options.record_limit_bytes)?;
    let place = Place { offset: active.next(), position: active.end };
    if active.log.clear_from(active.end)? {
        tracing::warn!(path = %active.log.path.display(), ?place, found = ?active.at_end, "torn tail cleared");
    }
    active.at_end = MappedFrameLook::Free;
    // These frames may be in the page cache only. Make them durable before anybody relies on them.
    active.log.flush(0..active.end)?;
    // The process that created the file may have been killed before the name was durable.
    files::sync_parent(env, &active.log.path)?;

    // 5. Make the index of the last segment agree with its frames.
    match active.mend_index() {
        Err(error) if error.is_unreadable() => {
            let path = files::path_of(dir, last, INDEX_EXTENSION);
            remove_if_there(env, &path)?;
            active.index = Some(MappedFile::create(env, &path, INITIAL_INDEX_BYTES)?);
            active.mend_index()?;
        }
        mended => mended?,
    }
    tracing::info!(dir = %dir.display(), next = active.next(), segments = sealed.len() + 1, "mapped log opened");
    Ok((sealed, active))
}

fn sealed_of(dir: &Path, bases: &[u64], last: u64) -> Vec<Arc<Sealed>> {
    let nexts = bases.iter().skip(1).chain([&last]);
    let segment =
        |(&base, &next)| Arc::new(Sealed::new(base, next, files::path_of(dir, base, LOG_EXTENSION)));
    bases.iter().zip(nexts).map(segment).collect()
}

/// Opens the segments without changing anything.
pub(super) fn load(env: &Env, dir: &Path, options: &MmapOptions) -> Result<(Vec<Arc<Sealed>>, Active)> {
    for _ in 1..ATTEMPTS {
        match load_once(env, dir, options) {
            Err(Error::Gone { .. }) => continue,
            other => return other,
        }
    }
    load_once(env, dir, options)
}

fn load_once(env: &Env, dir: &Path, options: &MmapOptions) -> Result<(Vec<Arc<Sealed>>, Active)> {
    let mut names = Names::list(env, dir)?;
    if let Some(offset) = names.reset {
        // The reset was begun and not finished. The log is empty, or holds what was appended after the reset.
        names.logs.retain(|base| *base == offset);
        if names.logs.is_empty() || is_older_than_reset(env, dir, offset)? {
            // The state after the reset: an empty segment. The marker serves as its empty file.
            let marker = MappedFile::open(env, &files::path_of(dir, offset, RESET_EXTENSION), false)?;
            return Ok((Vec::new(), Active::new(offset, marker, None)));
        }
    }
    let mut rewritten = Vec::new();
    for (base, id) in names.unfinished.iter().filter_map(|(_, rewrite)| *rewrite) {
        if let Some(table) = files::read_sparse(env, dir, base)?
            && table.rewrite_id == id
        {
            names.logs.retain(|other| !(base..table.next_offset).contains(other));
            rewritten.push(Arc::new(Sealed::new(
                base,
                table.next_offset,
                files::rewritten_path(dir, base, id),
            )));
        }
    }
    let Some((&last, sealed)) = names.logs.split_last() else {
        let reason = "it holds no segments".to_string();
        return Err(Error::NotFound { path: dir.to_path_buf(), expected: MMAP_LOG, reason });
    };
    let mut sealed = sealed_of(dir, sealed, last);
    for segment in rewritten {
        // The segment before it seemed to end at the next name: shorten it.
        let at = sealed.partition_point(|other| other.base < segment.base);
        if let Some(before) = at.checked_sub(1) {
            let (base, path) = (sealed[before].base, sealed[before].log_path.clone());
            sealed[before] = Arc::new(Sealed::new(base, segment.base, path));
        }
        sealed.insert(at, segment);
    }
    let mut active = open_active(env, dir, last, false)?;
    extend(env, dir, options, &mut active)?;
    Ok((sealed, active))
}

/// Adds the new frames of the last segment. If a writer is open, only those that it has published.
fn extend(env: &Env, dir: &Path, options: &MmapOptions, active: &mut Active) -> Result<()> {
    for _ in 0..ATTEMPTS {
        if is_written(env, dir)? {
            return active.scan_published(options.record_limit_bytes);
        }
        let (known, end) = (active.positions.len(), active.end);
        active.scan(options.record_limit_bytes)?;
        if !is_written(env, dir)? {
            return Ok(());
        }
        // A writer was opened meanwhile, and may have been writing a frame's length.
        active.positions.truncate(known);
        active.end = end;
    }
    Ok(())
}

/// Adds new frames if only the last segment has grown. Returns `false` if more has changed.
pub(super) fn follow(
    env: &Env,
    dir: &Path,
    options: &MmapOptions,
    sealed: &[Arc<Sealed>],
    active: &mut Active,
) -> Result<bool> {
    let oldest = sealed.first().map_or(&*active.log.path, |oldest| &oldest.log_path);
    if !active.log.is_linked()? || !env.disk.exists(oldest) {
        return Ok(false);
    }
    active.log.remap()?;
    match &mut active.index {
        Some(index) if index.is_linked()? => index.remap()?,
        _ => return Ok(false),
    }
    extend(env, dir, options, active)?;
    let rotated =
        !active.positions.is_empty() && env.disk.exists(&files::path_of(dir, active.next(), LOG_EXTENSION));
    Ok(!rotated)
}

/// Whether the segment at the offset of the reset is still the old one: it holds frames.
fn is_older_than_reset(env: &Env, dir: &Path, offset: u64) -> Result<bool> {
    let active = open_active(env, dir, offset, false)?;
    Ok(active.log.frame_at(0, u64::MAX)? != MappedFrameLook::Free)
}

/// Finishes a reset whose marker has its final name. Nothing is appended until the marker is gone.
pub(super) fn finish_reset(
    env: &Env,
    dir: &Path,
    offset: u64,
    cleanup: &dyn StorageCleanup,
) -> Result<Active> {
    let names = Names::list(env, dir)?;
    let mut bases: Vec<u64> = [names.logs, names.indexes, names.sparse].concat();
    bases.sort_unstable();
    bases.dedup();
    for base_offset in bases {
        cleanup.remove(&dropped(base_offset))?;
    }
    for (name, _) in &names.unfinished {
        remove_if_there(env, &dir.join(name))?;
    }
    let active = create_segment(env, dir, offset)?;
    let marker = files::path_of(dir, offset, RESET_EXTENSION);
    remove_if_there(env, &marker)?;
    files::sync_parent(env, &marker)?;
    Ok(active)
}

/// Finishes a rewrite whose table has its final name: moves the data file into place, and removes the segments that it
/// replaces.
pub(super) fn finish_rewrite(
    env: &Env,
    dir: &Path,
    base: u64,
    id: u64,
    cleanup: &dyn StorageCleanup,
) -> Result<()> {
    let Some(table) = files::read_sparse(env, dir, base)? else { return Ok(()) };
    for base_offset in Names::list(env, dir)?.logs {
        if base_offset > base && base_offset < table.next_offset {
            cleanup.remove(&dropped(base_offset))?;
        }
    }
    // The old index belongs to the old frames.
    remove_if_there(env, &files::path_of(dir, base, INDEX_EXTENSION))?;
    let index = files::new_path(dir, base, INDEX_EXTENSION);
    if env.disk.exists(&index) {
        let path = files::path_of(dir, base, INDEX_EXTENSION);
        env.disk.rename(&index, &path).map_err(|error| Error::io("rename an index to", &path, error))?;
    }
    let path = files::path_of(dir, base, LOG_EXTENSION);
    let from = files::rewritten_path(dir, base, id);
    env.disk
        .rename(&from, &path)
        .map_err(|error| Error::io("rename a rewritten segment to", &path, error))?;
    files::sync_parent(env, &path)
}
