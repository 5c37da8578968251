//! The backend for Linux.

use std::ffi::{c_int, c_void};
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::AtomicU32;

use rustix::fs::{Advice, AtFlags, FallocateFlags, OFlags, SeekFrom, StatxFlags};
use rustix::io::{Errno, ReadWriteFlags, Result};
use rustix::mm;
use rustix::thread::futex;

use crate::names::Names;

/// The flag for direct I/O.
pub(crate) const DIRECT: Option<OFlags> = Some(OFlags::DIRECT);
/// Opens a file of any kind for its metadata.
pub(crate) const METADATA_ONLY: OFlags = OFlags::PATH;
/// Whether `msync` also flushes the drive's cache.
pub(crate) const MSYNC_IS_DURABLE: bool = true;
/// The codes of a `SIGBUS` for a page that cannot be read.
pub(crate) const PAGE_FAILURE_CODES: &[c_int] = &[libc::BUS_ADRERR];

/// `STATX_MNT_ID_UNIQUE`. Before Linux 6.8, the id of a mount is reused.
const UNIQUE_MOUNT_ID: StatxFlags = StatxFlags::from_bits_retain(0x4000);

/// A type of file system, by its number in `statfs`; 0 if that call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileSystem(u32);

impl FileSystem {
    const EXT4: FileSystem = FileSystem(0xEF53);
    const XFS: FileSystem = FileSystem(0x5846_5342);
    const TMPFS: FileSystem = FileSystem(0x0102_1994);
    const BTRFS: FileSystem = FileSystem(0x9123_683E);
    const OVERLAY: FileSystem = FileSystem(0x794C_7630);

    pub(crate) fn of(file: &File) -> FileSystem {
        // The numbers have 32 bits, but some systems sign-extend them.
        FileSystem(rustix::fs::fstatfs(file).map_or(0, |stat| stat.f_type as u32))
    }

    /// Whether its files may go back to a snapshot while it stays mounted.
    pub(crate) fn may_roll_back_mounted(self) -> bool {
        ![Self::EXT4, Self::XFS, Self::BTRFS, Self::TMPFS, Self::OVERLAY].contains(&self)
    }

    /// Whether `RWF_DSYNC` is known to work. FUSE and 9p, for example, take the flag and pass on only the write.
    pub(crate) fn syncs_writes(self) -> bool {
        matches!(self, FileSystem::EXT4 | FileSystem::XFS | FileSystem::BTRFS | FileSystem::TMPFS)
    }

    /// Whether a write lease shows that nobody else uses a file. That of an overlay misses mappings.
    pub(crate) fn has_exact_leases(self) -> bool {
        matches!(self, FileSystem::EXT4 | FileSystem::XFS | FileSystem::BTRFS)
    }

    /// Whether a written page keeps its place on the disk. If every write goes to a new place (btrfs, ZFS, an overlay
    /// on them), a store into a mapped page raises a signal when the disk is full.
    pub(crate) fn overwrites_in_place(self) -> bool {
        matches!(self, FileSystem::EXT4 | FileSystem::XFS | FileSystem::TMPFS)
    }
}

/// Makes a file or a directory durable.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Makes a file's bytes durable, and the metadata that is needed to read them.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes everything on the file system of this file durable.
pub(crate) fn sync_file_system(file: &File) -> Result<()> {
    rustix::fs::syncfs(file)
}

/// One write. `with_sync` makes it durable, if the file system [syncs writes](FileSystem::syncs_writes).
pub(crate) fn write_at(file: &File, buf: &[u8], position: u64, with_sync: bool) -> Result<usize> {
    let flags = if with_sync { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
    match rustix::io::pwritev2(file, &[io::IoSlice::new(buf)], position, flags) {
        // qemu, which runs the containers of other processors, has neither this call nor `preadv2`.
        Err(Errno::NOSYS) if with_sync => Err(Errno::OPNOTSUPP),
        Err(Errno::NOSYS) => rustix::io::pwrite(file, buf, position),
        written => written,
    }
}

/// One read, which fails with `EAGAIN` instead of asking the device.
pub(crate) fn read_cached_at(file: &File, buf: &mut [u8], position: u64) -> Result<usize> {
    rustix::io::preadv2(file, &mut [io::IoSliceMut::new(buf)], position, ReadWriteFlags::NOWAIT)
}

/// Opens the same file for direct reads, even after a rename.
pub(crate) fn reopen_direct(file: &File) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    Names::default().open(path.as_ref(), OFlags::RDONLY | OFlags::DIRECT)
}

/// The alignment of positions that direct I/O on this file needs, in bytes. `statx` tells it. If not, it is the
/// smallest power of two up to 4096 with which a read succeeds; `None` if there is none.
pub(crate) fn direct_alignment(file: &File) -> Option<usize> {
    // STATX_DIOALIGN (Linux 6.1), which rustix does not name yet.
    let dio_align = StatxFlags::from_bits_retain(0x2000);
    if let Ok(stat) = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, dio_align)
        && stat.stx_mask & dio_align.bits() != 0
        && stat.stx_dio_offset_align != 0
    {
        return Some(stat.stx_dio_offset_align as usize);
    }
    let mut buf = crate::AlignedBuf::zeroed(4096);
    [512, 1024, 2048, 4096].into_iter().find(|&size| file.read_at(&mut buf[..size], size as u64).is_ok())
}

pub(crate) fn start_writing(file: &File, range: Range<u64>) {
    let (fd, len) = (file.as_raw_fd(), range.end.saturating_sub(range.start));
    // SAFETY: the call touches no memory. It does not wait, so errors of the device are left for the next sync.
    unsafe { libc::sync_file_range(fd, range.start as _, len as _, libc::SYNC_FILE_RANGE_WRITE) };
}

pub(crate) fn expect_scan(file: &File) {
    let _only_advice = rustix::fs::fadvise(file, 0, None, Advice::Sequential);
}

/// Drops pages from the page cache. Without a length, those up to the end of the file.
pub(crate) fn drop_cached(file: &File, start: u64, len: Option<NonZeroU64>) -> Result<()> {
    rustix::fs::fadvise(file, start, len, Advice::DontNeed)
}

/// Reserves the first `len` bytes, and extends a shorter file.
pub(crate) fn allocate(file: &File, len: u64) -> Result<()> {
    rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)
}

pub(crate) fn punch_hole(file: &File, start: u64, len: u64) -> Result<()> {
    rustix::fs::fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, start, len)
}

/// The first hole from this position on. The last one never ends.
pub(crate) fn next_hole(file: &File, position: u64) -> Result<Range<u64>> {
    let start = rustix::fs::seek(file, SeekFrom::Hole(position))?;
    match rustix::fs::seek(file, SeekFrom::Data(start)) {
        Err(Errno::NXIO) => Ok(start..u64::MAX),
        end => Ok(start..end?),
    }
}

pub(crate) fn mount_id(file: &File, device: u64) -> Option<u64> {
    let mount = superblock_id(device).or_else(|| {
        let asked = StatxFlags::MNT_ID | UNIQUE_MOUNT_ID;
        rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, asked).ok().map(|stat| stat.stx_mnt_id)
    })?;
    // Each snapshot of btrfs has its own device number.
    Some(super::boot_id().ok()? ^ device.rotate_left(40) ^ mount)
}

/// ext4 and XFS get a new folder in sysfs when their device is mounted, but not for the bind mount of a restarted container.
fn superblock_id(device: u64) -> Option<u64> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let target = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = target.file_name()?.to_str()?;
    ["ext4", "xfs"].iter().find_map(|kind| Some(fs::metadata(format!("/sys/fs/{kind}/{name}")).ok()?.ino()))
}

/// The process that holds the `flock` of this directory, if the kernel says so.
pub(crate) fn flock_holder(file: &File) -> Option<u32> {
    let metadata = file.metadata().ok()?;
    let (major, minor) = (libc::major(metadata.dev()), libc::minor(metadata.dev()));
    let place = format!("{major:02x}:{minor:02x}:{}", metadata.ino());
    // "1: FLOCK  ADVISORY  WRITE 1234 fd:01:5636508 0 EOF"
    std::fs::read_to_string("/proc/locks").ok()?.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match fields[..] {
            [_, "FLOCK", _, _, pid, locked, ..] if locked == place => pid.parse().ok().filter(|pid| *pid > 0),
            _ => None,
        }
    })
}

/// Whether no other descriptor or mapping of any process refers to the file: the kernel grants a write lease only then.
pub(crate) fn is_only_handle(file: &File) -> bool {
    /// The same number on all architectures but PA-RISC. The crate `libc` does not have it for every one.
    const F_SETSIG: libc::c_int = 10;

    // SAFETY: these commands take an integer, and change only the state of this descriptor.
    let set = |command, value: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 };
    // An open through /proc during the lease sends a signal. The default one would end the process.
    set(F_SETSIG, libc::SIGURG)
        && set(libc::F_SETLEASE, libc::F_WRLCK)
        && set(libc::F_SETLEASE, libc::F_UNLCK)
}

/// Keeps child processes from inheriting a mapping.
///
/// # Safety
/// The range must be mapped, and no child may use it.
pub(crate) unsafe fn keep_from_children(start: *mut c_void, len: usize) -> Result<()> {
    // SAFETY: the caller guarantees it.
    unsafe { mm::madvise(start, len, mm::Advice::LinuxDontFork) }
}

/// # Safety
/// The range must be mapped.
pub(crate) unsafe fn use_huge_pages(start: *mut c_void, len: usize) -> Result<()> {
    // SAFETY: the advice changes no byte.
    unsafe { mm::madvise(start, len, mm::Advice::LinuxHugepage) }
}

/// Reads mapped pages, and fails with `EFAULT` where touching them would raise a signal. Kernels before 5.14 refuse it.
///
/// # Safety
/// The range must be mapped.
pub(crate) unsafe fn read_pages(start: *mut c_void, len: usize) -> Result<()> {
    // SAFETY: the advice changes no byte.
    unsafe { mm::madvise(start, len, mm::Advice::LinuxPopulateRead) }
}

/// `true` if it is not known.
///
/// # Safety
/// The page must be mapped.
pub(crate) unsafe fn is_page_cached(page: *mut c_void) -> bool {
    let mut answer = 1;
    // SAFETY: the answer for one page is one byte.
    unsafe { libc::mincore(page, 1, &raw mut answer) };
    answer & 1 == 1
}

pub(crate) fn machine_memory_bytes() -> u64 {
    let info = rustix::system::sysinfo();
    (info.totalram as u64).saturating_mul(info.mem_unit.into())
}

/// On Linux, `nice` is about the thread alone, and those that it starts later.
pub(crate) fn lower_thread_priority(niceness: i32) {
    let _only_speed = rustix::process::nice(niceness);
}

pub(crate) fn end_with_parent() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))?)
}

/// The threads that sleep until a word changes. The kernel keeps their list.
#[derive(Debug, Default)]
pub(crate) struct Sleepers;

impl Sleepers {
    /// Sleeps while the word equals `seen`. May return early.
    pub(crate) fn wait(&self, word: &AtomicU32, seen: u32) {
        // EAGAIN (the value changed) and EINTR need no handling: every caller checks the value in a loop.
        let _look_again = futex::wait(word, futex::Flags::PRIVATE, seen, None);
    }

    pub(crate) fn wake(&self, word: &AtomicU32, count: i32) {
        // Waking cannot fail on a valid address.
        let _woken = futex::wake(word, futex::Flags::PRIVATE, count as u32);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_systems_are_trusted_with_what_they_do() {
        for (kind, syncs_writes, overwrites_in_place) in [
            (FileSystem::EXT4, true, true),
            (FileSystem::XFS, true, true),
            (FileSystem::TMPFS, true, true),
            // btrfs, and an unknown one.
            (FileSystem(0x9123_683E), true, false),
            (FileSystem(0), false, false),
            // FUSE and 9p.
            (FileSystem(0x6573_5546), false, false),
            (FileSystem(0x0102_1997), false, false),
        ] {
            assert_eq!(
                (kind.syncs_writes(), kind.overwrites_in_place()),
                (syncs_writes, overwrites_in_place)
            );
        }
    }
}
