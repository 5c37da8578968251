//! Gradual reclaiming is a setting of the whole process, so its test has its own.

use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use lsfs_io::{Disk, OsDisk};

fn descriptors_in(dir: &Path) -> usize {
    let targets =
        fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    targets.filter(|target| target.starts_with(dir)).count()
}

#[test]
fn removed_files_stay_whole_for_their_readers_and_are_closed_in_the_end() {
    lsfs_io::reclaim_space_gradually().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let paths = ["read", "unread"].map(|name| dir.path().join(name));
    for path in &paths {
        File::create(path).unwrap().set_len(16 << 20).unwrap();
    }
    let reader = File::open(&paths[0]).unwrap();
    for path in &paths {
        OsDisk::new().remove(path).unwrap();
        assert!(!path.exists());
    }
    let begun = Instant::now();
    while descriptors_in(dir.path()) > 1 {
        assert!(begun.elapsed() < Duration::from_secs(60), "a removed file stays open");
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(reader.metadata().unwrap().len(), 16 << 20);
}
