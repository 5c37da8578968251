//! A damaged log must not pass for one that is being made.

#![cfg(feature = "node")]

use lsfs_tools::kinds::was_used;

#[test]
fn a_log_without_state_and_manifest_was_used_if_it_has_records() {
    for has_record in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        assert!(!was_used(dir.path()));
        let entries = dir.path().join("entries");
        let stream = lsfs::RecordStream::open(&entries, lsfs::StreamOptions::default()).unwrap();
        if has_record {
            stream.append(1, b"acknowledged").unwrap();
        }
        // Taken while it is open, as a crash leaves it.
        let segment = entries.join("00000000000000000000.seg");
        let bytes = std::fs::read(&segment).unwrap();
        drop(stream);
        std::fs::write(segment, bytes).unwrap();
        for name in ["manifest.a", "manifest.b"] {
            std::fs::write(entries.join(name), [0; 4096]).unwrap();
        }
        assert_eq!(was_used(dir.path()), has_record);
    }
}
