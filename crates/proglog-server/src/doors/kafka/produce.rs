//! Appending batches.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proglog_kafka::protocol::records::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceResponse,
};
use proglog_kafka::protocol::{ErrorCode, encode_response};
use proglog_node::access::{Action, Resource};
use proglog_node::meta::OFFSETS_TOPIC;
use proglog_node::node::AppendError;
use proglog_partition::partition::{Delivery, Partition, Producing};
use proglog_replication::raft::{WriteError, waiting_until};
use proglog_wire::batch::{BatchHeader, Compression, Producer, Rejected};
use tokio::time::{Instant, timeout_at};
use tracing::Instrument;

use super::faults::{Coded, Failure, code_of_queued};
use super::holding::Hold;
use super::row::time_of;
use super::transactions::{PRODUCE_ADDS, enlist};
use super::{Answer, Asked, Context, Refused, Response, hints};
use crate::doors::budget::Taken;

/// Oldest version of batches that are stored. Older requests are named only because old clients look for them.
const OLDEST_VERSION: i16 = 3;
/// The first version whose batches may have Zstandard.
const WITH_ZSTD: i16 = 7;
/// From this version on, requests name topics by their ids.
const BY_ID: i16 = 13;
/// `acks` of a producer that wants `min.insync.replicas`.
const ALL: i16 = -1;
/// A batch that is sent away waits no longer for an election to end.
const ELECTION_TIME: Duration = Duration::from_secs(5);
/// The compression of a topic can make batches larger, and no budget has room for that. Beyond this much in a request, each is
/// finished before the next begins.
const GROWN_BYTES_MAX: usize = 1 << 20;
/// A producer that sets no time has this much.
const TIME_MIN: Duration = Duration::from_secs(1);
const SEND_IN_ORDER: &str = "earlier batches of this producer may still be in flight: retry, oldest first";

/// Batches of one topic on their way, by partition. Those that were refused or finished have their answers.
type Begun = (String, u128, Vec<(i32, Result<(Arc<Partition>, Producing), PartitionProduceResponse>)>);

/// Puts the batches into their logs, and returns the response that will be there when they are durable.
pub(super) async fn begin(
    context: &Context,
    asked: Asked,
    mut request: ProduceRequest,
    frame_bytes: usize,
    taken: Option<Taken>,
) -> Response {
    let deadline = Instant::now() + time_of(&request, false).max(TIME_MIN);
    context.pace.mute.charge_produce(context, &asked.client_id, frame_bytes);
    name_topics(context, asked.version, &mut request);
    let Some(mut hold) = Hold::of(context, &request) else {
        return append_all(context, asked, request, frame_bytes, taken, deadline).await;
    };
    let context = context.clone();
    in_background(async move {
        let is_in_time = hold.wait(&context, deadline).await;
        // Another topic may have the name by now.
        name_topics(&context, asked.version, &mut request);
        let response = match is_in_time {
            true => append_all(&context, asked, request, frame_bytes, taken, deadline).await,
            false => refuse_all(&context, asked, request, ErrorCode::REQUEST_TIMED_OUT.into()),
        };
        drop(hold);
        response.await
    })
}

/// A topic whose id is unknown has an empty name afterwards.
fn name_topics(context: &Context, version: i16, request: &mut ProduceRequest) {
    for topic in request.topic_data.iter_mut().filter(|_| version >= BY_ID) {
        topic.name = context.topic_name(topic.topic_id).unwrap_or_default();
    }
}

fn check_topic(context: &Context, version: i16, name: &str) -> Result<(), ErrorCode> {
    match name {
        "" if version >= BY_ID => Err(ErrorCode::UNKNOWN_TOPIC_ID),
        OFFSETS_TOPIC if context.node.meta().read(|state| state.is_internal(name)) => {
            Err(ErrorCode::INVALID_TOPIC_EXCEPTION)
        }
        _ => context.may(Action::Produce, Resource::topic(name)),
    }
}

fn in_background(
    answering: impl Future<Output = Result<Option<Answer>, Refused>> + Send + 'static,
) -> Response {
    let answered = tokio::spawn(answering);
    Box::pin(async {
        answered.await.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
    })
}

fn producer_of(batch: &[u8]) -> Producer {
    BatchHeader::decode(batch).map_or(Producer::NONE, |header| header.producer)
}

/// Keeps later batches from overtaking one that its producer will send again.
fn note_refused(context: &Context, topic: &str, index: i32, producer: Producer, code: ErrorCode) {
    if code.is_passing()
        && context.node.authorizer().permits(&context.caller, Action::Produce, Resource::topic(topic))
    {
        context.node.replicas().note_refused(topic, index, producer);
    }
}

fn refuse_all(context: &Context, asked: Asked, request: ProduceRequest, failure: Failure) -> Response {
    let (code, mut message) = Failure::fields(&Err::<(), _>(failure));
    for topic in &request.topic_data {
        for PartitionProduceData { index, records } in &topic.partition_data {
            let producer = producer_of(records.as_deref().unwrap_or_default());
            note_refused(context, &topic.name, *index, producer, ErrorCode(code));
        }
    }
    let mut partition = |data: PartitionProduceData| PartitionProduceResponse {
        error_message: message.take(),
        ..refuse(data.index, ErrorCode(code))
    };
    let responses = request.topic_data.into_iter().map(|topic| TopicProduceResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partition_responses: topic.partition_data.into_iter().map(&mut partition).collect(),
    });
    let throttle_time_ms = context.pace.mute.produce_throttle_ms();
    let response = ProduceResponse { responses: responses.collect(), throttle_time_ms, ..Default::default() };
    Box::pin(async move { answer(&asked, request.acks != 0, &response) })
}

async fn append_all(
    context: &Context,
    asked: Asked,
    request: ProduceRequest,
    frame_bytes: usize,
    taken: Option<Taken>,
    deadline: Instant,
) -> Response {
    let (wants_answer, begun_at) = (request.acks != 0, Instant::now());
    let transaction = match request {
        _ if asked.version < OLDEST_VERSION => Err(ErrorCode::UNSUPPORTED_VERSION.into()),
        ProduceRequest { acks: ..-1 | 2.., .. } => Err(ErrorCode::INVALID_REQUIRED_ACKS.into()),
        // Its state is large, and plain requests should not carry it.
        ProduceRequest { transactional_id: Some(ref id), .. } => {
            Box::pin(enlist(context, id, &request, asked.version)).await
        }
        _ => Ok(None),
    };
    let mut begun: Vec<Begun> = Vec::new();
    let transaction = match transaction {
        Ok(transaction) => transaction,
        Err(failure) => return refuse_all(context, asked, request, failure),
    };
    let mut grown_bytes = 0;
    for topic in request.topic_data {
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        let allowed = check_topic(context, asked.version, &topic.name);
        let mut appender = context.node.replicas().appender(&topic.name, request.acks == ALL);
        appender.transaction = transaction.as_ref();
        if transaction.is_some() && asked.version >= PRODUCE_ADDS {
            appender.delivery = Delivery::EpochPerTransaction;
        }
        for PartitionProduceData { index, records } in topic.partition_data {
            let batch = records.unwrap_or_default();
            let producer = producer_of(&batch);
            let is_late = grown_bytes > GROWN_BYTES_MAX && Instant::now() >= deadline;
            let in_time = if is_late { Err(ErrorCode::REQUEST_TIMED_OUT) } else { Ok(()) };
            if let Err(code) = allowed.and(in_time).and_then(|()| check_compression(&batch, asked.version)) {
                note_refused(context, &topic.name, index, producer, code);
                partitions.push((index, Err(refuse(index, code))));
                continue;
            }
            let sent_bytes = batch.len();
            let appending = appender.append(index, own(batch, frame_bytes));
            let producing = waiting_until(deadline, appending).await;
            if let Err(fault) = &producing {
                note_refused(context, &topic.name, index, producer, fault.code());
            }
            grown_bytes +=
                producing.as_ref().map_or(0, |(_, producing)| producing.bytes.saturating_sub(sent_bytes));
            let producing = match producing {
                Ok(producing) if grown_bytes > GROWN_BYTES_MAX => {
                    Err(finish(context, &topic.name, index, producing, deadline).await)
                }
                producing => producing.map_err(|fault| explain(context, &topic.name, index, &fault)),
            };
            partitions.push((index, producing));
        }
        if !partitions.is_empty() {
            begun.push((topic.name, topic.topic_id, partitions));
        }
    }
    let (context, span) = (context.clone(), asked.timed.span.clone());
    // It goes on while answers before it are not there yet: its memory is given back when it is durable.
    let answering = async move {
        let mut responses = Vec::with_capacity(begun.len());
        for (name, topic_id, partitions) in begun {
            let mut partition_responses = Vec::with_capacity(partitions.len());
            for (index, producing) in partitions {
                partition_responses.push(match producing {
                    Ok(producing) => finish(&context, &name, index, producing, deadline).await,
                    Err(refused) => refused,
                });
            }
            responses.push(TopicProduceResponse { name, topic_id, partition_responses });
        }
        drop(taken);
        let batches = responses.iter().flat_map(|topic| &topic.partition_responses);
        let written = batches.filter(|batch| batch.error_code == ErrorCode::NONE.0).count();
        let pause_ms = context.pace.pause_after(written, frame_bytes, begun_at.elapsed()).as_millis() as i32;
        let _late =
            timeout_at(deadline.min(Instant::now() + ELECTION_TIME), wait_for_leaders(&context, &responses))
                .await;
        let throttle_time_ms = pause_ms.max(context.pace.mute.produce_throttle_ms());
        let mut response = ProduceResponse { responses, throttle_time_ms, node_endpoints: None };
        hints::for_producer(&context, asked.version, &mut response);
        answer(&asked, wants_answer, &response)
    };
    in_background(answering.instrument(span))
}

fn check_compression(batch: &[u8], version: i16) -> Result<(), ErrorCode> {
    match version < WITH_ZSTD
        && BatchHeader::decode(batch).is_ok_and(|header| header.compression == Compression::Zstd)
    {
        true => Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE),
        false => Ok(()),
    }
}

/// Returns when each batch that is sent away has somewhere to go.
async fn wait_for_leaders(context: &Context, responses: &[TopicProduceResponse]) {
    for topic in responses {
        for partition in &topic.partition_responses {
            if partition.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER.0 {
                context.node.router().wait_for_leader(&topic.name, partition.index).await;
            }
        }
    }
}

fn start_offset(context: &Context, topic: &str, index: i32) -> i64 {
    context.node.replicas().partition_now(topic, index).map_or(-1, |partition| partition.start_offset())
}

/// The batch's own memory. It is not copied if it is most of its request: the log keeps the newest batches for a while, and
/// with them all the memory that they lie in.
fn own(records: Bytes, frame_bytes: usize) -> BytesMut {
    if records.len() < frame_bytes / 2 {
        return BytesMut::from(&records[..]);
    }
    records.try_into_mut().unwrap_or_else(|shared| BytesMut::from(&shared[..]))
}

fn refuse(index: i32, code: ErrorCode) -> PartitionProduceResponse {
    PartitionProduceResponse { index, error_code: code.0, base_offset: -1, ..Default::default() }
}

/// Says why a batch was refused.
fn explain(context: &Context, topic: &str, index: i32, fault: &AppendError) -> PartitionProduceResponse {
    tracing::debug!(topic, partition = index, peer = %context.caller.address, %fault, "a batch was refused");
    let code = fault.code();
    // Who names a partition that does not exist knows its name. With it for each of them, the answer would be much larger than the
    // request.
    let is_known = code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    let bad = if let AppendError::Rejected(Rejected::Records(bad)) = fault { &bad[..] } else { &[] };
    // Only the first has a message, for the same reason.
    let record_errors = bad.iter().enumerate().map(|(at, (index, bad))| BatchIndexAndErrorMessage {
        batch_index: *index as i32,
        batch_index_error_message: (at == 0).then(|| bad.to_string()),
    });
    PartitionProduceResponse {
        // Clients look at it when the server does not know them any more.
        log_start_offset: start_offset(context, topic, index),
        record_errors: record_errors.collect(),
        error_message: is_known.then(|| fault.to_string()),
        ..refuse(index, code)
    }
}

/// Waits until a batch is durable.
async fn finish(
    context: &Context,
    topic: &str,
    index: i32,
    (partition, producing): (Arc<Partition>, Producing),
    deadline: Instant,
) -> PartitionProduceResponse {
    let append_time = producing.append_time().unwrap_or(-1);
    let Producing { is_idempotent, retries_gap, .. } = producing;
    match timeout_at(deadline, producing.offset()).await {
        Ok(Ok(base_offset)) => PartitionProduceResponse {
            index,
            base_offset,
            log_append_time_ms: append_time,
            log_start_offset: partition.start_offset(),
            ..PartitionProduceResponse::default()
        },
        Ok(Err(error)) => {
            let error_code = code_of_queued(&error, is_idempotent).0;
            let is_early = retries_gap && error == WriteError::NotLeader { leader: None }.into();
            let refused = explain(context, topic, index, &error.into());
            let error_message =
                if is_early { Some(SEND_IN_ORDER.to_string()) } else { refused.error_message };
            PartitionProduceResponse { error_code, error_message, ..refused }
        }
        Err(_) => refuse(index, ErrorCode::REQUEST_TIMED_OUT),
    }
}

/// The response. Who wants none hears of an error by the end of the connection.
fn answer(asked: &Asked, wants_answer: bool, response: &ProduceResponse) -> Result<Option<Answer>, Refused> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    asked.timed.count_errors(partitions.clone().map(|partition| partition.error_code));
    if wants_answer {
        let frame = encode_response::<ProduceRequest>(response, asked.version, asked.correlation_id);
        return Ok(Some(frame.into()));
    }
    match partitions.find(|partition| partition.error_code != ErrorCode::NONE.0) {
        Some(refused) => Err(Refused::Unanswered(ErrorCode(refused.error_code).name().to_string())),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_batch_does_not_hold_the_memory_of_its_request() {
        let frame = Bytes::from(vec![7; 100_000]);
        assert!(own(frame.slice(..100), frame.len()).capacity() < 1000);
        // Nor does one that is alone in it: a client can send more than it says.
        let alone = Bytes::from(vec![7; 100_000]).split_to(100);
        assert!(own(alone, 100_000).capacity() < 1000);
    }
}
