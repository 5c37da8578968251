//! A mount while things go wrong: no wrong byte, no reader that hangs, no mount that is left.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::store::Fault;
use crate::support::{Place, Random, body, can_mount, is_root, skip, wait_until};

const BYTES: usize = 2 << 20;

fn publish(place: &Place, files: usize) {
    (0..files).for_each(|number| place.write(&format!("in/{number}"), body(number, BYTES)));
    place.ok("seekfs publish in --ns data");
}

/// Reads a file of the mount, and fails the test if that hangs or gives other bytes.
#[track_caller]
fn read(place: &Place, number: usize) -> Result<(), Option<Errno>> {
    let path = place.path(&format!("mnt/{number}"));
    let reader = thread::spawn(move || fs::read(path));
    wait_until("the reader returns", || reader.is_finished());
    let bytes = reader.join().unwrap().map_err(|error| Errno::from_io_error(&error))?;
    assert!(bytes == body(number, BYTES), "file {number}");
    Ok(())
}

/// Threads that compare parts of a file until that fails. Returns when they have read some.
fn start_readers(place: &Place, count: u64) -> Vec<JoinHandle<io::Error>> {
    let (reads, bytes) = (Arc::new(AtomicU64::new(0)), Arc::new(body(0, BYTES)));
    let start = |seed| {
        let (file, reads, bytes) =
            (File::open(place.path("mnt/0")).unwrap(), Arc::clone(&reads), Arc::clone(&bytes));
        thread::spawn(move || {
            let (mut random, mut read) = (Random(seed), vec![0; 100_000]);
            loop {
                let start = random.below(BYTES - read.len());
                let _unanswered = fadvise(&file, 0, None, Advice::DontNeed);
                if let Err(error) = file.read_exact_at(&mut read, start as u64) {
                    return error;
                }
                assert!(read == bytes[start..][..read.len()], "seed {seed}, at {start}");
                reads.fetch_add(1, Ordering::Relaxed);
            }
        })
    };
    let readers = (0..count).map(start).collect();
    wait_until("they read", || reads.load(Ordering::Relaxed) >= 5 * count);
    readers
}

fn end(readers: Vec<JoinHandle<io::Error>>) {
    wait_until("all readers return", || readers.iter().all(JoinHandle::is_finished));
    for error in readers.into_iter().map(|reader| reader.join().unwrap()) {
        assert!(error.raw_os_error().is_some(), "the file seemed to end: {error}");
    }
}

#[test]
#[ignore = "interop"]
fn a_store_that_is_slow_away_silent_or_lies() {
    if !can_mount() {
        return;
    }
    let (place, store) = Place::on_s3();
    publish(&place, 5);
    let mount = place.start("mount data mnt --deadline 3s");
    read(&place, 0).unwrap();
    store.set(Fault::Slow);
    read(&place, 1).unwrap();
    for (number, fault, hint) in [
        (2, Fault::Lying, "page 0 is damaged"),
        (3, Fault::Away, "given up after 3s"),
        (4, Fault::Silent, "given up after 3s"),
    ] {
        store.set(fault);
        assert_eq!(read(&place, number), Err(Some(Errno::IO)), "{fault:?}");
        // The kernel asks again, and that must not take the whole deadline once more.
        let (log, about) = (mount.log(), format!("EIO for {number} of data, page 0, bytes 0.."));
        let lines = log.lines().filter(|line| line.contains(&about) && line.contains(hint)).count();
        assert!(lines == 1 || fault == Fault::Lying && lines > 0, "{log}");
        // What is known needs no store.
        fadvise(File::open(place.path("mnt/0")).unwrap(), 0, None, Advice::DontNeed).unwrap();
        read(&place, 0).unwrap();
        assert_eq!(place.ok("ls mnt"), "0\n1\n2\n3\n4\n");
    }
    store.set(Fault::None);
    (2..5).for_each(|number| wait_until("it can be read again", || read(&place, number).is_ok()));
    mount.stop();
}

#[test]
#[ignore = "interop"]
fn bytes_that_were_given_up_do_not_shorten_the_deadline_of_others() {
    if !can_mount() {
        return;
    }
    let (place, store) = Place::on_s3();
    publish(&place, 1);
    let mount = place.start("mount data mnt --deadline 400ms");
    let file = File::open(place.path("mnt/0")).unwrap();
    // The kernel asks for no more than is read.
    fadvise(&file, 0, None, Advice::Random).unwrap();
    store.set(Fault::Silent);
    // The last one lies between two that have just failed.
    for start in [0, 3 * BYTES / 4, BYTES / 4] {
        assert!(file.read_at(&mut [0], start as u64).is_err());
        let log = mount.log();
        let first = log.lines().find(|line| line.contains(&format!("bytes {start}..")));
        assert!(first.is_some_and(|line| line.contains("given up after 400ms")), "at {start}");
    }
}

#[test]
#[ignore = "interop"]
fn a_reader_waits_for_a_store_that_comes_back() {
    if !can_mount() {
        return;
    }
    let (place, store) = Place::on_s3();
    publish(&place, 2);
    let mut mount = place.start("mount data mnt --deadline 1h");
    store.set(Fault::Away);
    thread::scope(|scope| {
        let reader = scope.spawn(|| read(&place, 0));
        wait_until("all attempts have failed", || mount.log().contains("could not be fetched"));
        store.set(Fault::None);
        assert_eq!(reader.join().unwrap(), Ok(()));

        // But not when the mount ends.
        store.set(Fault::Away);
        let reader = scope.spawn(|| read(&place, 1));
        wait_until("it waits", || mount.log().contains("files/1/"));
        mount.signal(Signal::TERM);
        assert!(reader.join().unwrap().is_err());
    });
    assert_eq!((mount.wait(), place.mounts()), (Some(0), vec![]));
}

#[test]
#[ignore = "interop"]
fn a_version_that_is_collected_gives_errors_and_what_is_cached() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    // The first version stays, since later ones are changes of it.
    place.ok("mkdir in; touch in/first; seekfs publish in --ns data");
    publish(&place, 3);
    let mount = place.start("mount data mnt");
    read(&place, 0).unwrap();
    (0..2).for_each(|number| place.write(&format!("in/{number}"), "another"));
    place.ok(
        "seekfs publish in --ns data; for _ in 1 2 3; do seekfs gc --ns data --grace 0s --versions 0; done",
    );
    fadvise(File::open(place.path("mnt/0")).unwrap(), 0, None, Advice::DontNeed).unwrap();
    assert_eq!([0, 1, 2].map(|number| read(&place, number)), [Ok(()), Err(Some(Errno::IO)), Ok(())]);
    assert!(mount.log().contains("EIO for 1 of data, page 0"), "{}", mount.log());
}

#[test]
#[ignore = "interop"]
fn a_full_cache_disk_stops_no_reader() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    if !is_root() || place.run("mkdir cache; mount -t tmpfs -o size=6m none cache").0 != 0 {
        return skip("a small disk can be made by root only");
    }
    publish(&place, 12);
    let mount = place.start(
        "mount data mnt --cache-l2-segment-path cache --cache-l2-ssd-gib 0.03 --cache-l1-memory-gib 0.004",
    );
    for round in 0..3 {
        for number in 0..12 {
            fadvise(File::open(place.path(&format!("mnt/{number}"))).unwrap(), 0, None, Advice::DontNeed)
                .unwrap();
            assert_eq!(read(&place, number), Ok(()), "round {round}");
        }
        // 24 MiB were offered to it.
        wait_until("the cache has extents", || {
            round > 0 || place.ok("du -sm cache/segments | cut -f 1").trim() != "0"
        });
        assert!(place.run("cat /dev/zero >> cache/filler").1.contains("No space left"));
    }
    assert!(
        mount.log().contains("no storage space") && !mount.log().contains("nothing is kept"),
        "{}",
        mount.log()
    );
    mount.stop();
}

#[test]
#[ignore = "interop"]
fn a_killed_server_leaves_errors_and_the_next_one_takes_its_place() {
    if !can_mount() {
        return;
    }
    let (place, _store) = Place::on_s3();
    publish(&place, 1);
    place.write(
        "seekfs.toml",
        "cache.passthrough_gib = 0\ncache.l2.segment_path = 'cache'\n[[mount]]\nns = 'data'\npath = 'mnt'",
    );
    for round in 0..10 {
        let mut server = place.serve("--config seekfs.toml --cache-l1-memory-gib 0.001");
        server.next_line();
        assert_eq!(server.log().contains("whose process was gone"), round > 0);
        let readers = start_readers(&place, 16);
        server.signal(if round < 9 { Signal::KILL } else { Signal::TERM });
        end(readers);
        server.wait();
    }
    assert_eq!(place.mounts(), [""; 0]);
}

/// `SEEKFS_MOUNTS=1000` makes it longer.
#[test]
#[ignore = "interop"]
fn a_hundred_mounts_come_and_go_under_readers() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    publish(&place, 1);
    for round in 0..lsfs_proof::budget("SEEKFS_MOUNTS", 10, 100) {
        let mut mount = place.start("mount data mnt --cache-l2-segment-path cache --cache-passthrough-gib 0");
        if round % 3 == 0 {
            read(&place, 0).unwrap();
            place.ok("fusermount3 -u -z mnt");
        } else {
            let readers = start_readers(&place, 2);
            mount.signal(if round % 3 == 1 { Signal::TERM } else { Signal::INT });
            end(readers);
        }
        assert_eq!(
            (mount.wait(), mount.log(), place.mounts()),
            (Some(0), String::new(), vec![]),
            "round {round}"
        );
    }
}

#[test]
#[ignore = "interop"]
fn a_mount_that_was_detached_leaves_the_next_one_alone() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    publish(&place, 1);
    let first = place.start("mount data mnt");
    let _keeps_it = File::open(place.path("mnt/0")).unwrap();
    place.ok("fusermount3 -u -z mnt");
    let _second = place.start("mount data mnt");
    first.stop();
    read(&place, 0).unwrap();
}

#[test]
#[ignore = "interop"]
fn a_mount_that_was_moved_is_unmounted_where_it_is() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    publish(&place, 1);
    place.ok("mkdir -p before/mnt");
    let mount = place.start("mount data before/mnt");
    place.ok("mv before 'after it'; cmp in/0 'after it/mnt/0'");
    mount.stop();
    assert_eq!(place.mounts(), [""; 0]);
}

#[test]
#[ignore = "interop"]
fn copies_of_hot_files_leave_descriptors_for_readers() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    publish(&place, 50);
    let script = "ulimit -n 64; exec seekfs mount data mnt --cache-l2-segment-path cache --deadline 5s";
    let mount = place.start_command(place.command("sh").args(["-c", script]));
    for number in (0..50).flat_map(|number| [number; 2]) {
        assert_eq!(read(&place, number), Ok(()));
    }
    mount.stop();
    assert_eq!(place.mounts(), [""; 0]);
}
