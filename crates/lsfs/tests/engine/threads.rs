//! Random calls from real threads on one stream or one set, on a real disk. No call may hang, and every read must
//! return what was appended.
//!
//! The long run: `LSFS_ROUND_SECONDS=600 cargo xtask test full threads::`.

use std::path::Path;
use std::sync::mpsc;

use lsfs::codec::Pointer;
use lsfs::{Durability, Error, Reader, RecordStream, SegmentSet, SetOptions, StreamOptions};
use lsfs_proof::{Choices, Doing, Subject, thread_rounds};

/// Bytes that can be checked: a number, followed by as many copies of its last byte as the number says.
fn body(choices: &mut Choices) -> Vec<u8> {
    let len = match choices.below(50) {
        0 => 60_000,
        _ => choices.below(6000),
    };
    let number = choices.next() << 16 | len;
    let mut bytes = number.to_le_bytes().to_vec();
    bytes.resize(8 + len as usize, (number >> 16) as u8);
    bytes
}

#[track_caller]
fn expect_whole(bytes: &[u8], context: &str) {
    let number = u64::from_le_bytes(bytes[..8].try_into().unwrap());
    let is_whole = bytes.len() as u64 - 8 == number & 0xffff
        && bytes[8..].iter().all(|byte| *byte == (number >> 16) as u8);
    assert!(is_whole, "{context}: bytes that nobody appended");
}

/// A stream that many threads append to, rotate and purge, and also truncate if `is_truncated`.
struct Stream {
    stream: RecordStream,
    reader: Reader,
    is_truncated: bool,
}

impl Stream {
    fn open(dir: &Path, is_truncated: bool) -> Stream {
        let options = StreamOptions {
            in_flight_bytes: 16 << 10,
            segment_bytes: 128 << 10,
            cache_bytes: 64 << 10,
            ..StreamOptions::default()
        };
        let stream = RecordStream::open(dir, options).unwrap();
        Stream { reader: Reader::open(dir).unwrap(), stream, is_truncated }
    }

    /// Reads back a record that was just appended. Other threads may have removed it.
    fn expect(&self, index: u64, body: &[u8]) {
        match self.stream.read(index) {
            Ok(record) if self.is_truncated => expect_whole(&record.payload, "read"),
            Ok(record) => assert!(record.payload == body, "record {index} has other bytes"),
            Err(Error::OutOfRange { .. }) if self.is_truncated || index < self.stream.first_index() => {}
            Err(error) => panic!("reading record {index}: {error}"),
        }
    }

    /// The index of one of the last 200 records, if there are any.
    fn any_index(&self, choices: &mut Choices) -> u64 {
        let (first, next) = (self.stream.first_index(), self.stream.next_index());
        next.saturating_sub(1 + choices.below(next.saturating_sub(first).clamp(1, 200)))
    }
}

impl Subject for Stream {
    fn call(&self, choices: &mut Choices, doing: &Doing) {
        let (stream, draw) = (&self.stream, choices.below(100));
        let body = body(choices);
        let append = |how: &str| doing.begins(format!("{how} {}", body.len()));
        match draw {
            0..30 => {
                append("append_buffered");
                self.expect(stream.append_buffered(1, &body).unwrap(), &body);
            }
            30..45 => {
                append("append");
                self.expect(stream.append(1, &body).unwrap(), &body);
            }
            45..52 => {
                append("append_batch of 5 times");
                let range = stream.append_batch(&[(1, &body); 5]).unwrap();
                // Records of other threads may lie between them. If the batch is truncated meanwhile, the rest may
                // begin at any index.
                if !self.is_truncated {
                    assert!(range.end - range.start >= 5, "{range:?}");
                    self.expect(range.start, &body);
                    self.expect(range.end - 1, &body);
                }
            }
            52..60 => {
                append("append_async");
                let pending = stream.append_async(1, &body).unwrap();
                if draw % 2 == 0 {
                    doing.begins("wait");
                    self.expect(pending.wait().unwrap(), &body);
                }
            }
            60..65 => {
                append("append_then");
                let (done, called_back) = mpsc::channel();
                stream.append_then(1, &body, move |index| done.send(index).unwrap()).unwrap();
                doing.begins("wait for a callback");
                self.expect(called_back.recv().unwrap().unwrap(), &body);
            }
            65..75 => {
                doing.begins("sync");
                stream.sync().unwrap();
            }
            75..78 => {
                doing.begins("rotate");
                stream.rotate().unwrap();
            }
            78..80 => {
                let index = stream.durable_index().saturating_sub(200);
                doing.begins(format!("purge_before {index}"));
                match stream.purge_before(index) {
                    Err(Error::OutOfRange { .. }) if self.is_truncated => {}
                    purged => purged.unwrap(),
                }
            }
            80..83 if self.is_truncated => {
                let index = self.any_index(choices);
                doing.begins(format!("truncate_after {index}"));
                match stream.truncate_after(index) {
                    Err(Error::OutOfRange { .. }) => {}
                    truncated => truncated.unwrap(),
                }
            }
            80..90 => {
                let index = self.any_index(choices);
                doing.begins(format!("read {index}"));
                match stream.read(index) {
                    Ok(record) => expect_whole(&record.payload, "read"),
                    Err(Error::OutOfRange { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
            _ => {
                let index = self.any_index(choices);
                doing.begins(format!("read {index} while it is written"));
                match self.reader.read(index) {
                    Ok(record) => expect_whole(&record.payload, "read while it is written"),
                    Err(Error::OutOfRange { .. } | Error::Gone { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }

    fn check(&self) {
        self.stream.sync().unwrap();
        let range = self.stream.first_index()..self.stream.next_index();
        assert_eq!(self.stream.durable_index(), range.end);
        let mut cursor = self.stream.iter(range.clone());
        for index in range {
            let record = cursor.next_record().unwrap().unwrap();
            assert_eq!(record.index, index);
            expect_whole(&record.payload, "in order");
        }
    }
}

#[test]
fn a_stream_is_appended_to_and_purged_by_many() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    thread_rounds("streams", Stream::open(dir.path(), false));
}

#[test]
fn a_stream_is_truncated_while_others_read_and_append() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    thread_rounds("truncated streams", Stream::open(dir.path(), true));
}

struct Set(SegmentSet);

impl Set {
    /// Reads back an entry that was just appended. Other threads may have reclaimed its segment.
    fn expect(&self, pointer: Pointer, body: &[u8]) {
        match self.0.read(pointer) {
            Ok(entry) => assert!(entry.body == body, "{pointer:?} has other bytes"),
            Err(Error::Gone { .. }) => {}
            Err(error) => panic!("{pointer:?}: {error}"),
        }
    }
}

impl Subject for Set {
    fn call(&self, choices: &mut Choices, doing: &Doing) {
        let (Set(set), draw) = (self, choices.below(100));
        let body = body(choices);
        let durability = if draw % 2 == 0 { Durability::Sync } else { Durability::Buffer };
        match draw {
            0..60 => {
                doing.begins(format!("append {} {durability:?}", body.len()));
                self.expect(set.append(1, &body, durability).unwrap(), &body);
            }
            60..70 => {
                doing.begins(format!("append_batch of 5 times {} {durability:?}", body.len()));
                for pointer in set.append_batch(&[(1, &body); 5], durability).unwrap() {
                    self.expect(pointer, &body);
                }
            }
            70..85 => {
                doing.begins("sync");
                set.sync().unwrap();
            }
            85..89 => {
                doing.begins("seal");
                set.seal().unwrap();
            }
            89..92 => {
                doing.begins("checkpoint");
                set.checkpoint().unwrap();
            }
            92..96 => {
                let segments = set.segments();
                if segments.len() > 8 {
                    doing.begins(format!("reclaim {}", segments[0].number));
                    match set.reclaim(&[segments[0].number]) {
                        Err(Error::Gone { .. }) => {}
                        reclaimed => reclaimed.unwrap(),
                    }
                }
            }
            _ => {
                doing.begins("iter");
                let mut entries = set.iter();
                loop {
                    match entries.next_entry() {
                        Ok(Some(entry)) => expect_whole(&entry.body, "in order"),
                        Ok(None) | Err(Error::Gone { .. }) => break,
                        Err(error) => panic!("{error}"),
                    }
                }
            }
        }
    }

    fn check(&self) {
        self.0.sync().unwrap();
        let mut entries = self.0.iter();
        while let Some(entry) = entries.next_entry().unwrap() {
            expect_whole(&entry.body, "in order");
        }
    }
}

#[test]
fn a_set_is_appended_to_and_reclaimed_by_many() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = SetOptions { in_flight_bytes: 16 << 10, segment_bytes: 128 << 10, ..SetOptions::default() };
    thread_rounds("segment sets", Set(SegmentSet::open(dir.path(), options).unwrap()));
}
