//! `lsfs record`: what goes in comes out.

use std::ffi::OsStr;

use crate::lsfs;
use crate::support::{Lsfs, Random, Scratch, cat, record, wait_until};

#[test]
fn lines_of_any_bytes_come_back_identical() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let long = Random::from(1).bytes(1_000_000).iter().map(|&byte| byte.max(b'\n' + 1)).collect::<Vec<_>>();
    let lines: [&[u8]; 9] = [
        b"plain",
        b"",
        b"carriage return\r",
        b"\r",
        b"nul\0in\0side",
        b"\0",
        b"\xff\xfe\x80",
        &long,
        b"  spaces  ",
    ];
    let input = lines.join(&b'\n');
    // The last line has no newline; cat adds one.
    lsfs!("record", &dir).input(&input).expect(0).says(&["9 records", "next index 9"]);
    assert_eq!(cat(&dir), [&input[..], b"\n"].concat());
}

#[test]
fn a_final_newline_does_not_begin_another_record() {
    let scratch = Scratch::new();
    for (name, input, records) in
        [("a", "", 0), ("b", "\n", 1), ("c", "x\n", 1), ("d", "x\n\n", 2), ("e", "\n\nx", 3)]
    {
        let dir = scratch.path(name);
        let finished = lsfs!("record", "--json", &dir).input(input.as_bytes()).expect(0);
        let summary: serde_json::Value = serde_json::from_str(&finished.stderr).unwrap();
        assert_eq!(summary["records"], records, "{input:?}");
        assert_eq!(summary["durable_index"], records);
        assert_eq!(summary["stopped"], false);
    }
}

#[test]
fn every_sync_mode_and_compression_records_and_acknowledges_all() {
    let scratch = Scratch::new();
    let mut random = Random::from(2);
    let mut input = Vec::new();
    for _ in 0..500 {
        let len = random.below(400) as usize;
        input.extend(random.bytes(len).iter().map(|byte| b'a' + byte % 3));
        input.push(b'\n');
    }
    let acks: String = (0..500).map(|index| format!("{index}\n")).collect();
    for sync in ["each", "batch", "none"] {
        for compression in ["none", "lz4", "zstd"] {
            let dir = scratch.path(&format!("{sync}-{compression}"));
            let finished = lsfs!("record", &dir, "--ack", "-q", "--sync", sync, "--compression", compression)
                .input(&input);
            assert_eq!(finished.expect(0).quietly().text(), acks, "{sync} {compression}");
            assert_eq!(cat(&dir), input, "{sync} {compression}");
        }
    }
}

#[test]
fn a_pause_of_the_input_makes_everything_durable_and_acknowledged() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let mut recording = lsfs!("record", &dir, "--ack").spawn();
    for round in 0..5u64 {
        recording.feed(b"one\ntwo\nand a half");
        assert_eq!(recording.next_index(), Some(round * 3));
        assert_eq!(recording.next_index(), Some(round * 3 + 1));
        // Another process sees both, and not the line that is incomplete.
        assert_eq!(lsfs!("cat", &dir).run().expect(0).text().lines().count() as u64, round * 3 + 2);
        recording.feed(b"\n");
        assert_eq!(recording.next_index(), Some(round * 3 + 2));
    }
    let finished = recording.finish().expect(0);
    assert_eq!(finished.text(), "");
    assert!(finished.stderr.starts_with("15 records"), "{}", finished.stderr);
}

#[test]
fn a_later_run_continues_with_the_next_index() {
    let (_scratch, dir) = Scratch::with_path("made/with/its/parents");
    record(&dir, &[b"first"]);
    let finished =
        lsfs!("record", "--type", "18446744073709551615", "--ack", "-q", &dir).input(b"second\nthird");
    assert_eq!(finished.expect(0).text(), "1\n2\n");
    let types: Vec<_> = lsfs!("cat", "--json", &dir)
        .run()
        .expect(0)
        .text()
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["type"].as_u64().unwrap())
        .collect();
    assert_eq!(types, [0, u64::MAX, u64::MAX]);
}

#[test]
fn a_line_over_the_limit_is_named_and_the_ones_before_are_safe() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input = [&b"one\ntwo\n"[..], &[b'x'; 1025], b"\nfour\n"].concat();
    let finished = lsfs!("record", "--ack", "--record-limit", "1KiB", &dir).input(&input).expect(3);
    assert_eq!(finished.text(), "0\n1\n");
    finished.says(&["line 3 ", "1 KiB"]);
    assert_eq!(cat(&dir), b"one\ntwo\n");
    // The limit is the stream's, whatever is asked for later; at the limit is not over it.
    let input = [&[b'y'; 1024][..], b"\n", &[b'z'; 1025]].concat();
    lsfs!("record", "--record-limit", "1MiB", &dir).input(&input).expect(3).says(&["line 2 ", "1 KiB"]);
    assert_eq!(cat(&dir).len(), 8 + 1025);
}

#[test]
fn an_endless_line_ends_the_command_soon() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let finished = lsfs!("record", "--record-limit", "1MiB", &dir).input_file("/dev/zero".as_ref());
    finished.expect(3).says(&["line 1 is over the record limit of 1 MiB"]);
}

#[test]
fn more_segments_than_open_files_are_no_problem() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input: String = (0..100_000).map(|n: u32| format!("{n} {}\n", "x".repeat(300))).collect();
    let record = lsfs!("record", "-q", "--segment-size", "512KiB", &dir).with_open_files_max(40);
    record.input(input.as_bytes()).expect(0).quietly();
    for arguments in [["cat", "--from=0"], ["verify", "--json"], ["inspect", "--json"]] {
        lsfs!(arguments[0], arguments[1], &dir).with_open_files_max(40).run().expect(0);
    }
    assert!(cat(&dir) == input.as_bytes());
}

#[test]
fn the_oldest_segments_go_while_it_records() {
    let scratch = Scratch::new();
    let input: String = (0..40_000).map(|n| format!("{n:0100}\n")).collect();
    for store in ["block", "mmap"] {
        let dir = scratch.path(store);
        let held = || {
            let json = lsfs!("inspect", "--json", &dir).run().json();
            json["first_index"].as_u64().unwrap_or(0)..json["next_index"].as_u64().unwrap_or(0)
        };
        let arguments = format!("record -q --keep 1000 --segment-size 512KiB --store {store}");
        let arguments = arguments.split(' ').map(OsStr::new).chain([dir.as_os_str()]);
        let mut recording = Lsfs::new(&arguments.collect::<Vec<_>>()).spawn();
        recording.feed(input.as_bytes());
        wait_until("a purge beside the recording", || held().start > 0);
        recording.finish().expect(0).quietly();
        // The newest 1000, and the rest of their segments.
        assert!(held().end == 40_000 && (28_000..=39_000).contains(&held().start), "{store}: {:?}", held());
    }
}

#[test]
fn the_newest_records_stay_to_the_last_one() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let input: String = (0..40_000).map(|n| format!("{n:0100}\n")).collect();
    lsfs!("record", "-q", "--segment-size", "512KiB", &dir).input(input.as_bytes()).expect(0);
    let first_index = || lsfs!("inspect", "--json", &dir).run().json()["first_index"].as_u64().unwrap();
    let boundary =
        lsfs!("inspect", "--json", &dir).run().json()["segments"][1]["first_index"].as_u64().unwrap();
    // With this one more, the last record of the first segment is the oldest of those to keep.
    let keep = 40_001 - boundary + 1;
    lsfs!("record", "-q", "--keep", &keep.to_string(), &dir).input(b"one\n").expect(0);
    assert_eq!(first_index(), 0);
    lsfs!("record", "-q", "--keep", &keep.to_string(), &dir).input(b"more\n").expect(0);
    assert_eq!(first_index(), boundary);
}

#[test]
fn who_follows_a_short_recording_sees_also_what_it_need_not_keep() {
    let (_scratch, dir) = Scratch::with_path("stream");
    let mut following = lsfs!("cat", "--follow", "--count", "100", &dir).spawn();
    let input: String = (0..100).map(|n| format!("{n}\n")).collect();
    lsfs!("record", "-q", "--keep", "10", &dir).input(input.as_bytes()).expect(0);
    assert!((0..100).all(|n| following.next_index() == Some(n)));
    following.finish().expect(0);
}

#[test]
fn a_file_that_grows_is_recorded_once_however_often_it_is_given() {
    let scratch = Scratch::new();
    for store in ["block", "mmap"] {
        let dir = scratch.path(store);
        let resume = || lsfs!("record", "--resume", "--store", store, "--segment-size", "64KiB", &dir);
        let mut file = Vec::new();
        for round in 0..5 {
            // The last line is not whole yet.
            file.extend((0..1000).flat_map(|n| format!("of round {round}\nline {n}").into_bytes()));
            for recorded in ["1000 records, ", "0 records, "] {
                let said = resume().input(&file).expect(0).stderr;
                assert!(said.starts_with(recorded), "{said}");
            }
            let whole = file.iter().rposition(|&byte| byte == b'\n').unwrap() + 1;
            assert!(cat(&dir) == file[..whole], "{store} {round}");
        }
        file.push(b'\n');
        resume().input(&file).expect(0).says(&["1 record,", "5000 were there before"]);
        // Another file is not taken for this one.
        let end = file.len();
        file[end - 2] ^= 1;
        resume().input(&file).expect(3).says(&["line 5001 of the input is not record 5000", "app.log.1"]);
        // Nor is one that ends before what is recorded, as after a rotation.
        resume().input(b"of round 0\n").expect(3).says(&["1 line,", "5001 are recorded", "--resume"]);
        resume().input(b"").expect(3).says(&["0 lines,"]);
        // Nor is any, when what it should begin with is gone.
        lsfs!("record", "-q", "--keep", "1000", &dir).input(b"").expect(0);
        assert!(lsfs!("inspect", "--json", &dir).run().json()["first_index"].as_u64() > Some(0));
        resume().input(b"another\nfile\n").expect(3).says(&["are purged", "--resume"]);
    }
}
