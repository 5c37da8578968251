//! Record streams through the public API, on the real disk.

use std::path::Path;
use std::sync::Barrier;

use lsfs::codec::Compression;
use lsfs::{Error, Reader, RecordStream, StreamOptions};

fn small_segments() -> StreamOptions {
    StreamOptions { segment_bytes: 512 << 10, in_flight_bytes: 64 << 10, ..StreamOptions::default() }
}

fn payload(index: u64, len: usize) -> Vec<u8> {
    (0..len).map(|at| (index as usize * 31 + at) as u8).collect()
}

#[test]
fn appended_records_are_read_back_before_and_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let lengths = [0, 1, 255, 256, 3000, 4096, 5000, 70_000, 300_000, 1_000_000];
    {
        let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
        for (index, len) in lengths.iter().enumerate() {
            assert_eq!(stream.append(index as u64 * 10, &payload(index as u64, *len)).unwrap(), index as u64);
            let record = stream.read(index as u64).unwrap();
            assert_eq!((record.type_code, record.payload.len()), (index as u64 * 10, *len));
        }
    }
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    assert_eq!(stream.next_index(), lengths.len() as u64);
    for (index, len) in lengths.iter().enumerate() {
        let record = stream.read(index as u64).unwrap();
        assert_eq!(record.payload, payload(index as u64, *len), "record {index}");
    }
    let mut backward = stream.iter_reverse(..);
    for index in (0..lengths.len()).rev() {
        let record = backward.next_record().unwrap().unwrap();
        assert_eq!(record.payload, payload(index as u64, lengths[index]));
    }
    assert_eq!(backward.next_record().unwrap(), None);
}

#[test]
fn the_parts_of_a_vectored_append_are_one_record() {
    for compression in [Compression::None, Compression::Lz4] {
        let dir = tempfile::tempdir().unwrap();
        let options = StreamOptions { compression, record_limit_bytes: 100_000, ..small_segments() };
        let stream = RecordStream::open(dir.path(), options).unwrap();
        let mut appended = vec![Vec::new()];
        assert_eq!(stream.append_buffered_vectored(1, &[]).unwrap(), 0);
        // The last is larger than a buffer.
        for len in [0, 1, 4000, 4100, 9000, 100_000] {
            for part_bytes in [1, 7, 4096, 100_000] {
                let record = payload(appended.len() as u64, len);
                let parts = Vec::from_iter(record.chunks(part_bytes).flat_map(|part| [&[][..], part]));
                let index = match appended.len() % 3 {
                    0 => stream.append_buffered_vectored(1, &parts),
                    1 => stream.append_async_vectored(1, &parts).unwrap().wait(),
                    _ => stream.append_then_vectored(1, &parts, drop),
                };
                assert_eq!(index.unwrap(), appended.len() as u64);
                appended.push(record);
            }
        }
        let refused = stream.append_buffered_vectored(1, &[&[0; 50_000], &[0; 50_001]]);
        assert!(matches!(refused, Err(Error::TooLarge { size_bytes: 100_001, .. })));
        stream.close().unwrap();
        let reader = Reader::open(dir.path()).unwrap();
        assert_eq!(reader.bounds().unwrap().end, appended.len() as u64);
        for (index, record) in appended.iter().enumerate() {
            assert!(reader.read(index as u64).unwrap().payload == *record, "record {index}, {compression:?}");
        }
    }
}

#[test]
fn many_producers_get_dense_indexes_and_survive_without_a_close() {
    let dir = tempfile::tempdir().unwrap();
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    std::thread::scope(|scope| {
        for producer in 0..8u64 {
            let stream = stream.clone();
            scope.spawn(move || {
                for n in 0..500u64 {
                    let index = stream.append(producer, &n.to_le_bytes().repeat(30)).unwrap();
                    assert_eq!(stream.read(index).unwrap().type_code, producer);
                }
            });
        }
    });
    assert_eq!(stream.durable_index(), 4000);
    let reader = Reader::open(dir.path()).unwrap();
    assert_eq!(reader.bounds().unwrap(), 0..4000);
    let mut seen = [0u64; 8];
    let mut cursor = reader.iter(..).unwrap();
    while let Some(record) = cursor.next_record().unwrap() {
        let n = u64::from_le_bytes(record.payload[..8].try_into().unwrap());
        assert_eq!(n, seen[record.type_code as usize], "each producer's records are in its order");
        seen[record.type_code as usize] += 1;
    }
    assert_eq!(seen, [500; 8]);
    eprintln!("{:?}", stream.stats());
}

#[test]
fn truncation_purge_and_reset() {
    let dir = tempfile::tempdir().unwrap();
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    for index in 0..3000u64 {
        stream.append_buffered(0, &payload(index, 700)).unwrap();
    }
    stream.sync().unwrap();
    assert!(stream.stats().segments > 2, "{:?}", stream.stats());
    stream.truncate_after(1499).unwrap();
    assert_eq!(stream.next_index(), 1500);
    assert!(matches!(stream.read(1500), Err(Error::OutOfRange { .. })));
    assert_eq!(stream.append(1, b"new").unwrap(), 1500);
    assert_eq!(stream.read(1499).unwrap().payload, payload(1499, 700));
    assert_eq!(stream.read(1500).unwrap().payload, b"new");
    stream.purge_before(1400).unwrap();
    assert!(matches!(stream.read(1399), Err(Error::OutOfRange { .. })));
    drop(stream);
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    assert_eq!((stream.first_index(), stream.next_index()), (1400, 1501));
    let mut cursor = stream.iter(..);
    for index in 1400..1500 {
        assert_eq!(cursor.next_record().unwrap().unwrap().payload[..], payload(index, 700));
    }
    assert_eq!(&cursor.next_record().unwrap().unwrap().payload[..], b"new");
    stream.reset_to(9000).unwrap();
    assert_eq!(stream.append(0, b"far").unwrap(), 9000);
    drop(stream);
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    assert_eq!((stream.first_index(), stream.next_index()), (9000, 9001));
    stream.reset_to(9000).unwrap();
    assert_eq!((stream.first_index(), stream.next_index()), (9000, 9000));
}

#[test]
fn a_second_writer_gets_the_process_id_of_the_first() {
    let dir = tempfile::tempdir().unwrap();
    let _stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    match RecordStream::open(dir.path(), small_segments()) {
        Err(Error::Locked { pid, .. }) => assert_eq!(pid, Some(std::process::id())),
        other => panic!("{other:?}"),
    }
}

/// Closes and rotates again and again. A reader that opens the stream between two steps of the writer still sees every
/// record that was acknowledged before.
#[test]
fn readers_of_a_rotating_writer_see_every_acknowledged_record() {
    let dir = tempfile::tempdir().unwrap();
    let options =
        StreamOptions { segment_bytes: 32 << 10, in_flight_bytes: 16 << 10, ..StreamOptions::default() };
    let stream = RecordStream::open(dir.path(), options).unwrap();
    let env = lsfs::Env::default();
    stream.append(0, &payload(0, 6000)).unwrap();
    std::thread::scope(|scope| {
        let looking = scope.spawn(|| {
            let followed = Reader::open(dir.path()).unwrap();
            for _ in 0..150 {
                let acknowledged = stream.durable_index();
                let opened = Reader::open(dir.path()).unwrap().bounds().unwrap().end;
                assert!(opened >= acknowledged, "a new reader sees {opened} of {acknowledged} records");
                let seen = followed.bounds().unwrap().end;
                assert!(seen >= acknowledged, "a reader sees {seen} of {acknowledged} records");
                let verified = lsfs::verify(&env, dir.path(), |_| {}).unwrap();
                assert_eq!(verified.damage, [], "beside a writer");
                let first = lsfs::inspect(&env, dir.path()).unwrap().first_index;
                let verified = verified.records + first;
                assert!(verified >= acknowledged, "verified {verified} of {acknowledged} records");
            }
        });
        let mut index = 1;
        while !looking.is_finished() {
            stream.append(0, &payload(index, 6000)).unwrap();
            index += 1;
            if index % 40 == 0 {
                stream.purge_before(index - 20).unwrap();
            }
        }
        looking.join().unwrap();
    });
}

#[test]
#[cfg(target_os = "linux")]
fn purged_segments_give_their_space_back_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    for index in 0..60 {
        stream.append(1, &payload(index, 200_000)).unwrap();
    }
    // Read in both ways: through a mapping, and through an open file.
    assert!((0..60).all(|index| stream.read(index).is_ok()));
    let mut cursor = stream.iter(..);
    while cursor.next_record().unwrap().is_some() {}
    drop(cursor);
    stream.purge_before(59).unwrap();
    expect_no_removed_files(dir.path());
}

#[test]
#[cfg(target_os = "linux")]
fn so_do_segments_that_several_threads_have_opened_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    let together = Barrier::new(4);
    for round in 0..100 {
        let index = stream.append(1, &payload(round, 100)).unwrap();
        stream.rotate().unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    together.wait();
                    assert!(stream.iter(index..).next_record().unwrap().is_some());
                    stream.read(index).unwrap();
                });
            }
        });
        stream.purge_before(index + 1).unwrap();
        expect_no_removed_files(dir.path());
    }
}

#[cfg(target_os = "linux")]
#[test]
fn idle_segments_are_closed_and_a_read_opens_them_again() {
    let dir = tempfile::tempdir().unwrap();
    let stream = RecordStream::open(dir.path(), small_segments()).unwrap();
    for index in 0..4 {
        stream.append(0, &payload(index, 100)).unwrap();
        stream.rotate().unwrap();
    }
    let sealed: Vec<_> = (0..4).map(|index| stream.file_of(index).unwrap().0).collect();
    let held = || {
        let files = held_files(dir.path());
        sealed.iter().filter(|path| files.iter().any(|file| file.ends_with(path.to_str().unwrap()))).count()
    };
    let read = |index: u64| assert_eq!(stream.read(index).unwrap().payload, payload(index, 100));
    for _ in 0..2 {
        (0..4).for_each(read);
        stream.close_idle_segments();
        assert_eq!(held(), 4);
        read(2);
        stream.close_idle_segments();
        assert_eq!(held(), 1);
        stream.close_idle_segments();
        assert_eq!(held(), 0);
    }
    assert_eq!(stream.append(0, b"more").unwrap(), 4);
}

/// The files in a directory that this process has open or mapped.
#[cfg(target_os = "linux")]
fn held_files(dir: &Path) -> Vec<String> {
    let open = std::fs::read_dir("/proc/self/fd").unwrap().map(|entry| entry.unwrap().path());
    let open = open.filter_map(|path| Some(std::fs::read_link(path).ok()?.display().to_string()));
    let mapped = std::fs::read_to_string("/proc/self/maps").unwrap();
    let dir = dir.display().to_string();
    open.chain(mapped.lines().map(str::to_string)).filter(|file| file.contains(&dir)).collect()
}

#[cfg(target_os = "linux")]
fn expect_no_removed_files(dir: &Path) {
    let held: Vec<String> = held_files(dir).into_iter().filter(|file| file.ends_with("(deleted)")).collect();
    assert!(held.is_empty(), "a file keeps its space as long as somebody has it open: {held:#?}");
}

#[test]
fn steady_retention_recycles_its_segments_instead_of_making_new_ones() {
    const KEPT: u64 = 2_500;
    let runtime = std::sync::Arc::new(lsfs::io::SimRuntime::always_inline(1));
    let env = lsfs::Env { disk: std::sync::Arc::new(lsfs::io::SimDisk::new(1)), runtime };
    let stream = RecordStream::open_in(env, "/stream", StreamOptions::default()).unwrap();
    let zeros_after = |records: u64| {
        for _ in 0..records {
            let index = stream.append(0, &[1; 8000]).unwrap();
            if index.is_multiple_of(50) {
                stream.purge_before(index.saturating_sub(KEPT)).unwrap();
            }
        }
        stream.stats().zero_bytes
    };
    let settled = zeros_after(3 * KEPT);
    assert_eq!(zeros_after(KEPT), settled);
}
