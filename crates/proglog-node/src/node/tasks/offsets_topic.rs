//! Keeps `__consumer_offsets` in line with the groups. Its leader reads what it has, and from then on appends what differs.
//!
//! No commit waits for this, and nothing reads offsets back from there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proglog_partition::partition::{DECOMPRESSED_BYTES_MAX, Partition};
use proglog_wire::batch::{BatchBuilder, Batches, Compression, NewRecord, Producer};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout};

use crate::groups::records::{records_of, still_holds};
use crate::meta::{MetaState, OFFSETS_TOPIC};
use crate::node::clock::now_ms;
use crate::node::replicas::Replicas;

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Between two rounds lies this time, or so many times what it took to look at all groups.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_FACTOR: u32 = 30;
const BATCH_BYTES: usize = 512 << 10;

/// The last value of each key.
type Shown = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) async fn keep_showing(replicas: Arc<Replicas>) {
    loop {
        sleep(LOOK_EVERY).await;
        show(&replicas).await;
    }
}

/// Runs as long as this node leads the topic, and knows what is in it.
async fn show(replicas: &Replicas) -> Option<()> {
    let partition = replicas.partition_of(replicas.meta.read(MetaState::offsets_topic)?, 0).ok()?;
    let standing = || {
        let standing = (partition.leader_epoch().ok()?, partition.start_offset());
        (!partition.is_stopped()).then_some(standing)
    };
    let first = standing().filter(|_| !replicas.is_nearly_full())?;
    partition.group().confirm_lead().await.ok()?;
    // The leader before may have known later commits than this node does.
    replicas.membership.hear_all().await.then_some(())?;
    let (mut shown, mut progress) = (read(&partition).await?, replicas.meta.group().progress());
    progress.mark_changed();
    loop {
        let changed = timeout(LOOK_EVERY, progress.changed()).await;
        standing().filter(|now| *now == first)?;
        let Ok(changed) = changed else { continue };
        changed.ok()?;
        let begun = Instant::now();
        let keys = update(replicas, &mut shown).await;
        let pause = PAUSE_MIN.max(PAUSE_FACTOR * begun.elapsed());
        append(replicas, &shown, &keys).await?;
        sleep(pause).await;
    }
}

async fn read(partition: &Partition) -> Option<Shown> {
    let (mut shown, mut next, mut buffer) = (Shown::new(), partition.start_offset(), Vec::new());
    while next < partition.next_offset() {
        let batches = partition
            .peek(next, BATCH_BYTES, BATCH_BYTES)
            .await
            .ok()
            .filter(|batches| !batches.is_empty())?;
        for batch in Batches::new(&batches, usize::MAX) {
            let batch = batch.ok()?;
            next = batch.header().next_offset();
            for record in batch.records(DECOMPRESSED_BYTES_MAX, &mut buffer).ok()? {
                let record = record.ok()?;
                match (record.key.unwrap_or_default(), record.value) {
                    (key, Some(value)) => shown.insert(key.to_vec(), value.to_vec()),
                    (key, None) => shown.remove(key),
                };
            }
        }
    }
    Some(shown)
}

/// Returns the keys that are new, different or gone.
async fn update(replicas: &Replicas, shown: &mut Shown) -> Vec<Vec<u8>> {
    let (mut before, mut keys) = (std::mem::take(shown), Vec::new());
    for id in replicas.meta.read(|state| state.groups().map(|(id, _)| id.to_string()).collect::<Vec<_>>()) {
        for (key, value) in replicas.meta.read(|state| records_of(state, &id)) {
            let kept = before.remove(&key).filter(|old| still_holds(&key, old, &value));
            keys.extend(kept.is_none().then(|| key.clone()));
            shown.insert(key, kept.unwrap_or(value));
            consume_budget().await;
        }
    }
    keys.into_iter().chain(before.into_keys()).collect()
}

async fn append(replicas: &Replicas, shown: &Shown, keys: &[Vec<u8>]) -> Option<()> {
    let (mut builder, timestamp) = (BatchBuilder::new(Compression::None, usize::MAX), now_ms(&replicas.env));
    for (count, key) in (1..).zip(keys) {
        builder
            .push(&NewRecord {
                timestamp,
                key: Some(key),
                value: shown.get(key).map(Vec::as_slice),
                headers: &[],
            })
            .ok()?;
        if count == keys.len() || builder.batch_bytes() >= BATCH_BYTES {
            replicas
                .append(OFFSETS_TOPIC, 0, builder.finish(Producer::NONE)?.into())
                .await
                .ok()?
                .offset()
                .await
                .ok()?;
        }
    }
    Some(())
}
