//! Memory buffers for direct I/O.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::Arc;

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
        // SAFETY: the layout has a non-zero size.
        let start = unsafe { alloc(layout) };
        let start = NonNull::new(start).unwrap_or_else(|| handle_alloc_error(layout));
        if len >= HUGE_PAGE_BYTES {
            let whole_pages = len / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
            // SAFETY: the range is ours and the advice changes no byte of it.
            let advised = unsafe {
                rustix::mm::madvise(start.as_ptr().cast(), whole_pages, rustix::mm::Advice::LinuxHugepage)
            };
            // A system without huge pages refuses, which costs speed only.
            if let Err(error) = advised {
                tracing::trace!(%error, "no huge pages for a buffer");
            }
        }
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
        let alignment = if len >= HUGE_PAGE_BYTES { HUGE_PAGE_BYTES } else { MEMORY_ALIGNMENT };
        Layout::from_size_align(len, alignment).expect("buffer length fits the address space")
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        if self.len > 0 && self.whole.is_none() {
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
