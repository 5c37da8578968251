//! A process that has no file descriptor left for a while. Open files still work. A call that needs a new file fails,
//! and can be repeated later. This is a test binary of its own, because the limit holds for the whole process.

use std::fs::File;

use lsfs::{Durability, RecordStream, SegmentSet, SetOptions, StreamOptions};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Opens files until no descriptor is left.
fn take_all() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

#[test]
fn a_moment_without_descriptors_stops_nothing() {
    let limit = Rlimit { current: Some(200), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let stream = RecordStream::open(dir.path().join("stream"), StreamOptions::default()).unwrap();
    let set = SegmentSet::open(dir.path().join("set"), SetOptions::default()).unwrap();
    let mut next = stream.append(1, b"before").unwrap() + 1;
    let mut pointers = vec![set.append(1, b"before", Durability::Sync).unwrap()];

    let taken = take_all();
    assert!(!taken.is_empty() && File::open("/dev/null").is_err());
    // More than a segment each, so both need new files sooner or later.
    let failure = (0..100).find_map(|_| match stream.append(1, &[1; 60_000]) {
        Ok(index) => {
            assert_eq!(index, next);
            next += 1;
            None
        }
        Err(error) => Some(error),
    });
    assert!(failure.is_some(), "the stream needed no new file");
    // The open segment still takes records.
    assert_eq!(stream.append(1, b"small").unwrap(), next);
    next += 1;
    stream.purge_before(1).unwrap();
    let failure = (0..100).find_map(|_| match set.append(1, &[1; 60_000], Durability::Sync) {
        Ok(pointer) => {
            pointers.push(pointer);
            None
        }
        Err(error) => Some(error),
    });
    assert!(failure.is_some(), "the set needed no new file");

    drop(taken);
    for _ in 0..30 {
        assert_eq!(stream.append(1, &[2; 60_000]).unwrap(), next);
        next += 1;
        pointers.push(set.append(1, &[2; 60_000], Durability::Sync).unwrap());
    }
    assert!((1..next).all(|index| stream.read(index).is_ok()));
    assert!(pointers.iter().all(|pointer| set.read(*pointer).is_ok()));

    drop((stream, set));
    one_descriptor_is_enough_for_a_new_segment(&dir.path().join("one"));
}

/// Without a second one, the segment is written past the page cache.
fn one_descriptor_is_enough_for_a_new_segment(dir: &std::path::Path) {
    let set = SegmentSet::open(dir, SetOptions::default()).unwrap();
    set.append(1, b"before", Durability::Sync).unwrap();
    let mut taken = take_all();
    taken.pop();
    assert_eq!(set.seal().unwrap(), 1);
    assert_eq!(set.append(1, b"after", Durability::Sync).unwrap().segment, 2);
}
