//! The names in a node's directory, and the numbers of its logs.

use std::io;
use std::path::{Path, PathBuf};

use lsfs::Env;

/// The topic that is there from the first start. Clients that name none use its partition 0.
pub const DEFAULT_TOPIC: &str = "default";
/// Names in the directory of a node.
pub(super) const META_DIR: &str = "meta";
#[doc(hidden)]
pub const TOPICS_DIR: &str = "topics";
/// In the directory of a topic that is being removed: what is left there is no damage.
pub(super) const DELETED_FILE: &str = "deleted";
pub(super) const NODE_DIR: &str = "node";
pub(super) const CONTACTS_DIR: &str = "contacts";
pub(super) const FORMER_ENDS_DIR: &str = "former-ends";
pub const JOURNAL_DIR: &str = "journal";
/// It exists from a start to a clean stop. It is beside the identity, because a node cannot lose that directory unnoticed.
#[doc(hidden)]
pub const NEEDS_JOURNAL_FILE: &str = "node/needs-journal";
/// It marks a backup that no node has started from yet.
pub const COPIED_FILE: &str = "copied";
/// While a backup has it locked, partitions with transactions keep their logs as they are.
pub const BACKUP_HOLD_FILE: &str = "backup.hold";
/// A backup asks the node to catch up with the leaders of its logs; and the node has begun to.
pub const BACKUP_SYNC_FILE: &str = "backup.sync";
pub const BACKUP_SYNCING_FILE: &str = "backup.syncing";
pub const HISTORY_DIR: &str = "history";
pub const OBSERVERS_DIR: &str = "observers";
/// The number of the meta log among all logs. Those of partitions are greater.
pub(super) const META_GROUP: u64 = 0;
/// The longest part of a topic's name in that of its directory. With the topic's number, it is no longer than names can be.
pub(super) const NAME_BYTES: usize = 240;

/// The number of a partition's log. 0 is that of the meta log.
pub(super) fn group_of((topic, number): (u32, u32)) -> u64 {
    (u64::from(topic) << 32 | u64::from(number)) + 1
}

/// The topic and the number of the partition that has this log.
pub fn partition_of(group: u64) -> Option<(u32, u32)> {
    group.checked_sub(1).map(|place| ((place >> 32) as u32, place as u32))
}

/// The directory of a topic, in that of all topics.
pub(super) fn topic_dir(topics: &Path, name: &str, id: u32) -> PathBuf {
    // Names of topics are ASCII.
    topics.join(format!("{}-{id}", &name[..name.len().min(NAME_BYTES)]))
}

/// The name and the id of the topic, and the number of the partition, that a log has by its directory.
pub(super) fn place_of_dir(log: &Path) -> Option<(&str, (u32, u32))> {
    let (topic, id) = log.parent()?.file_name()?.to_str()?.rsplit_once('-')?;
    Some((topic, (id.parse().ok()?, log.file_name()?.to_str()?.parse().ok()?)))
}

/// The files with the entries of a log, each after the index of its first entry.
pub(super) fn segment_files(env: &Env, log: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let dir = log.join("entries");
    let base_index = |name: &str| name.strip_suffix(".seg")?.get(..20)?.parse().ok();
    Ok(env
        .disk
        .list(&dir)?
        .iter()
        .filter_map(|file| Some((base_index(&file.name)?, dir.join(&file.name))))
        .collect())
}
