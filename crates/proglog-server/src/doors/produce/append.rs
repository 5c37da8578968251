//! Appends the batches of a request at their leaders, and says what became of each record.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use bytes::BytesMut;
use futures_util::{StreamExt, stream};
use proglog_node::node::{AppendError, Node, PartitionFault};
use proglog_partition::partition::ProduceError;
use proglog_replication::raft::WriteError;
use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};
use tokio::time::{Instant, sleep, timeout};

use super::plan::{Plan, PlannedBatch};

/// Partitions that are written at the same time share the journal's sync.
const CONCURRENT_PARTITIONS: usize = 1024;
/// A request waits this long for leader elections.
const ELECTION_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const COMMIT_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Default)]
pub(super) struct RecordResult {
    partition: u32,
    offset: i64,
    pub(super) failure: Option<Arc<AppendFailure>>,
}

impl Serialize for RecordResult {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        let mut fields = json.serialize_struct("RecordResult", 3)?;
        fields.serialize_field("partition", &self.partition)?;
        match &self.failure {
            None => fields.serialize_field("offset", &self.offset)?,
            Some(failure) => {
                fields.serialize_field("error", &failure.error)?;
                fields.serialize_field("outcome", &failure.outcome)?;
            }
        }
        fields.end()
    }
}

pub(super) struct AppendFailure {
    pub(super) status: StatusCode,
    pub(super) error: String,
    outcome: Outcome,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    NotStored,
    /// The record may be in the log, so sending it again may duplicate it.
    Unknown,
}

impl From<AppendError> for AppendFailure {
    fn from(error: AppendError) -> AppendFailure {
        let status = match &error {
            AppendError::Partition(PartitionFault::NoTopic(_) | PartitionFault::NoPartition { .. }) => {
                StatusCode::NOT_FOUND
            }
            AppendError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            AppendError::Rejected(_) => StatusCode::BAD_REQUEST,
            AppendError::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let outcome = match &error {
            AppendError::Produce(ProduceError::Write(WriteError::Unknown | WriteError::Stopped(_))) => {
                Outcome::Unknown
            }
            _ => Outcome::NotStored,
        };
        AppendFailure { status, error: error.to_string(), outcome }
    }
}

/// Returns the results in the order of the request's records.
pub(super) async fn append_all(node: &Arc<Node>, plan: Plan) -> Vec<RecordResult> {
    let (topic, retry_until) = (plan.topic.as_str(), Instant::now() + ELECTION_TIME);
    let mut results = vec![RecordResult::default(); plan.record_count];
    let mut partitions = stream::iter(plan.partitions)
        .map(|(partition, batches)| async move {
            (partition, append_in_order(node, topic, partition, batches, retry_until).await)
        })
        .buffer_unordered(CONCURRENT_PARTITIONS);
    while let Some((partition, batches)) = partitions.next().await {
        for (indexes, appended) in batches {
            let (first, failure) = (*appended.as_ref().unwrap_or(&0), appended.err());
            for (index, offset) in indexes.into_iter().zip(first..) {
                results[index] = RecordResult { partition, offset, failure: failure.clone() };
            }
        }
    }
    results
}

/// Returns the indexes of each batch, and its first offset.
async fn append_in_order(
    node: &Node,
    topic: &str,
    partition: u32,
    batches: Vec<PlannedBatch>,
    retry_until: Instant,
) -> Vec<(Vec<usize>, Result<i64, Arc<AppendFailure>>)> {
    let mut results = Vec::new();
    let mut earlier_failure: Option<Arc<AppendFailure>> = None;
    for PlannedBatch { bytes, indexes } in batches {
        let appended = match &earlier_failure {
            Some(failure) => Err(AppendFailure {
                status: failure.status,
                error: format!("an earlier record of the partition has failed: {}", failure.error),
                outcome: Outcome::NotStored,
            }),
            None => append(node, topic, partition, bytes, retry_until).await,
        };
        let appended = appended.map_err(Arc::new);
        earlier_failure = earlier_failure.or(appended.clone().err());
        results.push((indexes, appended));
    }
    results
}

/// Retries only after errors that leave no doubt that nothing was written.
async fn append(
    node: &Node,
    topic: &str,
    partition: u32,
    batch: BytesMut,
    retry_until: Instant,
) -> Result<i64, AppendFailure> {
    use PartitionFault::{Elsewhere, NoLeader, Opening};

    loop {
        let appending = node.router().append_at_leader(topic, partition as i32, batch.clone());
        let appended = timeout(COMMIT_TIME, appending).await.map_err(|_| AppendFailure {
            status: StatusCode::SERVICE_UNAVAILABLE,
            error: format!("the write was not acknowledged within {} s", COMMIT_TIME.as_secs()),
            outcome: Outcome::Unknown,
        })?;
        let error = match appended {
            Err(
                AppendError::Partition(Elsewhere | NoLeader)
                | AppendError::Produce(ProduceError::Write(WriteError::NotLeader { .. })),
            ) => NoLeader,
            Err(AppendError::Partition(Opening)) => Opening,
            appended => return Ok(appended?),
        };
        if Instant::now() >= retry_until {
            return Err(AppendError::Partition(error).into());
        }
        sleep(RETRY_PAUSE).await;
    }
}
