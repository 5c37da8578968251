//! Which reads of a record stream use the page cache, and that its pages are never out of date.

use std::path::Path;

use lsfs::io::OsDisk;
use lsfs::{Cursor, Env, Reader, RecordStream, StreamOptions};

use super::pinning_disk::PinningDisk;
use super::segment_set::{drop_page_cache, read_bytes};

const RECORDS: u64 = 12_000;
const PAYLOAD_BYTES: u64 = 1000;
const ALL_BYTES: u64 = RECORDS * PAYLOAD_BYTES;

fn payload(index: u64, version: u64) -> Vec<u8> {
    (index << 8 | version).to_le_bytes().repeat(PAYLOAD_BYTES as usize / 8)
}

fn fill(stream: &RecordStream, end: u64, version: u64) {
    for index in stream.next_index()..end {
        stream.append_buffered(0, &payload(index, version)).unwrap();
    }
    stream.sync().unwrap();
}

fn filled(env: Env, dir: &Path) -> RecordStream {
    let stream =
        RecordStream::open_in(env, dir, StreamOptions { cache_bytes: 0, ..StreamOptions::default() })
            .unwrap();
    // The writer keeps its last batch in memory, so that one is small.
    fill(&stream, RECORDS - 1, 0);
    fill(&stream, RECORDS, 0);
    stream
}

fn scan(cursor: &mut Cursor, end: u64, version_of: impl Fn(u64) -> u64) {
    for index in cursor.position()..end {
        assert!(
            cursor.next_record().unwrap().unwrap().payload == payload(index, version_of(index)),
            "{index}"
        );
    }
    assert!(cursor.next_record().unwrap().is_none());
}

#[test]
fn what_was_read_is_read_from_memory_but_a_search_for_damage_reads_the_device() {
    let dir = tempfile::tempdir().unwrap();
    let stream = filled(PinningDisk::new(OsDisk::new()).env(), dir.path());
    if read_bytes().is_none() || !drop_page_cache(dir.path()) {
        return eprintln!("SKIPPED: nobody counts what is read from a device");
    }
    let from_device = |read: &dyn Fn()| {
        let before = read_bytes().unwrap();
        read();
        read_bytes().unwrap() - before
    };
    let in_order = || scan(&mut stream.iter(..), RECORDS, |_| 0);
    let by_index =
        || (0..RECORDS).for_each(|index| assert!(stream.read(index).unwrap().payload == payload(index, 0)));
    assert!(from_device(&in_order) >= ALL_BYTES);
    assert!(from_device(&in_order) < ALL_BYTES / 10);
    assert!(from_device(&by_index) < ALL_BYTES / 10);

    // All pages are cached now, and mapped.
    assert!(from_device(&|| drop(lsfs::verify(&Env::default(), dir.path(), |_| {}).unwrap())) >= ALL_BYTES);
    stream.drop_cached(0, 2 * ALL_BYTES);
    assert!(from_device(&in_order) >= ALL_BYTES);
}

#[test]
fn cached_records_give_way_to_those_that_replace_them() {
    let dir = tempfile::tempdir().unwrap();
    let stream = filled(Env::default(), dir.path());
    let reader = Reader::open(dir.path()).unwrap();
    // New records have the places of the old ones, which would verify there. The cuts reach into sealed segments.
    for (version, kept) in [(0, RECORDS), (1, RECORDS - 50), (2, RECORDS - 600), (3, RECORDS / 2)] {
        let version_of = |index| if index < kept { 0 } else { version };
        stream.truncate_after(kept - 1).unwrap();
        assert!(stream.read(kept).is_err() && reader.read(kept).is_err());
        let mut follower = reader.follow(0);
        scan(&mut follower, kept, version_of);
        fill(&stream, RECORDS, version);
        scan(&mut follower, RECORDS, version_of);
        scan(&mut stream.iter(..), RECORDS, version_of);
        for index in 0..RECORDS {
            let expected = payload(index, version_of(index));
            assert!(stream.read(index).unwrap().payload == expected, "{index}");
            assert!(reader.read(index).unwrap().payload == expected, "{index}");
        }
    }
}
