//! Appends batches by the settings of their topics.

use std::time::Duration;

use bytes::BytesMut;
use proglog_partition::partition::{Partition, ProduceError, Producing, take_in};
use proglog_replication::raft::{LAG_MAX, WriteError};
use proglog_wire::batch::{BadRecord, BatchFault, RecordFault, Rejected};
use tokio::time::{Instant, sleep};

use super::Replicas;
use super::fault::PartitionFault;
use crate::meta::Topic;
use crate::node::clock::now_ms;

/// A new leader knows within this time which of its followers are in sync.
const FIRST_ANSWERS_TIME: Duration = Duration::from_millis(200);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(10);

/// Why a batch was not appended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendFault {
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
    /// A record is of the future. Retention by time would wait for it.
    #[error(
        "a timestamp lies {ahead_ms} ms ahead of the server's clock; message.timestamp.after.max.ms is {limit_ms}"
    )]
    Timestamp {
        /// How far it lies ahead.
        ahead_ms: i64,
        /// The topic's setting.
        limit_ms: i64,
    },
    /// There is hardly any space left.
    #[error("the disk is nearly full: delete records, or make room")]
    DiskFull,
    /// The leader of the partition refuses it.
    #[error("{0}")]
    Refused(String),
    /// The partition did not take it.
    #[error(transparent)]
    Produce(#[from] ProduceError),
}

impl AppendFault {
    /// Whether a producer with an id can send the batch again: it is not in the log, or recognised there.
    #[doc(hidden)]
    pub fn is_passing(&self) -> bool {
        match self {
            AppendFault::Partition(fault) => !matches!(fault, PartitionFault::Failed(_)),
            AppendFault::Produce(ProduceError::Write(error)) => !matches!(error, WriteError::Stopped(_)),
            _ => false,
        }
    }
}

impl From<BatchFault> for AppendFault {
    fn from(fault: BatchFault) -> Self {
        AppendFault::Produce(fault.into())
    }
}

/// As [`AppendFault`], with what only Kafka's clients are told.
#[derive(Debug, thiserror::Error)]
pub enum NotAppended {
    #[error(transparent)]
    Fault(AppendFault),
    #[error(transparent)]
    Rejected(Rejected),
    #[error("{in_sync} replicas are in sync, and min.insync.replicas of the topic asks for {needed}")]
    TooFewReplicas { in_sync: usize, needed: usize },
}

impl<F: Into<AppendFault>> From<F> for NotAppended {
    fn from(fault: F) -> Self {
        NotAppended::Fault(fault.into())
    }
}

impl NotAppended {
    fn into_fault(self) -> AppendFault {
        match self {
            NotAppended::Fault(fault) => fault,
            NotAppended::Rejected(Rejected::Batch(fault)) => fault.into(),
            NotAppended::Rejected(Rejected::Records(ref bad)) => match bad[0] {
                (index, BadRecord::NoKey) => BatchFault::Record { index, fault: RecordFault::NoKey }.into(),
                (_, BadRecord::Ahead { ahead_ms, limit_ms }) => AppendFault::Timestamp { ahead_ms, limit_ms },
                (_, BadRecord::Behind { .. } | BadRecord::TooLarge { .. }) => {
                    AppendFault::Refused(self.to_string())
                }
            },
            NotAppended::TooFewReplicas { .. } => AppendFault::Refused(self.to_string()),
        }
    }
}

impl Replicas {
    /// Appends a batch to a partition, after those that came before.
    pub(crate) async fn append(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
    ) -> Result<Producing, AppendFault> {
        self.append_for(topic, partition, batch, true).await.map_err(NotAppended::into_fault)
    }

    /// The same for a producer that may do without `min.insync.replicas`. A majority has the batch in any case.
    pub async fn append_for(
        &self,
        topic: &str,
        partition: i32,
        batch: BytesMut,
        wants_min_insync: bool,
    ) -> Result<Producing, NotAppended> {
        let now_ms = now_ms(&self.env);
        let look = |topic: &Topic| {
            let settings = &topic.settings;
            // As in Kafka, no more are needed than there are.
            let copies = settings.min_insync_replicas().min(topic.replicas[partition as usize].len());
            (topic.id, settings.max_message_bytes(), settings.intake(now_ms), copies)
        };
        let ((id, limit, intake, copies), number) = self.find(topic, partition, look)?;
        let fitting = |batch: BytesMut| match batch.len() {
            found if found > limit => Err(AppendFault::TooLarge { found, limit }),
            _ => Ok(batch),
        };
        // With the topic's compression it may be larger.
        let batch = fitting(take_in(fitting(batch)?, intake).await.map_err(NotAppended::Rejected)?)?;
        let partition = self.partition_here(id, number).await?;
        let group = partition.group();
        let needed = if wants_min_insync && copies > 1 && copies > group.majority() { copies } else { 0 };
        if needed > 0 {
            self.wait_for_replicas(&partition, needed).await?;
        }
        if !self.room.take(batch.len(), || self.partitions.count()) {
            return Err(AppendFault::DiskFull.into());
        }
        Ok(partition.put_taken(batch, needed).await?)
    }

    async fn wait_for_replicas(&self, partition: &Partition, needed: usize) -> Result<(), NotAppended> {
        let begun = Instant::now();
        while let Some(in_sync) = self.in_sync_here(partition).filter(|in_sync| in_sync.len() < needed) {
            let status = partition.group().status();
            let may_answer = |node: &u64| {
                self.membership.is_alive(*node) && status.lags.get(node).is_none_or(|lag| *lag <= LAG_MAX)
            };
            if status.voters.iter().filter(|node| may_answer(node)).count() < needed
                || begun.elapsed() > FIRST_ANSWERS_TIME
            {
                return Err(NotAppended::TooFewReplicas { in_sync: in_sync.len(), needed });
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
