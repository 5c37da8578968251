//! `lsfs cat --follow`: what other processes record appears.

use std::fs;
use std::time::Duration;

use rustix::process::Signal;

use crate::lsfs;
use crate::support::{Scratch, record, wait_until};

#[test]
fn records_of_other_processes_appear_also_after_they_are_killed_and_restarted() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"old"]);
    let mut following = lsfs!("cat", "--follow", &dir).spawn();
    assert_eq!(following.next_line().unwrap(), b"old");
    for round in 0..10 {
        let mut recording = lsfs!("record", "--ack", &dir).spawn();
        for line in 0..5 {
            let text = format!("round {round} line {line}");
            recording.feed(format!("{text}\n").as_bytes());
            assert_eq!(String::from_utf8(following.next_line().unwrap()).unwrap(), text);
        }
        if round % 2 == 0 {
            recording.signal(Signal::KILL);
            recording.wait();
        } else {
            recording.finish().expect(0);
        }
    }
}

#[test]
fn it_goes_on_from_the_newest_records() {
    let scratch = Scratch::new();
    let (records, mapped) = (scratch.path("records"), scratch.path("mapped"));
    for (dir, store) in [(&records, "block"), (&mapped, "mmap")] {
        lsfs!("record", "-q", "--store", store, dir).input(b"0\n1\n2\n").expect(0);
        let mut following = lsfs!("cat", "-n", "2", "-f", dir).spawn();
        assert_eq!((following.next_index(), following.next_index()), (Some(1), Some(2)));
        lsfs!("record", "-q", dir).input(b"3\n").expect(0);
        assert_eq!(following.next_index(), Some(3));
    }
}

#[test]
fn it_waits_for_a_writer_that_has_not_begun() {
    let scratch = Scratch::new();
    for (round, store) in ["block", "mmap"].into_iter().cycle().take(20).enumerate() {
        let dir = scratch.path(&format!("{round}"));
        let found = match round % 4 {
            0 | 1 => "does not exist yet",
            _ => {
                std::fs::create_dir(&dir).unwrap();
                "holds no records yet"
            }
        };
        // What is written before the first look is new all the same.
        let mut following = lsfs!("cat", "--follow", "--last", "0", "--count", "2", &dir).spawn();
        wait_until("a word about the wait", || following.said().ends_with('\n'));
        lsfs!("record", "-q", "--store", store, &dir).input(b"0\n1\n").expect(0);
        assert_eq!((following.next_index(), following.next_index()), (Some(0), Some(1)));
        let finished = following.finish().expect(0).says(&[found, "waiting for its writer"]);
        assert_eq!(finished.stderr.lines().count(), 1, "{}", finished.stderr);
    }
}

#[test]
fn only_a_log_to_come_is_waited_for() {
    let (scratch, dir) = Scratch::with_path("dir");
    lsfs!("cat", &dir).run().expect(3).says(&["does not exist"]);
    let mut waiting = lsfs!("cat", "--follow", &dir).spawn();
    wait_until("a word about the wait", || waiting.said().ends_with('\n'));
    waiting.signal(Signal::INT);
    assert_eq!(waiting.wait().code(), Some(0));
    assert!(!dir.exists(), "nothing is created");
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("notes.txt"), "mine").unwrap();
    lsfs!("cat", "--follow", &dir).run().expect(3).says(&["notes.txt"]);
    lsfs!("cat", "--follow", &dir.join("notes.txt")).run().expect(3).says(&["is a file"]);
    lsfs!("state", "set", "-q", &scratch.path("state")).input(b"x").expect(0);
    lsfs!("cat", "--follow", &scratch.path("state")).run().expect(3).says(&["lsfs state get"]);
}

#[test]
fn a_fast_writer_is_followed_over_many_segments_without_a_gap() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"0"]);
    let count = 200_000;
    let mut following = lsfs!("cat", "--follow", "--count", &(count + 1).to_string(), &dir).spawn();
    let input: String = (1..=count).map(|n| format!("{n}\n")).collect();
    let recording = lsfs!("record", "-q", "--segment-size", "512KiB", &dir);
    let recorder = std::thread::spawn(move || recording.input(input.as_bytes()).expect(0));
    for n in 0..=count {
        assert_eq!(following.next_index(), Some(n));
    }
    assert_eq!(following.next_line(), None);
    following.finish().expect(0).quietly();
    recorder.join().unwrap();
}

#[test]
fn it_ends_when_nobody_reads_it_any_more() {
    let (_scratch, dir) = Scratch::with_path("stream");
    record(&dir, &[b"old"]);
    let mut following = lsfs!("cat", "--follow", "--from", "1", &dir).spawn();
    following.close_stdout();
    assert_eq!(following.wait().code(), Some(0));
}

#[test]
fn a_signal_ends_it_in_good_order() {
    let scratch = Scratch::new();
    let (records, mapped) = (scratch.path("records"), scratch.path("mapped"));
    record(&records, &[b"old"]);
    lsfs!("record", "-q", "--store", "mmap", &mapped).input(b"old\n").expect(0);
    for dir in [&records, &mapped] {
        for signal in [Signal::INT, Signal::TERM] {
            let mut following = lsfs!("cat", "--follow", dir).spawn();
            assert_eq!(following.next_line().unwrap(), b"old");
            following.signal(signal);
            assert_eq!(following.wait().code(), Some(0));
        }
    }
}

#[test]
fn it_goes_on_with_a_log_that_takes_the_place_of_another() {
    let scratch = Scratch::new();
    for name in ["removed", "emptied", "renamed"] {
        for (store, is_killed) in [("block", false), ("block", true), ("mmap", false)] {
            if (name, store) == ("emptied", "mmap") {
                // Such a log has no identity.
                continue;
            }
            let dir = scratch.path(&format!("{name}-{store}-{is_killed}"));
            let mut recording = lsfs!("record", "--ack", "--store", store, &dir).spawn();
            recording.feed(b"0\n1\n");
            let mut following = lsfs!("cat", "--follow", "--from", "1", &dir).spawn();
            assert_eq!(following.next_index(), Some(1), "{name} {store}");
            match is_killed {
                true => recording.signal(Signal::KILL),
                false => drop(recording.stdin.take()),
            }
            recording.wait();
            match name {
                "removed" => fs::remove_dir_all(&dir).unwrap(),
                "emptied" => {
                    fs::read_dir(&dir)
                        .unwrap()
                        .for_each(|entry| fs::remove_file(entry.unwrap().path()).unwrap());
                }
                _ => fs::rename(&dir, dir.with_extension("old")).unwrap(),
            }
            // Of the new log it prints all.
            lsfs!("record", "-q", "--store", store, &dir).input(b"10\n11\n").expect(0);
            assert_eq!(
                (following.next_index(), following.next_index()),
                (Some(10), Some(11)),
                "{name} {store}"
            );
            following.signal(Signal::TERM);
            following.finish().expect(0).says(&["was removed or replaced"]);
        }
    }
}

#[test]
fn a_directory_that_is_half_removed_is_no_damage() {
    let scratch = Scratch::new();
    for (store, first) in
        [("block", "manifest.b"), ("block", "manifest.a"), ("mmap", "00000000000000000000.log")]
    {
        let dir = scratch.path(first);
        let mut recording = lsfs!("record", "--store", store, &dir).spawn();
        recording.feed(b"0\n");
        let mut following = lsfs!("cat", "--follow", &dir).spawn();
        assert_eq!(following.next_index(), Some(0));
        // It reads the files again when their writer is gone, and finds one missing.
        following.signal(Signal::STOP);
        recording.finish().expect(0);
        fs::remove_file(dir.join(first)).unwrap();
        following.signal(Signal::CONT);
        // A slow `rm -r`.
        std::thread::sleep(Duration::from_millis(100));
        fs::remove_dir_all(&dir).unwrap();
        lsfs!("record", "-q", "--store", store, &dir).input(b"10\n").expect(0);
        assert_eq!(following.next_index(), Some(10), "{first}: {}", following.said());
    }
}
