//! I/O errors at every operation: no acknowledged record is lost, and nothing is acknowledged after a failed write.
//!
//! The workload runs once without faults to count its operations. Then it runs for every operation and every kind of
//! fault, once with a single fault and once with faults from there on. After the failure the process is killed, the
//! disk works again, and the stream is reopened.

use lsfs::io::{DiskFault, FaultKind, OpKind, SimDisk};
use lsfs::{Error, RecordStream, StreamOptions};
use lsfs_proof::{Strike, sim_env};

const DIR: &str = "/stream";

fn options() -> StreamOptions {
    StreamOptions {
        block_bytes: 512,
        segment_bytes: 8 * 512,
        in_flight_bytes: 4 * 512,
        ..StreamOptions::default()
    }
}

fn payload(index: u64) -> Vec<u8> {
    vec![index as u8; 20 + (index as usize * 37) % 900]
}

/// What was acknowledged to the workload.
#[derive(Debug, Default)]
struct Told {
    /// Records below this index were acknowledged.
    acknowledged: u64,
    /// Records below this index were submitted. Those that were not acknowledged may be there or not.
    submitted: u64,
    /// The first index after purges: acknowledged, and requested.
    purged: u64,
    purge_asked: u64,
    failure: Option<Error>,
}

/// Appends, rotates, purges and reopens until the first error. Then checks that the stream stays stopped, or that it
/// continues because nothing was written.
///
/// # Errors
/// A defect of the engine. An error that the stream has returned is part of the result.
fn workload(disk: &SimDisk, seed: u64) -> Result<Told, String> {
    let mut told = Told::default();
    for round in 0..3 {
        match RecordStream::open_in(sim_env(disk, seed + round), DIR, options()) {
            Ok(stream) => appends(&stream, round, &mut told)?,
            Err(error) => told.failure = Some(error),
        }
        if told.failure.is_some() {
            break;
        }
    }
    Ok(told)
}

fn appends(stream: &RecordStream, round: u64, told: &mut Told) -> Result<(), String> {
    let fail = |told: &mut Told, error| {
        told.failure = Some(error);
        let next = stream.next_index();
        match stream.append(0, &payload(next)) {
            Ok(at) if at == next => {
                told.acknowledged = next + 1;
                told.submitted = told.submitted.max(next + 1);
                Ok(())
            }
            Ok(at) => Err(format!("after an error record {next} was given index {at}")),
            Err(Error::Poisoned { .. }) => check_stopped(stream, told.acknowledged),
            // The disk still refuses and nothing was written, or this was the write that failed.
            Err(_) => Ok(()),
        }
    };
    for n in 0..12u64 {
        let index = told.submitted;
        told.submitted += 1;
        let appended = if n % 3 == 0 {
            stream.append_batch(&[(0, payload(index))]).map(|range| range.start)
        } else {
            stream.append(0, &payload(index))
        };
        match appended {
            Ok(at) if at == index => told.acknowledged = index + 1,
            Ok(at) => return Err(format!("record {index} was given index {at}")),
            Err(error) => return fail(told, error),
        }
    }
    if round == 1 {
        told.purge_asked = told.acknowledged.saturating_sub(5);
        if let Err(error) = stream.purge_before(told.purge_asked) {
            return fail(told, error);
        }
        told.purged = told.purge_asked;
    }
    told.failure = stream.close().err();
    Ok(())
}

/// After a failure, nothing more is acknowledged, and no unacknowledged record is visible.
fn check_stopped(stream: &RecordStream, acknowledged: u64) -> Result<(), String> {
    let ensure = |holds: bool, what: &str| if holds { Ok(()) } else { Err(format!("stopped, but {what}")) };
    ensure(matches!(stream.append(0, b"more"), Err(Error::Poisoned { .. })), "append does not say so")?;
    let synced = matches!(stream.sync(), Ok(()) | Err(Error::Poisoned { .. } | Error::Indeterminate { .. }));
    ensure(synced, "sync fails otherwise")?;
    ensure(
        matches!(stream.truncate_after(0), Err(Error::Poisoned { .. })),
        "truncate_after does not say so",
    )?;
    ensure(stream.durable_index() >= acknowledged, "acknowledged records are not shown")?;
    ensure(stream.next_index() == stream.durable_index(), "unacknowledged records are shown")
}

/// Opens what the failure has left, on a disk that works again.
fn check(disk: &SimDisk, told: &Told) -> Result<(), String> {
    let disk = disk.restart();
    let stream = RecordStream::open_in(sim_env(&disk, 99), DIR, options())
        .map_err(|error| format!("reopen: {error}"))?;
    let (first, next) = (stream.first_index(), stream.next_index());
    if first != told.purged && first != told.purge_asked {
        return Err(format!("first index {first}"));
    }
    if !(told.acknowledged..=told.submitted).contains(&next) {
        return Err(format!("next index {next}"));
    }
    for index in first..next {
        let record = stream.read(index).map_err(|error| format!("read: {error}"))?;
        if record.payload != payload(index) {
            return Err(format!("record {index} has other bytes"));
        }
    }
    let appended = stream.append(0, b"goes on").map_err(|error| format!("append: {error}"))?;
    if appended == next { Ok(()) } else { Err(format!("the next record got index {appended}")) }
}

/// Strikes every operation of the workload with every kind of fault; returns the number of faults.
///
/// # Errors
/// The first defect that was found.
pub(crate) fn strike_streams(seed: u64) -> Result<u64, String> {
    let workload = |disk: &SimDisk| workload(disk, 5);
    lsfs_proof::strike_everywhere(seed, 1, workload, |disk, told, strike| {
        if strike.is_none_or(Strike::is_harmless) && told.failure.is_some() {
            return Err(format!("the fault should go unnoticed: {told:?}"));
        }
        check(disk, &told).map_err(|problem| format!("{problem}\n{told:?}"))
    })
}

#[test]
fn every_fault_at_every_operation_is_reported_and_loses_nothing() {
    let mut fired = 0;
    for seed in 0..lsfs_proof::budget("LSFS_FAULT_SEEDS", 1, 3) {
        fired += strike_streams(seed).unwrap_or_else(|finding| panic!("{finding}"));
    }
    eprintln!("{fired} faults");
    assert!(fired > 500);
}

#[test]
fn a_failed_data_write_is_indeterminate_and_then_poisoned() {
    for kind in [FaultKind::Eio, FaultKind::SyncError, FaultKind::Enospc] {
        let disk = SimDisk::new(3);
        let stream = RecordStream::open_in(sim_env(&disk, 3), DIR, options()).unwrap();
        stream.append(0, b"good").unwrap();
        disk.inject(DiskFault::nth(0, "", kind).only(OpKind::Write));
        match stream.append(0, b"lost?") {
            Err(Error::Indeterminate { records, cause }) => {
                assert_eq!(records, 1..2);
                let message = cause.to_string();
                assert!(message.contains("00000000000000000000.seg"), "{message}");
                if kind == FaultKind::Enospc {
                    assert!(matches!(*cause, Error::NoSpace { needed_bytes: 512, .. }), "{cause:?}");
                }
            }
            other => panic!("{kind:?}: {other:?}"),
        }
        check_stopped(&stream, 1).unwrap();
        assert_eq!(stream.read(0).unwrap().payload, b"good");
    }
}

#[test]
fn sync_after_a_failure_in_the_background_returns_its_cause() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let stream = RecordStream::open_in(sim_env(&disk, seed), DIR, options()).unwrap();
        stream.append(0, b"good").unwrap();
        disk.inject(DiskFault::nth(0, "", FaultKind::SyncError).only(OpKind::Write));
        // The committer writes it, now or at the next call, or the sync itself does.
        let pending = stream.append_async(0, b"lost?").unwrap();
        let buffered = stream.append_buffered(0, b"lost, too");
        let error = stream.sync().expect_err("the write failed");
        assert!(
            matches!(error, Error::Poisoned { .. } | Error::Indeterminate { .. }),
            "seed {seed}: {error:?} after {buffered:?}"
        );
        for (call, error) in [("sync", error), ("wait", pending.wait().expect_err("the write failed"))] {
            let message = error.to_string();
            assert!(
                message.contains("could not write") && message.contains("00000000000000000000.seg"),
                "seed {seed}, {call}: {message}"
            );
        }
        check_stopped(&stream, 1).unwrap();
    }
}

#[test]
fn read_errors_are_errors_not_corruption_and_not_the_end() {
    let disk = SimDisk::new(4);
    let stream = RecordStream::open_in(sim_env(&disk, 4), DIR, options()).unwrap();
    for index in 0..30 {
        stream.append(0, &payload(index)).unwrap();
    }
    stream.close().unwrap();
    drop(stream);
    let operations = 40;
    for at in 0..operations {
        let disk = disk.restart();
        disk.inject(DiskFault::nth(at, "", FaultKind::ReadEio));
        let opened = RecordStream::open_in(sim_env(&disk, 4), DIR, options());
        match opened {
            Err(error) => assert!(matches!(error, Error::Io { .. }), "read {at}: {error:?}"),
            Ok(stream) => {
                for index in 0..30 {
                    match stream.read(index) {
                        Ok(record) => assert_eq!(record.payload, payload(index)),
                        Err(error) => assert!(matches!(error, Error::Io { .. }), "read {at}: {error:?}"),
                    }
                }
            }
        }
        disk.clear_faults();
    }
}

#[test]
fn a_full_disk_keeps_acknowledged_records_and_writing_continues_when_there_is_room() {
    let disk = SimDisk::with_capacity(5, 64 << 10);
    let mut acknowledged = 0;
    let error = {
        let stream = RecordStream::open_in(sim_env(&disk, 5), DIR, options()).unwrap();
        let error = loop {
            match stream.append(0, &payload(acknowledged)) {
                Ok(_) => acknowledged += 1,
                Err(error) => break error,
            }
        };
        for index in 0..acknowledged {
            assert_eq!(stream.read(index).unwrap().payload, payload(index));
        }
        // Nothing was written, so the stream has not stopped. Purging old records makes room for new ones.
        stream.purge_before(acknowledged / 2).unwrap();
        assert_eq!(stream.append(0, &payload(acknowledged)).unwrap(), acknowledged);
        acknowledged += 1;
        error
    };
    assert!(acknowledged > 20);
    let message = error.to_string();
    assert!(message.contains("no space left") && message.contains("bytes needed"), "{message}");
    disk.set_capacity(1 << 20);
    let stream = RecordStream::open_in(sim_env(&disk, 6), DIR, options()).unwrap();
    assert!(stream.next_index() >= acknowledged);
    stream.append(0, b"room again").unwrap();
}

/// A truncation, reset or purge whose write fails may have happened or not. Nothing may be acknowledged after it: the next open
/// would decide otherwise.
#[test]
fn nothing_is_acknowledged_after_a_change_that_failed() {
    type Change = fn(&RecordStream) -> lsfs::Result<()>;
    let changes: [Change; 3] =
        [|stream| stream.truncate_after(4), |stream| stream.reset_to(100), |stream| stream.purge_before(5)];
    for (what, change) in changes.into_iter().enumerate() {
        for (nth, seed) in (0..3).flat_map(|nth| (1..6).map(move |seed| (nth, seed))) {
            let context = format!("change {what}, write {nth}, seed {seed}");
            let disk = SimDisk::new(seed);
            let stream = RecordStream::open_in(sim_env(&disk, seed), DIR, StreamOptions::default()).unwrap();
            (0..10).for_each(|n| assert!(stream.append(1, &[n; 50]).is_ok()));
            disk.inject(DiskFault::nth(nth, "", FaultKind::Eio).only(OpKind::Write));
            if change(&stream).is_ok() {
                continue;
            }
            let acknowledged: Vec<u64> =
                (0..3).filter_map(|_| stream.append(1, b"after the change").ok()).collect();
            let disk = disk.restart();
            let stream = RecordStream::open_in(sim_env(&disk, 9), DIR, StreamOptions::default())
                .unwrap_or_else(|error| panic!("{context}: {error}"));
            for index in acknowledged {
                let record = stream.read(index).unwrap_or_else(|error| panic!("{context}: {error}"));
                assert_eq!(record.payload, b"after the change", "{context}");
            }
        }
    }
}

/// What a sealed segment did not use is given back. If a truncation makes it the active one again, the disk may be full.
#[test]
fn a_stream_that_goes_on_in_a_sealed_segment_is_not_stopped_by_a_full_disk() {
    let disk = SimDisk::with_capacity(7, 8 << 20);
    let stream = RecordStream::open_in(sim_env(&disk, 7), DIR, StreamOptions::default()).unwrap();
    (0..10).for_each(|n| assert!(stream.append(0, &payload(n)).is_ok()));
    stream.rotate().unwrap();
    stream.append(0, b"in the next segment").unwrap();
    disk.set_capacity(disk.used_bytes());
    stream.truncate_after(3).unwrap();
    let refused = (0..2000).find_map(|_| stream.append(0, &[1; 900]).err()).expect("the disk is full");
    assert!(matches!(refused, Error::NoSpace { .. }), "{refused}");
    stream.purge_before(2).unwrap();
    disk.set_capacity(16 << 20);
    stream.append(0, b"room again").unwrap();
}
