//! Memory buffers for direct I/O.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::{NonNull, null_mut};
use std::sync::Arc;

use rustix::mm::{self, MapFlags, ProtFlags};

/// Alignment of every [`AlignedBuf`] in bytes. It is enough for every known device.
pub const MEMORY_ALIGNMENT: usize = 4096;

/// Buffers of at least this size ask for huge pages of this size. A transfer then pins one page instead of 512, and
/// copying needs fewer address translations.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// An owned, zero-initialised byte buffer whose address is a multiple of [`MEMORY_ALIGNMENT`].
pub struct AlignedBuf {
    start: NonNull<u8>,
    len: usize,
    /// The owner of the memory, if this is a piece of another buffer. Nobody reads or writes through it.
    whole: Option<Arc<AlignedBuf>>,
}

// SAFETY: nobody else touches the bytes of a buffer, as with a `Box<[u8]>`.
unsafe impl Send for AlignedBuf {}
// SAFETY: shared references only read.
unsafe impl Sync for AlignedBuf {}

impl AlignedBuf {
    /// Allocates `len` zero bytes.
    ///
    /// # Panics
    /// If `len` is not a multiple of 512, because such a buffer could not be transferred.
    pub fn zeroed(len: usize) -> Self {
        assert!(len.is_multiple_of(super::SECTOR_BYTES), "aligned buffer of {len} bytes");
        if len == 0 {
            return AlignedBuf { start: NonNull::dangling(), len, whole: None };
        }
        let layout = Self::layout(len);
        if len >= HUGE_PAGE_BYTES {
            let start = map_huge_pages(len).unwrap_or_else(|| handle_alloc_error(layout));
            return AlignedBuf { start, len, whole: None };
        }
        // SAFETY: the layout has a non-zero size.
        let start = unsafe { alloc(layout) };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout));
        // SAFETY: `len` bytes from `start` on were just allocated.
        unsafe { start.as_ptr().write_bytes(0, len) };
        AlignedBuf { start, len, whole: None }
    }

    /// As many buffers of `len` zero bytes as fit a huge page, and at least one. A device gets each as one stretch of memory,
    /// where other buffers are a list of small pages. The memory is freed with the last of them.
    ///
    /// # Panics
    /// If `len` is zero, or not a multiple of 512.
    pub fn contiguous(len: usize) -> Vec<AlignedBuf> {
        assert!(len > 0 && len.is_multiple_of(super::SECTOR_BYTES), "aligned buffer of {len} bytes");
        let step = len.next_multiple_of(MEMORY_ALIGNMENT);
        let whole = Arc::new(AlignedBuf::zeroed(step.max(HUGE_PAGE_BYTES)));
        // SAFETY: the pieces lie within the whole, do not overlap, and keep it alive.
        let start_of = |n: usize| unsafe { whole.start.add(n * step) };
        (0..whole.len / step)
            .map(|n| AlignedBuf { start: start_of(n), len, whole: Some(Arc::clone(&whole)) })
            .collect()
    }

    /// A larger buffer with the same first bytes.
    pub fn grown(&self, len: usize) -> Self {
        let mut grown = AlignedBuf::zeroed(len);
        grown[..self.len].copy_from_slice(self);
        grown
    }

    fn layout(len: usize) -> Layout {
        Layout::from_size_align(len, MEMORY_ALIGNMENT).expect("buffer length fits the address space")
    }
}

/// Maps `len` zero bytes, rounded up to whole huge pages, at the boundary of one.
///
/// They cannot come from the allocator: the advice would outlast the buffer, and the kernel would keep filling the holes of the heap.
fn map_huge_pages(len: usize) -> Option<NonNull<u8>> {
    let mapped = len.next_multiple_of(HUGE_PAGE_BYTES);
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the mapping is new, all ranges lie within it, and the advice changes no byte.
    unsafe {
        let first = mm::mmap_anonymous(null_mut(), mapped + HUGE_PAGE_BYTES, access, MapFlags::PRIVATE);
        let first = NonNull::new(first.ok()?.cast::<u8>())?;
        let skipped = first.addr().get().wrapping_neg() % HUGE_PAGE_BYTES;
        let start = first.add(skipped);
        unmap(first, skipped);
        unmap(start.add(mapped), HUGE_PAGE_BYTES - skipped);
        let whole_pages = len / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
        // A system without huge pages refuses, which costs speed only.
        if let Err(error) = crate::sys::use_huge_pages(start.as_ptr().cast(), whole_pages) {
            tracing::trace!(%error, "no huge pages for a buffer");
        }
        // Unwritten pages would all be the kernel's page of zeros, and fault during the first transfer.
        (0..len).step_by(MEMORY_ALIGNMENT).for_each(|at| start.add(at).write_volatile(0));
        Some(start)
    }
}

/// # Safety
/// The range must be mapped, and no longer in use.
unsafe fn unmap(start: NonNull<u8>, len: usize) {
    if len == 0 {
        return;
    }
    // SAFETY: the caller guarantees it.
    if let Err(error) = unsafe { mm::munmap(start.as_ptr().cast(), len) } {
        tracing::warn!(%error, "could not unmap a buffer");
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if self.whole.is_some() {
            return;
        }
        if self.len >= HUGE_PAGE_BYTES {
            // SAFETY: `map_huge_pages` has left this very range mapped.
            unsafe { unmap(self.start, self.len.next_multiple_of(HUGE_PAGE_BYTES)) }
        } else if self.len > 0 {
            // SAFETY: allocated in `zeroed` with this very layout.
            unsafe { dealloc(self.start.as_ptr(), Self::layout(self.len)) }
        }
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: `start` points to `len` initialised bytes that we own.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` makes the access exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }
}

impl std::fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AlignedBuf({} bytes)", self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_aligned_apart_and_outlive_each_other() {
        for (len, count) in [(256 << 10, 8), ((600 << 10) + 512, 3), (3 << 20, 1)] {
            let mut pieces = AlignedBuf::contiguous(len);
            assert_eq!(pieces.len(), count);
            pieces.iter_mut().zip(1..).for_each(|(piece, byte)| piece.fill(byte));
            for (piece, byte) in pieces.into_iter().zip(1..) {
                assert!(
                    (piece.as_ptr() as usize).is_multiple_of(MEMORY_ALIGNMENT) && *piece == *vec![byte; len]
                );
            }
        }
    }

    #[test]
    fn large_buffers_begin_at_a_huge_page_and_are_zeroed() {
        for len in [HUGE_PAGE_BYTES, HUGE_PAGE_BYTES + 512, 3 * HUGE_PAGE_BYTES - 512, HUGE_PAGE_BYTES] {
            let mut buf = AlignedBuf::zeroed(len);
            assert!(buf.as_ptr().addr().is_multiple_of(HUGE_PAGE_BYTES) && *buf == *vec![0; len]);
            buf.fill(1);
        }
    }

    #[test]
    fn is_aligned_zeroed_and_grows() {
        let mut buf = AlignedBuf::zeroed(1024);
        assert_eq!(buf.as_ptr() as usize % MEMORY_ALIGNMENT, 0);
        assert!(buf.iter().all(|&byte| byte == 0));
        buf[1023] = 9;
        let grown = buf.grown(4096);
        assert_eq!((grown.len(), grown[1023], grown[1024]), (4096, 9, 0));
        assert_eq!(AlignedBuf::zeroed(0).len(), 0);
    }
}
