//! The program's allocator on Linux.
//!
//! A small batch allocates on a request thread and frees on the journal's. With a thousand partitions, glibc's allocator scatters
//! those pieces over the whole heap. The libraries leave the choice to their users. docs/design/0024-one-binary.md compares allocators.

#![allow(unsafe_code, reason = "jemalloc is configured through its C interface")]

use std::ptr::null_mut;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Huge pages for the heap would double a node's memory. The engine asks for them for its large buffers.
/// Free pages that join to more than the threshold go back at once. With the default of 8 MiB, each row group of a table would.
// SAFETY: jemalloc defines this symbol weakly, as a pointer to a string that ends with a zero.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &[u8; 38] = b"thp:never,oversize_threshold:67108864\0";

pub(crate) fn configure() {
    lsfs::io::set_allocator_trim(|| _ = purge());
}

/// Returns all free pages to the system, and says whether it could. By itself, jemalloc does so only while the program allocates.
fn purge() -> bool {
    // 4096 stands for all arenas.
    let name = c"arena.4096.purge";
    // SAFETY: the name ends with a zero, and this control neither reads nor writes a value.
    unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) == 0 }
}

#[cfg(test)]
mod tests {
    #[test]
    fn jemalloc_knows_the_control_that_purges() {
        assert!(super::purge());
    }
}
