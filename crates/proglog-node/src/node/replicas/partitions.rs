//! The partitions that a node has open.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lsfs::{SpacePolicy, StreamOptions};
use proglog_partition::partition::Partition;
use proglog_partition::tier::Tier;
use proglog_replication::cluster::Peers;
use proglog_replication::metrics::Metrics;
use proglog_replication::raft::{GroupError, GroupOptions, LocalGroups, Replication};
use proglog_wire::threads::{Threads, lock};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::fault::PartitionFault;
use super::removal::Removal;
use super::scrub::mend;
use super::slot::{Opened, Slot, stop_opened};
use super::storage::Storage;
use crate::meta::{Deferred, MetaLog, MetaState, Place, Topic};
use crate::node::layout::{DELETED_FILE, NODE_DIR, group_of, topic_dir};

/// Partitions that are opened or stopped at the same time.
const AT_ONCE: usize = 32;
/// A partition that needs the help of other nodes waits this long for it, before it is given up for a while.
const HELP_TIME: Duration = Duration::from_secs(5);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// A request waits this long for a partition that is being opened.
const OPENING_WAIT: Duration = Duration::from_secs(10);
/// Memory for the newest entries of all partitions, and the most that one gets of it. The page cache has those before.
const CACHE_BYTES: usize = 32 << 20;
const CACHE_SHARE_MAX: usize = 1 << 20;
/// Partitions share so many signals that one was opened, so that one without a slot takes no memory.
const SIGNALS: usize = 256;

/// Partitions that this node need not open, unless it has files of them.
struct Unassigned {
    name: String,
    topic: Topic,
    /// Their numbers, and whether each is dormant.
    partitions: Vec<(u32, bool)>,
}

/// The memory for the newest entries of each partition. It changes in steps, since all partitions must hear of a change.
fn cache_share(partitions: usize) -> usize {
    let step = partitions.next_power_of_two().div_ceil(16);
    CACHE_SHARE_MAX.min(CACHE_BYTES / partitions.max(1).next_multiple_of(step))
}

/// The partitions of this node, by topic id and number.
pub(crate) struct Partitions {
    pub(crate) storage: Storage,
    dir: PathBuf,
    node_id: u64,
    /// The way to the other nodes, and from them. `None` for a node that is never in a cluster.
    cluster: Option<(Arc<Peers>, Arc<LocalGroups>)>,
    threads: Threads,
    metrics: Arc<Metrics>,
    tier: Option<Arc<Tier>>,
    slots: Mutex<BTreeMap<(u32, u32), Slot>>,
    /// By topic id, how many of its partitions were looked for on the disk. It is locked after `slots`.
    searched: Mutex<BTreeMap<u32, u32>>,
    turns: Arc<Semaphore>,
    /// What each partition gets of [`CACHE_BYTES`].
    cache_share: Arc<Mutex<usize>>,
    /// Why partitions could not be opened the last time. They are tried again and again, and each reason is logged once.
    logged: Arc<Mutex<BTreeMap<(u32, u32), String>>>,
    /// Changes when there are other slots. `false` once the node stops.
    is_running: watch::Sender<bool>,
    signals: Vec<watch::Sender<u64>>,
}

impl Partitions {
    pub(crate) fn new(
        storage: Storage,
        dir: PathBuf,
        node_id: u64,
        cluster: Option<(Arc<Peers>, Arc<LocalGroups>)>,
        threads: Threads,
        metrics: Arc<Metrics>,
        tier: Option<Arc<Tier>>,
    ) -> Partitions {
        Partitions {
            storage,
            dir,
            node_id,
            cluster,
            threads,
            metrics,
            tier,
            slots: Mutex::default(),
            searched: Mutex::default(),
            turns: Arc::new(Semaphore::new(AT_ONCE)),
            cache_share: Arc::default(),
            logged: Arc::default(),
            is_running: watch::Sender::new(true),
            signals: (0..SIGNALS).map(|_| watch::Sender::new(0)).collect(),
        }
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<(u32, u32), Slot>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens the partitions that are missing, and removes those of topics that are gone. The topics are read when nobody else
    /// does so: an older list would lack topics that are there. New logs are made only if `is_present`.
    pub(super) fn follow(&self, is_present: bool, meta: &MetaLog) {
        let mut slots = self.slots();
        if !*self.is_running.borrow() {
            return;
        }
        let (ids, unassigned): (BTreeSet<u32>, Vec<Unassigned>) = meta.read(|state| {
            let unassigned =
                state.topics().filter_map(|topic| self.open_assigned(&mut slots, state, topic, is_present));
            (state.topics().map(|(_, topic)| topic.id).collect(), unassigned.collect())
        });
        let mut gone = BTreeMap::<(u32, PathBuf), Vec<watch::Receiver<Opened>>>::new();
        slots.retain(|(id, _), slot| {
            let is_there = ids.contains(id);
            if !is_there {
                gone.entry((*id, slot.topic_dir.clone())).or_default().push(slot.opened.clone());
            }
            is_there
        });
        lock(&self.logged).retain(|(id, _), _| ids.contains(id));
        lock(&self.searched).retain(|id, _| ids.contains(id));
        for ((id, dir), partitions) in gone {
            tokio::spawn(self.removal(dir, partitions).remove_topic(id));
        }
        unassigned.into_iter().for_each(|topic| self.open_stored(&mut slots, topic));
        let share = cache_share(slots.len());
        if std::mem::replace(&mut *lock(&self.cache_share), share) != share {
            slots
                .values()
                .filter_map(Slot::open)
                .for_each(|partition| partition.group().set_cache_bytes(share));
        }
        drop(slots);
        self.is_running.send_modify(|_| {});
    }

    /// Opens the missing partitions of a topic that are assigned to this node. Returns the others, unless the disk was searched for them.
    ///
    /// This runs at each change of the metadata, so it neither copies nor looks anything up for a partition that stays as it is.
    fn open_assigned(
        &self,
        slots: &mut BTreeMap<Place, Slot>,
        state: &MetaState,
        (name, topic): (&str, &Topic),
        is_present: bool,
    ) -> Option<Unassigned> {
        let searched = lock(&self.searched).insert(topic.id, topic.partitions).unwrap_or(0);
        let places = (topic.id, 0)..(topic.id, topic.partitions);
        let mut existing = slots.range(places.clone()).map(|(place, _)| place.1).peekable();
        let dormant = state.deferred().range(places).filter(|(_, deferred)| **deferred == Deferred::Dormant);
        let mut dormant = dormant.map(|(place, _)| place.1).peekable();
        let (mut assigned, mut partitions) = (Vec::new(), Vec::new());
        for (number, nodes) in (0u32..).zip(&topic.replicas) {
            let is_dormant = dormant.next_if_eq(&number).is_some();
            if existing.next_if_eq(&number).is_some() {
                continue;
            }
            if is_present && !is_dormant && nodes.contains(&self.node_id) {
                assigned.push(number);
            } else if number >= searched {
                partitions.push((number, is_dormant));
            }
        }
        assigned.into_iter().for_each(|number| self.add_slot(slots, name, topic, number));
        (!partitions.is_empty()).then(|| Unassigned {
            name: name.to_string(),
            topic: topic.clone(),
            partitions,
        })
    }

    /// Opens the partitions that have files here. Those count until the other nodes do without them.
    fn open_stored(
        &self,
        slots: &mut BTreeMap<Place, Slot>,
        Unassigned { name, topic, partitions }: Unassigned,
    ) {
        let (disk, topic_dir) = (&self.storage.env.disk, topic_dir(&self.dir, &name, topic.id));
        let listed = disk.list_dirs(&topic_dir).map(BTreeSet::from_iter);
        for (number, is_dormant) in partitions {
            let has_files = match &listed {
                Ok(names) if is_dormant => names.contains(&number.to_string()),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
                _ => disk.exists(&topic_dir.join(number.to_string())),
            };
            if has_files {
                self.add_slot(slots, &name, &topic, number);
            }
        }
    }

    fn add_slot(&self, slots: &mut BTreeMap<Place, Slot>, name: &str, topic: &Topic, number: u32) {
        let slot = self.open(&topic_dir(&self.dir, name, topic.id), name, topic, number);
        let replaced = slots.insert((topic.id, number), slot);
        assert!(replaced.is_none(), "{name}/{number} is opened twice");
    }

    /// Forgets the partitions that could not be opened and those whose logs have failed, so that they are opened again.
    pub(super) async fn forget_failed(&self) {
        for (_, partition) in self.all().into_iter().filter(|(_, partition)| partition.fault().is_some()) {
            if !partition.is_stopped() {
                // It may have failed at a damaged entry, and the next open would not know of that.
                mend(&partition).await;
            }
            // Its files are free then. Its writers have heard what went wrong.
            let _known = partition.stop().await;
        }
        // Others may have failed meanwhile. They are stopped the next time.
        let mut slots = self.slots();
        lock(&self.searched).clear();
        slots.retain(|_, slot| match &*slot.opened.borrow() {
            _ if slot.is_removed => true,
            Some(Ok(partition)) => !partition.is_stopped(),
            Some(Err(_)) => false,
            None => true,
        });
    }

    /// Removes a copy that nobody needs, with its files.
    pub(crate) async fn remove_copy(&self, place: (u32, u32)) {
        let found = self.slots().get_mut(&place).map(|slot| {
            slot.is_removed = true;
            (slot.topic_dir.clone(), slot.opened.clone())
        });
        let Some((topic_dir, opened)) = found else { return };
        self.removal(topic_dir.join(place.1.to_string()), vec![opened])
            .remove(move |other| other == place)
            .await;
        // Not before: it would be opened again.
        self.slots().remove(&place);
    }

    fn removal(&self, dir: PathBuf, partitions: Vec<watch::Receiver<Opened>>) -> Removal {
        let local_groups = self.cluster.as_ref().map(|(_, groups)| Arc::clone(groups));
        Removal { env: self.storage.env.clone(), local_groups, dir, partitions }
    }

    /// Whether a partition is here, open or not.
    pub(crate) fn has(&self, place: (u32, u32)) -> bool {
        self.slots().contains_key(&place)
    }

    fn signal_of(&self, (topic, number): Place) -> &watch::Sender<u64> {
        &self.signals[topic.wrapping_add(number) as usize % SIGNALS]
    }

    /// It changes when this partition is opened, and with some others.
    pub(super) fn opens(&self, place: Place) -> watch::Receiver<u64> {
        self.signal_of(place).subscribe()
    }

    /// Whether any partition is being opened.
    pub(crate) fn is_opening(&self) -> bool {
        self.turns.available_permits() < AT_ONCE
    }

    /// How many partitions there are.
    pub(crate) fn count(&self) -> usize {
        self.slots().len()
    }

    /// How many could not be opened, or have failed since. One that was stopped for its removal has not failed.
    pub(crate) fn failed(&self) -> usize {
        let opened = |(place, slot): (&Place, &Slot)| Some((*place, slot.opened.borrow().clone()?));
        let mut failed: Vec<_> = self.slots().iter().filter_map(opened).collect();
        failed.retain(|(_, opened)| !opened.as_ref().is_ok_and(|open| open.fault().is_none()));
        // Only now, because a removal may have begun since the slots were read. It changes the slot before it stops the log.
        let slots = self.slots();
        failed.iter().filter(|(place, _)| slots.get(place).is_some_and(|slot| !slot.is_removed)).count()
    }

    fn open(&self, topic_dir: &Path, name: &str, topic: &Topic, number: u32) -> Slot {
        let (sender, opened) = watch::channel(None);
        let (dir, turns) = (topic_dir.join(number.to_string()), Arc::clone(&self.turns));
        let stream = StreamOptions {
            segment_bytes: topic.settings.segment_bytes(),
            cache_bytes: 0,
            // Small writes are synced in the journal, so zeros would gain nothing.
            space: SpacePolicy::Allocate,
            ..StreamOptions::default()
        };
        let metrics = Arc::clone(&self.metrics);
        let options = GroupOptions { env: self.storage.lean.clone(), node_id: self.node_id, stream, metrics };
        let replication = self.cluster.as_ref().map(|(peers, local_groups)| {
            let nodes = topic.replicas[number as usize].clone();
            let has_others = nodes.iter().any(|node| *node != self.node_id);
            let begins = nodes.contains(&self.node_id) && !topic.begun.contains(&number);
            if let Some(first) = nodes.first() {
                local_groups.prefer_leader(group_of((topic.id, number)), *first);
            }
            Replication {
                group: group_of((topic.id, number)),
                begins_with: if begins { nodes } else { Vec::new() },
                has_others,
                heartbeat_ms: topic.heartbeat_ms_of(number).into(),
                peers: Arc::clone(peers),
                local_groups: Arc::clone(local_groups),
            }
        });
        let (is_running, identity_dir) = (self.is_running.subscribe(), self.dir.with_file_name(NODE_DIR));
        let folder = self.tier.as_ref().map(|tier| tier.folder(name, topic.id, number));
        let (logged, place) = (Arc::clone(&self.logged), (topic.id, number));
        let (storage, cache_share) = (self.storage.clone(), Arc::clone(&self.cache_share));
        let signal = self.signal_of(place).clone();
        self.threads.next().spawn(async move {
            let begun = Instant::now();
            let opened = loop {
                let turn = turns.acquire().await;
                if !*is_running.borrow() {
                    return;
                }
                // Else a new log would be made where the node's directory was, and be missing where it is.
                if !storage.env.disk.exists(&identity_dir) {
                    let source = std::io::Error::other("the directory of the node was moved or removed");
                    break Err(GroupError::State { dir: dir.clone(), source });
                }
                match storage.open_partition(&dir, options.clone(), replication.clone()).await {
                    // There may be a leader in a moment, who can help.
                    Err(GroupError::Repair(_)) if begun.elapsed() < HELP_TIME => {
                        drop(turn);
                        tokio::time::sleep(ASK_AGAIN_AFTER).await;
                    }
                    opened => break opened,
                }
            };
            match opened.as_ref().map_err(GroupError::to_string) {
                Ok(_) => drop(lock(&logged).remove(&place)),
                Err(error) if lock(&logged).insert(place, error.clone()).as_ref() == Some(&error) => {}
                Err(error) => tracing::error!(dir = %dir.display(), %error, "a partition cannot be used"),
            }
            let share = lock(&cache_share);
            let opened = opened.inspect(|partition| partition.group().set_cache_bytes(*share));
            sender.send_replace(Some(
                opened.map(|partition| Arc::new(partition.with_folder(folder))).map_err(Arc::new),
            ));
            signal.send_modify(|count| *count += 1);
        });
        Slot { topic_dir: topic_dir.to_path_buf(), opened, is_removed: false }
    }

    /// A partition, when it is open.
    pub(crate) async fn get(&self, topic: u32, number: u32) -> Result<Arc<Partition>, PartitionFault> {
        let waited = tokio::time::timeout(OPENING_WAIT, self.wait_for(topic, number)).await;
        waited.unwrap_or(Err(PartitionFault::Opening))
    }

    /// A partition, if it is open by now.
    pub(crate) fn opened(&self, topic: u32, number: u32) -> Result<Arc<Partition>, PartitionFault> {
        let slots = self.slots();
        let opened = slots.get(&(topic, number)).and_then(|slot| slot.opened.borrow().clone());
        opened.map_or(Err(PartitionFault::Opening), |result| result.map_err(PartitionFault::Failed))
    }

    async fn wait_for(&self, topic: u32, number: u32) -> Result<Arc<Partition>, PartitionFault> {
        let mut changes = self.is_running.subscribe();
        loop {
            if !*changes.borrow_and_update() {
                return Err(PartitionFault::Stopping);
            }
            let opened = self.slots().get(&(topic, number)).map(|slot| slot.opened.clone());
            match opened {
                Some(mut opened) => {
                    // It was removed before it was open.
                    let Ok(opened) = opened.wait_for(Option::is_some).await else { continue };
                    return match opened.clone() {
                        Some(result) => result.map_err(PartitionFault::Failed),
                        None => Err(PartitionFault::Opening),
                    };
                }
                // The topic was made a moment ago, or is being deleted.
                None => drop(changes.changed().await),
            }
        }
    }

    /// All open partitions.
    pub(crate) fn all(&self) -> Vec<((u32, u32), Arc<Partition>)> {
        self.slots().iter().filter_map(|(place, slot)| Some((*place, slot.open()?))).collect()
    }

    /// Removes what is left of topics that were deleted just before the node stopped. Directories that the meta log does not
    /// know are left alone.
    pub(crate) fn remove_deleted(&self, state: &MetaState) {
        let Ok(names) = self.storage.env.disk.list_dirs(&self.dir) else { return };
        for name in names {
            let id = name.rsplit_once('-').and_then(|(_, id)| id.parse::<u32>().ok());
            let dir = self.dir.join(&name);
            match id {
                // A meta log from a backup may bring a marked topic back.
                Some(id) if state.topics().any(|(_, topic)| topic.id == id) => {
                    let mark = dir.join(DELETED_FILE);
                    if self.storage.env.disk.exists(&mark)
                        && let Err(error) = self.storage.env.disk.remove(&mark)
                    {
                        tracing::warn!(file = %mark.display(), %error, "verify skips this topic until the file is removed");
                    }
                }
                Some(id) if state.has_deleted(id) => {
                    tokio::spawn(self.removal(dir, Vec::new()).remove_topic(id));
                }
                None if lsfs::io::volume::is_system_dir(&name) => {}
                _ => tracing::warn!(dir = %dir.display(), "no topic has this directory; it is left alone"),
            }
        }
    }

    /// Stops all partitions, and returns the first error.
    pub(crate) async fn stop(&self) -> Result<(), GroupError> {
        let slots = {
            let mut slots = self.slots();
            self.is_running.send_replace(false);
            std::mem::take(&mut *slots)
        };
        let mut stopping = JoinSet::new();
        for (_, mut slot) in slots {
            let turns = Arc::clone(&self.turns);
            stopping.spawn(async move {
                // Those that are being opened have a turn themselves.
                let _never_opened = slot.opened.wait_for(Option::is_some).await.is_err();
                let _turn = turns.acquire().await;
                stop_opened(slot.opened).await
            });
        }
        let mut result = Ok(());
        while let Some(stopped) = stopping.join_next().await {
            let stopped = stopped.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
            result = result.and(stopped);
        }
        result.and(self.storage.close().await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_share_changes_rarely_and_uses_most_of_the_cache() {
        assert!((0..=10_000).map(cache_share).collect::<BTreeSet<_>>().len() < 100);
        assert!(
            (32..=10_000)
                .all(|count| (CACHE_BYTES / 8 * 7..=CACHE_BYTES).contains(&(count * cache_share(count))))
        );
    }
}
