//! Appends batches by the settings of their topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use proglog_partition::partition::{Delivery, Partition, ProduceError, Producing, take_in};
use proglog_replication::raft::{LAG_MAX, WriteError};
use proglog_wire::batch::{BatchHeader, Intake, Producer, Rejected};
use tokio::time::{Instant, sleep};

use super::Replicas;
use super::fault::PartitionFault;
use crate::meta::{Place, Topic};
use crate::node::clock::now_ms;

/// A new leader knows within this time which of its followers are in sync.
const FIRST_ANSWERS_TIME: Duration = Duration::from_millis(200);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Why a batch was not appended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// Its partition cannot be used.
    #[error(transparent)]
    Partition(#[from] PartitionFault),
    /// It is larger than the topic allows.
    #[error("a batch of {found} bytes is over max.message.bytes of the topic, which is {limit}")]
    TooLarge {
        /// Bytes of the batch.
        found: usize,
        /// The topic's setting.
        limit: usize,
    },
    #[error(transparent)]
    Rejected(Rejected),
    #[error("{in_sync} replicas are in sync, and min.insync.replicas of the topic asks for {needed}")]
    TooFewReplicas { in_sync: usize, needed: usize },
    #[error(
        "this node's clock is {behind_ms} ms behind another node's and no majority decides, so its timestamps could expire early; \
         synchronise the clocks"
    )]
    ClockBehind { behind_ms: i64 },
    /// There is hardly any space left.
    #[error("the disk is nearly full: delete records, or free disk space")]
    DiskFull,
    /// Another node leads the partition, and has refused the forwarded batch.
    #[error("{0}")]
    Refused(String),
    /// The partition did not take it.
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

impl AppendError {
    /// Whether a producer with an id can send the batch again: it is not in the log, or recognised there.
    pub fn is_passing(&self) -> bool {
        match self {
            AppendError::Partition(fault) => !matches!(fault, PartitionFault::Failed(_)),
            AppendError::Produce(ProduceError::Write(error)) => !matches!(error, WriteError::Stopped(_)),
            _ => false,
        }
    }
}

/// Appends the batches that a request has for one topic. It reads the topic's settings once.
pub struct Appender<'a> {
    replicas: &'a Replicas,
    topic: &'a str,
    wants_min_insync: bool,
    pub delivery: Delivery,
    rules: Option<Rules>,
    /// The number of the request's transaction, and the partitions in which it may be opened.
    pub transaction: Option<&'a (u64, BTreeSet<Place>)>,
}

#[derive(Clone)]
struct Rules {
    id: u32,
    partitions: u32,
    limit: usize,
    intake: Intake,
    min_insync: usize,
}

impl Appender<'_> {
    /// Appends a batch to a partition, after those that came before. If a pipelining producer will retry it after an error, the caller
    /// must call [`Replicas::note_refused`].
    pub async fn append(
        &mut self,
        number: i32,
        batch: BytesMut,
    ) -> Result<(Arc<Partition>, Producing), AppendError> {
        let (replicas, Rules { id, limit, intake, min_insync, .. }) = (self.replicas, self.rules(number)?);
        let intake = Intake { has_transaction: self.transaction.is_some(), ..intake };
        let fitting = |batch: BytesMut| match batch.len() {
            found if found > limit => Err(AppendError::TooLarge { found, limit }),
            _ => Ok(batch),
        };
        // With the topic's compression it may be larger.
        let batch = fitting(take_in(fitting(batch)?, intake).await.map_err(AppendError::Rejected)?)?;
        // Records without a timestamp get the node's time as well.
        if BatchHeader::decode(&batch)
            .is_ok_and(|header| header.log_append_time || header.base_timestamp == -1)
        {
            replicas.check_clock(self.topic)?;
        }
        let partition = match replicas.partition_here(id, number as u32).await {
            Err(_) if replicas.lacks_room((id, number as u32)) => return Err(AppendError::DiskFull),
            found => found?,
        };
        let mut needed = 0;
        if self.wants_min_insync && min_insync > 1 {
            // As in Kafka, no more are needed than there are.
            let (copies, _) = replicas
                .find(self.topic, number, |topic| min_insync.min(topic.replicas[number as usize].len()))?;
            if copies > partition.group().majority() {
                needed = copies;
                replicas.wait_for_replicas(&partition, needed).await?;
            }
        }
        if !replicas.room.take(batch.len(), || replicas.partitions.count()) {
            return Err(AppendError::DiskFull);
        }
        let opens = self.transaction.filter(|(_, places)| places.contains(&(id, number as u32)));
        let producing = partition
            .put_taken(batch, needed, opens.map(|(transaction, _)| *transaction), self.delivery)
            .await?;
        Ok((partition, producing))
    }

    fn rules(&mut self, number: i32) -> Result<Rules, PartitionFault> {
        let now_ms = now_ms(&self.replicas.env);
        let read = |Topic { id, partitions, settings, .. }: &Topic| Rules {
            id: *id,
            partitions: *partitions,
            limit: settings.max_message_bytes(),
            intake: settings.intake(now_ms),
            min_insync: settings.min_insync_replicas(),
        };
        // A batch before this one may have waited for long.
        let rules = match self
            .rules
            .take()
            .filter(|rules| (number as u32) < rules.partitions && rules.intake.now_ms == now_ms)
        {
            Some(rules) => rules,
            None => self.replicas.find(self.topic, number, read)?.0,
        };
        Ok(self.rules.insert(rules).clone())
    }
}

impl Replicas {
    /// Appends a batch to a partition, after those that came before.
    pub(crate) async fn append(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<Producing, AppendError> {
        let mut appender = Appender { delivery: Delivery::Sequential, ..self.appender(topic, true) };
        Ok(appender.append(partition, batch).await?.1)
    }

    /// A producer may do without `min.insync.replicas`. A majority has its batches in any case.
    pub fn appender<'a>(&'a self, topic: &'a str, wants_min_insync: bool) -> Appender<'a> {
        Appender {
            replicas: self,
            topic,
            wants_min_insync,
            delivery: Delivery::Pipelined,
            rules: None,
            transaction: None,
        }
    }

    /// Fails if a timestamp of this node could cost a record more than a tenth of its topic's `retention.ms`.
    pub fn check_clock(&self, topic: &str) -> Result<(), AppendError> {
        let Some(behind_ms) = self.membership.clock.behind_ms() else { return Ok(()) };
        let retention_ms = self.meta.read(|state| {
            let settings = &state.topic(topic)?.settings;
            settings.retention_ms().filter(|_| settings.deletes())
        });
        match retention_ms {
            Some(ms) if behind_ms > ms / 10 => Err(AppendError::ClockBehind { behind_ms }),
            _ => Ok(()),
        }
    }

    /// Tells a partition of a batch that got a retriable error, so that the batches behind it do not overtake it.
    pub fn note_refused(&self, topic: &str, number: i32, producer: Producer) {
        if let Ok(partition) = self.partition_now(topic, number) {
            partition.note_refused(producer);
        }
    }

    async fn wait_for_replicas(&self, partition: &Partition, needed: usize) -> Result<(), AppendError> {
        let begun = Instant::now();
        while let Some(in_sync) = self.in_sync_here(partition).filter(|in_sync| in_sync.len() < needed) {
            let status = partition.group().status();
            let may_answer = |node: &u64| {
                self.membership.is_alive(*node) && status.lags.get(node).is_none_or(|lag| *lag <= LAG_MAX)
            };
            if status.voters.iter().filter(|node| may_answer(node)).count() < needed
                || begun.elapsed() > FIRST_ANSWERS_TIME
            {
                return Err(AppendError::TooFewReplicas { in_sync: in_sync.len(), needed });
            }
            sleep(LOOK_AGAIN_AFTER).await;
        }
        Ok(())
    }

    /// The largest batch that a topic takes.
    pub fn batch_bytes_max(&self, topic: &str) -> usize {
        self.meta
            .read(|state| state.topic(topic).map_or(usize::MAX, |topic| topic.settings.max_message_bytes()))
    }
}
