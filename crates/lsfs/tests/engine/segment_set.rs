//! The API of segment sets on the real disk.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use lsfs::codec::{FrameLayout, Pointer};
use lsfs::io::{Access, CrashStyle, Disk, DiskFault, FaultKind, OpKind, OsDisk, SimDisk, SimRuntime};
use lsfs::repair::{RepairMode, plan};
use lsfs::{Durability, EntryBuffer, Env, Error, SegmentSet, SegmentSetReader, SetKind, SetOptions};
use lsfs_proof::sim_env;

use super::pinning_disk::PinningDisk;

fn body(seed: u64, len: usize) -> Vec<u8> {
    (0..len).map(|at| (seed as usize * 31 + at / 7) as u8).collect()
}

fn small_segments() -> SetOptions {
    SetOptions { segment_bytes: 512 << 10, ..SetOptions::default() }
}

const LAYOUTS: [FrameLayout; 2] = [FrameLayout::Aligned, FrameLayout::Packed];

fn with_layout(frame_layout: FrameLayout) -> SetOptions {
    SetOptions { frame_layout, ..SetOptions::default() }
}

#[test]
fn entries_of_all_sizes_are_found_by_their_pointers() {
    LAYOUTS.into_iter().for_each(check_all_sizes);
}

fn check_all_sizes(layout: FrameLayout) {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), with_layout(layout)).unwrap();
    let lens = [0, 1, 100, 1023, 1024, 4076, 65_535, 65_536, 65_537, 131_072, 1 << 20, 3 << 20];
    let pointers: Vec<Pointer> = lens
        .iter()
        .enumerate()
        .map(|(n, len)| set.append(n as u8, &body(n as u64, *len), Durability::Buffer).unwrap())
        .collect();
    let check = |read: &dyn Fn(Pointer) -> lsfs::Result<lsfs::Entry>,
                 read_at: &dyn Fn(Pointer) -> lsfs::Entry| {
        for (n, (pointer, len)) in pointers.iter().zip(lens).enumerate() {
            let entry = read(*pointer).unwrap();
            assert_eq!((entry.pointer, entry.kind, entry.ends_batch), (*pointer, n as u8, true));
            assert!(entry.body == body(n as u64, len), "entry {n}");
            assert!(read_at(*pointer).body == body(n as u64, len), "entry {n} without its length");
            let body_at = pointer.end() as usize - len;
            match layout {
                FrameLayout::Aligned if len < 65_536 => {}
                FrameLayout::Aligned => assert_eq!(body_at % 4096, 0, "large bodies are aligned"),
                FrameLayout::Packed => {
                    let header_bytes = if len < 1024 { 9 } else { 13 + 4 * len.div_ceil(65_536) };
                    assert_eq!(body_at, pointer.position as usize + header_bytes, "no body is");
                }
            }
        }
    };
    let in_set = |set: &SegmentSet| {
        check(&|pointer| set.read(pointer), &|pointer| {
            set.read_at(pointer.segment, pointer.position).unwrap()
        });
    };
    in_set(&set);
    set.sync().unwrap();
    in_set(&set);
    let beside = SegmentSetReader::open(dir.path()).unwrap();
    let in_reader = |reader: &SegmentSetReader| {
        check(&|pointer| reader.read(pointer), &|pointer| {
            reader.read_at(pointer.segment, pointer.position).unwrap()
        });
    };
    in_reader(&beside);
    set.close().unwrap();
    drop(set);
    in_reader(&SegmentSetReader::open(dir.path()).unwrap());
    in_set(&SegmentSet::open(dir.path(), SetOptions::default()).unwrap());
}

/// A segment keeps its layout. Another one may have a different layout.
#[test]
fn a_new_layout_begins_with_the_next_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut entries = Vec::new();
    for (n, layout) in LAYOUTS.into_iter().chain(LAYOUTS).enumerate() {
        let set = SegmentSet::open(dir.path(), with_layout(layout)).unwrap();
        for len in [70_000, 5, 200_001] {
            let body = body(n as u64, len + n);
            entries.push((set.append(1, &body, Durability::Buffer).unwrap(), body));
        }
        // The new layout is used from here on.
        set.seal().unwrap();
        let body = body(n as u64 + 50, 65_536);
        let pointer = set.append(1, &body, Durability::Buffer).unwrap();
        assert_eq!(pointer.layout, layout);
        entries.push((pointer, body));
        let total = set.segments().iter().map(|info| info.total_bytes).sum::<u64>();
        assert_eq!(total, entries.iter().map(|(pointer, _)| pointer.frame_bytes()).sum::<u64>());
        set.close().unwrap();
    }
    let reader = SegmentSetReader::open(dir.path()).unwrap();
    let mut cursor = reader.iter();
    for (pointer, body) in &entries {
        let entry = cursor.next_entry().unwrap().unwrap();
        assert!(entry.pointer == *pointer && entry.body == body[..], "{pointer:?}");
        assert!(reader.read(Pointer::decode(&pointer.encode())).unwrap().body == body[..], "{pointer:?}");
    }
    assert!(cursor.next_entry().unwrap().is_none());
}

#[test]
fn ranges_are_read_without_the_rest() {
    LAYOUTS.into_iter().for_each(check_ranges);
}

fn check_ranges(layout: FrameLayout) {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), with_layout(layout)).unwrap();
    let bytes = body(5, 300_000);
    let pointer = set.append(0, &bytes, Durability::Sync).unwrap();
    let small = set.append(0, b"hello", Durability::Sync).unwrap();
    let read = |start: u32, end: u32| set.read_range(pointer, start..end);
    for (start, end) in
        [(0, 0), (0, 1), (65_535, 65_537), (70_000, 262_145), (299_999, 300_000), (0, 300_000)]
    {
        assert!(read(start, end).unwrap() == bytes[start as usize..end as usize], "{start}..{end}");
    }
    assert!(read(300_000, 300_000).unwrap() == b"");
    assert!(matches!(read(299_999, 300_001), Err(Error::NoEntry { .. })));
    assert!(set.read_range(small, 1..4).unwrap() == b"ell");
}

#[test]
fn many_entries_of_several_segments_are_read_into_one_buffer() {
    LAYOUTS.into_iter().for_each(check_entry_buffer);
}

fn check_entry_buffer(layout: FrameLayout) {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), with_layout(layout)).unwrap();
    // The entries need more than is mapped of the active segment at a time, and some of them are large.
    let lens = (0..3_000).map(|n| if n % 500 == 7 { 70_000 } else { n % 900 });
    let bodies: Vec<Vec<u8>> = lens.enumerate().map(|(n, len)| body(n as u64, len)).collect();
    let entries: Vec<(u8, &Vec<u8>)> = bodies.iter().map(|body| (body.len() as u8, body)).collect();
    let (first, second) = entries.split_at(1_000);
    let mut pointers = set.append_batch(first, Durability::Buffer).unwrap();
    set.seal().unwrap();
    pointers.extend(set.append_batch(second, Durability::Buffer).unwrap());
    let numbers = [pointers[0].segment, pointers[1_000].segment];
    let handles_of = |segment: &dyn Fn(u32) -> lsfs::Result<lsfs::SegmentHandle>| {
        numbers.map(|number| segment(number).unwrap())
    };
    let nth_of = |pointer: &Pointer| numbers.iter().position(|number| *number == pointer.segment).unwrap();
    let mut buffer = EntryBuffer::default();
    let mut check = |handles: &[lsfs::SegmentHandle]| {
        // Reads them from the last to the first, and then every other one: any order works, and buffers can be reused.
        for step in [1, 2] {
            let asked: Vec<usize> = (0..pointers.len()).rev().step_by(step).collect();
            let wanted: Vec<_> = asked.iter().map(|&n| (nth_of(&pointers[n]) as u32, pointers[n])).collect();
            buffer.read(handles, &wanted);
            for (at, &n) in asked.iter().enumerate() {
                let (head, body) = buffer.entry(at).unwrap();
                assert!(body == &bodies[n][..] && head.kind == bodies[n].len() as u8, "{:?}", head.pointer);
                assert_eq!((head.pointer, head.ends_batch), (pointers[n], n == 999 || n == 2_999));
            }
        }
    };
    let handles = handles_of(&|number| set.segment(number));
    check(&handles);
    set.sync().unwrap();
    check(&handles);
    let reader = SegmentSetReader::open(dir.path()).unwrap();
    check(&handles_of(&|number| reader.segment(number)));
    set.seal().unwrap();
    check(&handles);
    check(&handles_of(&|number| reader.segment(number)));
    // An entry that cannot be read is an error, and does not affect the others.
    let longer = Pointer { len: pointers[6].len + 1, ..pointers[6] };
    let wanted = [(0, pointers[5]), (0, longer), (1, pointers[5]), (0, pointers[7])];
    buffer.read(&handles, &wanted);
    let found = [0, 1, 2, 3].map(|n| buffer.entry(n).map(|(_, body)| body.len()));
    assert!(
        matches!(found, [Ok(5), Err(Error::NoEntry { .. }), Err(Error::NoEntry { .. }), Ok(70_000)]),
        "{found:?}"
    );
    buffer.read(&[], &[]);
}

#[test]
fn wrong_pointers_are_errors_that_say_so() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
    let pointer = set.append(0, b"hello", Durability::Sync).unwrap();
    let no_entry = |pointer: Pointer| match set.read(pointer) {
        Err(Error::NoEntry { reason, .. }) => reason,
        other => panic!("{pointer:?}: {other:?}"),
    };
    assert!(no_entry(Pointer { len: 4, ..pointer }).contains("the pointer says 4 bytes"));
    assert!(no_entry(Pointer { position: 0, ..pointer }).contains("lie from 4096"));
    assert!(no_entry(Pointer { position: u32::MAX, len: u32::MAX, ..pointer }).contains("lie from 4096"));
    assert!(matches!(set.read(Pointer { segment: 9, ..pointer }), Err(Error::Gone { .. })));
    assert!(matches!(set.append(0, &vec![0; 300 << 20], Durability::Sync), Err(Error::TooLarge { .. })));
    assert!(set.append_batch::<&[u8]>(&[], Durability::Sync).unwrap().is_empty());
    assert_eq!(&set.read(pointer).unwrap().body[..], b"hello");
}

#[test]
fn many_threads_share_writes_and_find_what_they_appended() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    let pointers = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for thread in 0..16u64 {
            let (set, pointers) = (set.clone(), &pointers);
            scope.spawn(move || {
                for n in 0..40u64 {
                    let durability = if n % 3 == 0 { Durability::Buffer } else { Durability::Sync };
                    let seed = thread * 1000 + n;
                    let bytes = body(seed, 50 + (seed as usize * 37) % 4000);
                    let pointer = set.append(7, &bytes, durability).unwrap();
                    assert!(set.read(pointer).unwrap().body == bytes);
                    pointers.lock().unwrap().push((pointer, seed));
                }
            });
        }
    });
    set.sync().unwrap();
    let stats = set.stats();
    assert_eq!((stats.appended_entries, stats.entries), (640, 640));
    assert!(stats.writes < 640, "{} writes", stats.writes);
    drop(set);
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    let mut pointers = pointers.into_inner().unwrap();
    pointers.sort();
    let mut entries = set.iter();
    for (pointer, seed) in pointers {
        let entry = entries.next_entry().unwrap().expect("an entry");
        assert_eq!(entry.pointer, pointer);
        assert!(entry.body == body(seed, 50 + (seed as usize * 37) % 4000));
    }
    assert!(entries.next_entry().unwrap().is_none());
}

#[test]
fn buffered_entries_are_written_without_a_sync() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
    let pointer = set.append(0, b"buffered", Durability::Buffer).unwrap();
    assert_eq!(set.stats().writes, 0);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while set.stats().writes == 0 {
        assert!(std::time::Instant::now() < deadline, "never written");
        thread::yield_now();
    }
    assert_eq!(set.stats().syncs, 0, "written, not synced");
    let reader = SegmentSetReader::open(dir.path()).unwrap();
    assert!(matches!(reader.read(pointer), Err(Error::NoEntry { .. })), "others see durable entries only");
    set.sync().unwrap();
    assert_eq!(&reader.read(pointer).unwrap().body[..], b"buffered");
}

#[test]
fn footers_carry_what_the_owner_puts_into_them() {
    let dir = tempfile::tempdir().unwrap();
    let hook: lsfs::FooterHook = Arc::new(|number| body(number.into(), 100_000));
    let options = SetOptions { footer: Some(hook), ..small_segments() };
    let set = SegmentSet::open(dir.path(), options).unwrap();
    let pointers: Vec<_> =
        (0..20).map(|n| set.append(1, &body(n, 100_000), Durability::Buffer).unwrap()).collect();
    set.release(pointers[0]).unwrap();
    let sealed = set.seal().unwrap();
    let infos = set.segments();
    assert!(infos.len() > 3 && infos.iter().rev().skip(1).all(|info| info.is_sealed));
    for info in infos.iter().filter(|info| info.is_sealed) {
        let (footer, users) = set.segment(info.number).unwrap().footer().unwrap().expect("sealed");
        assert!(users == body(info.number.into(), 100_000));
        assert_eq!((footer.number, footer.tally.entries), (info.number, info.entries));
        assert_eq!((footer.tally.last, footer.tally.end), (info.last, info.end));
        let end = footer.tally.end;
        assert!(matches!(set.read_at(info.number, end), Err(Error::NoEntry { .. })));
    }
    assert!(set.segment(sealed + 1).unwrap().footer().unwrap().is_none());
    let reader = SegmentSetReader::open(dir.path()).unwrap();
    assert!(reader.segment(1).unwrap().footer().unwrap().is_some());
}

#[test]
fn live_bytes_are_counted_and_survive_a_close() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    assert!(set.live_bytes_are_exact());
    let pointers: Vec<_> =
        (0..10).map(|n| set.append(0, &body(n, 1000), Durability::Buffer).unwrap()).collect();
    for pointer in &pointers[..4] {
        set.release(*pointer).unwrap();
    }
    let live = |set: &SegmentSet| set.segments()[0].live_bytes;
    assert_eq!((live(&set), set.segments()[0].total_bytes), (6 * 1020, 10 * 1020));
    set.close().unwrap();
    drop(set);
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    assert!(set.live_bytes_are_exact());
    assert_eq!(live(&set), 6 * 1020);
    set.set_live_bytes(1, 1020).unwrap();
    assert_eq!(set.stats().live_bytes, 1020);
}

/// Empties the page cache of the files in a directory. `false` if their file system keeps them.
pub(super) fn drop_page_cache(dir: &std::path::Path) -> bool {
    let disk = Env::default().disk;
    let is_dropped = |name: &str| {
        let file = disk.open(&dir.join(name), lsfs::io::OpenMode::Write, 4096).unwrap();
        !file.map(4096).unwrap().is_cached(0)
    };
    disk.list(dir)
        .unwrap()
        .iter()
        .filter(|file| file.name.ends_with(".seg"))
        .all(|file| is_dropped(&file.name))
}

#[test]
fn small_entries_stay_in_the_page_cache_and_large_ones_pass_it() {
    for (body_bytes, is_cached) in [(1000, true), (40_000, false)] {
        let dir = tempfile::tempdir().unwrap();
        let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
        let mut pointers = Vec::new();
        for n in 0..3_000_000 / body_bytes as u64 {
            let durability = if n % 50 == 0 { Durability::Sync } else { Durability::Buffer };
            pointers.push(set.append(0, &body(n, body_bytes), durability).unwrap());
            // From the buffer, the write under way, the last page and the file.
            for back in [0, 1, 2, 5, 60, 300].into_iter().filter(|back| *back <= n) {
                let (pointer, mut found) = (pointers[(n - back) as usize], Vec::new());
                set.read_at_into(pointer.segment, pointer.position, &mut found).unwrap();
                assert!(found == body(n - back, body_bytes), "{back} before {n}");
            }
        }
        let access = set.stats().access;
        set.close().unwrap();
        drop(set);
        if drop_page_cache(dir.path()) {
            assert_eq!(access == lsfs::io::Access::Buffered, is_cached);
        }
    }
}

/// Bytes that devices have read for this thread.
pub(super) fn read_bytes() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/thread-self/io").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

#[test]
fn an_open_after_a_kill_reads_the_end_from_the_device() {
    let (dir, killed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
    (0..400).try_for_each(|n| set.append(0, &body(n, 1000), Durability::Buffer).map(drop)).unwrap();
    set.sync().unwrap();
    for file in std::fs::read_dir(dir.path()).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), killed.path().join(file.file_name())).unwrap();
    }
    let before = read_bytes();
    assert_eq!(SegmentSet::open(killed.path(), SetOptions::default()).unwrap().stats().entries, 400);
    match before.zip(read_bytes()).filter(|_| drop_page_cache(killed.path())) {
        Some((before, after)) => assert!(after - before >= 400_000, "{} bytes", after - before),
        None => eprintln!("SKIPPED the rest: nobody counts what is read from a device"),
    }
}

#[test]
fn a_cursor_that_meets_pages_which_cannot_be_read_returns_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
    let first = set.append(0, &body(0, 100_000), Durability::Buffer).unwrap();
    set.seal().unwrap();
    set.read(first).unwrap();
    // To touch a mapped page after the end of its file raises the same signal as one that the medium has lost.
    std::fs::File::options()
        .write(true)
        .open(dir.path().join("data-00001.seg"))
        .unwrap()
        .set_len(8192)
        .unwrap();
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    if kernel.split('.').map_while(|part| part.parse::<u32>().ok()).lt([5, 14]) {
        return eprintln!("SKIPPED the rest: Linux {kernel} cannot tell beforehand");
    }
    assert!(set.iter().next_entry().unwrap_err().is_corruption());
}

#[test]
fn small_entries_after_large_ones_are_written_through_the_page_cache_again() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    let mut sizes = [60_000; 500].into_iter().chain([1000; 1000]);
    sizes.try_for_each(|bytes| set.append(0, &body(0, bytes), Durability::Buffer).map(drop)).unwrap();
    assert_eq!(set.stats().access, Access::Buffered);
}

#[test]
fn a_verification_reads_the_device_although_the_page_cache_has_everything() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
    (0..3000).try_for_each(|n| set.append(0, &body(n, 1000), Durability::Buffer).map(drop)).unwrap();
    drop(set);
    let before = read_bytes();
    assert_eq!(SegmentSetReader::open(dir.path()).unwrap().verify(|_| {}, |_| {}).unwrap().records, 3000);
    match before.zip(read_bytes()).filter(|_| drop_page_cache(dir.path())) {
        Some((before, after)) => assert!(after - before >= 3_000_000, "{} bytes", after - before),
        None => eprintln!("SKIPPED the rest: nobody counts what is read from a device"),
    }
}

#[test]
fn a_segment_that_is_often_missed_is_read_as_a_whole_and_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let disk = PinningDisk::new(OsDisk::new());
    let set = SegmentSet::open_in(disk.env(), dir.path(), SetOptions::default()).unwrap();
    let pointers: Vec<_> =
        (0..400).map(|n| set.append(0, &body(n, 1000), Durability::Buffer).unwrap()).collect();
    assert_eq!(set.seal().unwrap(), 1);
    let places = || pointers[..200].iter().step_by(10).map(|pointer| (pointer.segment, pointer.position));
    set.prefetch(places());
    assert!(!set.load_missed(), "what was written is there");
    drop(set);
    disk.unpin_all();
    if !drop_page_cache(dir.path()) {
        return eprintln!("SKIPPED the rest: this file system keeps its files in memory");
    }
    let set = SegmentSet::open(dir.path(), SetOptions::default()).unwrap();
    assert!(!set.load_missed());
    set.prefetch(places());
    assert!(set.load_missed() && !set.load_missed());
    let file =
        Env::default().disk.open_cached(&dir.path().join("data-00001.seg"), lsfs::io::OpenMode::Read, 4096);
    let (map, begun) = (file.unwrap().map(pointers[399].end()).unwrap(), std::time::Instant::now());
    while !map.is_cached(pointers[399].position.into()) {
        assert!(begun.elapsed().as_secs() < 60, "its end was not read");
        std::thread::yield_now();
    }
}

#[test]
fn a_reclaimed_segment_stays_readable_for_those_who_have_it_open() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    let old = set.append(0, &body(1, 200_000), Durability::Sync).unwrap();
    let kept = set.append(0, &body(2, 1000), Durability::Sync).unwrap();
    let number = set.seal().unwrap();
    let handle = set.segment(number).unwrap();
    let outside = SegmentSetReader::open(dir.path()).unwrap();
    assert!(outside.read(old).unwrap().body == body(1, 200_000));
    assert!(matches!(set.reclaim(&[number + 1]), Err(Error::NoEntry { .. })), "the active one");
    set.reclaim(&[number]).unwrap();
    assert!(matches!(set.reclaim(&[number]), Err(Error::Gone { .. })));
    assert!(matches!(set.read(old), Err(Error::Gone { .. })));
    assert!(handle.read(old).unwrap().body == body(1, 200_000));
    assert!(handle.read_range(kept, 5..10).unwrap() == body(2, 1000)[5..10]);
    // Another process still has the file open. It reads the right bytes or gets `Gone`, whatever has happened to the
    // file.
    match outside.read(old) {
        Ok(entry) => assert!(entry.body == body(1, 200_000)),
        Err(error) => assert!(matches!(error, Error::Gone { .. }), "{error}"),
    }
    drop(handle);
    assert!(!dir.path().join("data-00001.seg").exists());
}

#[test]
fn readers_see_right_bytes_or_gone_while_segments_are_reclaimed_and_recycled() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    let newest = Mutex::new(Vec::new());
    let is_over = AtomicBool::new(false);
    let read_all = |read: &dyn Fn(Pointer) -> lsfs::Result<lsfs::Entry>| {
        let (mut found, mut gone) = (0, 0);
        while !is_over.load(Ordering::Relaxed) {
            let pointers: Vec<(Pointer, u64)> = newest.lock().unwrap().clone();
            for (pointer, seed) in pointers {
                match read(pointer) {
                    Ok(entry) => {
                        assert!(entry.body == body(seed, 5000), "{pointer:?}");
                        found += 1;
                    }
                    Err(Error::Gone { .. }) => gone += 1,
                    Err(error) => panic!("{pointer:?}: {error}"),
                }
            }
        }
        (found, gone)
    };
    thread::scope(|scope| {
        let inside = scope.spawn(|| read_all(&|pointer| set.read(pointer)));
        let outside = scope.spawn(|| {
            let reader = SegmentSetReader::open(dir.path()).unwrap();
            read_all(&|pointer| reader.read(pointer))
        });
        for round in 0..40u64 {
            let pointers = (0..60).map(|n| {
                let seed = round * 100 + n;
                (set.append(0, &body(seed, 5000), Durability::Buffer).unwrap(), seed)
            });
            let pointers: Vec<_> = pointers.collect();
            let number = set.seal().unwrap();
            let before = std::mem::replace(&mut *newest.lock().unwrap(), pointers);
            let numbers: Vec<u32> =
                set.segments().iter().map(|info| info.number).filter(|other| *other < number).collect();
            let kept = newest.lock().unwrap().iter().map(|(pointer, _)| pointer.segment).min().unwrap();
            drop(before);
            set.reclaim(&numbers.into_iter().filter(|other| *other < kept).collect::<Vec<_>>()).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        for reader in [inside, outside] {
            let (found, gone) = reader.join().unwrap();
            assert!(found > 0, "{found} found, {gone} gone");
        }
    });
    // A file that a reader holds is never used again; now nobody holds any.
    for _ in 0..4 {
        (0..60).for_each(|n| assert!(set.append(0, &body(n, 5000), Durability::Buffer).is_ok()));
        let sealed = set.seal().unwrap();
        let older: Vec<u32> = set.segments().iter().map(|info| info.number).collect();
        set.reclaim(&older.into_iter().filter(|number| *number < sealed).collect::<Vec<_>>()).unwrap();
    }
    let stats = set.stats();
    assert!(stats.recycled_segments > 0, "{stats:?}");
    assert!(stats.used_bytes < 4 << 20, "{stats:?}");
}

#[test]
fn cursors_start_at_any_entry_and_follow_appends() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path(), small_segments()).unwrap();
    let reader = SegmentSetReader::open(dir.path()).unwrap();
    let (mut own, mut foreign) = (set.iter(), reader.iter());
    let mut seen = 0u64;
    for round in 0..30u64 {
        let batch: Vec<(u8, Vec<u8>)> =
            (0..round % 5 + 1).map(|n| (n as u8, body(round * 10 + n, 20_000))).collect();
        let pointers = set.append_batch(&batch, Durability::Sync).unwrap();
        for cursor in [&mut own, &mut foreign] {
            for (number, ((kind, bytes), pointer)) in batch.iter().zip(&pointers).enumerate() {
                let entry = cursor.next_entry().unwrap().expect("a durable entry");
                assert_eq!((entry.pointer, entry.kind), (*pointer, *kind));
                assert_eq!(entry.ends_batch, number + 1 == batch.len());
                assert!(entry.body == *bytes);
                seen += 1;
            }
            assert!(cursor.next_entry().unwrap().is_none());
        }
        let (segment, position) = own.place();
        own = set.iter_from(segment, position);
    }
    assert!(seen > 60 && set.stats().segments > 1);
    let first = set.segments()[0].number;
    set.reclaim(&[first]).unwrap();
    assert!(matches!(set.iter_from(first, 4096).next_entry(), Err(Error::Gone { .. })));
    assert_eq!(set.iter().next_entry().unwrap().unwrap().pointer.segment, first + 1);
}

#[test]
fn a_set_is_not_taken_for_something_else() {
    let dir = tempfile::tempdir().unwrap();
    let set = SegmentSet::open(dir.path().join("set"), SetOptions::default()).unwrap();
    assert!(matches!(
        SegmentSet::open(dir.path().join("set"), SetOptions::default()),
        Err(Error::Locked { .. })
    ));
    drop(set);
    let stream = lsfs::RecordStream::open(dir.path().join("set"), lsfs::StreamOptions::default());
    assert!(matches!(stream, Err(Error::NotFound { .. })), "{stream:?}");
    let stream = lsfs::RecordStream::open(dir.path().join("log"), lsfs::StreamOptions::default()).unwrap();
    drop(stream);
    let set = SegmentSet::open(dir.path().join("log"), SetOptions::default());
    assert!(matches!(set, Err(Error::NotFound { .. })), "{set:?}");
    let cache = SetOptions { kind: SetKind::Cache, ..SetOptions::default() };
    let set = SegmentSet::open(dir.path().join("set"), cache);
    assert!(matches!(set, Err(Error::InvalidOption { option: "kind", .. })), "{set:?}");
    let missing = SetOptions { create: false, ..SetOptions::default() };
    assert!(matches!(SegmentSet::open(dir.path().join("no"), missing), Err(Error::NotFound { .. })));
    assert!(matches!(SegmentSetReader::open(dir.path().join("no")), Err(Error::NotFound { .. })));
}

#[test]
fn a_cache_syncs_nothing_and_reopens_with_what_it_had() {
    let dir = tempfile::tempdir().unwrap();
    let options = SetOptions { kind: SetKind::Cache, ..small_segments() };
    let set = SegmentSet::open(dir.path(), options.clone()).unwrap();
    let pointers: Vec<_> =
        (0..30).map(|n| (set.append(0, &body(n, 100_000), Durability::Sync).unwrap(), n)).collect();
    set.sync().unwrap();
    let stats = set.stats();
    assert_eq!(stats.syncs, 0);
    assert!(stats.segments > 3 && stats.writes > 0);
    set.close().unwrap();
    drop(set);
    let set = SegmentSet::open(dir.path(), options).unwrap();
    for (pointer, seed) in pointers {
        assert!(set.read(pointer).unwrap().body == body(seed, 100_000));
    }
}

#[test]
fn a_cache_whose_files_are_cut_or_damaged_has_lost_entries_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let options = SetOptions { kind: SetKind::Cache, ..small_segments() };
    let open = || SegmentSet::open(dir.path(), options.clone()).unwrap();
    let set = open();
    let pointers: Vec<_> =
        (0..30).map(|n| set.append(0, &body(n, 100_000), Durability::Buffer).unwrap()).collect();
    set.sync().unwrap();
    assert!(pointers.iter().all(|pointer| set.read(*pointer).is_ok()));
    // A mapping of this file would end the process now.
    let first = dir.path().join(format!("data-{:05}.seg", pointers[0].segment));
    std::fs::File::options().write(true).open(first).unwrap().set_len(4096).unwrap();
    assert!(matches!(set.read(pointers[0]), Err(Error::Gone { .. })));
    assert!(set.read(pointers[29]).is_ok());
    set.close().unwrap();
    drop(set);

    for name in ["set.a", "set.b"] {
        let path = dir.path().join(name);
        let Ok(mut bytes) = std::fs::read(&path) else { continue };
        // With its first bytes it would no longer be a file of ours, and is left alone.
        bytes.iter_mut().skip(64).for_each(|byte| *byte ^= 0x55);
        std::fs::write(path, bytes).unwrap();
    }
    let set = open();
    assert!(set.iter().next_entry().unwrap().is_none(), "nobody can tell where its entries are");
    let pointer = set.append(0, b"new", Durability::Buffer).unwrap();
    assert_eq!(&set.read(pointer).unwrap().body[..], b"new");
}

#[test]
fn what_is_in_memory_is_read_without_waiting() {
    let dir = tempfile::tempdir().unwrap();
    for (name, disk) in [("buffered", OsDisk::buffered()), ("direct", OsDisk::new())] {
        let env = PinningDisk::new(disk).env();
        let options = SetOptions { kind: SetKind::Cache, ..small_segments() };
        let set = SegmentSet::open_in(env, dir.path().join(name), options).unwrap();
        let pointers: Vec<_> =
            (0..30).map(|n| set.append(0, &body(n, 100_000), Durability::Buffer).unwrap()).collect();
        // It is still in this process.
        let last = set.try_read_range(pointers[29], 0..10).unwrap().expect("it was appended just now");
        assert_eq!(last, body(29, 100_000)[..10]);
        set.sync().unwrap();
        let first = set.try_read_range(pointers[0], 70_000..70_010).unwrap();
        // The first segment is written before anybody knows that entries are large.
        // The portable backend cannot tell what is in the page cache.
        let expected = (!lsfs::io::process::IS_PORTABLE).then(|| body(0, 100_000)[70_000..70_010].to_vec());
        assert_eq!(first.map(|bytes| bytes.to_vec()), expected);
        if set.stats().access == Access::Direct {
            // The system has nothing, so another thread should read it.
            assert!(set.try_read_range(pointers[20], 70_000..70_010).unwrap().is_none());
        }
        assert_eq!(set.read_range(pointers[0], 5..9).unwrap(), body(0, 100_000)[5..9]);
    }
}

/// After a kill, the places of entries that were never written must not be used again: pointers that the owner has kept
/// would read other entries. Just after a rotation, no list names their segment yet.
fn expect_no_other_entry_after_a_kill(kind: SetKind) {
    let (mut gone, mut is_listed) = (0, [false; 2]);
    for seed in 1..30 {
        let disk = SimDisk::new(seed);
        let options = SetOptions { kind, segment_bytes: 64 << 10, ..SetOptions::default() };
        let set = SegmentSet::open_in(sim_env(&disk, seed), "/set", options.clone()).unwrap();
        let mut last = set.append(0, &[1; 5000], Durability::Buffer).unwrap();
        let mut rotations = 0;
        let pointer = loop {
            // The first half of a segment is synced, so that the next one is made in time.
            let is_synced = last.position < 32 << 10;
            let durability = if is_synced { Durability::Sync } else { Durability::Buffer };
            let pointer = set.append(0, &[1; 5000], durability).unwrap();
            rotations += u64::from(pointer.segment != last.segment);
            last = pointer;
            if rotations == 5 + seed % 5 {
                break pointer;
            }
        };
        let listed =
            SegmentSetReader::open_in(sim_env(&disk, 200 + seed), "/set").unwrap().segments().unwrap();
        let is_in_list = listed.iter().any(|listed| listed.number == pointer.segment);
        is_listed[usize::from(is_in_list)] = true;
        let disk = match seed % 2 {
            // Names that were not synced are gone, and a repair finds no list that knows which numbers were given out.
            1 if kind == SetKind::Durable && !is_in_list => {
                let disk = disk.power_fail(CrashStyle::NothingUnsynced, seed);
                ["set.a", "set.b"]
                    .iter()
                    .for_each(|list| disk.remove(&Path::new("/set").join(list)).unwrap());
                plan(&sim_env(&disk, 400 + seed), "/set", RepairMode::Keep).unwrap().apply().unwrap();
                disk
            }
            _ => disk.restart(),
        };
        if seed % 2 == 0 {
            // A life that writes nothing, and ends in good order.
            SegmentSet::open_in(sim_env(&disk, 300 + seed), "/set", options.clone())
                .unwrap()
                .close()
                .unwrap();
        }
        let set = SegmentSet::open_in(sim_env(&disk, 100 + seed), "/set", options).unwrap();
        for _ in 0..40 {
            set.append(0, &[2; 5000], Durability::Buffer).unwrap();
        }
        match set.read(pointer) {
            Ok(entry) => assert!(entry.body == [1; 5000], "seed {seed}: {pointer:?} reads another entry"),
            Err(Error::Gone { .. } | Error::NoEntry { .. }) => gone += 1,
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    assert!(gone > 0, "no kill took an entry");
    assert!(is_listed[0] || kind == SetKind::Cache, "no kill came between a rotation and its list");
}

#[test]
fn a_pointer_kept_over_a_kill_of_a_cache_never_reads_another_entry() {
    expect_no_other_entry_after_a_kill(SetKind::Cache);
}

#[test]
fn a_pointer_kept_over_a_kill_of_a_durable_set_never_reads_another_entry() {
    expect_no_other_entry_after_a_kill(SetKind::Durable);
}

/// The older version of the list says that the set was closed. Then nothing may follow the end that it names.
#[test]
fn a_lost_segment_list_is_noticed_although_the_one_before_is_whole() {
    let disk = SimDisk::new(1);
    let open = |disk: &SimDisk| SegmentSet::open_in(sim_env(disk, 1), "/set", SetOptions::default());
    let set = open(&disk).unwrap();
    set.append(0, b"first", Durability::Sync).unwrap();
    set.close().unwrap();
    let closed = ["a", "b"].map(|name| disk.contents(Path::new(&format!("/set/set.{name}"))));
    drop(set);
    let set = open(&disk).unwrap();
    set.append(0, b"second", Durability::Sync).unwrap();
    let disk = disk.restart();
    drop(set);
    for (name, bytes) in ["a", "b"].into_iter().zip(closed) {
        if let Some(bytes) = bytes {
            disk.put(Path::new(&format!("/set/set.{name}")), &bytes).unwrap();
        }
    }
    let opened = open(&disk);
    assert!(matches!(&opened, Err(Error::Corrupt(_))), "{opened:?}");
}

/// With the list that allowed it lost, frames lie after the limit that the older one names.
#[test]
fn damage_after_the_limit_of_an_older_segment_list_is_noticed() {
    let disk = SimDisk::new(1);
    let options = || SetOptions { in_flight_bytes: 8 << 10, ..SetOptions::default() };
    let set = SegmentSet::open_in(sim_env(&disk, 1), "/set", options()).unwrap();
    let lists = ["/set/set.a", "/set/set.b"].map(Path::new);
    let older = lists.map(|path| disk.contents(path));
    let pointers: Vec<_> =
        (0..40).map(|n| set.append(0, &body(n, 5000), Durability::Sync).unwrap()).collect();
    let disk = disk.restart();
    drop(set);
    for (path, bytes) in lists.into_iter().zip(older) {
        match bytes {
            Some(bytes) => disk.put(path, &bytes).unwrap(),
            None => disk.zero_sector(path, 0).unwrap(),
        }
    }
    let found = |disk: &SimDisk| {
        SegmentSet::open_in(sim_env(disk, 1), "/set", options()).map(|set| set.segments()[0].entries)
    };
    let copy = disk.power_fail(CrashStyle::EverythingUnsynced, 0);
    assert_eq!(found(&copy).unwrap(), 40);
    let damaged = pointers[30];
    let path = format!("/set/data-{:05}.seg", damaged.segment);
    disk.flip_bit(Path::new(&path), 8 * (u64::from(damaged.position) + 100)).unwrap();
    let found = found(&disk);
    assert!(matches!(found, Err(Error::Corrupt(_))), "{found:?}");
}

/// The next open relies on the list that a closed or stopped writer left.
#[test]
fn a_writer_that_is_closed_or_stopped_saves_no_list() {
    for is_closed in [true, false] {
        let disk = SimDisk::new(1);
        // Nothing runs before `run_outstanding`.
        let runtime = SimRuntime::with_inline_percent(1, 0);
        let env = Env { disk: Arc::new(disk.clone()), runtime: Arc::new(runtime.clone()) };
        let options = SetOptions { in_flight_bytes: 8 << 10, ..SetOptions::default() };
        let set = SegmentSet::open_in(env, "/set", options).unwrap();
        // Enough for the background to save the list.
        for n in 0..8 {
            set.append(0, &body(n, 5000), Durability::Sync).unwrap();
        }
        assert!(runtime.outstanding() > 0);
        if is_closed {
            set.close().unwrap();
        } else {
            disk.inject(DiskFault::nth(0, "", FaultKind::Eio).only(OpKind::Write));
            set.append(0, b"fails", Durability::Sync).unwrap_err();
        }
        let lists = || ["/set/set.a", "/set/set.b"].map(|path| disk.contents(Path::new(path)));
        let left = lists();
        runtime.run_outstanding();
        let _refused = set.checkpoint();
        assert!(lists() == left, "closed: {is_closed}");
    }
}

#[test]
fn larger_bodies_than_the_active_segment_allows_go_into_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let open = |body_limit_bytes| {
        SegmentSet::open(dir.path(), SetOptions { body_limit_bytes, ..SetOptions::default() }).unwrap()
    };
    open(4096).close().unwrap();
    // Of an empty segment and of one with an entry.
    for _ in 0..2 {
        let set = open(1 << 20);
        let bodies = [10, 10_000, 10].map(|len| (0, body(len as u64, len)));
        let pointers = set.append_batch(&bodies, Durability::Sync).unwrap();
        let segment = pointers[0].segment;
        for (pointer, (_, bytes)) in pointers.iter().zip(&bodies) {
            assert!(pointer.segment == segment && set.read(*pointer).unwrap().body == *bytes);
        }
        set.close().unwrap();
        drop(set);
        let set = open(4096);
        set.seal().unwrap();
        set.append(0, b"small", Durability::Sync).unwrap();
        set.close().unwrap();
    }
}

/// The segment list says how far an open has to look. It is saved again before a batch goes further.
#[test]
fn an_entry_larger_than_an_open_looks_ahead_survives_a_kill() {
    let disk = SimDisk::new(1);
    let open = |disk: &SimDisk| SegmentSet::open_in(sim_env(disk, 1), "/set", SetOptions::default()).unwrap();
    let set = open(&disk);
    let mut pointers = Vec::new();
    for len in [100, 20 << 20, 100] {
        pointers.push((set.append(0, &body(7, len), Durability::Sync).unwrap(), len));
    }
    let disk = disk.restart();
    drop(set);
    let set = open(&disk);
    for (pointer, len) in pointers {
        assert!(set.read(pointer).unwrap().body == body(7, len), "{len} bytes");
    }
}
