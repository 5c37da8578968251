//! The program's allocator.
//!
//! A small batch allocates on a request thread and frees on the journal's. With a thousand partitions, glibc's allocator scatters
//! those pieces over the whole heap. The libraries leave the choice to their users.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Must run before the first large buffer is allocated.
pub(crate) fn configure() {
    // Huge pages for the heap would double a node's memory. mimalloc can only forbid them for the whole process, but the engine asks
    // for them for its large buffers.
    let _only_speed = rustix::thread::disable_transparent_huge_pages(false);
    lsfs::io::set_allocator_trim(|| mimalloc::collect(true));
}
