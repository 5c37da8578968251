//! The files of an open directory: when they are removed, reused, or created by two writers at once.

use std::cell::RefCell;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::{Duration, Instant};

use lsfs::io::{Disk, OpenMode, OsDisk, SimDisk};
use lsfs::{
    Clerk, DataStream, DataStreamOptions, Durability, Error, FinalData, FinalDataOptions, Reader,
    RecordStream, SegmentSet, SegmentSetReader, SetOptions, StreamOptions,
};
use lsfs_proof::{close_at_once, rename_under_writer, sim_env};

/// A reader has a segment mapped whose file is recycled. After a restart, the writer does not know of that mapping.
#[test]
fn a_recycled_segment_that_somebody_has_mapped_keeps_its_length() {
    const DIR: &str = "/set";
    let disk = SimDisk::new(1);
    let options = || SetOptions { segment_bytes: 1 << 20, ..SetOptions::default() };
    let set = SegmentSet::open_in(sim_env(&disk, 1), DIR, options()).unwrap();
    let mut pointers = Vec::new();
    while set.stats().active < 12 {
        pointers.push(set.append(0, &[7; 1000], Durability::Buffer).unwrap());
    }
    set.sync().unwrap();
    let reader = SegmentSetReader::open_in(sim_env(&disk.new_process(), 2), DIR).unwrap();
    let last_of_first = *pointers.iter().rfind(|pointer| pointer.segment == 1).unwrap();
    assert_eq!(reader.read(last_of_first).unwrap().body[..], [7; 1000]);

    let spares = || -> Vec<PathBuf> {
        disk.paths().into_iter().filter(|path| path.to_string_lossy().contains("/spare-")).collect()
    };
    let others = spares();
    set.reclaim(&[1]).unwrap();
    let recycled = spares().into_iter().find(|path| !others.contains(path)).expect("its file is kept");
    while disk.exists(&recycled) {
        set.seal().unwrap();
        set.append(0, &[7; 1000], Durability::Sync).unwrap();
    }
    set.close().unwrap();
    drop(set);
    let set = SegmentSet::open_in(sim_env(&disk.restart(), 3), DIR, options()).unwrap();
    assert_eq!(set.stats().recycled_segments, 0);
    set.append(0, &[8; 1000], Durability::Sync).unwrap();
    // The file is sealed with most of it unused. The simulated disk refuses to cut it.
    set.seal().unwrap();
    assert!(matches!(reader.read(last_of_first), Err(Error::Gone { .. })));
}

#[test]
fn another_program_that_locks_the_directory_is_not_called_a_writer() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // This is what flock(1) does.
    let _lock = OsDisk::new().lock(dir.path()).unwrap();
    let error = RecordStream::open(dir.path(), StreamOptions::default()).unwrap_err().to_string();
    assert!(error.contains("is locked by") && !error.contains("writ"), "{error}");
}

#[test]
fn removing_the_lock_file_lets_no_second_writer_in() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let lock = dir.path().join("lock");
    let open = || RecordStream::open(dir.path(), StreamOptions::default());
    let stream = open().unwrap();
    stream.append(0, b"acknowledged").unwrap();
    std::fs::remove_file(&lock).unwrap();
    let own_id = std::process::id();
    for _ in 0..2 {
        match open() {
            Err(Error::Locked { pid, .. }) => assert!(pid.is_none_or(|pid| pid == own_id), "{pid:?}"),
            other => panic!("expected the lock to be held, got {other:?}"),
        }
    }
    // Readers ask the file whether there is a writer.
    stream.rotate().unwrap();
    assert_eq!(std::fs::read_to_string(&lock).unwrap().trim(), own_id.to_string());
    drop(stream);
    assert_eq!(open().unwrap().next_index(), 1);
}

#[test]
fn a_stream_whose_directory_is_renamed_goes_on_there() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |dir: &Path| RecordStream::open(dir, StreamOptions::default()).unwrap();
    let renamed = rename_under_writer(root.path(), open, |stream| {
        for _ in 0..3 {
            stream.append(0, b"acknowledged").unwrap();
            stream.rotate().unwrap();
        }
        let next = stream.next_index();
        stream.truncate_after(next - 2).unwrap();
        stream.purge_before(next - 2).unwrap();
    });
    let stream = open(&renamed);
    assert_eq!((stream.first_index(), stream.next_index()), (3, 4));
    assert_eq!(stream.read(3).unwrap().payload, b"acknowledged");
}

#[test]
fn a_data_stream_whose_directory_is_renamed_goes_on_there() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |dir: &Path| RefCell::new(DataStream::open(dir, DataStreamOptions::default()).unwrap());
    let renamed = rename_under_writer(root.path(), open, |stream| {
        let mut stream = stream.borrow_mut();
        // The second file of marks is made after the 15th.
        for _ in 0..10 {
            stream.write_all(b"acknowledged").unwrap();
            stream.mark().unwrap();
        }
    });
    assert_eq!(open(&renamed).borrow().position(), 240);
}

#[test]
fn a_clerk_goes_on_in_a_renamed_directory() {
    const PATIENCE: Duration = Duration::from_secs(20);
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |dir: &Path| {
        let stream = RecordStream::open(dir, StreamOptions::default()).unwrap();
        (Clerk::start(dir).unwrap(), stream)
    };
    rename_under_writer(root.path(), open, |(clerk, stream)| {
        stream.append(0, b"acknowledged").unwrap();
        stream.rotate().unwrap();
        let started = Instant::now();
        while clerk.report().indexed_to < stream.next_index() {
            assert!(started.elapsed() < PATIENCE, "{:?}", clerk.report());
            clerk.wake();
            std::thread::yield_now();
        }
    });
}

#[test]
fn a_segment_set_whose_directory_is_renamed_goes_on_there() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |dir: &Path| SegmentSet::open(dir, SetOptions::default()).unwrap();
    let renamed = rename_under_writer(root.path(), open, |set| {
        for _ in 0..3 {
            set.append(0, b"acknowledged", Durability::Sync).unwrap();
            set.seal().unwrap();
        }
        let oldest = set.segments()[0].number;
        set.reclaim(&[oldest]).unwrap();
    });
    let mut entries = open(&renamed).iter();
    for _ in 0..4 {
        assert_eq!(entries.next_entry().unwrap().unwrap().body, b"acknowledged");
    }
    assert!(entries.next_entry().unwrap().is_none());
}

#[test]
fn final_data_whose_directory_is_renamed_goes_on_there() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    // Each file has room for one state. So the second one is made by the second change.
    let options = || FinalDataOptions { limit_blocks: 2, ..FinalDataOptions::default() };
    let open = |dir: &Path| FinalData::open(dir, options()).unwrap();
    let renamed = rename_under_writer(root.path(), open, |state| {
        let count = state.get().map_or(0, |state| state.bytes[0]);
        state.set(&[count + 1]).unwrap();
    });
    assert_eq!(open(&renamed).get().unwrap().bytes[..], [2]);
}

#[test]
fn every_close_returns_with_the_directory_free() {
    close_at_once(
        "/d/lock",
        |env| RecordStream::open_in(env, "/d", StreamOptions::default()).unwrap(),
        |stream| stream.close().unwrap(),
    );
    close_at_once(
        "/d/lock",
        |env| SegmentSet::open_in(env, "/d", SetOptions::default()).unwrap(),
        |set| set.close().unwrap(),
    );
}

/// Opens a new directory in several threads at once, many times. Each thread either opens it or finds it locked.
fn race<T>(what: &str, open: impl Fn(&Path) -> lsfs::Result<T> + Sync) {
    const THREADS: usize = 6;
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for round in 0..15 {
        let dir = root.path().join(round.to_string());
        let barrier = Barrier::new(THREADS);
        std::thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    barrier.wait();
                    loop {
                        match open(&dir) {
                            Ok(_) => break,
                            Err(Error::Locked { .. }) => std::thread::yield_now(),
                            Err(error) => panic!("{what}, round {round}: {error}"),
                        }
                    }
                });
            }
        });
    }
}

#[test]
fn several_writers_may_create_one_directory_at_once() {
    race("record stream", |dir| RecordStream::open(dir, StreamOptions::default()));
    race("data stream", |dir| DataStream::open(dir, DataStreamOptions::default()));
    race("segment set", |dir| SegmentSet::open(dir, SetOptions::default()));
    race("final data", |dir| FinalData::open(dir, FinalDataOptions::default())?.set(b"state"));
}

/// The file names of a directory with this ending, in order.
fn names(disk: &SimDisk, ending: &str) -> Vec<PathBuf> {
    disk.paths().into_iter().filter(|path| path.to_string_lossy().ends_with(ending)).collect()
}

/// Checks that the error names the missing file.
fn assert_names<T: std::fmt::Debug>(result: lsfs::Result<T>, path: &Path) {
    let error = result.expect_err("a removed file is noticed");
    assert!(error.is_corruption() && error.to_string().contains(&*path.to_string_lossy()), "{error}");
}

#[test]
fn a_stream_says_that_its_files_were_removed() {
    const DIR: &str = "/stream";
    let begin = || {
        let disk = SimDisk::new(1);
        let stream = RecordStream::open_in(sim_env(&disk, 1), DIR, StreamOptions::default()).unwrap();
        for _ in 0..3 {
            stream.append(0, b"acknowledged").unwrap();
            stream.rotate().unwrap();
        }
        stream.append(0, b"acknowledged").unwrap();
        let segments = names(&disk, ".seg");
        assert_eq!(segments.len(), 4);
        (disk, stream, segments)
    };
    // New records would be lost, so the stream stops. It still reads the files that it has open.
    let (disk, stream, segments) = begin();
    disk.remove(&segments[3]).unwrap();
    assert_names(stream.rotate(), &segments[3]);
    assert!(matches!(stream.append(0, b"more"), Err(Error::Poisoned { .. })));
    assert_eq!(stream.read(3).unwrap().payload, b"acknowledged");
    let (disk, stream, segments) = begin();
    disk.remove(&segments[3]).unwrap();
    assert_names(stream.close(), &segments[3]);
    // The other segments are still there, and purging makes the stream whole.
    let (disk, stream, segments) = begin();
    disk.remove(&segments[1]).unwrap();
    stream.rotate().unwrap();
    stream.append(0, b"more").unwrap();
    assert_names(stream.close(), &segments[1]);
    let (disk, stream, segments) = begin();
    disk.remove(&segments[1]).unwrap();
    stream.purge_before(2).unwrap();
    stream.close().unwrap();
    // The manifest is written again, to the other file of its pair.
    let (disk, stream, _) = begin();
    let manifests = names(&disk, "manifest.a").into_iter().chain(names(&disk, "manifest.b"));
    manifests.for_each(|path| disk.remove(&path).unwrap());
    stream.close().unwrap();
    let stream = RecordStream::open_in(sim_env(&disk, 2), DIR, StreamOptions::default()).unwrap();
    assert_eq!(stream.read(3).unwrap().payload, b"acknowledged");
}

#[test]
fn a_set_says_that_its_files_were_removed() {
    const DIR: &str = "/set";
    let begin = || {
        let disk = SimDisk::new(1);
        let set = SegmentSet::open_in(sim_env(&disk, 1), DIR, SetOptions::default()).unwrap();
        for _ in 0..3 {
            set.append(0, b"acknowledged", Durability::Sync).unwrap();
            set.seal().unwrap();
        }
        set.append(0, b"acknowledged", Durability::Sync).unwrap();
        let segments = names(&disk, ".seg");
        assert_eq!(segments.len(), 4);
        (disk, set, segments)
    };
    let (disk, set, segments) = begin();
    disk.remove(&segments[3]).unwrap();
    assert_names(set.seal(), &segments[3]);
    assert!(set.stats().is_stopped);
    let (disk, set, segments) = begin();
    disk.remove(&segments[3]).unwrap();
    assert_names(set.close(), &segments[3]);
    let (disk, set, segments) = begin();
    disk.remove(&segments[1]).unwrap();
    set.seal().unwrap();
    set.append(0, b"more", Durability::Sync).unwrap();
    assert_names(set.close(), &segments[1]);
}

/// On a copy-on-write file system, a full disk is an error and not a signal.
///
/// Runs if `LSFS_COPY_ON_WRITE_DIR` names a directory on such a file system, small enough to be filled. Btrfs on a file
/// of 200 MB is enough.
#[test]
fn a_full_copy_on_write_disk_ends_no_process() {
    let Some(root) = std::env::var_os("LSFS_COPY_ON_WRITE_DIR") else { return };
    let root = tempfile::tempdir_in(root).unwrap();
    let stream = RecordStream::open(root.path().join("stream"), StreamOptions::default()).unwrap();
    for _ in 0..100 {
        stream.append(0, b"acknowledged").unwrap();
    }
    let mut files = 0;
    for size in [1 << 20, 64 << 10, 4096] {
        let fill = |file: u32| -> std::io::Result<()> {
            let path = root.path().join(format!("fill-{file}"));
            std::fs::write(&path, vec![file as u8; size])?;
            std::fs::File::open(&path)?.sync_all()
        };
        while fill(files).is_ok() {
            files += 1;
        }
        files += 1;
    }
    for _ in 0..10 {
        if let Err(error) = stream.append(0, b"one more") {
            eprintln!("after {files} files: {error}");
        }
    }
    assert_eq!(stream.read(5).unwrap().payload, b"acknowledged");
    if let Err(error) = stream.close() {
        eprintln!("{error}");
    }
}

#[test]
fn a_reader_reads_nothing_of_another_stream_that_has_taken_the_name() {
    let root = tempfile::tempdir().unwrap();
    let (dir, moved) = (root.path().join("a"), root.path().join("b"));
    let old = RecordStream::open(&dir, StreamOptions::default()).unwrap();
    old.append(1, b"old").unwrap();
    let reader = Reader::open(&dir).unwrap();
    assert_eq!(reader.read(0).unwrap().payload, b"old");
    std::fs::rename(&dir, &moved).unwrap();
    let new = RecordStream::open(&dir, StreamOptions::default()).unwrap();
    for _ in 0..3 {
        new.append(1, b"new").unwrap();
    }
    old.close().unwrap();
    let read = reader.read(1);
    assert!(matches!(&read, Err(Error::Gone { .. } | Error::OutOfRange { .. })), "{read:?}");
    let read = reader.read(0);
    assert!(
        read.as_ref().map_or_else(|error| matches!(error, Error::Gone { .. }), |r| r.payload == b"old"),
        "{read:?}"
    );
}

#[test]
fn a_sparse_segment_gets_its_space_before_the_disk_is_full() {
    let disk = SimDisk::new(1);
    disk.set_capacity(1 << 30);
    let open = || RecordStream::open_in(sim_env(&disk, 1), "/stream", StreamOptions::default()).unwrap();
    let stream = open();
    stream.append(1, b"first").unwrap();
    stream.close().unwrap();
    let segment = disk.open("/stream/00000000000000000000.seg".as_ref(), OpenMode::Write, 4096).unwrap();
    segment.release(8192..segment.len().unwrap()).and_then(|()| segment.sync()).unwrap();

    let stream = open();
    disk.set_capacity(disk.used_bytes());
    assert_eq!(stream.append(1, &[7; 20_000]).unwrap(), 1);
}
