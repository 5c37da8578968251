//! A program of its own, because glibc reads the number of its arenas once.
#![cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]

use std::collections::BTreeSet;
use std::sync::Barrier;
use std::thread;

#[test]
fn threads_share_one_arena_for_each_processor() {
    if ["MALLOC_ARENA_MAX", "GLIBC_TUNABLES"].iter().any(|name| std::env::var_os(name).is_some()) {
        return eprintln!("SKIPPED: the environment configures the allocator");
    }
    lsfs_io::limit_arenas();
    let processors = thread::available_parallelism().unwrap().get();
    let all_live = Barrier::new(8 * processors);
    let region_of_a_thread = || {
        let memory = std::hint::black_box(vec![1u8; 4096]);
        all_live.wait();
        // An arena lies in an aligned region of 64 MiB.
        memory.as_ptr().addr() >> 26
    };
    let regions: BTreeSet<usize> = thread::scope(|scope| {
        let threads: Vec<_> = (0..8 * processors).map(|_| scope.spawn(region_of_a_thread)).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    // The test began with two arenas, and the first is not aligned.
    assert!(regions.len() <= processors.max(2) + 1, "{} regions", regions.len());
}
