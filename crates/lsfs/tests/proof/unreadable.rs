//! One unreadable sector at every place: it costs only its own records, never passes for the end, and destroys nothing if it passes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsfs::copy::{Copier, Moment};
use lsfs::io::{CrashStyle, DiskFault, FaultKind, SimDisk, SimRuntime};
use lsfs::repair::{RepairMode, plan};
use lsfs::{
    Durability, Env, FinalData, FinalDataOptions, Journal, JournalOptions, Log, LogOptions, RecordStream,
    SegmentSet, SetOptions, StoreKind, StreamOptions,
};
use lsfs_proof::sim_env;

const DIR: &str = "/site/data";
const JOURNAL: &str = "/site/journal";
const RECORDS: u64 = 40;
/// No more records have a part in one page.
const PAGE_RECORDS: usize = 6;

fn payload(index: u64) -> Vec<u8> {
    vec![index as u8 + 1; 1000]
}

fn copy_of(disk: &SimDisk) -> SimDisk {
    disk.power_fail(CrashStyle::EverythingUnsynced, 1)
}

/// A sector of each page that is in use, and of the two pages after those.
fn sectors(disk: &SimDisk) -> Vec<(PathBuf, u64)> {
    let mut sectors = Vec::new();
    for path in disk.paths() {
        let bytes = disk.contents(&path).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| bytes.len().min(last + 8192));
        sectors.extend((0..used.div_ceil(4096) as u64).map(|page| (path.clone(), page * 8 + (page + 1) % 8)));
    }
    sectors
}

/// Makes each sector unreadable in turn. `missing` opens the directory, and counts the records that fail as damaged.
fn sweep(written: &SimDisk, lost_max: usize, missing: impl Fn(Env) -> lsfs::Result<usize>) {
    for (path, sector) in sectors(written) {
        eprintln!("sector {sector} of {}", path.display());
        let [passing, lasting] = [(); 2].map(|()| copy_of(written));
        [&passing, &lasting].iter().for_each(|disk| disk.make_unreadable(&path, sector).unwrap());
        let first = missing(sim_env(&passing, 2));
        assert!(first.as_ref().err().is_none_or(lsfs::Error::is_unreadable), "{first:?}");
        passing.clear_faults();
        assert_eq!(
            missing(sim_env(&passing, 3)).unwrap(),
            0,
            "an error that has passed has destroyed records"
        );

        let planned = plan(&sim_env(&lasting, 4), DIR, RepairMode::Keep).unwrap();
        assert!(first.is_ok() || !planned.steps.is_empty(), "the repair does nothing about {first:?}");
        planned.apply().unwrap();
        let lost = missing(sim_env(&lasting, 5)).unwrap();
        assert!(lost <= lost_max, "{lost} records are lost after {planned}");
        assert!(lost == 0 || !matches!(first, Ok(0)), "the repair has lost readable records: {planned}");
    }
}

fn open_stream(env: Env, block_bytes: usize) -> lsfs::Result<RecordStream> {
    let options = StreamOptions {
        block_bytes,
        segment_bytes: 32 << 10,
        in_flight_bytes: 16 << 10,
        ..StreamOptions::default()
    };
    RecordStream::open_in(env, DIR, options)
}

fn missing_in(stream: &RecordStream) -> usize {
    let read = |index: &u64| stream.read(*index).map(|record| assert!(record.payload == payload(*index)));
    (0..RECORDS).filter(|index| read(index).is_err()).count()
}

/// The disk after a kill and after a close. The last write has several blocks.
fn written_streams(block_bytes: usize) -> [SimDisk; 2] {
    let disk = SimDisk::new(1);
    let stream = open_stream(sim_env(&disk, 1), block_bytes).unwrap();
    for records in Vec::from_iter((0..RECORDS).map(|index| (0, payload(index)))).chunks(10) {
        stream.append_batch(records).unwrap();
    }
    let killed = copy_of(&disk);
    stream.close().unwrap();
    [killed, disk]
}

#[test]
fn in_a_record_stream() {
    for block_bytes in [4096, 512] {
        for disk in written_streams(block_bytes) {
            sweep(&disk, PAGE_RECORDS, |env| Ok(missing_in(&open_stream(env, block_bytes)?)));
        }
    }
}

#[test]
fn in_a_segment_set() {
    let options = SetOptions { segment_bytes: 32 << 10, in_flight_bytes: 8 << 10, ..SetOptions::default() };
    let disk = SimDisk::new(1);
    let set = SegmentSet::open_in(sim_env(&disk, 1), DIR, options.clone()).unwrap();
    let pointers =
        Vec::from_iter((0..RECORDS).map(|index| set.append(0, &payload(index), Durability::Buffer).unwrap()));
    set.sync().unwrap();
    let killed = copy_of(&disk);
    set.close().unwrap();
    for disk in [killed, disk] {
        sweep(&disk, PAGE_RECORDS, |env| {
            let set = SegmentSet::open_in(env, DIR, options.clone())?;
            set.append(0, b"this writes the last page again", Durability::Sync)?;
            let read = |index: &u64| {
                set.read(pointers[*index as usize]).map(|entry| assert!(entry.body == payload(*index)))
            };
            Ok((0..RECORDS).filter(|index| read(index).is_err()).count())
        });
    }
}

#[test]
fn in_final_data() {
    let disk = SimDisk::new(1);
    let open = |env| FinalData::open_in(env, DIR, FinalDataOptions::default());
    open(sim_env(&disk, 1)).unwrap().set(b"first").unwrap();
    let data = open(sim_env(&disk, 9)).unwrap();
    data.set(b"second").and_then(|_| data.set(b"last")).unwrap();
    sweep(&disk, 1, |env| {
        let data = open(env)?;
        let state = data.get().unwrap().bytes;
        data.set(&state).map(|_| usize::from(*state != *b"last"))
    });
    disk.inject(DiskFault::nth(0, "", FaultKind::ReadEio).forever());
    assert!(!FinalData::read_in(sim_env(&disk, 6), DIR).unwrap_err().is_corruption(), "a disk that is down");
}

#[test]
fn a_burst_of_errors_at_any_read_of_an_open_cuts_nothing() {
    let [killed, _] = written_streams(4096);
    for first in 0..40 {
        let disk = copy_of(&killed);
        (first..first + 3).for_each(|nth| disk.inject(DiskFault::nth(nth, "", FaultKind::ReadEio)));
        drop(open_stream(sim_env(&disk, 2), 4096));
        disk.clear_faults();
        assert_eq!(missing_in(&open_stream(sim_env(&disk, 3), 4096).unwrap()), 0, "from read {first} on");
    }
}

#[test]
fn a_verification_and_a_copy_name_it_and_continue() {
    let [_, disk] = written_streams(4096);
    let (env, dir, copy) = (sim_env(&disk, 2), Path::new(DIR), Path::new("/copy"));
    disk.make_unreadable(&dir.join(format!("{:020}.seg", 0)), 17).unwrap();
    Copier::new(&env).copy(&Moment::of(&env, dir).unwrap(), copy, &|_| Ok(())).unwrap();
    for dir in [dir, copy] {
        let report = lsfs::verify(&env, dir, |_| {}).unwrap();
        let [damage] = &report.damage[..] else { panic!("{report:?}") };
        assert_eq!(
            (damage.position, damage.records.clone(), report.records),
            (8192, Some(3..8), RECORDS - 5)
        );
        assert!(damage.reason.contains("Input/output error"), "{damage}");
    }
}

#[test]
fn in_a_mapped_log() {
    let written = SimDisk::new(1);
    let options = LogOptions { store: StoreKind::Mmap, segment_bytes: 32 << 10, ..LogOptions::default() };
    let log = Log::open_in(sim_env(&written, 1), DIR, options.clone()).unwrap();
    (0..RECORDS).for_each(|index| assert_eq!(log.append(0, &payload(index)).unwrap(), index));
    let read_all = |disk: &SimDisk| {
        let log = Log::open_in(sim_env(disk, 2), DIR, options.clone())?;
        (0..RECORDS).try_for_each(|index| log.read(index).map(drop))
    };
    for (path, sector) in sectors(&written) {
        let disk = copy_of(&written);
        disk.make_unreadable(&path, sector).unwrap();
        if let Err(error) = read_all(&disk) {
            assert!(error.is_unreadable() && path.extension().unwrap() == "log", "{path:?}: {error}");
        }
        disk.clear_faults();
        read_all(&disk).unwrap();
    }
}

fn open_journaled(
    disk: &SimDisk,
    seed: u64,
    skips_unreadable: bool,
) -> lsfs::Result<(RecordStream, Journal, SimRuntime)> {
    let work = SimRuntime::with_inline_percent(seed, 0);
    let env = Env { disk: Arc::new(disk.clone()), runtime: Arc::new(work.clone()) };
    let mut options = JournalOptions::default();
    options.skips_unreadable = skips_unreadable;
    let journal = Journal::open(env.clone(), JOURNAL, options)?;
    journal.restore(DIR.as_ref())?;
    let stream = RecordStream::open_in(env, DIR, StreamOptions::default())?;
    journal.add(&stream).map(|()| (stream, journal, work))
}

#[test]
fn in_a_journal_and_its_stream() {
    let written = SimDisk::new(1);
    let (stream, journal, work) = open_journaled(&written, 1, false).unwrap();
    for index in 0..RECORDS {
        let pending = stream.append_async(0, &payload(index)).unwrap();
        work.run_outstanding();
        pending.wait().unwrap();
    }
    assert!(journal.stats().appended_records > 0);
    for (path, sector) in sectors(&written) {
        eprintln!("sector {sector} of {}", path.display());
        // After a power failure, the journal keeps what it cannot replay.
        let disk = written.power_fail(CrashStyle::NothingUnsynced, 1);
        disk.make_unreadable(&path, sector).unwrap();
        let named = Journal::unreadable(&sim_env(&disk, 2), JOURNAL.as_ref());
        let is_refused = open_journaled(&disk, 3, false).is_err();
        assert!(!path.starts_with(JOURNAL) || is_refused != named.is_empty(), "{named:?}");
        let disk = disk.restart();
        disk.clear_faults();
        assert_eq!(missing_in(&open_journaled(&disk, 4, false).unwrap().0), 0);

        // After a kill the journal is not needed, and it has the stream's full blocks.
        if path.starts_with(JOURNAL) || path.extension().unwrap() == "seg" && (8..80).contains(&sector) {
            let disk = copy_of(&written);
            disk.make_unreadable(&path, sector).unwrap();
            assert_eq!(missing_in(&open_journaled(&disk, 5, true).unwrap().0), 0);
        }
    }
}
