//! Turns `SIGBUS` in one of our mappings into an error.
//!
//! The kernel sends that signal for a mapped page that the disk cannot read, or that lies after the end of a truncated file.
//! The handler records the page as failed and maps zeros over it, so that the access completes and its result can be discarded.
//! Every other `SIGBUS` goes to the handler that was installed before.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering, compiler_fence};
use std::sync::{Once, OnceLock};
use std::{io, mem, ptr};

use rustix::mm::{MapFlags, ProtFlags};

thread_local! {
    /// The guard of the mapping that this thread is accessing, or null.
    static CURRENT: Cell<*const MapGuard> = const { Cell::new(ptr::null()) };
}

static PREVIOUS: OnceLock<libc::sigaction> = OnceLock::new();

/// Guards the accesses to one mapping.
#[derive(Debug)]
pub(crate) struct MapGuard {
    addresses: Range<usize>,
    page_bytes: usize,
    /// The bytes from the first failed page to the last one. They fail until the file is mapped again.
    failed_start: AtomicUsize,
    failed_end: AtomicUsize,
}

impl MapGuard {
    /// # Safety
    /// The caller must own the mapping at `start` for as long as it uses the guard, and access it only through atomics.
    pub(crate) unsafe fn new(start: usize, len: usize) -> MapGuard {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(install);
        MapGuard {
            addresses: start..start + len,
            page_bytes: rustix::param::page_size(),
            failed_start: AtomicUsize::new(usize::MAX),
            failed_end: AtomicUsize::new(0),
        }
    }

    /// Runs `access`, which touches these bytes of the mapping. After an error (`EIO`), its loads and stores mean nothing.
    #[inline]
    pub(crate) fn run(&self, bytes: Range<usize>, access: impl FnOnce()) -> io::Result<()> {
        struct Leave;
        impl Drop for Leave {
            #[inline]
            fn drop(&mut self) {
                compiler_fence(Ordering::SeqCst);
                CURRENT.set(ptr::null());
            }
        }

        self.check(&bytes)?;
        CURRENT.set(self);
        let leave = Leave;
        compiler_fence(Ordering::SeqCst);
        access();
        drop(leave);
        self.check(&bytes)
    }

    /// Fails if one of these bytes has failed.
    #[inline]
    pub(crate) fn check(&self, bytes: &Range<usize>) -> io::Result<()> {
        let has_failed = bytes.start < self.failed_end.load(Ordering::SeqCst)
            && bytes.end > self.failed_start.load(Ordering::SeqCst);
        if has_failed { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
    }

    /// Returns whether the access at this address can continue.
    fn replace_page(&self, address: usize) -> bool {
        if !self.addresses.contains(&address) {
            return false;
        }
        let page = address - address % self.page_bytes;
        // The failure is recorded first, because other threads see the zeros, too.
        self.failed_start.fetch_min(page - self.addresses.start, Ordering::SeqCst);
        self.failed_end.fetch_max(page - self.addresses.start + self.page_bytes, Ordering::SeqCst);
        let (protection, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::FIXED);
        // SAFETY: the page belongs to the mapping, whose bytes may change at any time. It is unmapped with the rest.
        unsafe { rustix::mm::mmap_anonymous(page as *mut c_void, self.page_bytes, protection, flags) }.is_ok()
    }
}

type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);

fn install() {
    // SAFETY: zeros are a valid `sigaction`, and the handler makes only calls that are allowed in one.
    unsafe {
        let (mut previous, mut action): (libc::sigaction, libc::sigaction) = mem::zeroed();
        libc::sigaction(libc::SIGBUS, ptr::null(), &raw mut previous);
        PREVIOUS.get_or_init(|| previous);
        action.sa_sigaction = handle as Handler as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, ptr::null_mut());
    }
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes a valid `info`. `CURRENT` is set only while `run` borrows its guard. The previous handler has the
    // signature that its flags name.
    unsafe {
        if crate::sys::PAGE_FAILURE_CODES.contains(&(*info).si_code)
            && CURRENT.get().as_ref().is_some_and(|guard| guard.replace_page((*info).si_addr() as usize))
        {
            return;
        }
        let Some(previous) = PREVIOUS.get() else { return };
        match previous.sa_sigaction {
            libc::SIG_DFL | libc::SIG_IGN => {
                libc::sigaction(signal, previous, ptr::null_mut());
                libc::raise(signal);
            }
            handler if previous.sa_flags & libc::SA_SIGINFO != 0 => {
                mem::transmute::<usize, Handler>(handler)(signal, info, context);
            }
            handler => mem::transmute::<usize, extern "C" fn(c_int)>(handler)(signal),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Disk, OpenMode, OsDisk, is_media_error};

    /// A truncated file raises the same signal as an unreadable sector.
    #[test]
    fn a_failed_page_is_an_error_for_every_thread_and_never_zeros() {
        const PAGE: u64 = 64 << 10;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, vec![7; 3 * PAGE as usize]).unwrap();
        let file = OsDisk::new().open(&path, OpenMode::Write, 4096).unwrap();
        let (reader, writer) = (file.map(3 * PAGE).unwrap(), file.map_mut(3 * PAGE).unwrap());
        file.set_len(PAGE).unwrap();
        let read = || {
            let mut bytes = [0; 100];
            for position in [PAGE - 50, 2 * PAGE, PAGE] {
                assert!(is_media_error(&reader.read(position, &mut bytes).unwrap_err()));
            }
            reader.read(PAGE - 100, &mut bytes).unwrap();
            assert_eq!(bytes, [7; 100]);
        };
        std::thread::scope(|scope| drop([(); 4].map(|()| scope.spawn(read))));
        assert!(is_media_error(&writer.write(PAGE, b"lost").unwrap_err()));
        assert!(is_media_error(&writer.flush(0..2 * PAGE).unwrap_err()));
    }

    #[test]
    fn a_failed_shared_page_is_written_again() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), OsDisk::new());
        let path = dir.path().join("page");
        let [writer, reader] = [true, false].map(|writable| disk.shared_page(&path, writable).unwrap());
        std::fs::write(&path, "").unwrap();
        let mut words = [9; 2];
        reader.load(&mut words);
        assert_eq!(words, [0, 0]);
        for stored in [[1, 2], [3, 4]] {
            writer.store(&stored);
            reader.load(&mut words);
            assert_eq!(words, stored);
        }
    }
}
