//! Streams that share a journal and a lean disk, with real files and threads.

use std::sync::mpsc;

use lsfs::{Env, Error, Journal, JournalOptions, Reader, RecordStream, StreamOptions};

fn lean() -> Env {
    let env = Env::default();
    Env { disk: env.disk.lean().unwrap(), ..env }
}

#[test]
fn callbacks_keep_their_order_whichever_way_their_records_take() {
    let (dir, mut options) = (tempfile::tempdir().unwrap(), JournalOptions::default());
    (options.large_bytes, options.write_back_bytes) = (32 << 10, 1 << 20);
    let journal = Journal::open(Env::default(), dir.path().join("journal"), options).unwrap();
    let payload = |index: u64| vec![index as u8; if index % 17 == 3 { 40_000 } else { 300 }];
    let write = |name: &str| {
        let options = StreamOptions { segment_bytes: 512 << 10, ..StreamOptions::default() };
        let stream = RecordStream::open_in(lean(), dir.path().join(name), options).unwrap();
        journal.add(&stream).unwrap();
        let (done, acknowledged) = mpsc::channel();
        for index in 0..600 {
            let done = done.clone();
            stream.append_then(1, &payload(index), move |index| drop(done.send(index))).unwrap();
            if index % 50 == 7 {
                stream.sync().unwrap();
            }
            if let Some(earlier) = index.checked_sub(3) {
                assert_eq!(acknowledged.recv().unwrap().unwrap(), earlier);
                assert!(stream.read(earlier).unwrap().payload == payload(earlier));
            }
        }
        let beside = Reader::open(dir.path().join(name)).unwrap();
        assert!((0..597).all(|index| beside.read(index).unwrap().payload == payload(index)));
        stream.close().unwrap();
    };
    std::thread::scope(|scope| drop(["a", "b", "c", "d"].map(|name| scope.spawn(|| write(name)))));
    assert!(journal.stats().appended_records > 100);
    journal.close().unwrap();
    assert!(Reader::open(dir.path().join("journal")).unwrap().bounds().unwrap().is_empty());
}

#[test]
fn rounds_that_run_at_once_keep_the_order_of_each_stream() {
    let (dir, mut options) = (tempfile::tempdir().unwrap(), JournalOptions::default());
    (options.large_bytes, options.write_back_bytes) = (16 << 10, 256 << 10);
    let journal = Journal::open(Env::default(), dir.path().join("journal"), options).unwrap();
    let open = |number: usize| {
        journal.open_stream(lean(), dir.path().join(number.to_string()), StreamOptions::default()).unwrap()
    };
    let (streams, (done, acknowledged)) = (Vec::from_iter((0..40).map(open)), mpsc::channel());
    let mut next = [0; 40];
    for index in 0..53 {
        for (number, stream) in streams.iter().enumerate().filter(|_| index < 50) {
            let done = done.clone();
            stream.append_then(1, &[index; 300], move |index| drop(done.send((number, index)))).unwrap();
        }
        for (number, index) in acknowledged.iter().take(if index < 3 { 0 } else { 40 }) {
            assert_eq!(index.unwrap(), next[number]);
            assert_eq!(streams[number].read(next[number]).unwrap().payload, [next[number] as u8; 300]);
            next[number] += 1;
        }
    }
    assert_eq!(next, [50; 40]);
    streams.iter().for_each(|stream| stream.close().unwrap());
    journal.close().unwrap();
}

#[test]
fn a_stream_on_a_lean_disk_is_locked_and_keeps_one_descriptor() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let open = |env| RecordStream::open_in(env, dir.path(), StreamOptions::default());
    let stream = open(lean()).unwrap();
    stream.append(1, b"one").unwrap();
    for env in [lean(), Env::default()] {
        assert!(matches!(open(env), Err(Error::Locked { pid: Some(_), .. })));
    }
    let files = std::fs::read_dir("/proc/self/fd").unwrap().filter_map(|fd| fd.ok()?.path().read_link().ok());
    // Some file systems cannot keep these two by mappings.
    let files = files.filter(|file| !file.ends_with("lock") && !file.ends_with("live"));
    assert_eq!(files.filter(|file| file.starts_with(dir.path().canonicalize().unwrap())).count(), 1);
    stream.close().unwrap();
    assert_eq!(open(Env::default()).unwrap().read(0).unwrap().payload, b"one");
}

#[test]
fn a_journal_takes_only_streams_beside_and_below_it() {
    let dir = tempfile::tempdir().unwrap();
    let journal =
        Journal::open(Env::default(), dir.path().join("site/journal"), JournalOptions::default()).unwrap();
    for outside in ["other", "site/../another"] {
        let stream = RecordStream::open(dir.path().join(outside), StreamOptions::default()).unwrap();
        assert!(matches!(journal.add(&stream), Err(Error::InvalidOption { .. })), "{outside}");
    }
}

#[test]
fn damage_is_reported_until_the_report_succeeds() {
    for damage in ["none", "record", "file header", "segment", "manifests", "listed as lost"] {
        let dir = tempfile::tempdir().unwrap();
        let (live, copy) = (dir.path().join("live/journal"), dir.path().join("copy/journal"));
        let journal = Journal::open(Env::default(), &live, JournalOptions::default()).unwrap();
        let stream = journal.open_stream(lean(), live.with_file_name("a"), StreamOptions::default()).unwrap();
        for _ in 0..20 {
            let (done, acknowledged) = mpsc::channel();
            stream.append_then(1, &[7; 3000], move |index| drop(done.send(index))).unwrap();
            acknowledged.recv().unwrap().unwrap();
        }
        std::fs::create_dir_all(&copy).unwrap();
        let segment = format!("{:020}.seg", 0);
        for name in ["manifest.a", "manifest.b", &segment] {
            std::fs::copy(live.join(name), copy.join(name)).unwrap();
        }
        let flip = |byte: usize| {
            let mut bytes = std::fs::read(copy.join(&segment)).unwrap();
            bytes[byte] ^= 1;
            std::fs::write(copy.join(&segment), bytes).unwrap();
        };
        let remove = |name: &str| std::fs::remove_file(copy.join(name)).unwrap();
        match damage {
            "record" | "listed as lost" => flip(30_000),
            "file header" => flip(20),
            "segment" => remove(&segment),
            "manifests" => ["manifest.a", "manifest.b"].into_iter().for_each(remove),
            _ => {}
        }
        if damage == "listed as lost" {
            lsfs::repair::plan(&Env::default(), &copy, lsfs::repair::RepairMode::Keep)
                .unwrap()
                .apply()
                .unwrap();
        }
        let reports = |succeeds: bool| {
            let mut is_reported = false;
            let opened = Journal::open_reporting(Env::default(), &copy, JournalOptions::default(), || {
                is_reported = true;
                if succeeds { Ok(()) } else { Err(Error::io("store", &copy, std::io::Error::other("full"))) }
            });
            assert_eq!(opened.is_ok(), succeeds || !is_reported, "{damage}: {opened:?}");
            opened.into_iter().for_each(|journal| journal.close().unwrap());
            is_reported
        };
        let is_damaged = damage != "none";
        assert_eq!([false, true, true].map(reports), [is_damaged, is_damaged, false], "{damage}");
    }
}
