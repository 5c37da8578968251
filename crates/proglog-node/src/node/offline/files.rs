//! The directory of a node, looked at without opening the node.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use lsfs::io::volume::is_system_dir;
use lsfs::{Env, FinalData, Reader, RecordStream};
use proglog_partition::partition::PartitionState;
use proglog_partition::tier::OnlyStored;
use proglog_replication::raft::{
    CHECKPOINT_DIR, LOSSES_DIR, PROMISES_DIR, SAVED_DIR, promised_ends, promised_groups,
};

use crate::node::layout::{
    CONTACTS_DIR, COPIED_FILE, DELETED_FILE, FORMER_ENDS_DIR, HISTORY_DIR, JOURNAL_DIR, META_DIR, META_GROUP,
    NODE_DIR, OBSERVERS_DIR, TOPICS_DIR, group_of, partition_of, place_of_dir,
};
use crate::node::membership::identity::{Identity, expect_new};

/// What is in the directory of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFiles {
    /// Who it is. `None` if its first start was cut short.
    pub identity: Option<Identity>,
    /// All directories that hold data, the node's own first.
    pub parts: Vec<PathBuf>,
    /// Those of its replicated logs, that of the cluster first.
    pub logs: Vec<PathBuf>,
}

/// Whether a directory is that of a node, even if that has lost its identity.
pub fn is_node(env: &Env, dir: &Path) -> lsfs::Result<bool> {
    let has = |name: &str| env.disk.exists(&dir.join(name));
    Ok(has(META_DIR) && (has(NODE_DIR) && has(TOPICS_DIR) || FinalData::is_in(env, &dir.join(NODE_DIR))?))
}

/// Looks what is in the directory of a node. Takes no lock.
///
/// # Errors
/// If it cannot be read.
pub fn files_of(env: &Env, dir: &Path) -> io::Result<NodeFiles> {
    let saved = FinalData::read_in(env.clone(), dir.join(NODE_DIR)).map_err(io::Error::other)?;
    if saved.is_none() {
        expect_new(env, dir).map_err(io::Error::other)?;
    }
    let identity = saved.map(|saved| Identity::decode(&saved.bytes)).transpose().map_err(io::Error::other)?;
    let mut groups = vec![dir.join(META_DIR)];
    groups.extend(partition_logs(env, dir)?);
    let of_groups = groups.iter().flat_map(|group| {
        let checkpoint = Some(group.join(CHECKPOINT_DIR)).filter(|checkpoint| env.disk.exists(checkpoint));
        std::iter::once(group.clone()).chain(checkpoint)
    });
    let contacts = Some(dir.join(CONTACTS_DIR)).filter(|contacts| env.disk.exists(contacts));
    let streams = [dir.join(HISTORY_DIR), dir.join(JOURNAL_DIR)].into_iter();
    // The history is disposable, and the journal is not.
    let streams = streams.filter(|stream| {
        let has_lost_manifest =
            || Reader::open_in(env.clone(), stream).is_err_and(|error| error.is_corruption());
        RecordStream::is_in(env, stream)
            .is_ok_and(|has_manifest| has_manifest || (stream.ends_with(JOURNAL_DIR) && has_lost_manifest()))
    });
    let observers = dir.join(OBSERVERS_DIR);
    let mut names = if env.disk.exists(&observers) { env.disk.list_dirs(&observers)? } else { Vec::new() };
    names.sort_unstable();
    let observers = names.into_iter().map(|name| observers.join(name));
    let observers = observers.filter(|observer| FinalData::is_in(env, observer).unwrap_or(false));
    let notes =
        [dir.join(PROMISES_DIR).join(SAVED_DIR), dir.join(LOSSES_DIR), dir.join(FORMER_ENDS_DIR)].into_iter();
    let notes = notes.filter(|notes| FinalData::is_in(env, notes).unwrap_or(false));
    let parts = std::iter::once(dir.join(NODE_DIR))
        .chain(contacts)
        .chain(notes)
        .chain(streams)
        .chain(observers)
        .chain(of_groups)
        .collect();
    Ok(NodeFiles { identity, parts, logs: groups })
}

/// The directories of a node's partitions, without those of deleted topics.
pub(super) fn partition_logs(env: &Env, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut logs = Vec::new();
    let topics = dir.join(TOPICS_DIR);
    let mut names = if env.disk.exists(&topics) { env.disk.list_dirs(&topics)? } else { Vec::new() };
    names.retain(|name| !is_system_dir(name));
    names.sort_unstable();
    for topic in names.into_iter().map(|name| topics.join(name)) {
        if env.disk.exists(&topic.join(DELETED_FILE)) {
            continue;
        }
        let mut partitions = match env.disk.list_dirs(&topic) {
            // The node has deleted it meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            listed => listed?,
        };
        partitions.retain(|name| !is_system_dir(name));
        partitions.sort_unstable_by_key(|name| name.parse::<u32>().ok());
        logs.extend(partitions.into_iter().map(|name| topic.join(name)));
    }
    Ok(logs)
}

/// The partitions that a node has had and lacks, by the numbers of their logs, with their directories within its own. `*` stands for the name
/// of a topic of which nothing is left.
pub fn missing_logs(env: &Env, dir: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let topics = dir.join(TOPICS_DIR);
    let names = if env.disk.exists(&topics) { env.disk.list_dirs(&topics)? } else { Vec::new() };
    let missing = |group: u64| {
        let (id, number) = partition_of(group)?;
        let end = format!("-{id}");
        let name = names.iter().find(|name| name.ends_with(&end)).cloned().unwrap_or(format!("*{end}"));
        let log = Path::new(TOPICS_DIR).join(name).join(number.to_string());
        let is_missing = env.disk.list_dirs(&dir.join(&log)).is_err_and(|error| {
            matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
        });
        let is_deleted = env.disk.exists(&dir.join(&log).with_file_name(DELETED_FILE));
        (is_missing && !is_deleted).then_some((group, log))
    };
    Ok(promised_groups(env, dir)?.into_iter().filter_map(missing).collect())
}

/// Those of the [`missing_logs`] that had committed entries.
pub fn lost_logs(env: &Env, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let (ends, is_backup) = (promised_ends(env, dir), env.disk.exists(&dir.join(COPIED_FILE)));
    let lost = |(group, log): (u64, PathBuf)| {
        let log = dir.join(log);
        // A topic may be deleted while a backup is made, after its promises were copied.
        let may_be_deleted = is_backup && !log.parent().is_some_and(|topic| env.disk.exists(topic));
        (ends.get(&group).is_some_and(|end| *end > 0) && !may_be_deleted).then_some(log)
    };
    Ok(missing_logs(env, dir)?.into_iter().filter_map(lost).collect())
}

/// The logs of a stopped node that look sound but end before what it has acknowledged, and how many entries each lacks.
pub fn short_logs(env: &Env, dir: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
    let ends = promised_ends(env, dir);
    let of_log = |log: PathBuf| {
        let group = if log == dir.join(META_DIR) { META_GROUP } else { group_of(place_of_dir(&log)?.1) };
        let end = match lsfs_raft::inspect(env, &log) {
            Ok(info) if info.broken.is_none() => {
                info.next_index.max(info.purged.map_or(0, |purged| purged.index + 1))
            }
            // A log that has lost everything looks like one that was being created.
            Err(lsfs_raft::Error::StateMissing { .. }) => 0,
            _ => return None,
        };
        Some((log, ends.get(&group)?.checked_sub(end).filter(|lacking| *lacking > 0)?))
    };
    Ok(files_of(env, dir)?.logs.into_iter().filter_map(of_log).collect())
}

/// The records that a node has given up, since its store has them. Takes no lock. A log that cannot be read is left out: its own
/// verification says why.
pub fn only_stored(env: &Env, files: &NodeFiles) -> Vec<OnlyStored> {
    let of_log = |log: &PathBuf| {
        let (topic, (topic_id, number)) = place_of_dir(log)?;
        // A log is purged up to its snapshot.
        let state = PartitionState::decode(&lsfs_raft::read_snapshot(env, log).ok()??).ok()?;
        let offsets = state.start_offset()..state.local_start_offset();
        Some(OnlyStored { topic: topic.to_string(), topic_id, number, offsets })
    };
    files.logs.iter().filter_map(of_log).filter(|records| !records.offsets.is_empty()).collect()
}

/// Creates a directory that other users cannot enter, unless there is one. Who can read that of a node needs no rule, and has the S3
/// secrets of all users.
pub fn create_closed_dir(dir: &Path) -> lsfs::Result<()> {
    let (disk, failed) = (Env::default().disk, |error| lsfs::Error::io("create", dir, error));
    let whole = std::path::absolute(dir).map_err(failed)?;
    let Some(parent) = whole.parent().filter(|_| !disk.exists(&whole)) else { return Ok(()) };
    disk.create_dir_all(parent).map_err(failed)?;
    match DirBuilder::new().mode(0o700).create(&whole) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(failed(error)),
        _ => disk.sync_dir(parent).map_err(failed),
    }
}

/// Whether a process has the node in this directory open.
pub fn is_in_use(env: &Env, dir: &Path) -> bool {
    env.disk.is_locked(&dir.join(NODE_DIR).join("lock")).unwrap_or(false)
}
