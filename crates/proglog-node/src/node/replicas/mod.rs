//! The partitions that this node has, with their disk and their store.

pub(super) mod appending;
mod disk_usage;
pub(super) mod fault;
pub(super) mod led;
pub(super) mod limits;
pub(super) mod load;
pub(super) mod moving;
pub(super) mod partitions;
mod removal;
pub(super) mod retention;
pub(super) mod room;
pub(super) mod scrub;
mod slot;
pub(super) mod stalls;
pub(super) mod storage;
mod store;
pub(super) mod wake_window;
mod waking;

use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use lsfs::Env;
use proglog_partition::partition::Partition;
use proglog_partition::tier::Tier;
use proglog_replication::metrics::Metrics;
use proglog_replication::raft::LocalGroups;

use super::layout::DEFAULT_TOPIC;
use super::membership::Membership;
use crate::api::Finding;
use crate::meta::{MetaLog, MetaState, Topic};
use fault::PartitionFault;
use load::Load;
use partitions::Partitions;
use room::Room;
use stalls::Stalls;

pub struct Replicas {
    pub(super) membership: Arc<Membership>,
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    pub(super) meta: Arc<MetaLog>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) local_groups: Arc<LocalGroups>,
    pub(super) partitions: Partitions,
    pub(super) room: Room,
    /// Where old records go.
    pub(super) tier: Option<Arc<Tier>>,
    pub(super) load: Arc<Load>,
    pub(super) table_holds: retention::TableHolds,
    /// What `lsfs verify` has found last.
    findings: Mutex<Vec<Finding>>,
    pub(super) stalls: Mutex<Stalls>,
    wanted: waking::Wanted,
    /// What the journal and the own object store take on the disk.
    shared_bytes: AtomicU64,
}

impl Replicas {
    pub(super) fn new(
        membership: Arc<Membership>,
        metrics: Arc<Metrics>,
        partitions: Partitions,
        room: Room,
        tier: Option<Arc<Tier>>,
    ) -> Replicas {
        Replicas {
            env: membership.env.clone(),
            dir: membership.dir.clone(),
            meta: Arc::clone(&membership.meta),
            local_groups: Arc::clone(&membership.local_groups),
            load: Arc::new(Load::new(Arc::clone(&metrics))),
            membership,
            metrics,
            partitions,
            room,
            tier,
            table_holds: Mutex::default(),
            findings: Mutex::default(),
            stalls: Mutex::default(),
            wanted: waking::Wanted::default(),
            shared_bytes: AtomicU64::new(0),
        }
    }

    #[cfg(test)]
    pub(crate) fn save_promises(&self) -> lsfs::Result<()> {
        self.local_groups.ledger.save()
    }

    /// The nodes that are in sync with a partition, if this node leads it.
    pub(super) fn in_sync_here(&self, partition: &Partition) -> Option<Vec<u64>> {
        let in_sync = partition.group().isr(|node| self.membership.incarnation(node))?;
        Some(match partition.next_offset() {
            // Nobody lacks a record.
            0 => partition
                .group()
                .status()
                .voters
                .into_iter()
                .filter(|node| self.membership.is_alive(*node))
                .collect(),
            _ => in_sync,
        })
    }

    /// Whether this node has everything that it should have, and room for more: it can take another one's place.
    pub(super) fn is_ready(&self) -> bool {
        let here = self.membership.identity.id;
        let mut assigned = Vec::new();
        self.meta.read(|state| {
            for (_, topic) in state.topics() {
                let placed = (0u32..).zip(&topic.replicas).filter(|(_, nodes)| nodes.contains(&here));
                assigned.extend(placed.map(|(number, _)| (topic.id, number)));
            }
        });
        let has_all = assigned.into_iter().all(|(topic, number)| {
            self.partitions.opened(topic, number).is_ok_and(|partition| partition.group().is_voter())
                || self.is_dormant((topic, number))
        });
        // Before the meta log says that it is there, it is given nothing, and knows of no topics.
        let is_there = |state: &MetaState| {
            self.membership.peers.is_none() || state.nodes().get(&here).is_some_and(|node| !node.is_away)
        };
        has_all
            && self.meta.group().promised().is_kept()
            && self.meta.read(is_there)
            && !self.is_nearly_full()
    }

    /// Hands all logs over that this node leads, so that nobody waits for an election when it stops.
    pub(crate) async fn hand_over(&self) {
        let partitions = self.partitions.all();
        let handed = partitions.iter().map(|(_, partition)| partition.group().hand_over(None));
        let _elections = futures_util::future::join_all(handed).await;
        self.meta.group().hand_over(None).await;
    }

    /// Looks at a topic that has this partition. Returns what was seen, and the partition's number.
    pub fn find<T>(
        &self,
        topic: &str,
        partition: i32,
        look: impl FnOnce(&Topic) -> T,
    ) -> Result<(T, u32), PartitionFault> {
        self.meta.read(|state| {
            let is_there = state.topic(topic).is_some_and(|found| partition < found.partitions as i32);
            if !is_there && !self.membership.has_caught_up(state) {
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

    /// The journal that all partitions share.
    pub fn journal(&self) -> &lsfs::Journal {
        &self.partitions.storage.journal
    }

    /// All topics, by name.
    pub fn topics(&self) -> Vec<(String, Topic)> {
        self.meta
            .read(|state| state.topics().map(|(name, topic)| (name.to_string(), topic.clone())).collect())
    }

    /// A partition of the topic with this id.
    ///
    /// # Errors
    /// If it cannot be used now.
    pub fn partition_of(&self, topic: u32, number: u32) -> Result<Arc<Partition>, PartitionFault> {
        self.partitions.opened(topic, number)
    }

    /// A partition, without waiting for one that is being opened.
    ///
    /// # Errors
    /// See [`PartitionFault`].
    pub fn partition_now(&self, topic: &str, partition: i32) -> Result<Arc<Partition>, PartitionFault> {
        let (id, number) = self.find(topic, partition, |topic| topic.id)?;
        self.partitions.opened(id, number)
    }

    /// A partition. If it is dormant or being opened, waits for it.
    pub(crate) async fn partition(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<Arc<Partition>, PartitionFault> {
        let (id, number) = self.find(topic, partition, |topic| topic.id)?;
        self.partition_here(id, number).await
    }

    /// A partition of the topic with this id, when it is open.
    pub(super) async fn partition_here(
        &self,
        topic: u32,
        number: u32,
    ) -> Result<Arc<Partition>, PartitionFault> {
        // A copy that is not needed any more hears of nothing new.
        match self.partition_of(topic, number) {
            Ok(here) if here.group().leading_term().is_ok() => Ok(here),
            _ if self.should_have(topic, number) => {
                self.wake((topic, number)).await?;
                self.partitions.get(topic, number).await
            }
            _ => Err(PartitionFault::Elsewhere),
        }
    }

    /// Opens the partitions that topics have, and removes those of deleted ones.
    pub(super) fn open_partitions(&self) {
        let is_present = self.meta.read(|state| self.membership.has_caught_up(state));
        // An old state may say that no other node has a partition.
        if is_present || !self.membership.is_new_member {
            self.partitions.follow(is_present, &self.meta);
        }
    }

    /// Returns when the default partition is open, or at once if it is not here.
    pub(crate) async fn wait_until_ready(&self) -> Result<(), PartitionFault> {
        match self.partition(DEFAULT_TOPIC, 0).await {
            Ok(_)
            | Err(PartitionFault::NoTopic(_) | PartitionFault::NotKnownYet | PartitionFault::Elsewhere) => {
                Ok(())
            }
            Err(fault) => Err(fault),
        }
    }

    /// Waits until its partitions are open, and returns whether none has failed or lost entries, and the store has what has left them.
    pub(crate) fn has_lost_nothing(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            for (_, topic) in self.topics() {
                for number in (0..topic.partitions).filter(|number| !self.is_dormant((topic.id, *number))) {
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
        })
    }

    /// Opens again what has failed. The node does so every ten seconds.
    pub(crate) async fn open_again(&self) {
        self.partitions.forget_failed().await;
        self.open_partitions();
    }

    /// Whether the meta log gives a partition to this node.
    pub(super) fn should_have(&self, topic: u32, number: u32) -> bool {
        self.meta.read(|state| state.nodes_of((topic, number)).contains(&self.membership.identity.id))
    }
}
