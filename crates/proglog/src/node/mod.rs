//! A node: what one process holds open, and everything that doors ask of it.
//!
//! [`Node`] has the meta log ([`crate::meta`]), the partitions of all topics (`partitions`) and the consumer groups
//! (`crate::groups`). It knows no protocol.
//!
//! **Invariants.** What a topic is, the meta log says; its partitions are opened and removed to match. Only a deletion that
//! is in the meta log removes files. Nothing is appended when the disk is nearly full, so there is room for what gives
//! space back.

mod access;
mod admitting;
mod alarms;
mod appending;
mod audit;
mod compacting;
mod defaults;
mod disk;
mod figures;
mod files;
mod glance;
mod health;
mod identity;
mod in_sync;
mod joining;
mod leading;
mod moving;
mod partitions;
mod peer_states;
mod questions;
mod reader;
mod recovery;
mod remote;
mod report;
mod requests;
mod retention;
mod reviving;
mod room;
mod scrub;
mod tiering;
mod topics;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use lsfs::{Env, StreamOptions};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use appending::AppendFault;
pub(crate) use appending::NotAppended;
pub(crate) use defaults::Defaults;
pub(crate) use figures::PartitionFigures;
pub(crate) use files::create_closed_dir;
pub use files::{NodeFiles, files_of, is_in_use, is_node, only_stored};
pub(crate) use glance::{Glance, Pulse};
pub use identity::{Identity, leave_old_cluster};
pub use leading::META_VOTERS;
#[cfg(feature = "cli")]
pub(crate) use partitions::partition_of;
pub(crate) use reader::Reader;
pub use recovery::{RecoveredPartition, Recovery};
pub(crate) use remote::{ENDS_AT_ONCE, info};
pub(crate) use reviving::NotRecovered;
pub use topics::TopicFault;

use crate::cluster::{Contact, Net, Peers};
use crate::groups::Coordinator;
use crate::meta::{
    ClusterNode, FIRST_NODE, HEARTBEAT_MS, MetaAnswer, MetaCommand, MetaError, MetaLog, MetaState,
    PRODUCER_IDS_IN_BLOCK, Topic,
};
use crate::metrics::Metrics;
use crate::partition::Partition;
use crate::raft::{GAVE_WAY, GroupError, GroupOptions, LocalGroups, Replication};
use crate::socket::BoxStream;
use crate::threads::{Threads, blocking};
use crate::tier::{StoreOptions, Tier, TierError};
use identity::IdentityFile;
use requests::take_connections;

use partitions::Partitions;
use peer_states::{PeerStates, keep_greeting, read_contacts};
use room::Room;
use scrub::{Scrubber, mend};

/// The topic that is there from the first start. Clients that name none use its partition 0.
pub const DEFAULT_TOPIC: &str = "default";

/// Names in the directory of a node.
const META_DIR: &str = "meta";
const TOPICS_DIR: &str = "topics";
/// In the directory of a topic that is being removed: what is left there is no damage.
const DELETED_FILE: &str = "deleted";
const NODE_DIR: &str = "node";
const CONTACTS_DIR: &str = "contacts";
pub(crate) const HISTORY_DIR: &str = "history";
pub(crate) const OBSERVERS_DIR: &str = "observers";

/// The number of the meta log among all logs. Those of partitions are greater.
const META_GROUP: u64 = 0;

/// How often old records are looked for.
const RETENTION_EVERY: Duration = Duration::from_secs(10);

/// A damaged meta log waits this long for the help of other nodes.
const MEND_TIME: Duration = Duration::from_secs(30);
const MEND_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// Files that a partition has open.
const FILES_OF_A_PARTITION: usize = 16;
/// Connections that a node takes in any case.
const CONNECTIONS_MIN: usize = 16;
/// Files that a node has open without any topic, with those connections.
const OWN_FILES: usize = 64;

/// How a node takes part in a cluster.
pub struct ClusterOptions {
    /// The way to other nodes.
    pub net: Arc<dyn Net>,
    /// Connections of other nodes to this one.
    pub accepted: mpsc::Receiver<BoxStream>,
    /// What this node says of itself.
    pub contact: Contact,
    /// Where some nodes of the cluster may be. A new node asks them to take it in.
    pub join: Vec<String>,
    /// Whether a new node listens for a moment before it begins a cluster: one may miss it. Else it stops only once that calls.
    pub may_be_missed: bool,
    /// A node that is away for this long is removed, if three others are there and nothing is lost.
    pub remove_after: Option<Duration>,
}

/// Settings of a node.
pub struct NodeOptions {
    /// Disk and clock.
    pub env: Env,
    /// Where its data is.
    pub dir: PathBuf,
    /// Its name. Without one, a new node gets that of the machine.
    pub name: Option<String>,
    /// Where its logs and connections do their work.
    pub threads: Threads,
    /// All records are read once in so many days, to find damage while other nodes have what is lost. 0 for never.
    pub scrub_days: u32,
    /// Without it, the node is always alone.
    pub cluster: Option<ClusterOptions>,
    /// Without it, all records stay on the nodes.
    pub store: Option<StoreOptions>,
}

/// Why a node cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// One of its logs.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// A file of the engine.
    #[error(transparent)]
    Engine(#[from] lsfs::Error),
    /// The directory is not one of this node.
    #[error("{}: {reason}", dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The directory cannot be read or changed.
    #[error("could not use {}: {source}", dir.display())]
    Io {
        /// The directory.
        dir: PathBuf,
        /// What the system says.
        source: std::io::Error,
    },
    /// It was in a cluster, and has no data any more.
    #[error("{0}")]
    Missed(String),
    /// The node cannot become part of a cluster.
    #[error("could not join the cluster: {0}")]
    Join(String),
    /// The store cannot be used as it was named.
    #[error(transparent)]
    Store(#[from] TierError),
    /// The meta log did not take what a new node writes.
    #[error("the meta log is not available: {0}")]
    Meta(#[from] MetaError),
}

/// Why a partition cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PartitionFault {
    /// There is no such topic.
    #[error("there is no topic {0}")]
    NoTopic(String),
    /// The topic has fewer partitions.
    #[error("topic {topic} has {partitions} partitions, so there is none with number {partition}")]
    NoPartition {
        /// The topic.
        topic: String,
        /// What was asked for.
        partition: i32,
        /// How many there are.
        partitions: u32,
    },
    /// The node has just started, and others may know of it.
    #[error("this node has not heard yet which topics there are")]
    NotKnownYet,
    /// It is being opened.
    #[error("the partition is being opened")]
    Opening,
    /// Other nodes have it.
    #[error("this node does not have the partition")]
    Elsewhere,
    /// No node leads it at the moment.
    #[error("the partition has no leader now")]
    NoLeader,
    /// The node stops.
    #[error("the node is stopping")]
    Stopping,
    /// It could not be opened.
    #[error("the partition could not be opened: {0}")]
    Failed(Arc<GroupError>),
}

/// A node that is open.
pub struct Node {
    env: Env,
    dir: PathBuf,
    identity: Identity,
    identity_file: Mutex<Option<IdentityFile>>,
    meta: Arc<MetaLog>,
    /// The way to the other nodes. `None` for a node that is always alone.
    peers: Option<Arc<Peers>>,
    peer_states: Arc<PeerStates>,
    /// The others are greeted now, and not only when it is time.
    greets_early: Arc<Notify>,
    local_groups: Arc<LocalGroups>,
    health: health::HealthWatch,
    stalls: Mutex<disk::Stalls>,
    heard_in_sync: in_sync::HeardInSync,
    partitions: Arc<Partitions>,
    /// What `lsfs verify` has found last.
    findings: Mutex<Vec<crate::api::Finding>>,
    /// Where old records go.
    tier: Option<Arc<Tier>>,
    /// Held while a node is taken in, and while records leave this one for a store that only it reaches.
    admitting: tokio::sync::Mutex<()>,
    groups: Arc<Coordinator>,
    threads: Threads,
    /// Ids for idempotent producers that the meta log has given to this node.
    producer_ids: tokio::sync::Mutex<std::ops::Range<i64>>,
    room: Room,
    metrics: Arc<Metrics>,
    /// [`MetaState::changes`] of the leader when this node started; `MAX` until it has heard that. Before it knows them, it makes no logs:
    /// they may have been begun, and lost here.
    changes_at_start: AtomicU64,
    /// Its meta log did not name it when it started, or had lost entries, so what it has heard since may be of long ago.
    is_new_member: bool,
    /// It has a policy file that is not in force yet.
    lacks_policy: AtomicBool,
    /// Passwords are checked one after the other: guesses must not take all processors.
    hashing: Arc<tokio::sync::Mutex<()>>,
    denials: audit::Denials,
    /// It is not in the cluster any more.
    has_left: AtomicBool,
    /// It has begun its cluster in this process.
    has_begun_cluster: bool,
    /// Why it should be in another cluster than it is.
    wrong_cluster: OnceLock<String>,
    defaults: OnceLock<Defaults>,
    /// What it does by itself. It ends with the node.
    tasks: Mutex<JoinSet<()>>,
}

impl Node {
    /// Opens the node in a directory, or makes a new one there. Its partitions are opened in the background.
    ///
    /// # Errors
    /// See [`NodeError`].
    pub async fn open(options: NodeOptions) -> Result<Arc<Node>, NodeError> {
        let NodeOptions { env, dir, name, threads, scrub_days, mut cluster, store } = options;
        // First, since a full disk needs what it gives up.
        let room = Room::new(env.clone(), dir.clone());
        let opened = {
            let (env, dir, name) = (env.clone(), dir.clone(), name.clone());
            blocking(move || IdentityFile::open(&env, &dir, name.as_deref())).await
        };
        let (identity_file, saved) = opened?;
        if let Some(ClusterOptions { contact, .. }) = &mut cluster {
            contact.since_ms = env.runtime.wall_clock_ms();
        }
        // The meta log says it, too, but it may need their help itself.
        let mut contacts = read_contacts(&env, &dir);
        let mut is_new = false;
        let identity = match (saved, &mut cluster) {
            (Some(identity), _) if identity.key().is_none() => identity,
            (saved, cluster) => {
                let (mut missed, mut joined) = (None, None);
                if let Some(cluster) = cluster.as_mut().filter(|it| it.may_be_missed && it.join.is_empty()) {
                    missed = joining::find_callers(cluster).await?;
                }
                if let Some(cluster) = cluster.as_mut().filter(|cluster| !cluster.join.is_empty()) {
                    // A node that is interrupted here asks again with the same key, and gets the same number.
                    let key = saved.and_then(|saved| saved.key()).unwrap_or_else(|| env.runtime.random());
                    let asking = Identity::asking(name.as_deref(), key);
                    identity_file.save(&asking)?;
                    let has_store = store.as_ref().is_some_and(|store| !store.is_own);
                    joined = joining::join(cluster, &asking, name.is_some(), has_store, missed).await?;
                }
                is_new = joined.is_none();
                match joined {
                    Some(joined) => {
                        contacts = joined.contacts;
                        Identity {
                            id: joined.id,
                            name: joined.name,
                            cluster_id: joined.cluster_id,
                            former_ids: Vec::new(),
                        }
                    }
                    None => Identity::first(&env, name.as_deref()),
                }
            }
        };
        let tier = store.map(|store| Tier::new(store, Some(identity.owner()), env.clone())).transpose()?;
        let metrics = Arc::<Metrics>::default();
        let options = GroupOptions {
            metrics: Arc::clone(&metrics),
            env: env.clone(),
            node_id: identity.id,
            stream: StreamOptions { segment_bytes: 16 << 20, ..StreamOptions::default() },
        };
        let peers = cluster.as_ref().map(|cluster| {
            let peers =
                Peers::new(Arc::clone(&cluster.net), &identity.cluster_id, identity.id, env.runtime.random());
            peers.learn(identity.id, cluster.contact.clone());
            contacts.into_iter().for_each(|(id, contact)| peers.learn(id, contact));
            Arc::new(peers)
        });
        let local_groups = {
            let (env, dir) = (env.clone(), dir.clone());
            Arc::new(blocking(move || LocalGroups::open(&env, &dir)).await?)
        };
        let replication = peers.as_ref().map(|peers| Replication {
            group: META_GROUP,
            begins_with: if is_new { vec![FIRST_NODE] } else { Vec::new() },
            has_others: peers.contacts().len() > 1,
            heartbeat_ms: HEARTBEAT_MS.into(),
            peers: Arc::clone(peers),
            local_groups: Arc::clone(&local_groups),
        });
        let meta = Arc::new(open_meta(&dir.join(META_DIR), options, replication).await?);
        if identity.id == FIRST_NODE && meta.group().is_alone() {
            let contact = cluster.as_ref().map(|cluster| cluster.contact.clone());
            begin_cluster(&meta, &identity.name, contact).await?;
        }
        // Only now: without a meta log, a node that has an identity has lost it.
        identity_file.save(&identity)?;
        let others = peers.clone().map(|peers| (peers, Arc::clone(&local_groups)));
        let partitions = Partitions::new(
            env.clone(),
            dir.join(TOPICS_DIR),
            identity.id,
            others,
            threads.clone(),
            Arc::clone(&metrics),
            tier.clone(),
        );
        let partitions = Arc::new(partitions);
        if !meta.group().promised().is_damaged() {
            partitions.remove_deleted(&meta.read(Clone::clone));
        }
        let groups = Coordinator::new(Arc::clone(&meta), Arc::clone(&env.runtime));
        let is_alone = meta.group().is_alone();
        let node = Arc::new(Node {
            is_new_member: meta.read(|state| !state.nodes().contains_key(&identity.id))
                || meta.group().promised().is_damaged(),
            local_groups: Arc::clone(&local_groups),
            health: health::HealthWatch::new(),
            stalls: Mutex::default(),
            greets_early: Arc::default(),
            lacks_policy: AtomicBool::new(false),
            findings: Mutex::default(),
            hashing: Arc::default(),
            denials: audit::Denials::default(),
            room,
            metrics,
            env,
            dir,
            identity,
            identity_file: Mutex::new(Some(identity_file)),
            meta,
            peers,
            peer_states: Arc::default(),
            heard_in_sync: in_sync::HeardInSync::default(),
            partitions,
            tier,
            admitting: tokio::sync::Mutex::default(),
            groups,
            threads,
            producer_ids: tokio::sync::Mutex::new(0..0),
            changes_at_start: AtomicU64::new(if is_alone { 0 } else { u64::MAX }),
            has_left: AtomicBool::new(false),
            has_begun_cluster: is_new,
            wrong_cluster: OnceLock::new(),
            defaults: OnceLock::new(),
            tasks: Mutex::default(),
        });
        node.learn_nodes();
        node.open_partitions();
        let (partitions, most) = (node.partitions.count(), node.partitions_max());
        if partitions > most {
            tracing::warn!(
                "there are {partitions} partitions, and files for {most}: the server may open {} files; allow it more with ulimit -n",
                files_max().unwrap_or_default()
            );
        }
        node.room.hold(partitions);
        let mut tasks = node.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        tasks.spawn(retain(Arc::downgrade(&node), scrub_days));
        tasks.spawn(health::keep_watching(Arc::downgrade(&node)));
        tasks.spawn(audit::keep_audit(Arc::downgrade(&node)));
        tasks.spawn(compacting::keep_compacting(Arc::downgrade(&node)));
        if let Some(tier) = &node.tier {
            let tiering = tiering::keep_tiering(Arc::downgrade(&node), Arc::clone(tier));
            tasks.spawn_on(tiering, tier.options().writing.threads.next());
        }
        if let Some(ClusterOptions { accepted, join, remove_after, .. }) = cluster {
            tasks.spawn(disk::keep_saving(Arc::downgrade(&node)));
            tasks.spawn(disk::watch_writes(Arc::downgrade(&node)));
            tasks.spawn(alarms::look_out(Arc::downgrade(&node), remove_after));
            tasks.spawn(take_connections(Arc::downgrade(&node), local_groups, accepted));
            tasks.spawn(keep_greeting(Arc::downgrade(&node), join));
            tasks.spawn(leading::follow(Arc::downgrade(&node)));
            if !is_alone {
                tasks.spawn(leading::hear_of_changes(Arc::downgrade(&node)));
            }
        }
        drop(tasks);
        Ok(node)
    }

    /// Notes where the nodes are that the meta log knows, and forgets those that it does not know any more.
    fn learn_nodes(&self) {
        let Some(peers) = &self.peers else { return };
        let nodes = self.meta.read(|state| state.nodes().clone());
        // A log that is being filled does not know the newest ones yet.
        for id in peers.contacts().into_keys().filter(|id| self.meta.read(|state| state.has_removed(*id))) {
            peers.forget(id);
            self.peer_states.forget(id);
            self.local_groups.ledger.forget_peer(id);
        }
        nodes.into_iter().for_each(|(id, node)| peers.learn(id, node.contact));
    }

    /// Who this node is.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether it was taken out of the cluster. Its directory is of no use then.
    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Relaxed)
    }

    /// Why the node should not go on, if its logs or its place in the cluster are wrong.
    pub fn fault(&self) -> Option<String> {
        let of_log = self.meta.fault().map(|fault| {
            format!("the log of the topics has stopped, and the server with it: {fault}; start it again")
        });
        of_log.or_else(|| self.wrong_cluster.get().cloned())
    }

    /// Whether nobody else has what this node has written.
    pub(crate) fn is_only_one(&self) -> bool {
        self.meta.read(|state| state.nodes().len() <= 1)
    }

    /// Where its data is.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn env(&self) -> &Env {
        &self.env
    }

    /// Where its logs and connections do their work.
    pub(crate) fn threads(&self) -> &Threads {
        &self.threads
    }

    /// Its store for old records.
    pub fn store(&self) -> Option<&StoreOptions> {
        self.tier.as_ref().map(|tier| tier.options())
    }

    pub(crate) fn tier(&self) -> Option<&Tier> {
        self.tier.as_deref()
    }

    /// The meta log.
    pub fn meta(&self) -> &MetaLog {
        &self.meta
    }

    /// Milliseconds since 1970.
    pub fn now_ms(&self) -> i64 {
        self.env.runtime.wall_clock_ms() as i64
    }

    /// Free bytes of the disk; `None` if it does not say.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.env.disk.free_bytes(&self.dir).ok()
    }

    /// How many partitions the node can have: an eighth of the files that it may open is for everything else, or more if there are
    /// few.
    fn partitions_max(&self) -> usize {
        let of_partitions = |files: usize| files.saturating_sub(OWN_FILES.max(files / 8));
        files_max().map_or(usize::MAX, |files| of_partitions(files) / FILES_OF_A_PARTITION)
    }

    /// How many connections the node can have: half of the files that its partitions leave. There are always some, so that topics can
    /// be deleted.
    pub(crate) fn connections_max(&self) -> usize {
        let of_partitions = self.partitions.count() * FILES_OF_A_PARTITION;
        let most = files_max().map_or(usize::MAX, |files| files.saturating_sub(of_partitions) / 2);
        most.max(CONNECTIONS_MIN)
    }

    pub(crate) fn groups(&self) -> &Arc<Coordinator> {
        &self.groups
    }

    /// Looks at a topic that has this partition. Returns what was seen, and the partition's number.
    pub(crate) fn find<T>(
        &self,
        topic: &str,
        partition: i32,
        look: impl FnOnce(&Topic) -> T,
    ) -> Result<(T, u32), PartitionFault> {
        self.meta.read(|state| {
            let is_there = state.topic(topic).is_some_and(|found| partition < found.partitions as i32);
            if !is_there && !self.has_caught_up(state) {
                return Err(PartitionFault::NotKnownYet);
            }
            let found = state.topic(topic).ok_or_else(|| PartitionFault::NoTopic(topic.to_string()))?;
            match u32::try_from(partition) {
                Ok(number) if number < found.partitions => Ok((look(found), number)),
                _ => {
                    let (topic, partitions) = (topic.to_string(), found.partitions);
                    Err(PartitionFault::NoPartition { topic, partition, partitions })
                }
            }
        })
    }

    /// All topics, by name.
    pub(crate) fn topics(&self) -> Vec<(String, Topic)> {
        self.meta
            .read(|state| state.topics().map(|(name, topic)| (name.to_string(), topic.clone())).collect())
    }

    /// A partition of the topic with this id.
    ///
    /// # Errors
    /// If it cannot be used now.
    pub(crate) fn partition_of(&self, topic: u32, number: u32) -> Result<Arc<Partition>, PartitionFault> {
        self.partitions.opened(topic, number)
    }

    /// A partition, without waiting for one that is being opened.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub(crate) fn partition_now(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<Arc<Partition>, PartitionFault> {
        let (id, number) = self.find(topic, partition, |topic| topic.id)?;
        self.partitions.opened(id, number)
    }

    /// A partition. If it is being opened, waits for it.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub async fn partition(&self, topic: &str, partition: i32) -> Result<Arc<Partition>, PartitionFault> {
        let (id, number) = self.find(topic, partition, |topic| topic.id)?;
        self.partition_here(id, number).await
    }

    /// A partition of the topic with this id, when it is open.
    async fn partition_here(&self, topic: u32, number: u32) -> Result<Arc<Partition>, PartitionFault> {
        // A copy that is not needed any more hears of nothing new.
        let leads = || self.partition_of(topic, number).is_ok_and(|here| here.group().leading_term().is_ok());
        match leads() || self.should_have(topic, number) {
            true => self.partitions.get(topic, number).await,
            false => Err(PartitionFault::Elsewhere),
        }
    }

    /// The largest batch that a topic takes.
    pub(crate) fn batch_bytes_max(&self, topic: &str) -> usize {
        self.meta
            .read(|state| state.topic(topic).map_or(usize::MAX, |topic| topic.settings.max_message_bytes()))
    }

    /// A new id for an idempotent producer.
    ///
    /// # Errors
    /// If the meta log gives none.
    pub async fn producer_id(&self) -> Result<i64, MetaError> {
        let mut ids = self.producer_ids.lock().await;
        if ids.is_empty()
            && let MetaAnswer::ProducerIds(first) = self.meta.write(&MetaCommand::TakeProducerIds).await?
        {
            *ids = first..first + PRODUCER_IDS_IN_BLOCK;
        }
        Ok(ids.next().unwrap_or_default())
    }

    /// Opens the partitions that topics have, and removes those of deleted ones.
    fn open_partitions(&self) {
        let is_present = self.meta.read(|state| self.has_caught_up(state));
        // An old state may say that no other node has a partition.
        if is_present || !self.is_new_member {
            self.partitions.follow(is_present, || self.topics());
        }
    }

    /// Whether the state has all that the cluster knew when this node started.
    pub(crate) fn has_caught_up(&self, state: &MetaState) -> bool {
        state.changes() >= self.changes_at_start.load(Ordering::Relaxed)
    }

    /// Returns when the default partition is open, or at once if it is not here.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub async fn wait_until_ready(&self) -> Result<(), PartitionFault> {
        match self.partition(DEFAULT_TOPIC, 0).await {
            Ok(_)
            | Err(PartitionFault::NoTopic(_) | PartitionFault::NotKnownYet | PartitionFault::Elsewhere) => {
                Ok(())
            }
            Err(fault) => Err(fault),
        }
    }

    /// Waits until its partitions are open, and returns whether none has failed or lost entries, and the store has what has left them.
    pub async fn has_lost_nothing(&self) -> bool {
        for (_, topic) in self.topics() {
            for number in 0..topic.partitions {
                let partition = match self.partition_here(topic.id, number).await {
                    Ok(partition)
                        if partition.group().log().lost().is_ok_and(|lost| lost.is_empty())
                            && !partition.group().promised().is_damaged() =>
                    {
                        partition
                    }
                    Err(PartitionFault::Elsewhere) => continue,
                    _ => return false,
                };
                if let Some((stored, _)) = partition.only_stored()
                    && partition.peek(stored.end - 1, 1, 1).await.is_err()
                {
                    return false;
                }
            }
        }
        self.local_groups.losses.all().is_empty()
    }

    /// Sets how long a replica that cannot know whether it is whole waits for the last of the others. Only the first call counts.
    pub fn set_replica_wait(&self, time: Duration) {
        self.local_groups.ledger.set_patience(time);
    }

    /// Whether its [`Node::fault`] ends if it is opened again: the others have gone on without the end of its meta log.
    pub fn heals_by_restart(&self) -> bool {
        self.meta.fault().as_deref() == Some(GAVE_WAY)
    }

    /// Opens again what has failed. The node does so every ten seconds.
    pub async fn open_again(&self) {
        self.partitions.forget_failed().await;
        self.open_partitions();
    }

    /// Ends the node in good order. Batches on their way are written or fail.
    ///
    /// # Errors
    /// The first thing that could not be written.
    pub async fn stop(&self) -> Result<(), NodeError> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).abort_all();
        self.report_denials(Duration::ZERO).await;
        // Each writes down where it is.
        self.room.need();
        let partitions = self.partitions.stop().await;
        let meta = self.meta.stop().await;
        let promises = self.local_groups.close();
        let identity = self.identity_file.lock().unwrap_or_else(PoisonError::into_inner).take();
        let identity = identity.map_or(Ok(()), IdentityFile::close);
        partitions?;
        meta?;
        promises?;
        Ok(identity?)
    }
}

/// Opens the meta log. A damaged one waits for the help of other nodes.
async fn open_meta(
    dir: &Path,
    options: GroupOptions,
    replication: Option<Replication>,
) -> Result<MetaLog, GroupError> {
    let begun = Instant::now();
    let mut is_said = false;
    loop {
        match MetaLog::open(dir, options.clone(), replication.clone()).await {
            // The others may still take this process for the one before it, or have no leader.
            Err(GroupError::Repair(error)) if begun.elapsed() < MEND_TIME => {
                if !std::mem::replace(&mut is_said, true) {
                    tracing::warn!(%error, "the log of topics waits for other nodes");
                }
                tokio::time::sleep(MEND_AGAIN_AFTER).await;
            }
            opened => return opened,
        }
    }
}

/// Writes the first topic and the first node down, unless they are.
async fn begin_cluster(meta: &MetaLog, name: &str, contact: Option<Contact>) -> Result<(), MetaError> {
    if meta.read(MetaState::next_topic_id) == 0 {
        let (name, partitions, settings) = (DEFAULT_TOPIC.to_string(), 1, Vec::new());
        meta.write(&MetaCommand::CreateTopic { name, partitions, settings }).await?;
    }
    if let Some(contact) = contact
        && meta.read(|state| state.nodes().is_empty())
    {
        // Before anybody joins: a node that is not in the cluster gets no partitions.
        let node = ClusterNode { name: name.to_string(), contact, ..ClusterNode::default() };
        meta.write(&MetaCommand::SetNode { id: FIRST_NODE, node }).await?;
    }
    Ok(())
}

/// How many files the process may have open; `None` if there is no limit.
fn files_max() -> Option<usize> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current.map(|files| files as usize)
}

/// Deletes old records where topics ask for it, and tries again what could not be opened, as long as the node is open.
async fn retain(node: std::sync::Weak<Node>, scrub_days: u32) {
    let mut scrubber = Scrubber::default();
    loop {
        tokio::time::sleep(RETENTION_EVERY).await;
        let Some(node) = node.upgrade() else { return };
        // Also opens those of topics whose maker went away when they were in the meta log.
        node.open_again().await;
        node.room.hold(node.partitions.count());
        node.meta.group().log().close_idle_segments();
        for (place, partition) in node.partitions.all() {
            partition.forget_idle_reads();
            partition.group().log().close_idle_segments();
            // What readers have found damaged.
            mend(&partition).await;
            if !node.should_have(place.0, place.1) {
                node.leave(place).await;
            }
        }
        if scrub_days > 0 {
            scrubber.turn(&node, scrub_days, RETENTION_EVERY).await;
        }
        node.delete_old_records().await;
        node.groups.expire().await;
    }
}
