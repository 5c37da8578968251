//! Appending batches.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::timeout;
use tracing::Instrument;

use super::{Answer, Asked, Context, Refused, Response};
use crate::access::{Action, Resource};
use crate::doors::budget::Taken;
use crate::node::AppendFault;
use crate::partition::Producing;
use crate::protocol::records::{
    InitProducerIdRequest, InitProducerIdResponse, PartitionProduceData, PartitionProduceResponse,
    ProduceRequest, ProduceResponse, TopicProduceResponse,
};
use crate::protocol::{ErrorCode, encode_response};

/// Oldest version of batches that are stored. Older requests are named only because old clients look for them.
const OLDEST_VERSION: i16 = 3;
/// A producer that sets no time has this much.
const TIME_MIN: Duration = Duration::from_secs(1);

/// Batches of one topic on their way, by partition. Those that were refused have their answers.
type Begun = (String, Vec<(i32, Result<Producing, PartitionProduceResponse>)>);

/// Puts the batches into their logs, and returns the response that will be there when they are durable.
pub(super) async fn begin(
    context: &Context,
    asked: Asked,
    request: ProduceRequest,
    frame_bytes: usize,
    taken: Option<Taken>,
) -> Response {
    let refused = match request {
        _ if asked.version < OLDEST_VERSION => Some(ErrorCode::UNSUPPORTED_VERSION),
        ProduceRequest { transactional_id: Some(_), .. } => {
            Some(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
        }
        ProduceRequest { acks: -1..=1, .. } => None,
        _ => Some(ErrorCode::INVALID_REQUIRED_ACKS),
    };
    let (wants_answer, time) = (request.acks != 0, Duration::from_millis(request.timeout_ms.max(0) as u64));
    let mut begun: Vec<Begun> = Vec::new();
    if let Some(code) = refused {
        let partition = |data: PartitionProduceData| refuse(data.index, code);
        let responses = request.topic_data.into_iter().map(|topic| TopicProduceResponse {
            name: topic.name,
            partition_responses: topic.partition_data.into_iter().map(partition).collect(),
        });
        let response = ProduceResponse { responses: responses.collect(), throttle_time_ms: 0 };
        return Box::pin(async move { answer(&asked, wants_answer, &response) });
    }
    for topic in request.topic_data {
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        let allowed = context.may(Action::Produce, Resource::topic(&topic.name));
        for PartitionProduceData { index, records } in topic.partition_data {
            if let Err(code) = allowed {
                partitions.push((index, Err(refuse(index, code))));
                continue;
            }
            let batch = own(records.unwrap_or_default(), frame_bytes);
            let producing = context.node.append(&topic.name, index, batch).await;
            partitions.push((index, producing.map_err(|fault| explain(context, &topic.name, index, &fault))));
        }
        begun.push((topic.name, partitions));
    }
    let (context, span) = (context.clone(), asked.timed.span.clone());
    // It goes on while answers before it are not there yet: its memory is given back when it is durable.
    let answering = async move {
        let mut responses = Vec::with_capacity(begun.len());
        for (name, partitions) in begun {
            let mut partition_responses = Vec::with_capacity(partitions.len());
            for (index, producing) in partitions {
                partition_responses.push(match producing {
                    Ok(producing) => finish(&context, &name, index, producing, time.max(TIME_MIN)).await,
                    Err(refused) => refused,
                });
            }
            responses.push(TopicProduceResponse { name, partition_responses });
        }
        drop(taken);
        answer(&asked, wants_answer, &ProduceResponse { responses, throttle_time_ms: 0 })
    };
    let answered = tokio::spawn(answering.instrument(span));
    Box::pin(async {
        answered.await.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
    })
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
fn explain(context: &Context, topic: &str, index: i32, fault: &AppendFault) -> PartitionProduceResponse {
    tracing::debug!(topic, partition = index, peer = %context.caller.address, %fault, "a batch was refused");
    let code = ErrorCode::from(fault);
    // Who names a partition that does not exist knows its name. With it for each of them, the answer would be much larger than the
    // request.
    let is_known = code != ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    // Clients look at it when the server does not know them any more.
    let start_offset =
        context.node.partition_now(topic, index).map_or(-1, |partition| partition.start_offset());
    PartitionProduceResponse {
        log_start_offset: start_offset,
        error_message: is_known.then(|| fault.to_string()),
        ..refuse(index, code)
    }
}

/// Waits until a batch is durable.
async fn finish(
    context: &Context,
    topic: &str,
    index: i32,
    producing: Producing,
    time: Duration,
) -> PartitionProduceResponse {
    let append_time = producing.append_time().unwrap_or(-1);
    match timeout(time, producing.offset()).await {
        Ok(Ok(base_offset)) => PartitionProduceResponse {
            index,
            base_offset,
            log_append_time_ms: append_time,
            ..PartitionProduceResponse::default()
        },
        Ok(Err(error)) => explain(context, topic, index, &error.into()),
        Err(_) => refuse(index, ErrorCode::REQUEST_TIMED_OUT),
    }
}

/// The response. Who wants none hears of an error by the end of the connection.
fn answer(asked: &Asked, wants_answer: bool, response: &ProduceResponse) -> Result<Option<Answer>, Refused> {
    if wants_answer {
        let frame = encode_response::<ProduceRequest>(response, asked.version, asked.correlation_id);
        return Ok(Some(frame.into()));
    }
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    match partitions.find(|partition| partition.error_code != ErrorCode::NONE.0) {
        Some(refused) => Err(Refused::Unanswered(ErrorCode(refused.error_code).name().to_string())),
        None => Ok(None),
    }
}

/// Gives an idempotent producer its id.
pub(super) async fn producer_id(context: &Context, request: InitProducerIdRequest) -> InitProducerIdResponse {
    let refused = |code: ErrorCode| InitProducerIdResponse {
        error_code: code.0,
        producer_epoch: -1,
        ..InitProducerIdResponse::default()
    };
    if request.transactional_id.is_some() {
        return refused(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED);
    }
    match context.node.producer_id().await {
        Ok(producer_id) => InitProducerIdResponse { producer_id, ..InitProducerIdResponse::default() },
        Err(error) => refused(ErrorCode::from(&error)),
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
