//! What can happen to the files of a machine while it is off, and which records are left in them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use lsfs::io::{CrashStyle, Disk, SimDisk};
use lsfs_proof::{Choices, sim_env};
use lsfs_raft::{LogOptions, RaftLog};
use proglog_wire::batch::Batches;

use crate::node::replay_journal;

pub(super) const META: &str = "/node/meta";
pub(super) const JOURNAL: &str = "/node/journal";

pub(super) fn partition_dir(partition: i32) -> String {
    format!("/node/topics/t-1/{partition}")
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Damage {
    /// The newest segment ends in zeros.
    ZeroedEnd,
    CutSegment,
    FlippedSegment,
    CutFile,
    FlippedFile,
    MissingFile,
    MissingFolder,
    MissingAll,
}

impl Damage {
    pub(super) fn any(choices: &mut Choices) -> Damage {
        use Damage::*;
        let all = [
            ZeroedEnd,
            ZeroedEnd,
            ZeroedEnd,
            CutSegment,
            FlippedSegment,
            CutFile,
            FlippedFile,
            MissingFile,
            MissingFolder,
            MissingAll,
        ];
        all[choices.below(all.len() as u64) as usize]
    }

    /// Damages what is in a directory, if it has anything of that kind.
    pub(super) fn strike(self, disk: &SimDisk, dir: &str, choices: &mut Choices) {
        let used = |path: &Path| disk.contents(path)?.iter().rposition(|byte| *byte != 0);
        let mut files: Vec<PathBuf> = disk.paths().into_iter().filter(|path| path.starts_with(dir)).collect();
        if matches!(self, Damage::ZeroedEnd | Damage::CutSegment | Damage::FlippedSegment) {
            let is_segment = |path: &PathBuf| {
                (dir == JOURNAL || path.starts_with(format!("{dir}/entries")))
                    && path.extension() == Some("seg".as_ref())
            };
            files = files.into_iter().rfind(is_segment).into_iter().collect();
        }
        files.retain(|path| used(path).is_some());
        let Some(path) = files.get(choices.below(files.len().max(1) as u64) as usize) else { return };
        let mut bytes = disk.contents(path).unwrap();
        let at = choices.below(used(path).unwrap() as u64 + 1) as usize;
        tracing::info!(damage = ?self, ?path, at, "the simulation damages a file");
        match self {
            Damage::ZeroedEnd => bytes.iter_mut().skip((at & !4095).max(4096)).for_each(|byte| *byte = 0),
            Damage::CutSegment | Damage::CutFile => bytes.truncate(at),
            Damage::FlippedSegment | Damage::FlippedFile => bytes[at] ^= 1 << choices.below(8),
            Damage::MissingFile => {
                return disk.remove(path).and_then(|()| disk.sync_dir(path.parent().unwrap())).unwrap();
            }
            Damage::MissingFolder => return disk.remove_dir_all(path.parent().unwrap()).unwrap(),
            Damage::MissingAll => return disk.remove_dir_all(dir.as_ref()).unwrap(),
        }
        disk.put(path, &bytes).unwrap();
    }
}

/// The offsets and values in batches, and none in other bytes.
pub(super) fn records_in(batches: &[u8]) -> Vec<(i64, String)> {
    let (mut records, mut buffer) = (Vec::new(), Vec::new());
    for batch in Batches::new(batches, usize::MAX).map_while(Result::ok) {
        for record in batch.records(usize::MAX, &mut buffer).unwrap().map(Result::unwrap) {
            records.push((
                batch.header().offset_of(&record),
                String::from_utf8_lossy(record.value.unwrap()).into_owned(),
            ));
        }
    }
    records
}

/// The values that a log on a disk has whole: it opens, after a repair if need be, with its snapshot, and they verify.
pub(super) fn values_in_log(disk: &SimDisk, dir: &str, style: CrashStyle) -> BTreeSet<String> {
    let env = sim_env(&disk.power_fail(style, 0), 0);
    replay_journal(&env, "/node".as_ref()).unwrap();
    let open = || RaftLog::open_in(env.clone(), dir, LogOptions { first_index: 0, ..LogOptions::default() });
    let opened = open().or_else(|_| lsfs_raft::repair(&env, dir).and_then(|_| open()));
    let Ok((log, _)) = opened.and_then(|log| Ok((log, lsfs_raft::read_snapshot(&env, dir.as_ref())?))) else {
        return BTreeSet::new();
    };
    let entries = (log.first_index().unwrap().unwrap_or(0)..log.next_index().unwrap())
        .filter_map(|index| log.read(index).ok());
    entries.flat_map(|entry| records_in(&entry.command)).map(|(_, value)| value).collect()
}

/// The values that a node has kept aside in a directory.
pub(super) fn values_aside(disk: &SimDisk, dir: &str) -> Vec<String> {
    let kept = lsfs::Reader::open_in(sim_env(disk, 0), dir).unwrap();
    kept.bounds()
        .unwrap()
        .flat_map(|index| records_in(&kept.read(index).unwrap().payload))
        .map(|(_, value)| value)
        .collect()
}
