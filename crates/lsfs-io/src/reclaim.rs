//! Frees the space of large removed files piece by piece.
//!
//! On a file system mounted with `discard`, freeing 64 MiB at once holds up every sync for tens of milliseconds. So a removed
//! file stays open, and one background task shortens it between pauses.
//!
//! **Invariant.** A file is shortened only when it has no name, and nobody else has it open or mapped. So a reader keeps its
//! bytes, unless its open was still under way at the removal.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Resource, getrlimit};

use super::sys::{FileSystem, is_only_handle};
use super::{Background, Step, workers};

/// What is freed at once.
const PIECE_BYTES: u64 = 2 << 20;
/// Some file systems discard later, so that the time of a call says nothing.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// A pause is this many times as long as the call before it.
const PAUSE_FACTOR: u32 = 2;
/// The waiting files take at most one part in so many of the free space, so nobody lacks what they hold.
const FREE_PART: u64 = 16;
/// The end of the process frees them at once, which delays a restart.
const BYTES_MAX: u64 = 4 << 30;
/// They take at most one part in so many of the process's descriptors.
const DESCRIPTORS_PART: u64 = 32;
/// A file that others keep open for longer is left to them.
const SHARED_TIME_MAX: Duration = Duration::from_secs(1);

static RECLAIMER: OnceLock<(Arc<Backlog>, Box<dyn Background>)> = OnceLock::new();

/// From now on, the space of a large file that an [`OsDisk`](crate::OsDisk) removes comes back gradually, unless the disk needs
/// it. For servers: syncs then do not wait for its discard, but the file system cannot be unmounted right after a close.
/// The portable backend cannot tell whether a file is still in use, and frees it at once.
///
/// # Errors
/// If no thread can be started.
pub fn reclaim_space_gradually() -> io::Result<()> {
    let backlog = Arc::new(Backlog::default());
    let of_task = Arc::clone(&backlog);
    let task = workers::spawn("lsfs-reclaim", Box::new(move || of_task.step()))?;
    RECLAIMER.get_or_init(|| (backlog, task));
    Ok(())
}

/// Calls `unlink`. `open_if_larger` opens that file for writing, if it is a regular one of more than so many bytes.
pub(crate) fn remove(
    open_if_larger: impl FnOnce(u64) -> Option<File>,
    unlink: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let Some((backlog, task)) = RECLAIMER.get() else { return unlink() };
    let file = open_if_larger(PIECE_BYTES).filter(|file| FileSystem::of(file).has_exact_leases());
    unlink()?;
    if file.is_some_and(|file| backlog.add(file)) {
        task.wake();
    }
    Ok(())
}

#[derive(Debug)]
struct RemovedFile {
    file: File,
    len: u64,
    removed_at: Instant,
}

#[derive(Debug, Default)]
struct Backlog(Mutex<VecDeque<RemovedFile>>);

impl Backlog {
    fn files(&self) -> MutexGuard<'_, VecDeque<RemovedFile>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a file, or closes it. Returns whether the task must be woken, which would otherwise end its pause.
    fn add(&self, file: File) -> bool {
        let Some(about) = file.metadata().ok().filter(|about| about.nlink() == 0) else { return false };
        let removed = RemovedFile { file, len: about.len(), removed_at: Instant::now() };
        if !self.has_room_for(&removed) {
            return false;
        }
        let mut files = self.files();
        files.push_back(removed);
        files.len() == 1
    }

    fn has_room_for(&self, removed: &RemovedFile) -> bool {
        let stat = rustix::fs::fstatvfs(&removed.file);
        let free_bytes = stat.map_or(0, |stat| stat.f_bavail.saturating_mul(stat.f_frsize));
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / DESCRIPTORS_PART;
        let files = self.files();
        let bytes: u64 = files.iter().chain([removed]).map(|file| file.len).sum();
        (files.len() as u64) < files_max && bytes <= BYTES_MAX.min(free_bytes / FREE_PART)
    }

    fn step(&self) -> Step {
        let Some(mut removed) = self.files().pop_front() else { return Step::Idle };
        if !self.has_room_for(&removed) {
            return Step::Again;
        }
        let begun = Instant::now();
        if is_only_handle(&removed.file) {
            removed.len = removed.len.saturating_sub(PIECE_BYTES);
            // After an error, closing it frees the rest.
            if removed.file.set_len(removed.len).is_ok() && removed.len > 0 {
                self.files().push_front(removed);
            }
        } else if removed.removed_at.elapsed() < SHARED_TIME_MAX {
            self.files().push_back(removed);
        }
        Step::After(PAUSE_MIN.max(begun.elapsed() * PAUSE_FACTOR))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    const LEN: u64 = 2 * PIECE_BYTES + 1;

    fn create(path: &Path, len: u64) -> File {
        let file = File::create(path).unwrap();
        file.set_len(len).unwrap();
        file
    }

    fn lens(backlog: &Backlog) -> Vec<u64> {
        backlog.files().iter().map(|removed| removed.file.metadata().unwrap().len()).collect()
    }

    #[test]
    fn a_file_shrinks_by_pieces_once_its_readers_are_gone() {
        let (dir, backlog) = (tempfile::tempdir().unwrap(), Backlog::default());
        let path = dir.path().join("file");
        let (file, reader) = (create(&path, LEN), File::open(&path).unwrap());
        if !FileSystem::of(&file).has_exact_leases() {
            return;
        }
        fs::remove_file(&path).unwrap();
        assert!(backlog.add(file));
        backlog.files()[0].removed_at += 60 * SHARED_TIME_MAX;
        backlog.step();
        assert_eq!(lens(&backlog), [LEN]);

        drop(reader);
        // A child that another test has forked may still hold the reader's descriptor.
        while lens(&backlog) == [LEN] {
            backlog.step();
        }
        assert_eq!(lens(&backlog), [LEN - PIECE_BYTES]);
        backlog.step();
        assert_eq!(lens(&backlog), [1]);
        assert!(matches!(backlog.step(), Step::After(pause) if pause >= PAUSE_MIN));
        assert_eq!(backlog.step(), Step::Idle);
    }

    #[test]
    fn a_file_that_stays_mapped_is_left_whole() {
        use crate::{Disk, OpenMode, OsDisk};

        let (dir, backlog) = (tempfile::tempdir().unwrap(), Backlog::default());
        let path = dir.path().join("file");
        let file = create(&path, LEN);
        if !FileSystem::of(&file).has_exact_leases() {
            return;
        }
        let map = OsDisk::buffered().open(&path, OpenMode::Read, 4096).unwrap().map(LEN).unwrap();
        fs::remove_file(&path).unwrap();
        backlog.add(file);
        backlog.files()[0].removed_at -= SHARED_TIME_MAX;
        backlog.step();
        assert!(backlog.files().is_empty());
        map.read(LEN - 1, &mut [0]).unwrap();
    }

    #[test]
    fn a_file_with_another_name_is_left_whole() {
        let (dir, backlog) = (tempfile::tempdir().unwrap(), Backlog::default());
        let (path, link) = (dir.path().join("file"), dir.path().join("link"));
        let file = create(&path, LEN);
        fs::hard_link(&path, &link).unwrap();
        fs::remove_file(&path).unwrap();
        backlog.add(file);
        assert_eq!(backlog.step(), Step::Idle);
        assert_eq!(link.metadata().unwrap().len(), LEN);
    }

    #[test]
    fn space_that_the_disk_may_need_is_not_held_back() {
        let (dir, backlog) = (tempfile::tempdir().unwrap(), Backlog::default());
        let stat = rustix::fs::statvfs(dir.path()).unwrap();
        let (path, len) = (dir.path().join("file"), stat.f_blocks * stat.f_frsize / FREE_PART + 1);
        let file = create(&path, len);
        fs::remove_file(&path).unwrap();
        assert!(!backlog.add(file.try_clone().unwrap()));
        assert!(backlog.files().is_empty());

        // As if the disk had filled since.
        backlog.files().push_back(RemovedFile { file, len, removed_at: Instant::now() });
        assert_eq!((backlog.step(), backlog.step()), (Step::Again, Step::Idle));
    }
}
