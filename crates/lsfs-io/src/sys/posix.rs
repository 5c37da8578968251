//! The portable backend: POSIX calls, and what macOS needs in their place.
//!
//! All transfers go through the page cache, and every durable write is followed by a sync. No file system is trusted with more
//! than POSIX promises.

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::fs::OFlags;
use rustix::io::{Errno, Result, retry_on_intr};
use rustix::process::{Signal, getpid, getppid, kill_process};

/// The flag for direct I/O.
pub(crate) const DIRECT: Option<OFlags> = None;
/// Opens a file of any kind for its metadata, and does not wait for the writer of a pipe.
pub(crate) const METADATA_ONLY: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK);
/// On macOS, `msync` leaves the bytes in the drive's cache.
pub(crate) const MSYNC_IS_DURABLE: bool = false;
/// The codes of a `SIGBUS` for a page that cannot be read. Systems differ in which one they send.
pub(crate) const PAGE_FAILURE_CODES: &[c_int] = &[libc::BUS_ADRALN, libc::BUS_ADRERR, libc::BUS_OBJERR];

const PARENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A file system of unknown type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileSystem;

impl FileSystem {
    pub(crate) fn of(_file: &File) -> FileSystem {
        FileSystem
    }

    pub(crate) fn may_roll_back_mounted(self) -> bool {
        true
    }

    pub(crate) fn syncs_writes(self) -> bool {
        false
    }

    pub(crate) fn has_exact_leases(self) -> bool {
        false
    }

    pub(crate) fn overwrites_in_place(self) -> bool {
        false
    }
}

/// Makes a file or a directory durable. On macOS, `fsync` leaves the bytes in the drive's cache, so a file system without
/// `F_FULLFSYNC` is an error.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    #[cfg(target_vendor = "apple")]
    use rustix::fs::fcntl_fullfsync as sync;
    #[cfg(not(target_vendor = "apple"))]
    use rustix::fs::fsync as sync;

    Ok(retry_on_intr(|| sync(file))?)
}

pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    sync_all(file)
}

pub(crate) fn sync_file_system(_file: &File) -> Result<()> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) fn write_at(file: &File, buf: &[u8], position: u64, with_sync: bool) -> Result<usize> {
    if with_sync { Err(Errno::OPNOTSUPP) } else { rustix::io::pwrite(file, buf, position) }
}

pub(crate) fn read_cached_at(_file: &File, _buf: &mut [u8], _position: u64) -> Result<usize> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) fn reopen_direct(_file: &File) -> io::Result<File> {
    Err(Errno::OPNOTSUPP.into())
}

pub(crate) fn direct_alignment(_file: &File) -> Option<usize> {
    None
}

pub(crate) fn start_writing(_file: &File, _range: Range<u64>) {}

pub(crate) fn expect_scan(_file: &File) {}

#[cfg(not(target_vendor = "apple"))]
pub(crate) fn drop_cached(file: &File, start: u64, len: Option<NonZeroU64>) -> Result<()> {
    rustix::fs::fadvise(file, start, len, rustix::fs::Advice::DontNeed)
}

/// macOS has no `posix_fadvise`, but drops the pages of a mapping that is invalidated. Dirty ones are written first.
#[cfg(target_vendor = "apple")]
pub(crate) fn drop_cached(file: &File, start: u64, len: Option<NonZeroU64>) -> Result<()> {
    use rustix::mm::{self, MapFlags, MsyncFlags, ProtFlags};

    let file_len = rustix::fs::fstat(file)?.st_size as u64;
    let end = len.map_or(file_len, |len| start.saturating_add(len.get()).min(file_len));
    if start >= end {
        return Ok(());
    }
    let start = start - start % rustix::param::page_size() as u64;
    let len = (end - start) as usize;
    // SAFETY: the mapping is new, nothing touches it, and it is unmapped with its own length.
    unsafe {
        let map = mm::mmap(std::ptr::null_mut(), len, ProtFlags::READ, MapFlags::SHARED, file, start)?;
        let dropped = mm::msync(map, len, MsyncFlags::SYNC | MsyncFlags::INVALIDATE);
        mm::munmap(map, len).and(dropped)
    }
}

/// macOS has no `posix_fallocate`, and APFS writes to new places anyway.
pub(crate) fn allocate(_file: &File, _len: u64) -> Result<()> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) fn punch_hole(_file: &File, _start: u64, _len: u64) -> Result<()> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) fn mount_id(_file: &File, _device: u64) -> Option<u64> {
    None
}

pub(crate) fn flock_holder(_file: &File) -> Option<u32> {
    None
}

pub(crate) fn is_only_handle(_file: &File) -> bool {
    false
}

// The next four are unsafe only because those of Linux are.

pub(crate) unsafe fn keep_from_children(_start: *mut c_void, _len: usize) -> Result<()> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) unsafe fn use_huge_pages(_start: *mut c_void, _len: usize) -> Result<()> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) unsafe fn read_pages(_start: *mut c_void, _len: usize) -> Result<()> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) unsafe fn is_page_cached(_page: *mut c_void) -> bool {
    true
}

/// The memory of the machine. `u64::MAX` if the system does not say.
pub(crate) fn machine_memory_bytes() -> u64 {
    // SAFETY: the call only returns a number.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).map_or(u64::MAX, |pages| pages.saturating_mul(rustix::param::page_size() as u64))
}

/// POSIX's `nice` would slow the whole process, so only macOS lowers anything.
pub(crate) fn lower_thread_priority(_niceness: i32) {
    #[cfg(target_vendor = "apple")]
    // SAFETY: the call changes only how this thread is scheduled.
    unsafe {
        libc::pthread_set_qos_class_self_np(libc::qos_class_t::QOS_CLASS_UTILITY, 0);
    }
}

/// An orphan gets another parent, and a thread watches for that.
pub(crate) fn end_with_parent() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            thread::sleep(PARENT_CHECK_INTERVAL);
        }
        let _always_allowed = kill_process(getpid(), Signal::TERM);
    };
    thread::Builder::new().name("lsfs-parent".to_string()).spawn(watch).map(drop)
}

/// The threads that sleep until a word changes.
#[derive(Debug, Default)]
pub(crate) struct Sleepers {
    lock: Mutex<()>,
    changed: Condvar,
}

impl Sleepers {
    pub(crate) fn wait(&self, word: &AtomicU32, seen: u32) {
        let guard = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        if word.load(Ordering::Acquire) == seen {
            drop(self.changed.wait(guard));
        }
    }

    /// Wakes all of them, however many are asked for.
    pub(crate) fn wake(&self, _word: &AtomicU32, _count: i32) {
        // A thread that has seen the old word holds the lock until it sleeps.
        drop(self.lock.lock());
        self.changed.notify_all();
    }
}
