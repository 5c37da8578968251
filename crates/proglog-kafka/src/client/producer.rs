//! Appends records, each of them once.
//!
//! There is a *lane* for each partition: a batch that fills while the one before is on its way. A batch whose answer got lost
//! is sent again with the same sequence number, and the server recognises it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proglog_wire::batch::{BatchBuilder, BatchHeader, Compression, NewRecord, Producer as Sender};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::{Client, ClientError, LOOK_EVERY, RETRY_AFTER, TOLD_AFTER};
use crate::protocol::ErrorCode;
use crate::protocol::records::{
    InitProducerIdRequest, PartitionProduceData, ProduceRequest, TopicProduceData,
};

/// The largest record that is sent at all. Servers allow less.
const RECORD_BYTES_MAX: usize = crate::protocol::BATCH_BYTES_MAX;

/// Settings of a [`Producer`].
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// How batches are compressed.
    pub compression: Compression,
    /// The largest batch. Batches are smaller if records come slowly.
    pub batch_bytes: usize,
    /// A batch is sent again for this long.
    pub patience: Duration,
}

impl Default for ProducerOptions {
    fn default() -> Self {
        ProducerOptions {
            compression: Compression::None,
            batch_bytes: 1 << 20,
            patience: Duration::from_secs(120),
        }
    }
}

/// Where a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The partition.
    pub partition: i32,
    /// Its number there.
    pub offset: i64,
}

/// Appends records to a topic.
///
/// Records with the same key go to the same partition, the one that Kafka's own clients choose. Records without a key go to
/// one partition after the other, a batch to each. It needs a Tokio runtime, also for calls that do not wait.
///
/// ```no_run
/// # mod proglog { pub use proglog_kafka::*; pub use proglog_wire::*; }
/// use proglog::batch::NewRecord;
/// use proglog::client::ProducerOptions;
///
/// # async fn run(client: proglog::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut producer = client.producer("orders", ProducerOptions::default()).await?;
/// for state in ["placed", "paid", "shipped"] {
///     let record = NewRecord { key: Some(b"order-7"), value: Some(state.as_bytes()), ..NewRecord::default() };
///     producer.send(&record).await?;
/// }
/// producer.flush().await?; // all three are durable now
/// # Ok(())
/// # }
/// ```
pub struct Producer {
    client: Client,
    topic: String,
    options: ProducerOptions,
    /// Id and epoch.
    sender: Sender,
    lanes: Vec<Lane>,
    /// Lanes with records since the last flush.
    unflushed: BTreeSet<usize>,
    /// Where records without a key go, and how many batches had been sent there before.
    present: usize,
    present_taken: u64,
    /// When partitions were last looked for.
    looked_at: Instant,
    /// Records that were put into any lane.
    given: u64,
}

/// The way to one partition.
struct Lane {
    partition: i32,
    shared: Arc<Shared>,
    sending: JoinHandle<()>,
}

impl Lane {
    /// Batches that were sent so far.
    fn taken(&self) -> u64 {
        self.shared.done.borrow().taken
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        self.sending.abort();
    }
}

struct Shared {
    open: Mutex<Open>,
    /// There are records to be sent.
    filled: Notify,
    /// What has become of them.
    done: watch::Sender<Done>,
}

/// The batch that fills.
struct Open {
    builder: BatchBuilder,
    /// Records that were ever put in.
    records: u64,
    /// Bytes of keys and values in the batch.
    bytes: u64,
    /// Among all records of the producer, the first of this batch, and of the one that is on its way or has failed.
    first: Option<u64>,
    first_sent: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct Done {
    /// Batches that were taken from the lane.
    taken: u64,
    /// Records that are durable, and the bytes of their keys and values.
    records: u64,
    bytes: u64,
    /// Offset of the last one.
    last_offset: i64,
    /// Why no more will be.
    failure: Option<ClientError>,
}

impl Shared {
    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The id and epoch with which a producer writes to a topic.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ProducerIdentity {
    /// A reformatted Kafka can keep its cluster id and issue its producer ids again, but its topics get new ids.
    topic_id: u128,
    id: i64,
    epoch: i16,
}

impl ProducerIdentity {
    /// Raises the epoch, unless it is the last one.
    pub fn bump_epoch(&mut self) -> Option<ProducerIdentity> {
        self.epoch = self.epoch.checked_add(1)?;
        Some(*self)
    }
}

impl Producer {
    /// Asks for a new id, unless `identity` belongs to this topic. The caller must never pass the same one twice.
    #[doc(hidden)]
    pub fn open(
        client: Client,
        topic: &str,
        mut options: ProducerOptions,
        identity: Option<ProducerIdentity>,
    ) -> BoxFuture<'_, Result<(Producer, ProducerIdentity), ClientError>> {
        Box::pin(async move {
            let (topic_id, leaders) = client.look_up(topic, true).await?;
            let (id, epoch) = match identity {
                Some(given) if given.topic_id == topic_id => (given.id, given.epoch),
                _ => {
                    let request =
                        InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() };
                    let new = client
                        .ask("an id for the producer", &request, |response| (response.error_code, None))
                        .await?;
                    (new.producer_id, new.producer_epoch)
                }
            };
            if leaders.is_empty() {
                let code = ErrorCode::LEADER_NOT_AVAILABLE.0;
                return Err(ClientError::refused(format!("topic {topic}"), code, None));
            }
            let most = client.setting(topic, "max.message.bytes").await.unwrap_or(usize::MAX);
            options.batch_bytes = options.batch_bytes.min(most);
            let mut producer = Producer {
                client,
                topic: topic.to_string(),
                options,
                sender: Sender { id, epoch, base_sequence: 0 },
                lanes: Vec::new(),
                unflushed: BTreeSet::new(),
                present: 0,
                present_taken: 0,
                looked_at: Instant::now(),
                given: 0,
            };
            producer.add_lanes(leaders);
            // Many producers that send little begin in different partitions.
            producer.present = id as usize % producer.lanes.len();
            Ok((producer, ProducerIdentity { topic_id, id, epoch }))
        })
    }

    /// Adds a lane for each partition that has none.
    fn add_lanes(&mut self, leaders: BTreeMap<i32, i32>) {
        let ProducerOptions { compression, batch_bytes, patience } = self.options;
        for (partition, leader) in leaders.into_iter().skip(self.lanes.len()) {
            let builder = BatchBuilder::new(compression, batch_bytes);
            let shared = Arc::new(Shared {
                open: Mutex::new(Open {
                    builder: builder.clone(),
                    records: 0,
                    bytes: 0,
                    first: None,
                    first_sent: None,
                }),
                filled: Notify::new(),
                done: watch::Sender::default(),
            });
            let sending = Sending {
                client: self.client.clone(),
                topic: self.topic.clone(),
                partition,
                leader,
                patience,
                batch_bytes,
                spare: builder,
                sender: self.sender,
            };
            let sending = tokio::spawn(sending.run(Arc::clone(&shared)));
            self.lanes.push(Lane { partition, shared, sending });
        }
    }

    /// Puts a record into the next batch, and waits if that is full. It is durable after the next [`Producer::flush`].
    ///
    /// # Errors
    /// If it does not fit into a batch, or an earlier one could not be appended.
    pub async fn send(&mut self, record: &NewRecord<'_>) -> Result<(), ClientError> {
        self.send_to(None, record).await
    }

    /// The same, to this partition if one is given.
    ///
    /// # Errors
    /// Also if there is no such partition.
    pub async fn send_to(
        &mut self,
        partition: Option<usize>,
        record: &NewRecord<'_>,
    ) -> Result<(), ClientError> {
        if let Some(partition) = partition.filter(|partition| *partition >= self.partitions()) {
            let what = format!("{} partition {partition}", self.topic);
            return Err(ClientError::refused(what, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0, None));
        }
        self.put(partition, record).await.map(drop)
    }

    /// How many partitions the topic has, as far as the producer knows.
    pub fn partitions(&self) -> usize {
        self.lanes.len()
    }

    /// Puts a record into a batch of the lane whose number it returns.
    async fn put(&mut self, partition: Option<usize>, record: &NewRecord<'_>) -> Result<usize, ClientError> {
        if self.looked_at.elapsed() > LOOK_EVERY {
            // Without an answer it goes on with those that it knows.
            if let Ok(Ok(leaders)) = timeout(TOLD_AFTER, self.client.leaders(&self.topic, false)).await {
                self.add_lanes(leaders);
            }
            self.looked_at = Instant::now();
        }
        let lane = match (partition, record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, self.lanes.len()),
            (None, None) => {
                if self.lanes[self.present].taken() != self.present_taken {
                    self.next_lane();
                }
                self.present
            }
        };
        self.unflushed.insert(lane);
        let shared = &self.lanes[lane].shared;
        let mut done = shared.done.subscribe();
        loop {
            let taken = {
                let done = done.borrow_and_update();
                match &done.failure {
                    Some(failure) => return Err(failure.clone()),
                    None => done.taken,
                }
            };
            let full = {
                let mut open = shared.open();
                match open.builder.push(record) {
                    Ok(()) => {
                        open.first.get_or_insert(self.given);
                        self.given += 1;
                        open.records += 1;
                        open.bytes += bytes_of(record);
                        if open.builder.record_count() == 1 {
                            shared.filled.notify_one();
                        }
                        return Ok(lane);
                    }
                    // A large record has a batch of its own.
                    Err(full) if open.builder.record_count() == 0 => {
                        if full.needed > RECORD_BYTES_MAX {
                            return Err(full.into());
                        }
                        open.builder.set_limit(full.needed);
                        continue;
                    }
                    Err(full) => full,
                }
            };
            tracing::trace!(%full, "waiting for the batch before");
            let _lane_failed = done.wait_for(|done| done.taken > taken || done.failure.is_some()).await;
        }
    }

    /// Lets records without a key go to the next partition.
    fn next_lane(&mut self) {
        self.present = (self.present + 1) % self.lanes.len();
        self.present_taken = self.lanes[self.present].taken();
    }

    /// Returns when all records are durable.
    ///
    /// # Errors
    /// If some could not be appended.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        let mut failed = BTreeMap::new();
        while let Some(&lane) = self.unflushed.iter().find(|lane| !failed.contains_key(*lane)) {
            let shared = &self.lanes[lane].shared;
            let put = shared.open().records;
            let mut done = shared.done.subscribe();
            let done = done.wait_for(|done| done.records >= put || done.failure.is_some()).await;
            match done.ok().and_then(|done| done.failure.clone()) {
                // The others still get their records.
                Some(failure) => drop(failed.insert(lane, failure)),
                None => drop(self.unflushed.remove(&lane)),
            }
        }
        failed.into_values().next().map_or(Ok(()), Err)
    }

    /// Appends a record, and returns its place. It is durable then.
    ///
    /// # Errors
    /// If it could not be appended.
    pub async fn append(&mut self, record: &NewRecord<'_>) -> Result<Place, ClientError> {
        self.flush().await?;
        let lane = self.put(None, record).await?;
        self.flush().await?;
        let lane = &self.lanes[lane];
        Ok(Place { partition: lane.partition, offset: lane.shared.done.borrow().last_offset })
    }

    /// Records that are durable so far.
    pub fn records(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.shared.done.borrow().records).sum()
    }

    /// Records that are durable from the first one on, without a gap. Partitions do not wait for each other.
    pub fn records_without_gap(&self) -> u64 {
        let first_open = |open: MutexGuard<'_, Open>| open.first_sent.or(open.first);
        self.lanes.iter().filter_map(|lane| first_open(lane.shared.open())).min().unwrap_or(self.given)
    }

    /// Bytes of the keys and values that are durable.
    pub fn bytes(&self) -> u64 {
        self.lanes.iter().map(|lane| lane.shared.done.borrow().bytes).sum()
    }
}

fn bytes_of(record: &NewRecord<'_>) -> u64 {
    (record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len)) as u64
}

/// Sends the batches of one partition, one after the other.
struct Sending {
    client: Client,
    topic: String,
    partition: i32,
    leader: i32,
    patience: Duration,
    batch_bytes: usize,
    sender: Sender,
    /// Changes places with the batch that fills.
    spare: BatchBuilder,
}

impl Sending {
    async fn run(mut self, shared: Arc<Shared>) {
        loop {
            shared.filled.notified().await;
            loop {
                // The next batch fills while this one is compressed and sent.
                let bytes = {
                    let mut open = shared.open();
                    std::mem::swap(&mut open.builder, &mut self.spare);
                    open.first_sent = open.first.take();
                    std::mem::take(&mut open.bytes)
                };
                let records = u64::from(self.spare.record_count());
                let Some(batch) = self.spare.finish(self.sender).map(Bytes::copy_from_slice) else { break };
                // A large record may have raised it.
                self.spare.set_limit(self.batch_bytes);
                shared.done.send_modify(|done| done.taken += 1);
                if let Ok(header) = BatchHeader::decode(&batch) {
                    self.sender.base_sequence = header.next_sequence();
                }
                let appended = self.append(batch).await;
                let has_failed = appended.is_err();
                shared.open().first_sent.take_if(|_| !has_failed);
                shared.done.send_modify(|done| match appended {
                    Ok(base_offset) => {
                        done.records += records;
                        done.bytes += bytes;
                        done.last_offset = base_offset + records as i64 - 1;
                    }
                    Err(error) => done.failure = Some(error),
                });
                if has_failed {
                    return;
                }
            }
        }
    }

    /// Sends a batch until it is there, and returns its offset.
    async fn append(&mut self, batch: Bytes) -> Result<i64, ClientError> {
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![TopicProduceData {
                topic_id: 0,
                name: self.topic.clone(),
                partition_data: vec![PartitionProduceData { index: self.partition, records: Some(batch) }],
            }],
        };
        let (begun, mut first_failure, mut is_told) = (Instant::now(), None, false);
        loop {
            let error = match self.try_append(&request).await {
                Err(error) if error.is_passing() => error,
                result => return result,
            };
            // The first attempt may have waited long for a quota.
            if first_failure.get_or_insert_with(Instant::now).elapsed() >= self.patience {
                return Err(error);
            }
            if !is_told && begun.elapsed() > TOLD_AFTER {
                is_told = true;
                tracing::warn!(%error, "the server does not take records; trying again");
            }
            tokio::time::sleep(RETRY_AFTER).await;
            // Another node may lead the partition now.
            if let Ok(leaders) = self.client.leaders(&self.topic, false).await {
                self.leader = *leaders.get(&self.partition).unwrap_or(&self.leader);
            }
        }
    }

    async fn try_append(&self, request: &ProduceRequest) -> Result<i64, ClientError> {
        let connection = self.client.connection(&self.client.address_of(self.leader)?).await?;
        let response = connection.call(request).await?;
        connection.note_throttle(response.throttle_time_ms);
        let mut partitions = response.responses.into_iter().flat_map(|topic| topic.partition_responses);
        let what = || format!("{} partition {}", self.topic, self.partition);
        match partitions.next() {
            // Only an offset is a success. With one batch in flight, a true duplicate always gets its offset.
            Some(done) if done.error_code == ErrorCode::NONE.0 => Ok(done.base_offset),
            Some(done) => Err(ClientError::refused(what(), done.error_code, done.error_message)),
            None => Err(ClientError::refused(what(), ErrorCode::UNKNOWN_SERVER_ERROR.0, None)),
        }
    }
}

/// The partition in which Kafka's Java producer puts a key.
pub fn partition_for_key(key: &[u8], partitions: usize) -> usize {
    (murmur2(key) & 0x7FFF_FFFF) as usize % partitions
}

/// The hash by which Kafka's clients choose the partition of a key.
fn murmur2(key: &[u8]) -> u32 {
    const FACTOR: u32 = 0x5BD1_E995;
    let mix = |word: u32| {
        let word = word.wrapping_mul(FACTOR);
        (word ^ word >> 24).wrapping_mul(FACTOR)
    };
    let (words, rest) = key.as_chunks::<4>();
    let mut hash = 0x9747_B28C ^ key.len() as u32;
    for word in words {
        hash = hash.wrapping_mul(FACTOR) ^ mix(u32::from_le_bytes(*word));
    }
    if !rest.is_empty() {
        let word = rest.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ hash >> 13).wrapping_mul(FACTOR);
    hash ^ hash >> 15
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values of the Java client's own tests.
    #[test]
    fn a_key_has_the_hash_that_other_clients_compute() {
        for (key, hash) in [
            (&b"21"[..], -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key) as i32, hash, "{key:?}");
        }
    }
}
