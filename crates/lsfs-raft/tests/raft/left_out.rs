//! Entries that a compaction has left out: to Raft they are blank ones with the ids that they had.

use std::ops::Range;

use futures_util::FutureExt;
use lsfs::io::{CrashStyle, SimDisk};
use lsfs_proof::{Choices, sim_env};
use lsfs_raft::openraft::LogStore;
use lsfs_raft::{Entry, EntryId, EntryKind, Error, NewEntry, RaftLog};
use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader};

use crate::support::small_options;

const DIR: &str = "/raft";
const END: u64 = 60;

/// What is read at each index. A blank entry has no command.
type Model = Vec<(EntryId, Vec<u8>)>;

fn open(disk: &SimDisk, seed: u64) -> RaftLog {
    RaftLog::open_in(sim_env(disk, seed), DIR, small_options(0)).unwrap()
}

/// A committed log of several terms, all of it sealed.
fn filled(disk: &SimDisk) -> (RaftLog, Model) {
    let log = open(disk, 1);
    for index in 0..END {
        let term = 1 + index / 7;
        log.append(&NewEntry::command(term, term % 3, &[index as u8; 300])).unwrap();
    }
    log.set_commit_index(END - 1).unwrap();
    log.rotate().unwrap();
    let model = read(&log).unwrap();
    (log, model)
}

/// Reads the log in all ways. They must agree.
fn read(log: &RaftLog) -> Result<Model, Error> {
    let all = log.read_range(0..END)?;
    assert!(all.iter().map(|entry| entry.index).eq(0..END));
    for entry in &all {
        assert_eq!(&log.read(entry.index)?, entry);
        assert_eq!(log.id_of(entry.index)?, Some(entry.id()));
        assert_eq!(entry.kind == EntryKind::TermStart, entry.command.is_empty());
    }
    for from in [0, 13, END - 1] {
        let (mut entries, mut stored) = (log.entries(from..END)?.skip_gaps(), Vec::new());
        while let Some(entry) = entries.next_entry()? {
            stored.extend(Some(entry).filter(|entry| entry.kind == EntryKind::Command));
        }
        assert!(
            stored.iter().eq(all[from as usize..].iter().filter(|entry| entry.kind == EntryKind::Command))
        );
    }
    Ok(all.into_iter().map(|entry| (entry.id(), entry.command)).collect())
}

/// Leaves entries of some segments out, and shortens others.
fn compact(log: &RaftLog, model: &mut Model, choices: &mut Choices) -> Result<(), Error> {
    let sealed: Vec<_> = log.segments()?.into_iter().filter(|segment| segment.is_sealed).collect();
    let first = choices.below(sealed.len() as u64) as usize;
    let last = (first + choices.below(2) as usize).min(sealed.len() - 1);
    let (run, mut after, mut kept) =
        (sealed[first].base_index..sealed[last].next_index, model.clone(), Vec::new());
    for mut entry in log.read_range(run.clone())? {
        entry.command.truncate(if choices.below(3) == 0 { 0 } else { 1 + choices.below(400) as usize });
        after[entry.index as usize].1.clone_from(&entry.command);
        kept.extend(Some(entry).filter(|entry| !entry.command.is_empty()));
    }
    log.replace_sealed(run, kept.into_iter().map(Ok::<Entry, Error>))?;
    *model = after;
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_run_is_replaced_as_a_whole_or_not_at_all_wherever_power_fails() {
    for seed in 1..=6 {
        let (disk, mut choices) = (SimDisk::new(seed), Choices::new(seed));
        let (log, mut model) = filled(&disk);
        disk.start_trace();
        let mut history = vec![(0, model.clone())];
        for _ in 0..6 {
            compact(&log, &mut model, &mut choices).unwrap();
            assert_eq!(read(&log).unwrap(), model, "seed {seed}");
            history.push((disk.trace_len(), model.clone()));
        }
        let trace = disk.stop_trace();
        let mut images = trace.images();
        loop {
            let at = history.partition_point(|(operations, _)| *operations <= images.crash_point());
            for style in CrashStyle::ALL {
                let log = open(&images.image(style, choices.next()), 2);
                let (found, context) = (read(&log).unwrap(), trace.describe(images.crash_point()));
                assert!(
                    history[at - 1..].iter().take(2).any(|(_, model)| *model == found),
                    "seed {seed}, {context}, {style:?}"
                );
                assert_eq!(log.append(&NewEntry::command(99, 1, b"more")).unwrap(), END);
                assert!(at == 1 || log.delete_all_from(0).is_err(), "what was compacted is committed");
            }
            if !images.advance() {
                break;
            }
        }
    }
}

#[test]
fn entries_that_were_replaced_before_are_compacted_too() {
    let (disk, mut choices) = (SimDisk::new(1), Choices::new(1));
    let log = open(&disk, 1);
    for index in 0..END {
        log.append(&NewEntry::command(1, 1, &[index as u8; 300])).unwrap();
    }
    (0..END).step_by(3).for_each(|index| log.replace(index, &NewEntry::command(1, 1, &[99; 200])).unwrap());
    log.set_commit_index(END - 1).unwrap();
    log.rotate().unwrap();
    let mut model = read(&log).unwrap();
    for _ in 0..10 {
        compact(&log, &mut model, &mut choices).unwrap();
        assert_eq!(read(&log).unwrap(), model);
    }
    assert_eq!(read(&open(&disk.power_fail(CrashStyle::NothingUnsynced, 1), 2)).unwrap(), model);
}

#[test]
fn an_entry_that_gets_an_override_during_a_rewrite_stays() {
    let (log, model) = filled(&SimDisk::new(1));
    let run = 0..log.segments().unwrap()[0].next_index;
    let entries = run.clone().map(|index| {
        if index == 3 {
            log.replace(0, &NewEntry::command(1, 1, &model[0].1)).unwrap();
        }
        log.read(index)
    });
    log.replace_sealed(run, entries).unwrap();
    assert_eq!(read(&log).unwrap(), model);
}

#[test]
fn what_is_refused_or_fails_changes_nothing() {
    let disk = SimDisk::new(1);
    let (log, mut model) = filled(&disk);
    let first = log.segments().unwrap()[0].next_index;
    let replace =
        |run: Range<u64>, entries: Vec<Result<Entry, Error>>| log.replace_sealed(run, entries).unwrap_err();
    let of_other_term = Entry { term: 9, ..log.read(0).unwrap() };
    assert!(matches!(replace(0..first, vec![Ok(of_other_term)]), Error::NotRewritten { index: 0, .. }));
    assert!(matches!(
        replace(0..first, vec![log.read(0), Err(Error::BelowFirst { index: 7, first: 8 })]),
        Error::BelowFirst { index: 7, .. }
    ));
    assert!(matches!(replace(1..first, Vec::new()), Error::Engine(_)));
    assert!(matches!(replace(0..first, vec![log.read(1), log.read(0)]), Error::Engine(_)));
    log.append(&NewEntry::command(99, 1, b"not committed")).unwrap();
    log.rotate().unwrap();
    assert!(matches!(replace(END..END + 1, Vec::new()), Error::NotRewritten { index: END, .. }));
    log.delete_all_from(END).unwrap();
    log.sync().unwrap();
    disk.set_capacity(disk.used_bytes());
    assert!(log.replace_sealed(0..first, (0..first).map(|index| log.read(index))).is_err());
    assert_eq!(read(&log).unwrap(), model);
    disk.set_capacity(u64::MAX);
    compact(&log, &mut model, &mut Choices::new(1)).unwrap();
    assert_eq!(read(&log).unwrap(), model);
}

#[test]
fn damage_is_never_taken_for_a_gap() {
    let (disk, mut choices) = (SimDisk::new(1), Choices::new(1));
    let (log, mut model) = filled(&disk);
    (0..4).for_each(|_| compact(&log, &mut model, &mut choices).unwrap());
    let mut files: Vec<_> = (0..END).filter_map(|index| Some(log.file_of(index).ok()?.0)).collect();
    files.dedup();
    log.stop().unwrap();
    let mut noticed = 0;
    for (path, sector) in files.iter().flat_map(|path| {
        (1..disk.contents(path).unwrap().len() as u64 / 512).map(move |sector| (path, sector))
    }) {
        for how in 0..3 {
            let disk = disk.power_fail(CrashStyle::NothingUnsynced, 1);
            match how {
                0 => disk.flip_bit(path, sector * 4096 + choices.below(4096)).unwrap(),
                1 => disk.zero_sector(path, sector).unwrap(),
                _ => disk.truncate_raw(path, sector * 512).unwrap(),
            }
            let Ok(log) = RaftLog::open_in(sim_env(&disk, 2), DIR, small_options(0)) else { continue };
            let context = format!("{}, sector {sector}, damage {how}", path.display());
            let (mut entries, mut stored, mut is_damaged) =
                (log.entries(..).unwrap().skip_gaps(), Vec::new(), false);
            while !is_damaged && let Some(entry) = entries.next_entry().transpose() {
                is_damaged = entry.is_err();
                stored.extend(
                    entry.map(|entry| entry.command).into_iter().filter(|command| !command.is_empty()),
                );
            }
            let expected = model.iter().map(|(_, command)| command).filter(|command| !command.is_empty());
            assert!(
                stored.iter().eq(expected.take(if is_damaged { stored.len() } else { usize::MAX })),
                "{context}"
            );
            for (id, command) in &model {
                match log.read(id.index) {
                    Ok(entry) => assert_eq!(&entry.command, command, "{context}, {id:?}"),
                    Err(error) => assert!(error.is_corruption(), "{context}: {error}"),
                }
            }
            noticed += u32::from(is_damaged);
        }
    }
    assert!(noticed > 50, "{noticed}");
}

#[test]
fn openraft_is_given_blank_entries() {
    let disk = SimDisk::new(1);
    let (log, model) = filled(&disk);
    log.replace_sealed(0..END, Vec::<Result<Entry, Error>>::new()).unwrap();
    let mut store = LogStore::<crate::machine::Types>::new(&log).unwrap();
    let mut reader = store.get_log_reader().now_or_never().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entries = runtime.block_on(reader.try_get_log_entries(0..END)).unwrap();
    assert!(entries.iter().all(|entry| matches!(entry.payload, EntryPayload::Blank)));
    let ids = entries.iter().map(|entry| (entry.log_id.index, entry.log_id.leader_id.term));
    assert!(ids.eq(model.iter().map(|(id, _)| (id.index, id.term))));
}
