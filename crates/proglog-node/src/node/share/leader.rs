//! The share partitions that this node leads: it takes their states from the metadata log, saves them, and ends their locks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use proglog_partition::partition::{FetchError, Partition};
use proglog_wire::checksum::crc32c;
use proglog_wire::threads::lock;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep};

use super::batches::{Batches, CACHE_BYTES};
use super::dead_letters;
use super::error::ShareError;
use super::partition::{Key, SharePartition, Unsaved};
use super::window::{Rules, Window};
use crate::api::ShareUsage;
use crate::meta::{
    GROUP_LEVEL, MetaError, MetaState, OffsetReset, Place, ShareAnswer, ShareBudgets, ShareChange, ShareSave,
    ShareState,
};
use crate::node::clock::now_ms;
use crate::node::replicas::Replicas;
use crate::node::routing::Router;

/// An entry of the metadata log takes no more saves once it is this large.
const ENTRY_BYTES: usize = 512 << 10;
/// A lock ends at most this much too late.
const SWEEP_EVERY: Duration = Duration::from_millis(100);
/// How often the whole table in the metadata log is looked at.
const SURVEY_EVERY: Duration = Duration::from_secs(1);
/// After this time without a delivery, a share partition gives up its batches, and after that one its window, if no session has it.
const BATCHES_IDLE: Duration = Duration::from_secs(5);
const WINDOW_IDLE: Duration = Duration::from_secs(300);

pub struct SharePartitions {
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    open: Mutex<BTreeMap<Key, Arc<SharePartition>>>,
    /// The workers of a group must not take its state from each other.
    taking: [tokio::sync::Mutex<()>; 64],
    unsaved: Arc<Unsaved>,
    cache: Arc<Semaphore>,
    budgets: Mutex<ShareBudgets>,
    pub(super) next_session: AtomicU64,
}

fn rules_of(state: &MetaState, group: &str) -> Rules {
    let settings = state.group_settings(group);
    Rules {
        lock_duration: settings.lock_duration(),
        delivery_limit: settings.delivery_count_limit(),
        max_locks: settings.max_record_locks(),
        allows_renewal: settings.allows_renewal(),
        has_dead_letters: settings.dead_letter_topic().is_some(),
        reads_committed: settings.reads_committed(),
    }
}

impl SharePartitions {
    pub(crate) fn new(replicas: &Arc<Replicas>, router: &Arc<Router>) -> SharePartitions {
        SharePartitions {
            replicas: Arc::clone(replicas),
            router: Arc::clone(router),
            open: Mutex::default(),
            taking: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            unsaved: Arc::default(),
            cache: Arc::new(Semaphore::new(CACHE_BYTES)),
            budgets: Mutex::default(),
            next_session: AtomicU64::new(0),
        }
    }

    /// By group, if this node leads the partition.
    pub fn usage(&self, place: Place) -> BTreeMap<String, ShareUsage> {
        let open = lock(&self.open);
        let of_place = open.range((place, Arc::from(""))..).take_while(|((other, _), _)| *other == place);
        let usage = |partition: &SharePartition| ShareUsage {
            in_flight: lock(&partition.window).locked_records(),
            redeliveries: partition.redeliveries.load(Ordering::Relaxed),
        };
        of_place.map(|((_, group), partition)| (group.to_string(), usage(partition))).collect()
    }

    /// What keeps queues from working as they should.
    pub(crate) fn warning(&self) -> Option<String> {
        let stuck = self.all().into_iter().find_map(|partition| lock(&partition.trouble).clone());
        let budgets = *lock(&self.budgets);
        stuck.or_else(|| {
            (budgets.has_too_many_partitions || budgets.has_too_many_ranges).then(|| {
                "share groups have used up their room in the metadata log: delete those that are not used"
                    .to_string()
            })
        })
    }

    fn all(&self) -> Vec<Arc<SharePartition>> {
        lock(&self.open).values().cloned().collect()
    }

    /// Gives a share partition the present settings of its group, and returns whether it is still this node's.
    pub(super) fn refresh(&self, partition: &SharePartition) -> bool {
        let (place, group) = &partition.key;
        let rules = self.replicas.meta.read(|state| {
            (state.share_partition(group, *place)?.owner == Some(partition.owner))
                .then(|| rules_of(state, group))
        });
        let Some(rules) = rules.filter(|_| partition.is_open()) else {
            partition.close();
            return false;
        };
        let is_constrained = lock(&self.budgets).has_too_many_ranges;
        partition.change(|window| (window.rules, window.is_constrained) = (rules, is_constrained));
        true
    }

    fn find(&self, key: &Key) -> Option<Arc<SharePartition>> {
        let known = lock(&self.open).get(key).cloned();
        known.filter(|partition| self.refresh(partition))
    }

    pub(super) fn has_started(&self, (place, group): &Key) -> bool {
        self.replicas.meta.read(|state| {
            state.is_share_group(group)
                && state.group(group).is_some_and(|group| group.offsets.contains_key(place))
        })
    }

    /// A share partition. The group's first fetch fixes its start offset.
    pub(super) async fn open(&self, key: &Key) -> Result<Arc<SharePartition>, ShareError> {
        if let Some(partition) = self.find(key) {
            return Ok(partition);
        }
        let ((topic, number), group) = key;
        let hash = crc32c(group.as_bytes()).wrapping_add(*topic).wrapping_add(*number);
        let _turn = self.taking[hash as usize % self.taking.len()].lock().await;
        if let Some(partition) = self.find(key) {
            return Ok(partition);
        }
        let log = self.replicas.partition_of(*topic, *number)?;
        let term = log.group().leading_term().map_err(|_| ShareError::NotLeader)?;
        // A former leader would end the locks of the present one.
        log.group().confirm_lead().await.map_err(|_| ShareError::NotLeader)?;
        let start_offset =
            if self.has_started(key) { None } else { Some(self.first_offset(&log, group).await?) };
        let (owner, mut state) = self.take(key, start_offset).await?;
        // Again: a leader of a later term takes the state after this.
        log.group().confirm_lead().await.map_err(|_| ShareError::NotLeader)?;
        let end = log.next_offset();
        let is_beyond_end = state.ranges.last().map_or(state.start_offset, |range| range.end) > end;
        state.truncate(end);
        let partition = Arc::new(SharePartition {
            key: key.clone(),
            log,
            term,
            owner,
            window: Mutex::new(Window::new(&state, self.replicas.meta.read(|state| rules_of(state, group)))),
            batches: Arc::new(Batches::new(Arc::clone(&self.cache)).into()),
            saved: watch::Sender::new(Some(0)),
            changed: Notify::new(),
            unsaved: Arc::clone(&self.unsaved),
            metrics: Arc::clone(&self.replicas.metrics),
            redeliveries: AtomicU64::new(0),
            delivered_at: Mutex::new(Instant::now()),
            is_moving_dead_letters: false.into(),
            trouble: Mutex::default(),
        });
        lock(&self.open).insert(key.clone(), Arc::clone(&partition));
        if is_beyond_end {
            // Or the next leader would pass over the records that get these offsets.
            partition.change(Window::touch);
        }
        self.refresh(&partition).then_some(partition).ok_or(ShareError::NotLeader)
    }

    /// Starts a group at offset 0 of a dormant partition, which stays so, or of one whose new log has no leader yet.
    /// With `latest`, it would miss the first records otherwise.
    pub(super) async fn start_dormant(&self, key: &Key) -> Result<(), ShareError> {
        let is_empty =
            || self.replicas.partition_of(key.0.0, key.0.1).map_or(true, |log| log.next_offset() == 0);
        if !self.has_started(key) && (self.replicas.is_dormant_now(key.0).await? || is_empty()) {
            self.take(key, Some(0)).await?;
        }
        Ok(())
    }

    async fn first_offset(&self, log: &Partition, group: &str) -> Result<i64, ShareError> {
        let end = log.next_offset();
        Ok(match self.replicas.meta.read(|state| state.group_settings(group).share_offset_reset()) {
            OffsetReset::Earliest => log.start_offset(),
            OffsetReset::Latest => end,
            OffsetReset::ByDuration(age) => {
                let since =
                    now_ms(&self.replicas.env).saturating_sub(age.as_millis().try_into().unwrap_or(i64::MAX));
                log.find_time(since.max(0)).await.map_err(FetchError::Read)?.map_or(end, |found| found.offset)
            }
        })
    }

    /// Makes this node the owner, and returns its number with the state.
    async fn take(
        &self,
        (place, group): &Key,
        start_offset: Option<i64>,
    ) -> Result<(u64, ShareState), ShareError> {
        let Replicas { meta, env, .. } = &*self.replicas;
        if meta.read(MetaState::level) < GROUP_LEVEL {
            return Err(ShareError::Level);
        }
        if start_offset.is_some() && lock(&self.budgets).has_too_many_partitions {
            return Err(ShareError::Full);
        }
        let owner = env.runtime.random();
        let take = ShareChange::Take {
            group: group.to_string(),
            place: *place,
            owner,
            start_offset,
            now_ms: now_ms(env),
        };
        match meta.change(&take).await {
            Ok(ShareAnswer::Taken(state)) => Ok((owner, state)),
            Ok(ShareAnswer::NotShareGroup) => Err(ShareError::NotShareGroup),
            Err(MetaError::Full) => Err(ShareError::Full),
            Ok(_) | Err(_) => Err(ShareError::NotLeader),
        }
    }

    /// Writes one entry at a time, with all that has changed meanwhile.
    pub(crate) async fn keep_saving(self: Arc<Self>) {
        loop {
            self.unsaved.added.notified().await;
            let keys = std::mem::take(&mut *lock(&self.unsaved.keys));
            let (mut entry, mut bytes) = (Vec::new(), 0);
            for key in keys {
                let Some(partition) = lock(&self.open).get(&key).cloned() else { continue };
                let Some(save) = partition.unsaved_state() else { continue };
                bytes += save.stored_bytes();
                entry.push((partition, save));
                if bytes >= ENTRY_BYTES {
                    self.save(std::mem::take(&mut entry)).await;
                    bytes = 0;
                }
            }
            if !entry.is_empty() {
                self.save(entry).await;
            }
        }
    }

    async fn save(&self, entry: Vec<(Arc<SharePartition>, ShareSave)>) {
        let (partitions, saves): (Vec<_>, Vec<_>) =
            entry.into_iter().map(|(partition, save)| ((partition, save.number), save)).unzip();
        let change = ShareChange::Save { saves, now_ms: now_ms(&self.replicas.env) };
        let counted = match self.replicas.meta.change(&change).await {
            Ok(ShareAnswer::Saved(counted)) => counted,
            failed => {
                tracing::warn!(
                    ?failed,
                    "acknowledgements were not saved, so their records may be delivered again"
                );
                Vec::new()
            }
        };
        for (index, (partition, version)) in partitions.iter().enumerate() {
            if counted.get(index) == Some(&true) {
                partition.note_saved(*version);
                dead_letters::start_moving(partition, &self.replicas, &self.router);
            } else {
                partition.close();
            }
        }
    }

    /// Ends locks, and frees what is not used.
    pub(crate) async fn keep_sweeping(self: Arc<Self>) {
        loop {
            let is_idle = lock(&self.open).is_empty();
            sleep(if is_idle { SURVEY_EVERY } else { SWEEP_EVERY }).await;
            self.all().iter().for_each(|partition| self.sweep(partition));
            lock(&self.open).retain(|_, partition| partition.saved.borrow().is_some());
        }
    }

    fn sweep(&self, partition: &Arc<SharePartition>) {
        if !self.refresh(partition) {
            return;
        }
        let (idle, log_start) = (lock(&partition.delivered_at).elapsed(), partition.log.start_offset());
        let version = partition.change(|window| {
            window.expire(Instant::now());
            window.trim(log_start);
            window.version()
        });
        if idle > BATCHES_IDLE
            && let Ok(mut batches) = partition.batches.try_lock()
        {
            batches.forget_before(i64::MAX);
        }
        dead_letters::start_moving(partition, &self.replicas, &self.router);
        // The map and this sweep have it. A session has it as long as it has locks.
        if idle > WINDOW_IDLE
            && Arc::strong_count(partition) == 2
            && *partition.saved.borrow() == Some(version)
        {
            partition.close();
        }
    }

    /// Watches the budgets, and takes over dead letters that a former leader has left, also if no worker comes.
    pub(crate) async fn keep_surveying(self: Arc<Self>) {
        loop {
            sleep(SURVEY_EVERY).await;
            let (budgets, keys): (_, Vec<Key>) = self.replicas.meta.read(|state| {
                let keys =
                    state.share_partitions_with_dead_letters().map(|(group, place)| (place, group.into()));
                (state.share_budgets(), keys.collect())
            });
            *lock(&self.budgets) = budgets;
            // Those of other leaders fail at once.
            join_all(keys.iter().map(|key| self.open(key))).await;
        }
    }
}
