//! Calls that wait for each other. A simulation with one thread cannot test them.

use std::sync::{Arc, Barrier, mpsc};
use std::time::{Duration, Instant};

use lsfs::{Durability, RecordStream, SegmentSet, SetOptions, StreamOptions};

/// A call that takes longer than this hangs.
const PATIENCE: Duration = Duration::from_secs(20);

fn open(options: StreamOptions) -> (tempfile::TempDir, RecordStream) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let stream = RecordStream::open(dir.path(), options).unwrap();
    (dir, stream)
}

/// Begins both at once, each in its own thread. Returns whether `wait` ends in time after `fill` has ended.
fn returns_beside(fill: impl FnOnce() + Send + 'static, wait: impl FnOnce() + Send + 'static) -> bool {
    let start = Arc::new(Barrier::new(2));
    let started = Arc::clone(&start);
    let filling = std::thread::spawn(move || {
        started.wait();
        fill();
    });
    let (done, is_done) = mpsc::channel();
    std::thread::spawn(move || {
        start.wait();
        wait();
        done.send(()).unwrap();
    });
    filling.join().unwrap();
    is_done.recv_timeout(PATIENCE).is_ok()
}

/// One thread fills the buffer a little more than once and stops calling. It had to write the first buffer to make
/// room, but nobody writes the second one. The record of the other thread is in the second buffer.
fn does_not_wait_for_ever(waits: fn(&RecordStream)) {
    let (_dir, stream) = open(StreamOptions { in_flight_bytes: 64 << 10, ..StreamOptions::default() });
    for round in 0..400 {
        let (fills, other) = (stream.clone(), stream.clone());
        let fill = move || {
            for _ in 0..17 + round % 5 {
                fills.append_buffered(1, &[7; 4000]).unwrap();
            }
        };
        let returned = returns_beside(fill, move || (0..4).for_each(|_| waits(&other)));
        assert!(returned, "round {round}: it has not returned for {PATIENCE:?}: {:?}", stream.stats());
    }
}

#[test]
fn a_sync_does_not_wait_for_somebody_elses_append() {
    does_not_wait_for_ever(|stream| {
        stream.append_buffered(2, b"mine").unwrap();
        stream.sync().unwrap();
    });
}

#[test]
fn a_batch_does_not_wait_for_somebody_elses_append() {
    does_not_wait_for_ever(|stream| {
        stream.append_batch(&[(2, "mine"), (2, "too")]).unwrap();
    });
}

#[test]
fn a_callback_may_drop_the_last_handle() {
    let (dir, stream) = open(StreamOptions::default());
    let (tell, told) = mpsc::channel();
    let held = stream.clone();
    stream
        .append_then(1, b"x", move |outcome| {
            // Now this handle is the last one.
            told.recv_timeout(PATIENCE).unwrap();
            drop(held);
            outcome.unwrap();
        })
        .unwrap();
    drop(stream);
    tell.send(()).unwrap();
    let started = Instant::now();
    let reopened = loop {
        match RecordStream::open(dir.path(), StreamOptions::default()) {
            Err(lsfs::Error::Locked { .. }) if started.elapsed() < PATIENCE => std::thread::yield_now(),
            other => break other,
        }
    };
    assert_eq!(reopened.unwrap().next_index(), 1);
}

#[test]
fn callbacks_may_append_the_next_record_and_wait_for_it() {
    fn next(stream: RecordStream, left: u32, tell: mpsc::Sender<u32>) {
        let again = stream.clone();
        let told = move |outcome: lsfs::Result<u64>| {
            outcome.unwrap();
            if left.is_multiple_of(50) {
                again.append(1, b"waited for in a callback").unwrap();
            }
            if left > 0 {
                next(again, left - 1, tell);
            } else {
                tell.send(left).unwrap();
            }
        };
        stream.append_then(1, &[3; 5000], told).unwrap();
    }
    let options = StreamOptions { in_flight_bytes: 64 << 10, ..StreamOptions::default() };
    let (_dir, stream) = open(options);
    let (tell, told) = mpsc::channel();
    std::thread::scope(|scope| {
        // Other threads append meanwhile, so that they write some of the callbacks' records.
        scope.spawn(|| (0..300).for_each(|_| assert!(stream.append(2, &[4; 3000]).is_ok())));
        next(stream.clone(), 300, tell);
        assert_eq!(told.recv_timeout(PATIENCE), Ok(0), "{:?}", stream.stats());
    });
}

#[test]
fn a_close_returns_after_the_callbacks() {
    let (_dir, stream) = open(StreamOptions::default());
    let (tell, told) = mpsc::channel();
    for _ in 0..1000 {
        let tell = tell.clone();
        stream.append_then(1, b"x", move |outcome| tell.send(outcome.unwrap()).unwrap()).unwrap();
    }
    stream.close().unwrap();
    assert_eq!(told.try_iter().collect::<Vec<_>>(), (0..1000).collect::<Vec<_>>());
}

/// A buffer is written without a sync, for want of room, while somebody waits for it. The next write syncs both, and has to
/// wake also those who wait for the first.
#[test]
fn a_sync_of_a_set_returns_although_its_entries_were_written_before() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = SetOptions { in_flight_bytes: 64 << 10, ..SetOptions::default() };
    let set = SegmentSet::open(dir.path(), options).unwrap();
    for round in 0..400 {
        let (fills, syncs) = (set.clone(), set.clone());
        let fill = move || {
            for _ in 0..18 {
                fills.append(1, &[7; 4000], Durability::Buffer).unwrap();
            }
            fills.append(1, b"synced", Durability::Sync).unwrap();
        };
        let returned = returns_beside(fill, move || (0..1 + round % 4).for_each(|_| syncs.sync().unwrap()));
        assert!(returned, "round {round}: it has not returned for {PATIENCE:?}: {:?}", set.stats());
    }
}

#[test]
fn an_append_does_not_wait_for_a_callback_that_waits_for_it() {
    let (_dir, stream) = open(StreamOptions::default());
    let (appended, is_appended) = mpsc::channel();
    let (begun, has_begun) = mpsc::channel();
    let (ended, has_ended) = mpsc::channel();
    let waits = move |outcome: lsfs::Result<u64>| {
        outcome.unwrap();
        begun.send(()).unwrap();
        ended.send(is_appended.recv_timeout(PATIENCE)).unwrap();
    };
    stream.append_then(1, b"first", waits).unwrap();
    has_begun.recv_timeout(PATIENCE).unwrap();
    stream.append(1, b"second").unwrap();
    appended.send(()).unwrap();
    assert_eq!(has_ended.recv_timeout(PATIENCE), Ok(Ok(())));
}

#[test]
fn an_append_that_may_not_wait_says_when_there_is_no_room() {
    let (_dir, stream) = open(StreamOptions { in_flight_bytes: 64 << 10, ..StreamOptions::default() });
    let ((go_on, waits), (tell, told)) = (mpsc::channel::<()>(), mpsc::channel());
    let (has_begun, begun) = mpsc::channel();
    // The committer stays in this callback, so nobody empties the buffer.
    let holds_up = move |_outcome| {
        has_begun.send(()).unwrap();
        waits.recv().unwrap();
    };
    assert_eq!(stream.try_append_then(1, b"first", holds_up).unwrap(), Some(0));
    begun.recv_timeout(PATIENCE).unwrap();
    let try_append = |payload: &[u8]| {
        let tell = tell.clone();
        stream.try_append_then(2, payload, move |outcome| tell.send(outcome.unwrap()).unwrap())
    };
    assert_eq!(try_append(&[7; 100_000]).unwrap(), None);
    let accepted: Vec<u64> = std::iter::from_fn(|| try_append(&[7; 4000]).unwrap()).take(100).collect();
    assert!((10..=16).contains(&accepted.len()), "{accepted:?}");
    assert_eq!((stream.next_index(), stream.durable_index()), (accepted.len() as u64 + 1, 1));
    go_on.send(()).unwrap();
    stream.close().unwrap();
    assert_eq!(told.try_iter().collect::<Vec<_>>(), accepted);
    assert!(matches!(try_append(b"late"), Err(lsfs::Error::Closed { .. })));
}

#[test]
fn nothing_is_at_work_in_a_directory_after_its_close() {
    for round in 0..40 {
        let (dir, stream) =
            open(StreamOptions { space: lsfs::SpacePolicy::Zeros, ..StreamOptions::default() });
        let has_spare = || {
            let mut entries = std::fs::read_dir(dir.path()).unwrap();
            entries.any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("spare-"))
        };
        // The name comes first, and the zeros after it.
        while !has_spare() {
            stream.append(1, &[7; 30_000]).unwrap();
        }
        stream.close().unwrap();
        assert!(!has_spare(), "round {round}");
    }
}
