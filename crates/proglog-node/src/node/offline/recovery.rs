//! Makes the first node of a new cluster from what a lost one has left in its store. No record is copied: the logs begin where the files end.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use lsfs::Env;
use proglog_partition::partition::{Control, Tiered};
use proglog_partition::tier::{Ends, Tier, TierError};
use proglog_replication::raft::{GroupError, go_on_alone};
use seekfs::View;
use serde::Serialize;

use super::former_ends::{save_ends, topic_ends};
use super::logs::open_stopped;
use crate::meta::{ClusterNode, FIRST_NODE, MetaCommand, MetaState};
use crate::node::layout::{META_DIR, TOPICS_DIR, topic_dir};
use crate::node::membership::identity::{Identity, IdentityFile};
use crate::node::options::NodeError;

/// What a store has of a cluster.
#[derive(Debug, Serialize)]
pub struct Recovery {
    /// The id of the cluster.
    pub cluster_id: String,
    /// The version of the namespace that was read.
    pub version: u64,
    /// When the copy of topics, users and groups last changed, in milliseconds since 1970. `None` if there is none.
    pub state_ms: Option<i64>,
    /// How many consumer groups there are.
    pub groups: usize,
    /// All partitions.
    pub partitions: Vec<RecoveredPartition>,
    /// The nodes that the cluster had.
    #[serde(skip)]
    pub nodes: Vec<ClusterNode>,
    #[serde(skip)]
    state: MetaState,
    /// By topic id and number.
    #[serde(skip)]
    ends: BTreeMap<(u32, u32), Ends>,
}

/// What is left of a partition.
#[derive(Debug, Serialize)]
pub struct RecoveredPartition {
    /// Its topic.
    pub topic: String,
    /// Its number.
    pub partition: u32,
    /// Whether its records went to the store.
    pub is_tiered: bool,
    /// Whether the topic is newer than the copy of the state, so that its settings are not known.
    pub lacks_settings: bool,
    /// The first offset that can be read.
    pub start_offset: i64,
    /// The offset that the next record gets. Lost records had it, and those after it.
    pub next_offset: i64,
    /// The greatest timestamp in its last file.
    pub newest_timestamp: Option<i64>,
    /// So many records are lost at least: a consumer group had read them.
    pub lost_records: i64,
}

/// The topics that have a table, by the store's copy of the state. Without a sound copy there are none.
#[doc(hidden)]
pub async fn stored_tables(tier: &Tier, view: &View) -> Result<Vec<String>, TierError> {
    let state = match tier.state(view, MetaState::decode).await {
        Err(TierError::Damaged { .. }) => None,
        state => state?,
    };
    let topics = state.iter().flat_map(|(state, _)| state.topics());
    Ok(topics.filter(|(_, topic)| topic.settings.has_table()).map(|(name, _)| name.to_string()).collect())
}

impl Recovery {
    /// Reads what the store has. Nothing is changed there. `None` if no cluster has used the namespace.
    ///
    /// # Errors
    /// If the store is away, or the files that say what there is are damaged.
    pub async fn read(tier: &Arc<Tier>) -> Result<Option<Recovery>, TierError> {
        let Some(view) = tier.present().await? else { return Ok(None) };
        let Some(cluster_id) = tier.owner_of(&view).await? else { return Ok(None) };
        let (state, state_ms) = match tier.state(&view, MetaState::decode).await {
            Err(TierError::Damaged { object, reason, .. }) => {
                tracing::warn!("the copy of the state in {object} cannot be used: {reason}");
                (None, None)
            }
            state => state?.unzip(),
        };
        let mut state = state.unwrap_or_default();
        let first_unknown = state.next_topic_id();
        let mut stored = tier.partitions(&view, None).await?;
        stored.sort_by_key(|found| found.ends.topic_id);
        let mut ends = BTreeMap::new();
        for found in stored {
            if state.expect_partition(&found.topic, found.ends.topic_id, found.number) {
                ends.insert((found.ends.topic_id, found.number), found.ends);
            } else if !state.has_deleted(found.ends.topic_id) {
                tracing::warn!(
                    "{}/{} is left out: the cluster had lost that topic before",
                    found.topic,
                    found.number
                );
            }
        }
        let mut read_to = BTreeMap::<(u32, u32), i64>::new();
        for (place, committed) in state.groups().flat_map(|(_, group)| &group.offsets) {
            read_to
                .entry(*place)
                .and_modify(|most| *most = committed.offset.max(*most))
                .or_insert(committed.offset);
        }
        let mut partitions = Vec::new();
        for (name, topic) in state.topics() {
            partitions.extend((0..topic.partitions).map(|number| {
                let found = ends.get(&(topic.id, number));
                let Ends { start_offset, next_offset, .. } = found.copied().unwrap_or_default();
                let last =
                    found.and_then(|_| tier.folder(name, topic.id, number).logs(&view, next_offset).next());
                RecoveredPartition {
                    topic: name.to_string(),
                    partition: number,
                    is_tiered: topic.settings.is_tiered() || found.is_some(),
                    lacks_settings: topic.id >= first_unknown,
                    start_offset,
                    next_offset,
                    newest_timestamp: last.and_then(|(_, file)| file.mtime_ms),
                    lost_records: read_to
                        .get(&(topic.id, number))
                        .map_or(0, |read| read.saturating_sub(next_offset).max(0)),
                }
            }));
        }
        let (nodes, groups) = (state.nodes().values().cloned().collect(), state.groups().count());
        state.begin_again(|place| ends.get(&place).map_or(0, |ends| ends.next_offset));
        Ok(Some(Recovery {
            cluster_id,
            version: view.version().0,
            state_ms,
            groups,
            partitions,
            nodes,
            state,
            ends,
        }))
    }

    /// Writes the node into an empty directory. When it starts, it takes the namespace over.
    ///
    /// # Errors
    /// If there is something in it, or it cannot be written.
    pub fn write(&self, env: &Env, dir: &Path, name: Option<&str>) -> Result<Identity, NodeError> {
        let (file, saved) = IdentityFile::open(env, dir, None)?;
        if saved.is_some() || env.disk.exists(&dir.join(META_DIR)) {
            file.close()?;
            let reason = "there is a node in it already; choose an empty directory".to_string();
            return Err(NodeError::Directory { dir: dir.to_path_buf(), reason });
        }
        let begin = |dir: &Path, term: u64, commands: [&[u8]; 2]| {
            let log = open_stopped(env, dir)?;
            go_on_alone(&log, FIRST_NODE, term, commands)?;
            log.stop()
        };
        for (&(id, number), ends) in &self.ends {
            let Some(topic) = self.state.name_of(id) else { continue };
            let tiered = Control::Tiered(Tiered { offset: ends.next_offset, version: self.version }).encode();
            let trim = Control::Trim { start_offset: ends.start_offset }.encode();
            let partition = topic_dir(&dir.join(TOPICS_DIR), topic, id).join(number.to_string());
            // Clients take an epoch that goes back for an old leader.
            begin(&partition, ends.last_epoch.max(0) as u64 + 1, [&tiered, &trim])
                .map_err(GroupError::from)?;
        }
        // Numbers may have been given to topics, nodes and producers since the copy.
        let commands =
            [MetaCommand::Recover { state: self.state.encode() }.encode(), MetaCommand::SkipNumbers.encode()];
        begin(&dir.join(META_DIR), 1, [&commands[0], &commands[1]]).map_err(GroupError::from)?;
        let ends =
            topic_ends(&self.state, |place| Some(self.ends.get(&place).map_or(0, |ends| ends.next_offset)));
        save_ends(env, dir, &self.cluster_id, ends)?;
        // Last: without it, no server takes the directory.
        let identity = Identity { former_ids: vec![self.cluster_id.clone()], ..Identity::first(env, name) };
        file.save(&identity)?;
        file.close()?;
        Ok(identity)
    }
}
