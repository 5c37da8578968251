//! The requests of a transactional producer. In KIP-98 it adds its partitions and groups itself. In KIP-890 its writes do, and each end
//! raises its epoch.

use std::collections::BTreeSet;

use proglog_kafka::protocol::groups::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use proglog_kafka::protocol::records::{InitProducerIdRequest, InitProducerIdResponse, ProduceRequest};
use proglog_kafka::protocol::transactions::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddedPartitions, AddedPartitionsResult, EndTxnRequest, EndTxnResponse, TopicResults,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use proglog_kafka::protocol::{ErrorCode, encode_response};
use proglog_node::access::{Action, Operation, Resource};
use proglog_node::groups::{Caller, GroupFault};
use proglog_node::meta::{Holder, Place, TransactionFault, Unclaimed};
use proglog_node::node::{PartitionFault, TRANSACTION_MS_MAX};
use proglog_wire::batch::{BatchHeader, Producer};

use super::commits::commit_by;
use super::faults::{Because, Coded, Failure, code_of, code_without_coordinator};
use super::groups::ID_BYTES_MAX;
use super::repeats::once;
use super::{Asked, Context, Refused, Response, Taken};

/// The first versions of KIP-890.
pub(super) const PRODUCE_ADDS: i16 = 12;
const COMMIT_ADDS: i16 = 5;
const END_RAISES: i16 = 5;
/// The first versions that know `TRANSACTION_ABORTABLE`, and `PRODUCER_FENCED`.
const PRODUCE_ABORTABLE: i16 = 11;
const COMMIT_ABORTABLE: i16 = 4;
const INIT_FENCED: i16 = 4;
const OTHERS_FENCED: i16 = 2;
/// The first version that names topics by their ids, and the first that only brokers of Kafka send.
const COMMIT_BY_ID: i16 = 6;
const ADD_SEVERAL: i16 = 4;

/// A few long ids must not fill the table.
const TRANSACTIONAL_ID_BYTES_MAX: usize = 1024;
const NOBODY: Holder = Holder { id: -1, epoch: -1 };

fn code_for(knows_fenced: bool) -> impl Fn(TransactionFault) -> ErrorCode {
    move |fault| {
        if knows_fenced && fault == TransactionFault::Fenced {
            ErrorCode::PRODUCER_FENCED
        } else {
            fault.code()
        }
    }
}

fn check_id(context: &Context, id: &str) -> Result<(), ErrorCode> {
    context.may_use_transaction(Action::Produce, id)?;
    if (1..=TRANSACTIONAL_ID_BYTES_MAX).contains(&id.len()) {
        Ok(())
    } else {
        Err(ErrorCode::INVALID_REQUEST)
    }
}

/// Gives an idempotent or transactional producer its id.
pub(super) async fn producer_id(
    context: &Context,
    asked: &Asked,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let InitProducerIdRequest {
        transactional_id,
        transaction_timeout_ms: timeout_ms,
        producer_id: id,
        producer_epoch: epoch,
    } = request;
    let given = match transactional_id.map(|name| check_id(context, &name).map(|()| name)) {
        Some(Err(code)) => Err(code),
        _ if id != -1 && epoch == -1 => Err(ErrorCode::INVALID_REQUEST),
        None => context
            .node
            .producer_id()
            .await
            .map(|id| Holder { id, epoch: 0 })
            .map_err(|error| code_without_coordinator(&error)),
        Some(_) if !(1..=TRANSACTION_MS_MAX).contains(&timeout_ms) => {
            Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT)
        }
        Some(Ok(name)) => {
            let given = context
                .node
                .transactions()
                .init(&name, timeout_ms, (id != -1).then_some(Holder { id, epoch }))
                .await;
            given.map_err(code_for(asked.version >= INIT_FENCED))
        }
    };
    let Holder { id: producer_id, epoch: producer_epoch } = given.unwrap_or(NOBODY);
    InitProducerIdResponse { throttle_time_ms: 0, error_code: code_of(&given), producer_id, producer_epoch }
}

/// Has the coordinator agree to the transactional batches of a request. `None` if it has none.
pub(super) async fn enlist(
    context: &Context,
    id: &str,
    request: &ProduceRequest,
    version: i16,
) -> Result<Option<(u64, BTreeSet<Place>)>, Failure> {
    let (mut holder, mut batches) = (None, Vec::new());
    for topic in &request.topic_data {
        let is_allowed =
            context.node.authorizer().permits(&context.caller, Action::Produce, Resource::topic(&topic.name));
        for data in &topic.partition_data {
            let header = BatchHeader::decode(data.records.as_deref().unwrap_or_default());
            let Ok(BatchHeader {
                transactional: true, producer: Producer { id, epoch, base_sequence }, ..
            }) = header
            else {
                continue;
            };
            if *holder.get_or_insert(Holder { id, epoch }) != (Holder { id, epoch }) {
                return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING
                    .because("the batches are of more than one producer"));
            }
            let place = context.node.replicas().find(&topic.name, data.index, |topic| topic.id).ok();
            batches.extend(place.filter(|_| is_allowed && base_sequence >= 0));
        }
    }
    let Some(holder) = holder else { return Ok(None) };
    check_id(context, id)?;
    let enlisted = context.node.transactions().enlist(id, holder, batches, version >= PRODUCE_ADDS).await;
    enlisted.map(Some).map_err(|fault| {
        let code = match fault.code() {
            ErrorCode::INVALID_TXN_STATE if version >= PRODUCE_ABORTABLE => ErrorCode::TRANSACTION_ABORTABLE,
            // For this one, all producers send their batches again.
            code if code.is_passing() || fault == TransactionFault::Busy => ErrorCode::NOT_ENOUGH_REPLICAS,
            code => code,
        };
        code.because(fault)
    })
}

pub(super) async fn add_partitions(
    context: &Context,
    asked: &Asked,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let AddPartitionsToTxnRequest { transactions, transactional_id, producer_id, producer_epoch, topics } =
        request;
    let mut response = AddPartitionsToTxnResponse::default();
    if asked.version < ADD_SEVERAL {
        let only =
            AddedPartitions { transactional_id, producer_id, producer_epoch, verify_only: false, topics };
        response.topics = add_to_one(context, asked, only).await.topics;
    } else if let Err(code) = context.may(Operation::ClusterAction, Resource::CLUSTER) {
        response.error_code = code.0;
    } else {
        for one in transactions {
            response.transactions.push(add_to_one(context, asked, one).await);
        }
    }
    response
}

/// Adds all partitions, or none.
async fn add_to_one(context: &Context, asked: &Asked, request: AddedPartitions) -> AddedPartitionsResult {
    let (id, holder) =
        (&request.transactional_id, Holder { id: request.producer_id, epoch: request.producer_epoch });
    let (allowed, mut found) = (check_id(context, id), Vec::new());
    for topic in request.topics {
        let allowed = allowed.and_then(|()| context.may(Action::Produce, Resource::topic(&topic.name)));
        let find = |index| {
            context.node.replicas().find(&topic.name, index, |topic| topic.id).map_err(|fault| match fault {
                PartitionFault::NotKnownYet => ErrorCode::NOT_COORDINATOR,
                fault => fault.code(),
            })
        };
        let places: Vec<_> = once(topic.partitions, |index| *index)
            .into_iter()
            .map(|index| (index, allowed.and_then(|()| find(index))))
            .collect();
        found.push((topic.name, places));
    }
    let places: Result<BTreeSet<_>, _> =
        found.iter().flat_map(|(_, places)| places).map(|(_, place)| *place).collect();
    let added = match allowed.and(places) {
        Ok(_) if request.verify_only => {
            context.node.transactions().enlisted(id, holder).await.map_err(code_for(true))
        }
        Ok(places) => context
            .node
            .transactions()
            .add(id, holder, places.clone(), None, context.connected_at)
            .await
            .map(|()| places)
            .map_err(code_for(asked.version >= OTHERS_FENCED)),
        Err(_) => Err(ErrorCode::OPERATION_NOT_ATTEMPTED),
    };
    let check =
        |place| added.as_ref().map_err(|code| *code)?.get(&place).ok_or(ErrorCode::TRANSACTION_ABORTABLE);
    let topics = found.into_iter().map(|(name, places)| {
        let answers = places.into_iter().map(|(partition_index, place)| OffsetCommitResponsePartition {
            partition_index,
            error_code: code_of(&place.and_then(check)),
        });
        TopicResults { name, topic_id: 0, partitions: answers.collect() }
    });
    AddedPartitionsResult { topics: topics.collect(), transactional_id: request.transactional_id }
}

pub(super) async fn add_group(
    context: &Context,
    asked: &Asked,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let (id, holder) =
        (&request.transactional_id, Holder { id: request.producer_id, epoch: request.producer_epoch });
    let added = match check_id(context, id)
        .and_then(|()| context.may(Action::Consume, Resource::group(&request.group_id)))
    {
        Ok(()) if request.group_id.len() > ID_BYTES_MAX => Err(ErrorCode::INVALID_GROUP_ID),
        Ok(()) => {
            let added = context
                .node
                .transactions()
                .add(id, holder, BTreeSet::new(), Some(request.group_id), context.connected_at)
                .await;
            added.map_err(code_for(asked.version >= OTHERS_FENCED))
        }
        denied => denied,
    };
    AddOffsetsToTxnResponse { throttle_time_ms: 0, error_code: code_of(&added) }
}

pub(super) async fn commit_offsets(
    context: &Context,
    asked: &Asked,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let (id, holder) =
        (&request.transactional_id, Holder { id: request.producer_id, epoch: request.producer_epoch });
    let (group, instance_id) = (request.group_id.as_str(), request.group_instance_id.as_deref());
    let caller = Caller { member_id: &request.member_id, instance_id, generation: request.generation_id };
    // From this version on, it also hears the errors of a plain commit.
    let by_id = asked.version >= COMMIT_BY_ID;
    let write = |offsets: Vec<_>| async move {
        let claim = match context.node.groups().claim(group, &caller) {
            Ok(claim) => claim,
            Err(GroupFault::Generation) if by_id && context.node.groups().look(group).is_none() => {
                return ErrorCode::GROUP_ID_NOT_FOUND.0;
            }
            Err(fault) => return fault.code().0,
        };
        let offsets = offsets.into_iter().map(|(topic, number, offset)| ((topic, number), offset)).collect();
        let kept = context
            .node
            .transactions()
            .commit_offsets(id, holder, (group, claim), offsets, asked.version >= COMMIT_ADDS)
            .await;
        // A static member is replaced within its generation, and its successor may have read the offsets meanwhile.
        if let (Ok(()), Err(fault @ GroupFault::Fenced)) = (kept, context.node.groups().claim(group, &caller))
        {
            return fault.code().0;
        }
        code_of(&kept.map_err(|fault| match fault {
            TransactionFault::NotOpen if asked.version >= COMMIT_ABORTABLE => {
                ErrorCode::TRANSACTION_ABORTABLE
            }
            TransactionFault::Group(Unclaimed::Stale)
                if by_id && context.node.groups().has_modern_member(group, caller.member_id) =>
            {
                ErrorCode::STALE_MEMBER_EPOCH
            }
            TransactionFault::Busy => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            fault => fault.code(),
        }))
    };
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|one| OffsetCommitRequestPartition {
            partition_index: one.partition_index,
            committed_offset: one.committed_offset,
            committed_leader_epoch: one.committed_leader_epoch,
            committed_metadata: one.committed_metadata,
        });
        OffsetCommitRequestTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
        }
    });
    let topics = commit_by(context, check_id(context, id), group, topics.collect(), by_id, write).await;
    let results = |OffsetCommitResponseTopic { name, topic_id, partitions }| TopicResults {
        name,
        topic_id,
        partitions,
    };
    TxnOffsetCommitResponse { throttle_time_ms: 0, topics: topics.into_iter().map(results).collect() }
}

/// Commits or aborts. Unlike other requests, it can end its connection.
pub(super) async fn end(
    context: &Context,
    asked: Asked,
    request: EndTxnRequest,
    _: usize,
    taken: Option<Taken>,
) -> Response {
    let context = context.clone();
    Box::pin(async move {
        let (id, holder) =
            (&request.transactional_id, Holder { id: request.producer_id, epoch: request.producer_epoch });
        let (asked, _taken, transactions) = (&asked, taken, context.node.transactions());
        let raises = asked.version >= END_RAISES;
        let next = match check_id(&context, id) {
            Ok(()) if !raises && transactions.is_overtaken(id, holder, context.connected_at) => {
                return Err(Refused::Overtaken);
            }
            Ok(()) => transactions
                .end(id, holder, request.committed, raises)
                .await
                .map_err(code_for(asked.version >= OTHERS_FENCED)),
            Err(code) => Err(code),
        };
        let Holder { id: producer_id, epoch: producer_epoch } = next.unwrap_or(NOBODY);
        let response =
            EndTxnResponse { throttle_time_ms: 0, error_code: code_of(&next), producer_id, producer_epoch };
        Ok(Some(encode_response::<EndTxnRequest>(&response, asked.version, asked.correlation_id).into()))
    })
}
