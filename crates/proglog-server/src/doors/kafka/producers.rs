//! Which producers and transactions there are.

use std::collections::BTreeSet;
use std::sync::Arc;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::groups::OffsetCommitResponsePartition;
use proglog_kafka::protocol::transactions::{
    DescribeProducersRequest, DescribeProducersResponse, DescribeTransactionsRequest,
    DescribeTransactionsResponse, DescribedTransaction, ListTransactionsRequest, ListTransactionsResponse,
    ListedTransaction, PartitionProducers, ProducerState, TopicPartitions, TopicProducers, TopicResults,
    WritableTxnMarker, WritableTxnMarkerResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use proglog_node::access::{Action, Resource};
use proglog_node::groups::by_topic;
use proglog_node::meta::{Phase, Transaction};
use proglog_partition::partition::Partition;

use super::Context;
use super::faults::{Coded, code_of};
use super::offsets::led;
use super::repeats::{keep_last, once};

/// All that Kafka has.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

pub(super) async fn of_partitions(
    context: &Context,
    mut request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    keep_last(&mut request.topics, |topic| (topic.name.clone(), &mut topic.partitions), |index| *index);
    let mut topics = Vec::new();
    for TopicPartitions { name, partitions: indexes } in request.topics {
        let mut partitions = Vec::new();
        for partition_index in indexes {
            partitions.push(match of_partition(context, &name, partition_index).await {
                Ok(active_producers) => {
                    PartitionProducers { partition_index, active_producers, ..Default::default() }
                }
                Err(ErrorCode(error_code)) => {
                    PartitionProducers { partition_index, error_code, ..Default::default() }
                }
            });
        }
        topics.push(TopicProducers { name, partitions });
    }
    DescribeProducersResponse { throttle_time_ms: 0, topics }
}

/// This node's replica, unless that is dormant. Tools that look for hanging transactions ask followers, too.
fn followed(context: &Context, topic: &str, index: i32) -> Result<Option<Arc<Partition>>, ErrorCode> {
    let replicas = context.node.replicas();
    let place = replicas.find(topic, index, |topic| topic.id).map_err(|fault| fault.code())?;
    match replicas.partition_of(place.0, place.1) {
        Ok(partition) => Ok(Some(partition)),
        Err(_) if replicas.is_dormant(place) => Ok(None),
        Err(_) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
    }
}

async fn of_partition(context: &Context, topic: &str, index: i32) -> Result<Vec<ProducerState>, ErrorCode> {
    context.may(Action::Consume, Resource::topic(topic))?;
    let partition = match led(context, topic, index, -1).await {
        Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) => followed(context, topic, index)?,
        led => led?.map(|(partition, _)| partition),
    };
    let Some(partition) = partition else { return Ok(Vec::new()) };
    let producers = partition.active_producers().into_iter().map(|(producer_id, one)| ProducerState {
        producer_id,
        producer_epoch: one.epoch.into(),
        last_sequence: one.last_sequence,
        last_timestamp: one.last_time_ms,
        coordinator_epoch: if one.has_marker { 0 } else { -1 },
        current_txn_start_offset: one.open_from.unwrap_or(-1),
    });
    Ok(producers.collect())
}

fn begun_ms(one: &Transaction) -> i64 {
    if one.phase == Phase::Empty { -1 } else { one.begun_ms }
}

pub(super) async fn describe(
    context: &Context,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let confirmed = context.node.transactions().confirm().await.map_err(|fault| fault.code());
    let find = |id: &str| {
        context.may_use_transaction(Action::Describe, id).and(confirmed)?;
        let found = context.node.meta().read(|state| {
            state.transactions().get(id).map(|one| (one.clone(), by_topic(state, &one.partitions)))
        });
        let (one, mut topics) = found.ok_or(if id.is_empty() {
            ErrorCode::INVALID_REQUEST
        } else {
            ErrorCode::TRANSACTIONAL_ID_NOT_FOUND
        })?;
        topics.retain(|(_, name, _)| context.sees(Resource::topic(name)));
        Ok(DescribedTransaction {
            transaction_state: one.phase.name().to_string(),
            transaction_timeout_ms: one.timeout_ms,
            transaction_start_time_ms: begun_ms(&one),
            producer_id: one.holder.id,
            producer_epoch: one.holder.epoch,
            topics: topics
                .into_iter()
                .map(|(_, name, partitions)| TopicPartitions { name, partitions })
                .collect(),
            ..Default::default()
        })
    };
    let described = once(request.transactional_ids, String::clone).into_iter().map(|transactional_id| {
        match find(&transactional_id) {
            Ok(found) => DescribedTransaction { transactional_id, ..found },
            Err(ErrorCode(error_code)) => {
                DescribedTransaction { transactional_id, error_code, ..Default::default() }
            }
        }
    });
    DescribeTransactionsResponse { throttle_time_ms: 0, transaction_states: described.collect() }
}

pub(super) async fn list(context: &Context, request: ListTransactionsRequest) -> ListTransactionsResponse {
    let unknown_state_filters =
        request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str())).cloned().collect();
    match listed(context, request).await {
        Ok(transaction_states) => {
            ListTransactionsResponse { unknown_state_filters, transaction_states, ..Default::default() }
        }
        Err(ErrorCode(error_code)) => ListTransactionsResponse { error_code, ..Default::default() },
    }
}

async fn listed(
    context: &Context,
    request: ListTransactionsRequest,
) -> Result<Vec<ListedTransaction>, ErrorCode> {
    let answers = context.answers_lists()?;
    let (states, producers) =
        (BTreeSet::from_iter(request.state_filters), BTreeSet::from_iter(request.producer_id_filters));
    let now_ms = context.node.now_ms();
    let is_wanted = |one: &Transaction| {
        (states.is_empty() || states.contains(one.phase.name()))
            && (producers.is_empty() || producers.contains(&one.holder.id))
            && (request.duration_filter < 0 || now_ms - begun_ms(one) > request.duration_filter)
    };
    let mut listed: Vec<_> = context.node.meta().read(|state| {
        let wanted = state.transactions().all().take_while(|_| answers).filter(|(_, one)| is_wanted(one));
        wanted
            .map(|(id, one)| ListedTransaction {
                transactional_id: id.clone(),
                producer_id: one.holder.id,
                transaction_state: one.phase.name().to_string(),
            })
            .collect()
    });
    listed.retain(|one| context.sees(Resource::transactional_id(&one.transactional_id)));
    if let Some(pattern) = request.transactional_id_pattern.filter(|pattern| !pattern.is_empty()) {
        let ids = listed.iter().map(|one| one.transactional_id.clone()).collect();
        let matching =
            context.node.groups().matcher().filter(&pattern, ids).await.map_err(|fault| fault.code())?;
        listed.retain(|one| matching.contains(&one.transactional_id));
    }
    Ok(listed)
}

/// An operator aborts the transactions that producers have open in partitions.
pub(super) async fn abort(context: &Context, request: WriteTxnMarkersRequest) -> WriteTxnMarkersResponse {
    let mut markers = Vec::new();
    for marker in request.markers {
        let mut topics = Vec::new();
        for topic in &marker.topics {
            let mut partitions = Vec::new();
            for partition_index in once(topic.partitions.clone(), |index| *index) {
                let error_code = code_of(&abort_in(context, &marker, &topic.name, partition_index).await);
                partitions.push(OffsetCommitResponsePartition { partition_index, error_code });
            }
            topics.push(TopicResults { name: topic.name.clone(), topic_id: 0, partitions });
        }
        markers.push(WritableTxnMarkerResult { producer_id: marker.producer_id, topics });
    }
    WriteTxnMarkersResponse { markers }
}

/// The coordinator aborts it as a whole: a marker in one partition would tear it.
async fn abort_in(
    context: &Context,
    marker: &WritableTxnMarker,
    topic: &str,
    index: i32,
) -> Result<(), ErrorCode> {
    context.may(Action::Alter, Resource::CLUSTER)?;
    if marker.commits {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    let producer = led(context, topic, index, -1)
        .await?
        .and_then(|(partition, _)| partition.active_producers().remove(&marker.producer_id));
    let Some(producer) = producer.filter(|producer| producer.open_from.is_some()) else { return Ok(()) };
    if producer.epoch > marker.producer_epoch {
        return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
    }
    let id = context.node.meta().read(|state| {
        state
            .transactions()
            .busy()
            .find(|(_, one)| one.holder.id == marker.producer_id)
            .map(|(id, _)| id.clone())
    });
    let id = id.ok_or(ErrorCode::INVALID_TXN_STATE)?;
    context.may_use_transaction(Action::Produce, &id)?;
    context
        .node
        .meta()
        .write_event(serde_json::json!({"event": "transaction.abort", "transaction": id}))
        .await
        .map_err(|error| error.code())?;
    context.node.transactions().abort(&id).await.map_err(|fault| fault.code())
}
