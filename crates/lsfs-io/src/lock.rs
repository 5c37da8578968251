//! One writer per directory: a lock on a file that names its holder, and a lock on the directory itself.
//!
//! The lock on the file is an open-file-description lock, not a `flock`. Its state can be read (`F_OFD_GETLK`) without
//! taking it. Readers need that: they must know whether there is a writer, and must never block one that starts. But
//! the file can be removed, and then another process can lock a new one. A directory stays. It can only have a `flock`,
//! because the other kind needs a descriptor open for writing.
//!
//! Both kinds belong to an open file, also on macOS. So two opens in one process exclude each other, and closing another descriptor of
//! the file releases nothing. The older locks of `fcntl` have neither property.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;
use rustix::mm::{self, MapFlags, ProtFlags};

use super::names::Names;
use super::{LockError, LockGuard, sys};

// The constants of `libc` have another type on each system.
const EXCLUSIVE: libc::c_short = libc::F_WRLCK as _;
const UNLOCKED: libc::c_short = libc::F_UNLCK as _;

/// A lock belongs to an open file, and closing the file releases it. But a child process that was just forked has the
/// same open file until it executes its program. So the process that took the lock releases it explicitly.
#[derive(Debug)]
struct Lock {
    file: Arc<File>,
    is_of_directory: bool,
    holder: u32,
}

impl LockGuard for Lock {
    fn is_linked(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.holder != std::process::id() {
            return;
        }
        let released = match self.is_of_directory {
            true => rustix::fs::flock(&*self.file, FlockOperation::Unlock).map_err(io::Error::from),
            false => control(&self.file, libc::F_OFD_SETLK, UNLOCKED).map(|_type| ()),
        };
        if let Err(error) = released {
            tracing::debug!(%error, "a lock is released by closing its file");
        }
    }
}

/// Locks a directory or a file. A missing file is created.
pub(super) fn acquire(names: &Names, path: &Path) -> Result<Box<dyn LockGuard>, LockError> {
    // A held directory is open already, and one descriptor is enough.
    let dir = match names.held(path) {
        Some(dir) => Ok(Arc::clone(dir)),
        None => names.open(path, OFlags::RDONLY | OFlags::DIRECTORY).map(Arc::new),
    };
    let lock = match dir {
        Ok(dir) => lock_directory(dir, path)?,
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            lock_file(names, path)?
        }
        Err(error) => return Err(LockError::Io(error)),
    };
    Ok(Box::new(lock))
}

/// A lock without a descriptor: a mapping keeps the file open, too.
#[derive(Debug)]
struct MappedLock {
    address: usize,
    names: Names,
    path: PathBuf,
    inode: u64,
    holder: u32,
}

impl MappedLock {
    fn of(lock: &Lock, names: &Names, path: &Path) -> io::Result<MappedLock> {
        let inode = lock.file.metadata()?.ino();
        // SAFETY: a fresh mapping at an address that the kernel picks. Nothing touches it.
        let start = unsafe {
            mm::mmap(std::ptr::null_mut(), 1, ProtFlags::empty(), MapFlags::PRIVATE, &*lock.file, 0)?
        };
        let (names, path) = (names.clone(), path.to_path_buf());
        let mapped = MappedLock { address: start as usize, names, path, inode, holder: lock.holder };
        // SAFETY: the advice only keeps a child process from inheriting the mapping, and so the lock.
        unsafe { sys::keep_from_children(start, 1)? };
        Ok(mapped)
    }
}

impl LockGuard for MappedLock {
    fn is_linked(&self) -> io::Result<bool> {
        match self.names.open(&self.path, sys::METADATA_ONLY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            file => Ok(file?.metadata()?.ino() == self.inode),
        }
    }
}

impl Drop for MappedLock {
    fn drop(&mut self) {
        if self.holder == std::process::id() {
            // SAFETY: this process has mapped it with this length, and nothing refers to it.
            let _valid = unsafe { mm::munmap(self.address as *mut _, 1) };
        }
    }
}

/// Locks a file, without keeping a descriptor where the system allows that.
pub(super) fn acquire_mapped(names: &Names, path: &Path) -> Result<Box<dyn LockGuard>, LockError> {
    let mut lock = lock_file(names, path)?;
    let Ok(mapped) = MappedLock::of(&lock, names, path) else { return Ok(Box::new(lock)) };
    // No process has this number, so the descriptor is closed without a release.
    lock.holder = 0;
    drop(lock);
    if is_held(names, path).map_err(LockError::Io)? {
        return Ok(Box::new(mapped));
    }
    // An overlay locks its own file, and maps the one below it.
    Ok(Box::new(lock_file(names, path)?))
}

fn lock_directory(file: Arc<File>, path: &Path) -> Result<Lock, LockError> {
    match rustix::fs::flock(&*file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK) => return Err(LockError::Held { pid: sys::flock_holder(&file) }),
        Err(error) => {
            // Some network file systems cannot lock directories. Then the lock on the file must be enough.
            tracing::debug!(%error, path = %path.display(), "the directory cannot be locked");
        }
    }
    Ok(Lock { file, is_of_directory: true, holder: std::process::id() })
}

/// Locks an open file. `None` if the last holder removed it between the open and the lock: then this lock protects
/// nothing.
fn lock_opened(mut file: File) -> Result<Option<File>, LockError> {
    match control(&file, libc::F_OFD_SETLK, EXCLUSIVE) {
        Ok(_) if file.metadata().is_ok_and(|metadata| metadata.nlink() == 0) => Ok(None),
        Ok(_) => Ok(Some(file)),
        Err(error) if matches!(error.raw_os_error(), Some(libc::EAGAIN | libc::EACCES)) => {
            Err(LockError::Held { pid: read_pid(&mut file) })
        }
        Err(error) => Err(LockError::Io(error)),
    }
}

fn lock_file(names: &Names, path: &Path) -> Result<Lock, LockError> {
    let mut file = loop {
        let file = names.open(path, OFlags::RDWR | OFlags::CREATE).map_err(LockError::Io)?;
        if let Some(file) = lock_opened(file)? {
            break file;
        }
    };
    let name_holder = |file: &mut File| -> io::Result<()> {
        // Not truncated first: that frees its block, and ext4 then writes the file out when it is closed.
        let line = format!("{}\n", std::process::id());
        if file.write_all(line.as_bytes()).is_err() {
            file.set_len(0)?;
            file.rewind()?;
            return file.write_all(line.as_bytes());
        }
        if file.metadata()?.len() > line.len() as u64 { file.set_len(line.len() as u64) } else { Ok(()) }
    };
    // On a full disk the pid may not fit. The lock is held anyway.
    if let Err(error) = name_holder(&mut file) {
        tracing::debug!(%error, path = %path.display(), "could not write the pid into the lock file");
    }
    Ok(Lock { file: Arc::new(file), is_of_directory: false, holder: std::process::id() })
}

pub(super) fn is_held(names: &Names, path: &Path) -> io::Result<bool> {
    match names.open(path, OFlags::RDONLY) {
        Ok(file) => Ok(control(&file, libc::F_OFD_GETLK, EXCLUSIVE)? != UNLOCKED),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs an OFD lock command of this type on the whole file. Returns the type that the kernel reports.
fn control(file: &File, command: libc::c_int, lock_type: libc::c_short) -> io::Result<libc::c_short> {
    // SAFETY: `flock` is a plain C struct for which all-zero bytes are a value (whole file, pid 0 as OFD asks).
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = lock_type;
    lock.l_whence = libc::SEEK_SET as libc::c_short;
    // SAFETY: the descriptor is open and `lock` outlives the call.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), command, &mut lock) };
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(lock.l_type) }
}

fn read_pid(file: &mut File) -> Option<u32> {
    let mut text = String::new();
    file.take(32).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(path: &Path) -> Result<Box<dyn LockGuard>, LockError> {
        super::acquire(&Names::default(), path)
    }

    fn is_held(path: &Path) -> io::Result<bool> {
        super::is_held(&Names::default(), path)
    }

    fn lock_directory(path: &Path) -> Result<Lock, LockError> {
        super::lock_directory(Arc::new(File::open(path).unwrap()), path)
    }

    #[test]
    fn second_holder_learns_the_pid_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        assert!(!is_held(&path).unwrap());
        let guard = acquire(&path).unwrap();
        assert!(is_held(&path).unwrap());
        match acquire(&path) {
            Err(LockError::Held { pid }) => assert_eq!(pid, Some(std::process::id())),
            other => panic!("expected the lock to be held, got {other:?}"),
        }
        drop(guard);
        assert!(!is_held(&path).unwrap());
        acquire(&path).unwrap();
    }

    #[test]
    fn reading_the_lock_file_does_not_release_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        for acquire in [super::acquire, acquire_mapped] {
            let _guard = acquire(&Names::default(), &path).unwrap();
            std::fs::read(&path).unwrap();
            assert!(is_held(&path).unwrap());
            assert!(matches!(acquire(&Names::default(), &path), Err(LockError::Held { .. })));
        }
    }

    #[test]
    fn a_directory_has_one_holder_and_its_files_have_their_own() {
        let dir = tempfile::tempdir().unwrap();
        let guard = acquire(dir.path()).unwrap();
        match acquire(dir.path()) {
            // Some file systems have another device number in the kernel's list of locks.
            Err(LockError::Held { pid }) => {
                assert!(pid.is_none_or(|pid| pid == std::process::id()), "{pid:?}")
            }
            other => panic!("expected the lock to be held, got {other:?}"),
        }
        let file = acquire(&dir.path().join("lock")).unwrap();
        assert!(guard.is_linked().unwrap() && file.is_linked().unwrap());
        std::fs::remove_file(dir.path().join("lock")).unwrap();
        assert!(!file.is_linked().unwrap());
        drop(guard);
        acquire(dir.path()).unwrap();
    }

    #[test]
    fn a_file_that_was_removed_before_it_could_be_locked_is_not_taken_for_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        let open = || Names::default().open(&path, OFlags::RDWR | OFlags::CREATE).unwrap();
        let removed = open();
        std::fs::remove_file(&path).unwrap();
        assert!(lock_opened(removed).unwrap().is_none());
        assert!(lock_opened(open()).unwrap().is_some());
    }

    #[test]
    fn a_lock_is_released_although_a_forked_child_has_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock");
        for (lock, path) in
            [(lock_directory(dir.path()), dir.path()), (lock_file(&Names::default(), &path), path.as_path())]
        {
            let lock = lock.unwrap();
            // A forked child has the same open file, like this clone.
            let _shared = lock.file.try_clone().unwrap();
            assert!(acquire(path).is_err());
            drop(lock);
            acquire(path).unwrap();
        }
    }

    #[test]
    fn a_forked_child_does_not_release_the_lock_of_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let lock = lock_directory(dir.path()).unwrap();
        // As if a child dropped it: the same open file, taken by another process.
        let file = lock.file.try_clone().unwrap();
        drop(Lock { file: Arc::new(file), is_of_directory: true, holder: std::process::id() + 1 });
        assert!(acquire(dir.path()).is_err());
    }
}
