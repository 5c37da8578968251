//! Compacts this node's copies, one at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proglog_partition::partition::{CompactionError, CompactionOptions, Partition, PartitionState};
use proglog_replication::metrics::Metrics;
use proglog_wire::threads::blocking;
use tokio::time::{Instant, sleep};

use crate::meta::{MetaLog, TopicSettings};
use crate::node::replicas::Replicas;
use crate::node::routing::Router;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// What has failed, or has led to nothing, is tried again after twice the time before, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(64);
/// Memory for the keys of a pass: 3.6 million of them.
const KEYS_BYTES: u64 = 160 << 20;
/// A small container takes less, and more passes.
const KEYS_BYTES_MIN: u64 = 16 << 20;
/// While records arrive, a pass rests this many times as long as it has worked.
const REST_FACTOR: u32 = 3;

pub(super) struct Compactor {
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    pub(super) meta: Arc<MetaLog>,
    pub(super) metrics: Arc<Metrics>,
}

/// When something is tried again.
#[derive(Default)]
struct Pause(Option<(Instant, Duration)>);

impl Pause {
    fn is_over(&self) -> bool {
        self.0.is_none_or(|(since, time)| since.elapsed() >= time)
    }

    fn lengthen(&mut self) {
        self.0 = Some((Instant::now(), self.0.map_or(LOOK_EVERY, |(_, time)| PAUSE_MAX.min(time * 2))));
    }
}

/// Of a partition.
#[derive(Default)]
struct Pauses {
    passing: Pause,
    asking: Pause,
}

impl Compactor {
    /// Compacts as long as the node is open.
    pub(super) async fn run(self) {
        let mut pauses = BTreeMap::<(u32, u32), Pauses>::new();
        loop {
            sleep(LOOK_EVERY).await;
            let places = self.compacted_places();
            pauses.retain(|place, _| places.binary_search(place).is_ok());
            for place in places {
                let pauses = pauses.entry(place).or_default();
                let Ok(partition) = self.replicas.partition_of(place.0, place.1) else { continue };
                if !pauses.passing.is_over() || self.replicas.is_held_for_backup(&partition) {
                    continue;
                }
                match self.compact(place, &partition, &mut pauses.asking).await {
                    Ok(()) => pauses.passing = Pause::default(),
                    Err(_) if partition.is_stopped() => {}
                    Err(error) => {
                        tracing::warn!(dir = %partition.dir().display(), %error, "a partition is not compacted now");
                        self.metrics.compaction.failures.inc();
                        pauses.passing.lengthen();
                    }
                }
            }
        }
    }

    /// The partitions of compacted topics, in their order.
    fn compacted_places(&self) -> Vec<(u32, u32)> {
        let mut places: Vec<_> = self.meta.read(|state| {
            let topics = state.topics().filter(|(_, topic)| topic.settings.compacts());
            topics.flat_map(|(_, topic)| (0..topic.partitions).map(|number| (topic.id, number))).collect()
        });
        places.sort_unstable();
        places
    }

    /// The settings of a topic, if it is compacted.
    fn compacted_settings(&self, topic: u32) -> Option<TopicSettings> {
        let is_paused = self.replicas.is_cleanup_paused();
        self.meta.read(|state| {
            let settings = &state.topic(state.name_of(topic)?)?.settings;
            (settings.compacts() && !is_paused).then(|| settings.clone())
        })
    }

    /// Makes a pass over a partition, if one is due.
    async fn compact(
        &self,
        place: (u32, u32),
        partition: &Arc<Partition>,
        asking: &mut Pause,
    ) -> Result<(), CompactionError> {
        let mut clean_everywhere = 0;
        if partition.waits_for_copies() && asking.is_over() {
            clean_everywhere = self.router.ask_clean_everywhere(place).await.unwrap_or_default();
            asking.lengthen();
        }
        let Some(settings) = self.compacted_settings(place.0) else { return Ok(()) };
        let (min_lag_ms, max_lag_ms) = settings.compaction_lag_ms();
        let is_tiered = settings.is_tiered()
            && self.replicas.tier.as_ref().is_some_and(|tier| self.replicas.check_reach(tier).is_ok());
        let options = CompactionOptions {
            dirty_ratio: settings.dirty_ratio(),
            min_lag_ms,
            max_lag_ms,
            segment_ms: settings.segment_ms(),
            segment_bytes: settings.segment_bytes(),
            delete_retention_ms: settings.delete_retention_ms(),
            memory_bytes: (lsfs::io::memory_bytes() / 8).clamp(KEYS_BYTES_MIN, KEYS_BYTES) as usize,
            // A new leader compares the last upload with its log.
            end_offset: if is_tiered {
                partition.group().with_state(PartitionState::tiered).offset
            } else {
                i64::MAX
            },
            clean_everywhere,
        };
        let reached_ms = self.replicas.membership.clock.reached_ms().unwrap_or(0);
        let beginning = Arc::clone(partition);
        let Some(mut pass) = blocking(move || beginning.begin_pass_at(&options, reached_ms)).await? else {
            return Ok(());
        };
        *asking = Pause::default();
        // Who turns compaction off wants the records that are left.
        while self.compacted_settings(place.0).is_some() && !self.replicas.is_held_for_backup(partition) {
            let (begun, written) = (Instant::now(), self.written_bytes());
            let stepped;
            (stepped, pass) = blocking(move || (pass.step(), pass)).await;
            self.metrics.compaction.read_bytes.inc_by(pass.take_read_bytes());
            if !stepped? {
                self.metrics.compaction.passes.inc();
                break;
            }
            let is_busy = self.written_bytes() != written;
            sleep(
                if is_busy { begun.elapsed() * REST_FACTOR } else { Duration::ZERO }
                    .max(Duration::from_millis(1)),
            )
            .await;
        }
        Ok(())
    }

    /// It changes when any partition gets records.
    fn written_bytes(&self) -> u64 {
        self.replicas.partitions.all().iter().map(|(_, partition)| partition.log_bytes()).sum()
    }
}
