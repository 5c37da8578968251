//! A Raft log under real threads: rounds of random calls, with a watchdog, and what only threads can show.
//!
//! Longer: `LSFS_RAFT_THREAD_SECONDS=600 cargo xtask test full threads::`. `LSFS_RAFT_THREAD_SEED=n` begins
//! with another seed. A failure prints its seed; how the threads interleave is not in the seed.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier, Mutex, mpsc};
use std::time::{Duration, Instant};

use lsfs::Env;
use lsfs::io::{CrashStyle, SimDisk};
use lsfs_proof::{Choices, budget, close_at_once, rename_under_writer, setting};
use lsfs_raft::{EntryId, Error, LogOptions, NewEntry, RaftLog, Result, SnapshotMeta};

use crate::support::small_options;

const DIR: &str = "/raft";
const THREADS: usize = 6;
const CALLS: u64 = 40;
/// No call takes this long unless it hangs.
const HANG_LIMIT: Duration = Duration::from_secs(60);

/// The simulated disk under real threads.
fn threaded_env(disk: &SimDisk) -> Env {
    Env { disk: Arc::new(disk.clone()), ..Env::default() }
}

/// What must be the same before and after a log was closed, killed, or lost its power.
#[derive(Debug, PartialEq)]
struct View {
    term: u64,
    vote: Option<u64>,
    next: u64,
    purged: Option<EntryId>,
    snapshot: Option<SnapshotMeta>,
    entries: Vec<(EntryId, Vec<u8>)>,
}

/// Reads all of a log and checks that its table of terms agrees with its entries.
fn view(log: &RaftLog) -> View {
    assert_eq!(log.lost().unwrap(), []);
    let mut entries = Vec::new();
    let mut reader = log.entries(..).unwrap();
    while let Some(entry) = reader.next_entry().unwrap() {
        assert_eq!(log.id_of(entry.index).unwrap(), Some(entry.id()));
        entries.push((entry.id(), entry.command));
    }
    View {
        term: log.term().unwrap(),
        vote: log.voted_for().unwrap(),
        next: log.next_index().unwrap(),
        purged: log.purged_id().unwrap(),
        snapshot: log.snapshot().unwrap(),
        entries,
    }
}

/// One call chosen at random. Other threads change the log meanwhile, so it may be refused.
fn call(
    log: &RaftLog,
    choices: &mut Choices,
    entry_term: &AtomicU64,
    body: &[u8],
) -> (&'static str, Result<()>) {
    let next = log.next_index().unwrap();
    let uncommitted = log.commit_index().unwrap().map_or(1, |commit| commit + 1);
    let term = entry_term.load(Ordering::SeqCst);
    let new_term = || {
        let term = log.increment_term()?;
        entry_term.fetch_max(term, Ordering::SeqCst);
        Ok(term)
    };
    match choices.below(24) {
        0..=6 => {
            let entries: Vec<_> = (0..1 + choices.below(9))
                .map(|n| NewEntry::command(term, term, &body[..n as usize * 90]))
                .collect();
            ("append", log.append_all(&entries).map(drop))
        }
        7 | 8 => {
            let pending = log.append_async(&NewEntry::command(term, term, &body[..50]));
            let waits = choices.below(2) == 0;
            (
                "append later",
                pending.and_then(|pending| if waits { pending.wait().map(drop) } else { Ok(()) }),
            )
        }
        9 => {
            // The callback holds a handle, perhaps the last one.
            let (entry, held) = (NewEntry::command(term, term, &body[..20]), log.clone());
            ("append then", log.append_then(&[entry], move |outcome| drop((outcome, held))))
        }
        10 => ("vote", new_term().and_then(|term| log.vote_for(term % 5))),
        11 | 12 => {
            let from = uncommitted.max(next.saturating_sub(choices.below(30)));
            let deleted = new_term().and_then(|_term| match choices.below(2) {
                0 => log.delete_all_from(from),
                _ => log.delete_all_from_async(from)?.wait(),
            });
            ("delete", deleted)
        }
        13 | 14 if next > 20 => {
            let index = next - 15;
            ("commit", log.set_commit_index(index).and_then(|()| log.set_applied_index(index)))
        }
        15 => match log.applied_index().unwrap() {
            Some(applied) if applied > 40 => ("purge", log.purge(applied - 30)),
            _ => ("nothing", Ok(())),
        },
        16 => {
            let applied = log.applied_index().unwrap().and_then(|applied| log.id_of(applied).unwrap());
            let Some(last) = applied else { return ("nothing", Ok(())) };
            let meta = SnapshotMeta { last: Some(last), about: vec![1] };
            match choices.below(2) {
                0 => ("snapshot", log.install_snapshot(meta, body)),
                _ => {
                    let body = body.to_vec();
                    let built = log.build_snapshot_async(meta, move |out| out.write_all(&body));
                    // Nobody waits for it: the log is dropped under it.
                    ("snapshot later", built.map(drop))
                }
            }
        }
        17 if choices.below(5) == 0 => {
            let installed = new_term().and_then(|term| {
                let last = EntryId { index: next + 50, term, leader: 9 };
                log.install_snapshot(SnapshotMeta { last: Some(last), about: Vec::new() }, body)
            });
            ("snapshot of a leader", installed)
        }
        18 if uncommitted + 2 < next => {
            ("replace", log.replace(uncommitted + 1, &NewEntry::command(term, 3, b"replaced")))
        }
        19 => ("sync", log.sync()),
        _ if next > 5 => {
            let index = next - 1 - choices.below(5);
            let read = log.read(index).map(|entry| assert_eq!(entry.index, index));
            ("read", read)
        }
        _ => ("nothing", Ok(())),
    }
}

/// Whether a call may be refused this way because another thread came first.
fn is_refusal(error: &Error) -> bool {
    matches!(
        error,
        Error::BelowFirst { .. }
            | Error::BeyondEnd { .. }
            | Error::NotNext { .. }
            | Error::Committed { .. }
            | Error::NotCommitted { .. }
            | Error::NotApplied { .. }
            | Error::TermBehind { .. }
            | Error::AlreadyVoted { .. }
            | Error::SnapshotBehind { .. }
    )
}

/// Runs random calls on all threads; panics with what each thread is doing if one hangs.
fn run_threads(log: RaftLog, seed: u64, entry_term: &Arc<AtomicU64>) {
    let doing: Arc<Mutex<BTreeMap<usize, String>>> = Arc::default();
    let (sender, ended) = mpsc::channel();
    for thread in 0..THREADS {
        let (log, sender) = (log.clone(), sender.clone());
        let (doing, entry_term) = (Arc::clone(&doing), Arc::clone(entry_term));
        std::thread::spawn(move || {
            let mut choices = Choices::new(seed * 31 + thread as u64);
            let body = vec![thread as u8; 1000];
            for number in 0..CALLS {
                let (name, outcome) = call(&log, &mut choices, &entry_term, &body);
                if let Err(error) = outcome
                    && !is_refusal(&error)
                {
                    sender.send(Err(format!("{name}: {error}"))).unwrap();
                    return;
                }
                doing.lock().unwrap().insert(thread, format!("after call {number}, {name}"));
            }
            drop(log);
            sender.send(Ok(())).unwrap();
        });
    }
    drop(log);
    for _ in 0..THREADS {
        match ended.recv_timeout(HANG_LIMIT) {
            Ok(Ok(())) => {}
            Ok(Err(problem)) => panic!("seed {seed}: {problem}"),
            Err(_) => panic!("seed {seed}: a thread hangs or panicked; {:?}", doing.lock().unwrap()),
        }
    }
}

/// Waits for the snapshots that nobody waited for: they are written in order, and this one fails.
fn finish_snapshots(log: &RaftLog) {
    let fails = |_out: &mut dyn std::io::Write| Err(std::io::Error::other("as the test wants"));
    log.build_snapshot_async(SnapshotMeta::default(), fails).unwrap().wait().unwrap_err();
}

#[test]
fn random_calls_from_threads_neither_hang_nor_lose_anything() {
    let limit = Duration::from_secs(budget("LSFS_RAFT_THREAD_SECONDS", 1, 3));
    let first_seed = setting("LSFS_RAFT_THREAD_SEED", 1);
    let (started, mut seed) = (Instant::now(), first_seed);
    let mut disk = SimDisk::new(first_seed);
    let entry_term = Arc::new(AtomicU64::new(1));
    while started.elapsed() < limit {
        let open = |disk: &SimDisk| {
            open_soon(|| RaftLog::open_in(threaded_env(disk), DIR, small_options(1)))
                .unwrap_or_else(|e| panic!("seed {seed}: {e}"))
        };
        let log = open(&disk);
        run_threads(log.clone(), seed, &entry_term);
        finish_snapshots(&log);
        log.sync().unwrap();
        let before = view(&log);
        let mut choices = Choices::new(seed);
        let how = choices.below(4);
        disk = match how {
            0 => {
                log.stop().unwrap();
                disk
            }
            1 => {
                drop(log);
                disk
            }
            2 => disk.restart(),
            _ => {
                let style = CrashStyle::ALL[choices.below(CrashStyle::ALL.len() as u64) as usize];
                let image = disk.power_fail(style, choices.next());
                drop(disk.restart());
                image
            }
        };
        let log = open(&disk);
        let after = view(&log);
        assert!(before == after, "seed {seed}, end {how}:\n{before:?}\n{after:?}");
        log.stop().unwrap();
        seed += 1;
    }
    eprintln!("{} rounds, seeds {first_seed}..{seed}", seed - first_seed);
}

/// The slot of a replaced snapshot is emptied, and may be taken for a new one at the same moment.
#[test]
fn snapshots_saved_at_once_leave_a_whole_one() {
    let disk = SimDisk::new(1);
    let log = RaftLog::open_in(threaded_env(&disk), DIR, small_options(1)).unwrap();
    log.append_all(&[NewEntry::command(1, 1, b"applied")]).unwrap();
    let applied = log.next_index().unwrap() - 1;
    log.set_commit_index(applied).and_then(|()| log.set_applied_index(applied)).unwrap();
    let last = log.id_of(applied).unwrap();
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let log = &log;
            scope.spawn(move || {
                for _ in 0..budget("LSFS_RAFT_SNAPSHOTS", 30, 300) {
                    let meta = SnapshotMeta { last, about: vec![thread] };
                    let mut snapshot = log.begin_snapshot(meta).unwrap();
                    snapshot.write_all(&[thread; 1000]).unwrap();
                    snapshot.save().unwrap();
                }
            });
        }
    });
    let mut bytes = Vec::new();
    let mut snapshot = log.read_snapshot().unwrap();
    snapshot.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, vec![snapshot.meta().about[0]; 1000]);
}

/// An entry is either committed or deleted, whoever comes first.
#[test]
fn an_entry_is_not_committed_while_it_is_deleted() {
    let disk = SimDisk::new(1);
    let log = RaftLog::open_in(threaded_env(&disk), DIR, small_options(1)).unwrap();
    for round in 1..=budget("LSFS_RAFT_DELETIONS", 30, 300) {
        let next = log.next_index().unwrap();
        let entry = NewEntry::command(round, 1, b"one of both");
        log.append_all(&[entry, entry, entry]).unwrap();
        let together = Barrier::new(2);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                together.wait();
                log.delete_all_from(next + 1)
            });
            together.wait();
            let _refused = log.set_commit_index(next + 2);
        });
        let end = log.next_index().unwrap();
        assert!(log.commit_index().unwrap().is_none_or(|commit| commit < end), "round {round}");
        assert_eq!(log.lost().unwrap(), []);
    }
}

#[test]
fn the_directory_is_free_when_the_last_handle_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=budget("LSFS_RAFT_DROP_ROUNDS", 30, 300) {
        let log =
            RaftLog::open(dir.path(), small_options(1)).unwrap_or_else(|e| panic!("round {round}: {e}"));
        assert_eq!(log.term().unwrap(), round - 1, "what was queued before the drop is done");
        // A background task is at work when the log is dropped.
        drop(log.set_term_async(round).unwrap());
    }
}

#[test]
fn no_snapshot_is_written_after_a_stop() {
    let dir = tempfile::tempdir().unwrap();
    let log = RaftLog::open(dir.path(), small_options(1)).unwrap();
    let (held, (steps, step)) = (log.clone(), mpsc::channel());
    let write = move |out: &mut dyn Write| {
        steps.send("begun").unwrap();
        while held.is_running() {
            std::thread::yield_now();
        }
        out.write_all(&vec![7; 1 << 20])?;
        steps.send("written").unwrap();
        Ok(())
    };
    let built = log.build_snapshot_async(SnapshotMeta { last: None, about: vec![1] }, write).unwrap();
    assert_eq!(step.recv_timeout(HANG_LIMIT), Ok("begun"));
    log.stop().unwrap();
    assert_eq!(step.try_recv(), Ok("written"));
    built.wait().unwrap();
    let next = RaftLog::open(dir.path(), small_options(1)).unwrap();
    assert_eq!(next.read_snapshot().unwrap().byte_count(), 1 << 20);
}

/// Opens a log that another thread is about to close: a callback had the last handle.
fn open_soon(open: impl Fn() -> Result<RaftLog>) -> Result<RaftLog> {
    let started = Instant::now();
    loop {
        match open() {
            Err(Error::Engine(lsfs::Error::Locked { .. })) if started.elapsed() < HANG_LIMIT => {
                std::thread::sleep(Duration::from_millis(1));
            }
            other => return other,
        }
    }
}

#[test]
fn the_last_handle_may_be_dropped_in_a_callback() {
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=20 {
        let log = open_soon(|| RaftLog::open(dir.path(), small_options(1))).unwrap();
        assert_eq!(log.next_index().unwrap(), round);
        let (held, (dropped, is_dropped)) = (log.clone(), mpsc::channel::<()>());
        let (sender, called) = mpsc::channel();
        let callback = move |outcome: Result<()>| {
            // The other handle is gone first.
            is_dropped.recv().unwrap_err();
            drop(held);
            sender.send(outcome).unwrap();
        };
        log.append_then(&[NewEntry::command(1, 1, b"last")], callback).unwrap();
        drop(log);
        drop(dropped);
        called.recv_timeout(HANG_LIMIT).expect("the callback returns").unwrap();
    }
}

#[test]
fn healthy_entries_are_read_while_others_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let log = RaftLog::open(dir.path(), LogOptions::default()).unwrap();
    log.append(&NewEntry::command(1, 1, b"first")).unwrap();
    let is_over = AtomicBool::new(false);
    let body = vec![7; 3000];
    std::thread::scope(|scope| {
        for thread in 0..3 {
            let (log, is_over) = (log.clone(), &is_over);
            scope.spawn(move || {
                let mut choices = Choices::new(thread);
                while !is_over.load(Ordering::Relaxed) {
                    let next = log.next_index().unwrap();
                    let index = next - 1 - choices.below((next - 1).min(60));
                    match log.read(index) {
                        Ok(entry) => assert_eq!(entry.index, index),
                        Err(Error::BeyondEnd { .. }) => {}
                        Err(error) => panic!("entry {index}: {error}"),
                    }
                }
            });
        }
        // Also after a panic here: the readers end.
        let mut choices = Choices::new(9);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for term in 2..budget("LSFS_RAFT_DELETE_ROUNDS", 30, 300) {
                let count = 1 + choices.below(40) as usize;
                let entries: Vec<_> =
                    (0..count).map(|n| NewEntry::command(term, 1, &body[..n * 70])).collect();
                log.append_all(&entries).unwrap();
                let next = log.next_index().unwrap();
                log.delete_all_from(next.saturating_sub(1 + choices.below(30)).max(2)).unwrap();
                assert_eq!(log.lost().unwrap(), [], "term {term}");
            }
        }));
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

#[test]
fn replaced_entries_are_read_while_they_are_purged() {
    let log = RaftLog::open_in(threaded_env(&SimDisk::new(1)), DIR, small_options(1)).unwrap();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let index = log.next_index().unwrap() - 1;
                    match log.read(index) {
                        Ok(entry) => assert_eq!(entry.index, index),
                        Err(Error::BelowFirst { .. }) => {}
                        Err(error) => panic!("entry {index}: {error}"),
                    }
                }
            });
        }
        // Also after a panic here: the readers end.
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in 0..budget("LSFS_RAFT_PURGE_ROUNDS", 300, 3000) {
                let index = log.append(&NewEntry::command(1, 1, b"replaced")).unwrap();
                log.replace(index, &NewEntry::command(1, 1, b"new")).unwrap();
                log.set_commit_index(index).unwrap();
                log.set_applied_index(index).unwrap();
                log.purge(index).unwrap();
            }
        }));
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap();
    });
}

#[test]
fn ids_are_known_while_a_purge_is_under_way() {
    for kept in [0, 1] {
        let log = RaftLog::open_in(threaded_env(&SimDisk::new(1)), DIR, small_options(1)).unwrap();
        for _ in 0..budget("LSFS_RAFT_PURGE_ROUNDS", 300, 3000) / 10 {
            log.append(&NewEntry::command(1, 1, b"one")).unwrap();
            let last = log.append(&NewEntry::command(1, 1, b"two")).unwrap();
            log.set_commit_index(last).unwrap();
            log.set_applied_index(last).unwrap();
            let purged = last - kept;
            std::thread::scope(|scope| {
                let purge = scope.spawn(|| log.purge(purged).unwrap());
                while !purge.is_finished() {
                    assert_eq!(log.id_of(purged).unwrap().map(|id| id.index), Some(purged));
                    assert_eq!(log.last_id().unwrap().map(|id| id.index), Some(last));
                    assert_eq!(log.last_index().unwrap(), last);
                    assert!(kept == 0 || log.first_term().unwrap() == 1);
                }
            });
        }
    }
}

#[test]
fn a_log_whose_directory_is_renamed_goes_on_there() {
    let root = tempfile::tempdir().unwrap();
    let open = |dir: &std::path::Path| RaftLog::open(dir, LogOptions::default()).unwrap();
    let renamed = rename_under_writer(root.path(), open, |log| {
        // A log that is started again stays in its directory, too.
        log.stop().unwrap();
        log.start().unwrap();
        let term = log.increment_term().unwrap();
        let index = log.append(&NewEntry::command(term, 7, b"acknowledged")).unwrap();
        log.append(&NewEntry::command(term, 7, b"replaced")).unwrap();
        log.replace(index + 1, &NewEntry::command(term, 7, b"acknowledged")).unwrap();
        log.set_commit_index(index + 1).unwrap();
        let meta = SnapshotMeta { last: log.id_of(index).unwrap(), about: Vec::new() };
        log.install_snapshot(meta, b"state").unwrap();
    });
    let log = open(&renamed);
    assert_eq!((log.term().unwrap(), log.last_index().unwrap()), (2, 4));
    assert_eq!(log.read(4).unwrap().command, b"acknowledged");
    assert_eq!(log.snapshot().unwrap().and_then(|meta| meta.last).map(|last| last.index), Some(3));
}

#[test]
fn every_stop_returns_with_the_directory_free() {
    let open = |env| RaftLog::open_in(env, "/d", small_options(1)).unwrap();
    close_at_once("/d/state/lock", open, |log| log.stop().unwrap());
}

#[test]
fn names_keep_their_numbers_and_an_event_loop_never_waits() {
    let dir = tempfile::tempdir().unwrap();
    let log = RaftLog::open(dir.path(), LogOptions::default()).unwrap();
    log.append(&NewEntry::term_start(1, 7)).unwrap();
    assert_eq!(["a", "b", "a"].map(|name| log.number_of(name).unwrap()), [8, 9, 8]);

    let (tell, told) = mpsc::channel();
    let try_append = |term, command: &[u8]| {
        let tell = tell.clone();
        log.try_append_then(&NewEntry::command(term, 7, command), move |index| {
            tell.send(index.unwrap()).unwrap()
        })
    };
    assert_eq!(try_append(2, b"of a new term").unwrap(), None);
    assert_eq!(try_append(1, &vec![7; 3 << 20]).unwrap(), None);
    assert_eq!(try_append(1, b"fits").unwrap(), Some(2));
    assert_eq!((told.recv_timeout(HANG_LIMIT), log.durable_index().unwrap()), (Ok(2), 3));

    log.stop().unwrap();
    log.start().unwrap();
    assert_eq!(log.names().unwrap(), [(8, "a".to_string()), (9, "b".to_string())]);
    assert_eq!(log.read_last().unwrap().unwrap().command, b"fits");
}

#[test]
fn a_snapshot_after_which_no_entry_can_follow_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = RaftLog::open(dir.path(), LogOptions::default()).unwrap();
    let last = Some(EntryId { index: u64::MAX / 2, term: 1, leader: 0 });
    assert!(log.install_snapshot(SnapshotMeta { last, about: Vec::new() }, b"").is_err());
    log.stop().unwrap();
    log.start().unwrap();
    assert_eq!(log.append(&NewEntry::term_start(1, 7)).unwrap(), 1);
}
