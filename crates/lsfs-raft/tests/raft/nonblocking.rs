//! The writes that never wait, on a runtime that runs background work only while somebody waits for it.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};

use lsfs::Env;
use lsfs::io::{CrashStyle, SimDisk, SimRuntime};
use lsfs_raft::{EntryId, Error, NewEntry, RaftLog, Result, Vote};

use crate::support::small_options;

const GIVEN: Vote = Vote { term: 2, candidate: 7, is_committed: false };
const WON: Vote = Vote { is_committed: true, ..GIVEN };

fn open(disk: &SimDisk) -> RaftLog {
    let env = Env { disk: Arc::new(disk.clone()), runtime: Arc::new(SimRuntime::with_inline_percent(1, 0)) };
    RaftLog::open_in(env, "/raft", small_options(1)).unwrap()
}

fn entry(term: u64) -> NewEntry<'static> {
    NewEntry::command(term, 7, b"x")
}

fn view<'a>(entry: &'a NewEntry<'static>) -> NewEntry<'a> {
    *entry
}

/// A log with the entries 1 to 3 of term 1.
fn three_entries() -> (SimDisk, RaftLog) {
    let disk = SimDisk::new(1);
    let log = open(&disk);
    log.append_all(&[entry(1); 3]).unwrap();
    (disk, log)
}

fn after_power_failure(disk: &SimDisk) -> RaftLog {
    open(&disk.power_fail(CrashStyle::NothingUnsynced, 1))
}

fn terms(log: &RaftLog) -> Vec<u64> {
    log.read_range(1..log.next_index().unwrap()).unwrap().iter().map(|entry| entry.term).collect()
}

/// A callback, and the receiver of its outcome.
fn callback() -> (impl FnOnce(Result<()>) + Send, mpsc::Receiver<Result<()>>) {
    let (sender, receiver) = mpsc::channel();
    (move |outcome| drop(sender.send(outcome)), receiver)
}

#[test]
fn entries_of_the_current_term_are_readable_at_once_and_reported_when_durable() {
    let (_disk, log) = three_entries();
    let (done, outcome) = callback();
    assert!(log.begin_append(4, vec![entry(1); 2], view, done).unwrap().is_none());
    assert_eq!((terms(&log), log.durable_index().unwrap()), (vec![1; 5], 4));
    assert_eq!(outcome.try_recv().unwrap_err(), TryRecvError::Empty);
    log.stop().unwrap();
    outcome.try_recv().unwrap().unwrap();
}

#[test]
fn a_new_term_and_an_entry_larger_than_the_buffer_are_queued() {
    for new in [entry(2), NewEntry::command(1, 7, &[5; 4000])] {
        let (_disk, log) = three_entries();
        let (done, outcome) = callback();
        let queued = log.begin_append(4, vec![NewEntry { serial: 9, ..new }], view, done).unwrap().unwrap();
        assert_eq!(log.next_index().unwrap(), 4);
        queued.wait().unwrap();
        let read = log.read(4).unwrap();
        assert_eq!((read.term, read.leader, read.serial, &read.command[..]), (new.term, 7, 9, new.command));
        log.stop().unwrap();
        outcome.try_recv().unwrap().unwrap();
    }
}

#[test]
fn writes_take_effect_in_the_order_of_the_calls() {
    let (disk, log) = three_entries();
    let writes = [
        log.delete_all_from_async(3).unwrap(),
        log.begin_append(3, vec![entry(1)], view, drop).unwrap().unwrap(),
        // Its index and term fit the log as it still is, but it must not overtake the others.
        log.begin_append(4, vec![entry(1)], view, drop).unwrap().unwrap(),
        log.begin_append(5, vec![entry(2)], view, drop).unwrap().unwrap(),
        log.save_vote_async(GIVEN).unwrap(),
    ];
    assert_eq!((terms(&log), log.vote().unwrap()), (vec![1; 3], None));
    writes.into_iter().for_each(|write| write.wait().unwrap());
    let log = after_power_failure(&disk);
    assert_eq!((terms(&log), log.vote().unwrap()), (vec![1, 1, 1, 1, 2], Some(GIVEN)));
}

#[test]
fn an_append_without_entries_is_a_sync() {
    let (disk, log) = three_entries();
    assert!(log.begin_append(4, vec![entry(1)], view, drop).unwrap().is_none());
    let (done, outcome) = callback();
    log.begin_append(5, vec![], view, done).unwrap().unwrap().wait().unwrap();
    outcome.try_recv().unwrap().unwrap();
    assert_eq!(terms(&after_power_failure(&disk)), [1; 4]);
}

#[test]
fn a_wrong_index_fails_without_a_callback() {
    let (_disk, log) = three_entries();
    for index in [3, 5] {
        let (done, outcome) = callback();
        let queued = log.begin_append(index, vec![entry(1)], view, done).unwrap().unwrap();
        assert!(matches!(queued.wait(), Err(Error::NotNext { next: 4, .. })));
        assert_eq!(outcome.try_recv().unwrap_err(), TryRecvError::Disconnected);
    }
    assert_eq!(log.append(&entry(1)).unwrap(), 4);
}

#[test]
fn a_new_log_begins_at_any_index() {
    let log = open(&SimDisk::new(1));
    log.begin_append(50, vec![entry(1)], view, drop).unwrap().unwrap().wait().unwrap();
    assert_eq!(log.first_index().unwrap(), Some(50));
}

#[test]
fn a_saved_vote_replaces_any_other() {
    let (_disk, log) = three_entries();
    for vote in [GIVEN, Vote { candidate: 8, ..WON }, Vote { term: 1, ..GIVEN }] {
        log.save_vote_async(vote).unwrap().wait().unwrap();
        assert_eq!(log.vote().unwrap(), Some(vote));
    }
}

#[test]
fn a_committed_vote_is_durable_with_the_first_entry_of_its_term() {
    for has_entry in [false, true] {
        let (disk, log) = three_entries();
        log.save_vote_async(GIVEN).unwrap().wait().unwrap();
        assert!(log.try_commit_vote(WON));
        assert_eq!(log.vote().unwrap(), Some(WON));
        if has_entry {
            log.append(&entry(2)).unwrap();
        }
        assert_eq!(after_power_failure(&disk).vote().unwrap(), Some(if has_entry { WON } else { GIVEN }));
    }
}

#[test]
fn a_vote_that_needs_a_write_is_not_committed_without_one() {
    let (_disk, log) = three_entries();
    log.save_vote_async(GIVEN).unwrap().wait().unwrap();
    for other in [GIVEN, Vote { candidate: 8, ..WON }, Vote { term: 3, ..WON }] {
        assert!(!log.try_commit_vote(other), "{other:?}");
    }
    let queued = log.begin_append(4, vec![entry(2)], view, drop).unwrap().unwrap();
    assert!(!log.try_commit_vote(WON), "a write is queued");
    queued.wait().unwrap();
    assert!(!log.try_commit_vote(WON), "the term has an entry");
    assert_eq!(log.vote().unwrap(), Some(GIVEN));
}

#[test]
fn a_purge_keeps_later_entries_only_if_the_log_has_its_last() {
    for (index, term, first, next) in [(2, 1, Some(3), 4), (2, 2, None, 3), (9, 2, None, 10)] {
        let (disk, log) = three_entries();
        let last = EntryId { index, term, leader: 7 };
        log.purge_through_async(last).unwrap().wait().unwrap();
        let log = after_power_failure(&disk);
        assert_eq!((log.purged_id().unwrap(), log.first_index().unwrap()), (Some(last), first));
        assert_eq!(log.append(&entry(2)).unwrap(), next);
    }
}

#[test]
fn the_commit_index_only_rises_and_stops_at_the_last_entry() {
    let (_disk, log) = three_entries();
    for (index, expected) in [(0, None), (2, Some(2)), (1, Some(2)), (u64::MAX, Some(3))] {
        log.advance_commit_index(index).unwrap();
        assert_eq!(log.commit_index().unwrap(), expected);
    }
}

#[test]
fn removals_and_replacements_count_as_changes() {
    let (_disk, log) = three_entries();
    let mut count = log.change_count().unwrap();
    let mut has_changed = || std::mem::replace(&mut count, log.change_count().unwrap()) != count;
    log.append(&entry(2)).unwrap();
    log.save_vote_async(GIVEN).unwrap().wait().unwrap();
    assert!(!has_changed());
    log.replace(2, &entry(1)).unwrap();
    assert!(has_changed());
    log.delete_all_from(4).unwrap();
    assert!(has_changed());
    log.purge_through_async(EntryId { index: 1, term: 1, leader: 7 }).unwrap().wait().unwrap();
    assert!(has_changed());
}

#[test]
fn a_stopped_log_refuses_every_call() {
    let (_disk, log) = three_entries();
    log.save_vote_async(GIVEN).unwrap().wait().unwrap();
    log.stop().unwrap();
    let errors = [
        log.begin_append(4, vec![entry(1)], view, drop).unwrap_err(),
        log.save_vote_async(WON).unwrap_err(),
        log.purge_through_async(EntryId::default()).unwrap_err(),
        log.advance_commit_index(1).unwrap_err(),
        log.change_count().unwrap_err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Error::Stopped { .. })), "{errors:?}");
    assert!(!log.try_commit_vote(WON));
}
