//! Reads what the topic folders of a stopped node say about its metadata.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use lsfs::Env;
use lsfs_raft::EntryKind;
use proglog_partition::partition::{Command, PartitionState};
use proglog_replication::raft::final_state;
use proglog_wire::batch::{BATCH_HEADER_BYTES, BatchHeader, Marker, Records};
use serde_json::Value;

use super::logs::open_stopped;
use crate::meta::{
    AUDIT_TOPIC, PARTITIONS_MAX, PartitionLogs, PartitionProducers, Place, TopicFolder, is_topic_name,
};
use crate::node::layout::{DELETED_FILE, NAME_BYTES, TOPICS_DIR, topic_dir};

/// A search reads no more of a partition. Each entry counts as at least one block.
const SEARCH_BYTES_MAX: usize = 1 << 30;
const BLOCK_BYTES: usize = 4096;
/// A folder with a greater number is not the node's: too few ids would be left after it.
const TOPIC_ID_MAX: u32 = u32::MAX - (1 << 24);

/// The folders of topics from the id `first` on that hold a partition or the mark of a deletion, in the order of their ids.
pub(super) fn topic_folders(env: &Env, node_dir: &Path, first: u32) -> io::Result<Vec<TopicFolder>> {
    let (topics, mut folders) = (node_dir.join(TOPICS_DIR), Vec::new());
    if !env.disk.exists(&topics) {
        return Ok(folders);
    }
    for folder in env.disk.list_dirs(&topics)? {
        let parsed = folder.rsplit_once('-').and_then(|(name, id)| Some((name, id.parse().ok()?)));
        let dir = topics.join(&folder);
        let Some((name, id)) = parsed.filter(|(name, id)| {
            (first..=TOPIC_ID_MAX).contains(id) && is_topic_name(name) && topic_dir(&topics, name, *id) == dir
        }) else {
            continue;
        };
        let logs = env
            .disk
            .list_dirs(&dir)?
            .into_iter()
            .filter(|log| env.disk.exists(&dir.join(log).join("entries")));
        folders.push(TopicFolder {
            id,
            name: name.to_string(),
            is_name_cut: name.len() == NAME_BYTES,
            is_deleted: env.disk.exists(&dir.join(DELETED_FILE)),
            partitions: logs
                .filter_map(|log| log.parse().ok())
                .filter(|number| *number < PARTITIONS_MAX)
                .collect(),
        });
    }
    folders.retain(|folder| folder.is_deleted || !folder.partitions.is_empty());
    folders.sort_by(|one, other| (one.id, &one.name).cmp(&(other.id, &other.name)));
    Ok(folders)
}

pub(super) struct StoppedPartitions<'a> {
    pub(super) node_dir: &'a Path,
    pub(super) folders: &'a [TopicFolder],
    pub(super) env: &'a Env,
}

impl StoppedPartitions<'_> {
    fn dir_of(&self, (id, number): Place) -> Option<PathBuf> {
        let has_it = |it: &&TopicFolder| it.id == id && !it.is_deleted && it.partitions.contains(&number);
        let folder = self.folders.iter().find(has_it)?;
        Some(topic_dir(&self.node_dir.join(TOPICS_DIR), &folder.name, id).join(number.to_string()))
    }

    /// Visits the batches of a partition that verify, the newest first. Returns whether the search was complete.
    fn search(
        &self,
        partition: Place,
        mut visit: impl FnMut(&BatchHeader, &[u8]) -> ControlFlow<()>,
    ) -> bool {
        let Some(dir) = self.dir_of(partition) else { return false };
        let searched = open_stopped(self.env, &dir).and_then(|log| {
            let (mut bytes, mut is_complete) = (0, true);
            for index in (log.first_index()?.unwrap_or(u64::MAX)..log.next_index()?).rev() {
                let entry = match log.read(index) {
                    Err(error) if error.is_corruption() => {
                        is_complete = false;
                        continue;
                    }
                    entry => entry?,
                };
                bytes += entry.command.len().max(BLOCK_BYTES);
                let is_found = match (entry.kind, Command::decode(&entry.command)) {
                    (EntryKind::Command, Ok(Command::Batch(header))) => {
                        visit(&header, &entry.command).is_break()
                    }
                    _ => false,
                };
                if is_found || bytes > SEARCH_BYTES_MAX {
                    is_complete &= is_found;
                    break;
                }
            }
            log.stop().map(|()| is_complete)
        });
        searched.unwrap_or_else(|error| {
            tracing::warn!(dir = %dir.display(), %error, "a partition cannot be read, so the metadata is rebuilt without its help");
            false
        })
    }
}

impl PartitionLogs for StoppedPartitions<'_> {
    fn producers(&self, partition: Place) -> Option<PartitionProducers> {
        let dir = self.dir_of(partition)?;
        let state = final_state::<PartitionState>(self.env, &dir)
            .inspect_err(|error| tracing::warn!(dir = %dir.display(), %error, "a partition cannot be read"))
            .ok()?;
        Some(PartitionProducers {
            open_epochs: state.open_epochs().collect(),
            last_markers: state.last_markers().collect(),
        })
    }

    fn marker_after(&self, partition: Place, producer_id: i64, after: u64) -> Option<Marker> {
        let mut found = None;
        let is_complete = self.search(partition, |header, batch| {
            match Marker::decode(header, batch).filter(|marker| marker.producer_id == producer_id) {
                Some(marker) if marker.number <= after => return ControlFlow::Break(()),
                marker => found = marker.or(found),
            }
            ControlFlow::Continue(())
        });
        found.filter(|marker| is_complete || marker.number == after + 1)
    }

    fn audit_events(&self, first: u64) -> BTreeMap<u64, Value> {
        let mut events = BTreeMap::new();
        let Some(folder) = self.folders.iter().rfind(|folder| folder.name == AUDIT_TOPIC) else {
            return events;
        };
        self.search((folder.id, 0), |header, batch| {
            let body = batch.get(BATCH_HEADER_BYTES..).unwrap_or_default();
            for record in Records::new(body, header.record_count).map_while(Result::ok) {
                let mut event: Value =
                    serde_json::from_slice(record.value.unwrap_or_default()).unwrap_or_default();
                // Denials have no number.
                if let Some(number) =
                    event.as_object_mut().and_then(|fields| fields.remove("number")?.as_u64())
                {
                    events.entry(number).or_insert(event);
                }
            }
            match events.range(..=first).next() {
                Some(_) => ControlFlow::Break(()),
                None => ControlFlow::Continue(()),
            }
        });
        events.split_off(&first)
    }
}
