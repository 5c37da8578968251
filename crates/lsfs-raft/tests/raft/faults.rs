//! I/O errors at every operation of everything a Raft log does, and full disks.
//!
//! No error is swallowed. After a failed write nothing is acknowledged until the log is opened again, and then everything
//! acknowledged is there. An error before anything was written fails its call alone.
//!
//! More seeds: `LSFS_RAFT_FAULT_SEEDS=20 cargo xtask test full faults::`.

use std::cell::Cell;

use lsfs::io::{CrashStyle, DiskFault, FaultKind, SimDisk};
use lsfs_proof::{Strike, setting, sim_env, strike_everywhere};
use lsfs_raft::{Error, NewEntry, RaftLog};

use crate::support::workload::{self, Call, Model, Run};
use crate::support::{open_log, small_options, with_journal};

const DIR: &str = "/raft";
const STEPS: usize = 30;
const OPENS: u64 = 2;

/// How the workload ended.
struct Outcome {
    /// The last call that was made; its result is next to it.
    last: Call,
    /// Whether the last call failed, with its error.
    failed: Option<String>,
    /// Calls that failed alone: the log went on.
    survived: usize,
    /// Indexes that a callback said were durable.
    told: Vec<u64>,
}

fn opening(model: &Model) -> Call {
    Call { name: "open".to_string(), start: 0, end: 0, before: model.clone(), after: model.clone() }
}

/// Opens the log several times and works on it, until something fails for good.
fn run_workload(disk: &SimDisk, seed: u64) -> Outcome {
    let mut model = Model::empty();
    let mut outcome = Outcome { last: opening(&model), failed: None, survived: 0, told: Vec::new() };
    for generation in 0..OPENS {
        outcome.last = opening(&model);
        let log = match open_log(disk, seed * 31 + generation, DIR) {
            Ok(log) => log,
            Err(error) => {
                outcome.failed = Some(error.to_string());
                return outcome;
            }
        };
        let mut run = Run::new(disk, log, model.clone(), seed, generation);
        for _ in 0..STEPS {
            let calls = run.calls.len();
            let stepped = run.step();
            let Some(call) = run.calls.get(calls).cloned() else { continue };
            outcome.last = call;
            let Err(error) = stepped else { continue };
            if workload::is_stopped(&run.log) {
                check_stopped(&run.log, &error);
                outcome.failed = Some(error.to_string());
                outcome.told = run.told.lock().unwrap().clone();
                return outcome;
            }
            // Nothing was written that the log does not know: it goes on, perhaps with a first part of the entries.
            let found = workload::read(&run.log).unwrap_or_else(|problem| panic!("after {error}: {problem}"));
            outcome.last.admits_during(&found).unwrap_or_else(|problem| panic!("after {error}: {problem}"));
            run.model = found;
            run.model.all_durable();
            outcome.survived += 1;
        }
        outcome.told = run.told.lock().unwrap().clone();
        let (log, mut after) = (run.log, run.model);
        let before = after.clone();
        after.all_durable();
        outcome.last = Call { name: "stop".to_string(), start: 0, end: 0, before, after: after.clone() };
        if let Err(error) = log.stop() {
            outcome.failed = Some(error.to_string());
            return outcome;
        }
        outcome.told.clear();
        model = after;
    }
    outcome
}

/// Nothing is acknowledged any more; what is there can be asked for.
fn check_stopped(log: &RaftLog, error: &lsfs_raft::Error) {
    for (name, outcome) in workload::refused_calls(log) {
        assert!(outcome.is_err(), "{name} was acknowledged after: {error}");
    }
    log.statistics().unwrap();
}

/// Opens what the failure left, on a disk that is good again.
fn check(disk: &SimDisk, outcome: &Outcome, style: Option<CrashStyle>, context: &str) {
    let disk = match style {
        None => disk.restart(),
        Some(style) => disk.power_fail(style, 7),
    };
    let log = open_log(&disk, 99, DIR)
        .unwrap_or_else(|error| panic!("{context}: reopen: {error}\n{:?}", outcome.last));
    let found = workload::read(&log).unwrap_or_else(|problem| panic!("{context}: {problem}"));
    let judged = match outcome.failed {
        Some(_) => outcome.last.admits_during(&found),
        None => outcome.last.admits_after(&found),
    };
    judged.unwrap_or_else(|problem| panic!("{context}: {problem}"));
    for index in &outcome.told {
        assert!(*index < found.next(), "{context}: a callback said that entry {index} is durable");
    }
    log.set_uri("goes on").unwrap_or_else(|error| panic!("{context}: {error}"));
    let entry = lsfs_raft::NewEntry::command(1 << 40, 1, b"goes on");
    let index = log.append(&entry).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_eq!(log.read(index).unwrap().command, b"goes on", "{context}");
}

/// Appends until the disk is full; returns the index after the last entry.
fn fill(log: &RaftLog) -> u64 {
    let body = [7; 400];
    loop {
        match log.append(&NewEntry::command(1, 1, &body)) {
            Ok(_index) => {}
            Err(Error::Engine(lsfs::Error::NoSpace { .. })) => return log.next_index().unwrap(),
            Err(error) => panic!("a full disk is reported as: {error}"),
        }
    }
}

#[test]
fn the_last_term_is_not_followed_by_the_first() {
    let log = RaftLog::open_in(sim_env(&SimDisk::new(1), 1), DIR, small_options(1)).unwrap();
    log.set_term(u64::MAX).unwrap();
    assert!(matches!(log.increment_term(), Err(Error::TermsUsedUp)));
    log.vote_for(1).unwrap();
}

/// On a full disk an append fails alone: the log still votes, and a purge makes room for the next entries.
#[test]
fn a_log_on_a_full_disk_votes_and_makes_room() {
    let disk = SimDisk::with_capacity(1, 256 << 10);
    let log = RaftLog::open_in(sim_env(&disk, 1), DIR, small_options(1)).unwrap();
    for round in 1..=5 {
        let next = fill(&log);
        let term = log.increment_term().unwrap_or_else(|error| panic!("round {round}: vote: {error}"));
        log.vote_for(round).unwrap();
        log.set_commit_index(next - 1).unwrap();
        log.set_applied_index(next - 1).unwrap();
        log.purge(next - 10).unwrap_or_else(|error| panic!("round {round}: purge: {error}"));
        assert_eq!(log.append(&NewEntry::command(term, 1, b"has room")).unwrap(), next, "round {round}");
        assert_eq!(log.read(next).unwrap().term, term);
    }
    let (term, next) = (log.term().unwrap(), log.next_index().unwrap());
    log.stop().unwrap();
    log.start().unwrap();
    assert_eq!(
        (log.term().unwrap(), log.voted_for().unwrap(), log.next_index().unwrap()),
        (term, Some(5), next)
    );
    assert_eq!(log.lost().unwrap(), []);
}

/// The first replacement makes two streams. If there is no room for them, the log goes on without it.
#[test]
fn a_replacement_without_room_fails_alone() {
    let disk = SimDisk::new(1);
    let log = RaftLog::open_in(sim_env(&disk, 1), DIR, small_options(1)).unwrap();
    log.append_all(&[NewEntry::command(1, 1, b"one"), NewEntry::command(1, 1, b"two")]).unwrap();
    disk.set_capacity(disk.used_bytes());
    let other = NewEntry::command(1, 1, b"other");
    assert!(matches!(log.replace(1, &other), Err(Error::Engine(lsfs::Error::NoSpace { .. }))));
    assert_eq!(log.read(1).unwrap().command, b"one");
    assert_eq!(log.append(&NewEntry::command(1, 1, b"three")).unwrap(), 3);
    disk.set_capacity(1 << 30);
    log.replace(1, &other).unwrap();
    assert_eq!(log.read(1).unwrap().command, b"other");
}

#[test]
#[ignore = "slow"]
fn every_fault_at_every_operation_is_reported_and_loses_nothing() {
    let (mut fired, reported, survived) = (0, Cell::new(0), Cell::new(0));
    for seed in 1..=setting("LSFS_RAFT_FAULT_SEEDS", 1) {
        let judge = |disk: &SimDisk, outcome: Outcome, strike: Option<&Strike>| -> Result<(), String> {
            let Outcome { last, failed, .. } = &outcome;
            let Some(strike) = strike else {
                assert!(failed.is_none() && outcome.survived == 0, "without faults: {failed:?}");
                return Ok(());
            };
            reported.set(reported.get() + usize::from(failed.is_some()));
            survived.set(survived.get() + outcome.survived);
            let context = format!("{strike}, last call {}, failed {failed:?}", last.name);
            if strike.is_harmless() {
                assert!(failed.is_none(), "{context}: a short write is continued");
            }
            let styles = [None, Some(CrashStyle::ALL[strike.at as usize % CrashStyle::ALL.len()])];
            check(disk, &outcome, styles[(strike.at % 2) as usize], &context);
            Ok(())
        };
        fired += strike_everywhere(seed, 1, |disk| Ok(run_workload(disk, seed)), judge).unwrap();
    }
    let (reported, survived) = (reported.get(), survived.get());
    eprintln!("{fired} faults, {reported} reported, {survived} survived by the log");
    assert!(fired > 500 && reported > 500, "{fired} {reported}");
}

#[test]
#[ignore = "slow"]
fn no_fault_loses_what_a_journal_has_acknowledged() {
    with_journal(every_fault_at_every_operation_is_reported_and_loses_nothing);
}

#[test]
fn a_failure_of_any_file_is_reported_without_another_write() {
    for file in ["entries", "state", "replaced"] {
        let disk = SimDisk::new(1);
        let log = RaftLog::open_in(sim_env(&disk, 1), DIR, small_options(1)).unwrap();
        let entry = NewEntry::command(1, 7, b"x");
        let index = log.append(&entry).unwrap();
        log.replace(index, &entry).unwrap();
        assert!(log.failure().is_none());
        disk.inject(DiskFault::at_op(disk.op_count(), FaultKind::Eio));
        let written = match file {
            "entries" => log.append(&entry).map(drop),
            "state" => log.increment_term().map(drop),
            _ => log.replace(index, &entry),
        };
        assert!(written.is_err(), "{file}");
        assert!(log.failure().is_some_and(|failure| failure.to_string().contains(file)), "{file}");
    }
}
