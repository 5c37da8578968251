//! Logs whose creation and votes go through a journal.

use std::path::Path;
use std::sync::mpsc;

use lsfs::io::{CrashStyle, Disk, SimDisk};
use lsfs::{Env, Journal, JournalOptions, SpacePolicy};
use lsfs_raft::{LogOptions, NewEntry, RaftLog, Vote};

use crate::support::{journaled_env, small_options};

fn open(disk: &SimDisk, seed: u64) -> lsfs_raft::Result<RaftLog> {
    // These seeds have the largest journal.
    RaftLog::open_in(journaled_env(disk, 3 * seed + 2)?, "/raft", small_options(1))
}

fn without_journal(disk: &SimDisk) -> SimDisk {
    let disk = disk.power_fail(CrashStyle::NothingUnsynced, 0);
    disk.remove_dir_all("/journal".as_ref()).unwrap();
    disk
}

#[test]
fn a_new_log_syncs_only_its_own_directory() {
    let disk = SimDisk::new(1);
    let env = journaled_env(&disk, 5).unwrap();
    let log = RaftLog::open_in(env.clone(), "/raft", small_options(1)).unwrap();
    let (done, acknowledged) = mpsc::channel();
    log.append_then(&[NewEntry::command(1, 1, b"members")], move |outcome| done.send(outcome).unwrap())
        .unwrap();
    while acknowledged.try_recv().map(Result::unwrap).is_err() {
        env.runtime.run_instead_of_waiting();
    }
    let lost = without_journal(&disk);
    assert_eq!(lost.list_dirs("/raft".as_ref()).unwrap(), [""; 0]);
    let log = open(&disk.power_fail(CrashStyle::NothingUnsynced, 0), 2).unwrap();
    assert_eq!(log.read(1).unwrap().command, b"members");
}

#[test]
fn a_purge_does_not_depend_on_the_journal() {
    let disk = SimDisk::new(1);
    let log = open(&disk, 1).unwrap();
    log.append_all(&[NewEntry::command(1, 1, b"entry"); 3]).unwrap();
    log.set_commit_index(2).and_then(|()| log.set_applied_index(2)).unwrap();
    log.purge(2).unwrap();
    let log = open(&without_journal(&disk), 2).unwrap();
    assert_eq!((log.purged_id().unwrap().unwrap().index, log.next_index().unwrap()), (2, 4));
}

fn open_many(env: &Env, dir: &Path, count: usize) -> Vec<RaftLog> {
    let mut options = LogOptions::default();
    (options.stream.cache_bytes, options.stream.space) = (0, SpacePolicy::Allocate);
    let open =
        |number: usize| RaftLog::open_in(env.clone(), dir.join(number.to_string()), options.clone()).unwrap();
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..16)
            .map(|first| scope.spawn(move || Vec::from_iter((first..count).step_by(16).map(open))))
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    })
}

/// Lets all logs save a vote and begin its term at once.
fn elect(logs: &[RaftLog], term: u64, command: &'static [u8]) {
    let (done, acknowledged) = mpsc::channel();
    let vote = Vote { term, candidate: 7, is_committed: false };
    let votes: Vec<_> = logs.iter().map(|log| log.save_vote_async(vote).unwrap()).collect();
    for (log, saved) in logs.iter().zip(votes) {
        saved.wait().unwrap();
        let (done, entry) = (done.clone(), NewEntry::command(term, 7, command));
        let callback = move |written| drop(done.send(written));
        drop(log.begin_append(log.next_index().unwrap(), vec![entry], |entry| *entry, callback).unwrap());
    }
    drop(done);
    assert_eq!(acknowledged.iter().map(Result::unwrap).count(), logs.len());
}

#[test]
fn many_logs_are_created_and_vote_while_the_journal_is_written_back() {
    let (dir, env, mut options) = (tempfile::tempdir().unwrap(), Env::default(), JournalOptions::default());
    options.write_back_bytes = 1 << 20;
    let journal = Journal::open(env.clone(), dir.path().join("journal"), options).unwrap();
    let env = journal.attach(Env { disk: env.disk.lean().unwrap(), ..env });
    for term in [1, 3] {
        let logs = open_many(&env, dir.path(), 48);
        assert!(logs.iter().all(|log| (log.term().unwrap(), log.next_index().unwrap()) == (term - 1, term)));
        elect(&logs, term, b"small");
        elect(&logs, term + 1, &[7; 20_000]);
        logs.iter().for_each(|log| log.stop().unwrap());
    }
    journal.close().unwrap();
}
