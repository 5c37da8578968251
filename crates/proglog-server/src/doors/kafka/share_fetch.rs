//! ShareFetch and ShareAcknowledge (KIP-932): workers acquire records at the leader of a partition, and say what became of them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures_util::FutureExt;
use proglog_kafka::protocol::share::{
    ACKNOWLEDGE_ACCEPT, ACKNOWLEDGE_GAP, ACKNOWLEDGE_REJECT, ACKNOWLEDGE_RELEASE, ACKNOWLEDGE_RENEW,
    AcknowledgementBatch, AcquiredRecords, SESSION_CLOSE_EPOCH, SESSION_OPEN_EPOCH,
    ShareAcknowledgePartitionResponse, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse, ShareFetchPartitionResponse, ShareFetchRequest, ShareFetchResponse,
    ShareFetchTopicResponse, ShareTopic,
};
use proglog_kafka::protocol::{ErrorCode, encode_response};
use proglog_node::access::{Action, Resource};
use proglog_node::groups::SHARE_ID_BYTES_MAX;
use proglog_node::meta::{MetaState, Place, QuotaKey};
use proglog_node::node::{Acknowledgement, Delivery, Demand, ShareError, ShareTurn};
use tokio::time::{Instant, sleep_until};

use super::faults::{Because, Coded, Failure};
use super::hints::Hints;
use super::{Answer, Asked, Context, WAIT_MAX};
use crate::doors::budget::Taken;
use crate::doors::context::stopping;
use crate::doors::quota_state::Meter;
use crate::doors::share_session::{PARTITIONS_MAX, Session, TopicIdPartition};

/// That of a UUID, as in Kafka.
const MEMBER_ID_BYTES_MAX: usize = 36;
/// A worker's records are locked from the moment it gets them, so more at once would not help it.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The `share_acquire_mode` in which `max_records` also holds within a batch.
const RECORD_LIMIT: i8 = 1;

type Outcomes<T> = BTreeMap<TopicIdPartition, Result<T, Failure>>;

fn failure(error: ShareError) -> Failure {
    let code = match &error {
        ShareError::Partition(fault) => fault.code(),
        // Java's share consumer throws at codes that it does not expect, and fetches again after these.
        ShareError::Read(error) if error.code() == ErrorCode::OFFSET_OUT_OF_RANGE => {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
        ShareError::Full => ErrorCode::KAFKA_STORAGE_ERROR,
        ShareError::Read(error) => error.code(),
        ShareError::NotShareGroup => ErrorCode::GROUP_ID_NOT_FOUND,
        ShareError::Level => ErrorCode::UNSUPPORTED_VERSION,
        ShareError::NotLocked | ShareError::RenewalDisabled => ErrorCode::INVALID_RECORD_STATE,
        ShareError::NeverAcquired => ErrorCode::INVALID_REQUEST,
        _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    };
    code.because(error)
}

fn session_of(
    context: &Context,
    group: Option<String>,
    member: Option<String>,
    epoch: i32,
) -> Result<Session, Failure> {
    let group = group.filter(|id| (1..=SHARE_ID_BYTES_MAX).contains(&id.len()));
    let group =
        group.ok_or_else(|| ErrorCode::INVALID_REQUEST.because("the group id is empty or too long"))?;
    context.may(Action::Consume, Resource::group(&group))?;
    let member = member.filter(|id| (1..=MEMBER_ID_BYTES_MAX).contains(&id.len()));
    let member =
        member.ok_or_else(|| ErrorCode::INVALID_REQUEST.because("the member id is empty or too long"))?;
    Ok(context.share_sessions.take(&context.node, &context.stop, (group, member), epoch)?)
}

/// Finds the partitions that the client may read.
fn resolve(context: &Context, named: impl IntoIterator<Item = TopicIdPartition>) -> Outcomes<Place> {
    let mut names = BTreeMap::new();
    let place_of = |(uuid, index): TopicIdPartition| {
        let name = names.entry(uuid).or_insert_with(|| {
            context
                .topic_name(uuid)
                .and_then(|name| context.may(Action::Consume, Resource::topic(&name)).map(|()| name))
        });
        let place = name.as_ref().map_err(|code| *code).and_then(|name| {
            let place =
                context.node.replicas().find(name, index, |topic| topic.id).map_err(|fault| fault.code())?;
            // One of the same name may have replaced it just now.
            (Some(place.0) == context.topic_id(uuid)).then_some(place).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)
        });
        ((uuid, index), place.map_err(Failure::from))
    };
    named.into_iter().map(place_of).collect()
}

/// The acknowledgements of a partition, as ranges in order.
fn decode(
    batches: &[AcknowledgementBatch],
    may_renew: bool,
) -> Result<Vec<(Range<i64>, Acknowledgement)>, &'static str> {
    let mut ranges = Vec::<(Range<i64>, Acknowledgement)>::new();
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches {
        let (mut first, end) = (*first_offset, last_offset.saturating_add(1));
        if first < ranges.last().map_or(0, |(before, _)| before.end) || end <= first {
            return Err("the offsets of acknowledgements must ascend");
        }
        if types.len() != 1 && types.len() as i64 != end - first {
            return Err("a range of offsets has one acknowledge type, or one for each offset");
        }
        for run in types.chunk_by(|one, next| one == next) {
            let kind = match run[0] {
                ACKNOWLEDGE_GAP => Acknowledgement::Gap,
                ACKNOWLEDGE_ACCEPT => Acknowledgement::Accept,
                ACKNOWLEDGE_RELEASE => Acknowledgement::Release,
                ACKNOWLEDGE_REJECT => Acknowledgement::Reject,
                ACKNOWLEDGE_RENEW if may_renew => Acknowledgement::Renew,
                _ => {
                    return Err(
                        "an acknowledge type is unknown, or renews a lock in a request that does not say so",
                    );
                }
            };
            let next = if types.len() == 1 { end } else { first + run.len() as i64 };
            ranges.push((std::mem::replace(&mut first, next)..next, kind));
        }
    }
    Ok(ranges)
}

/// Begins a request, and returns what has become of its acknowledgements.
async fn apply(
    context: &Context,
    session: &mut Session,
    topics: Vec<ShareTopic>,
    may_renew: bool,
) -> Outcomes<()> {
    let mut batches = BTreeMap::<_, Vec<_>>::new();
    for topic in topics {
        for partition in topic.partitions.into_iter().filter(|it| !it.acknowledgement_batches.is_empty()) {
            batches
                .entry((topic.topic_id, partition.partition_index))
                .or_default()
                .extend(partition.acknowledgement_batches);
        }
    }
    let (mut outcomes, mut named, mut valid) = (Outcomes::new(), Vec::new(), Vec::new());
    for (key, place) in resolve(context, batches.keys().copied()) {
        let ranges =
            || decode(&batches[&key], may_renew).map_err(|reason| ErrorCode::INVALID_REQUEST.because(reason));
        match place.and_then(|place| Ok((place, ranges()?))) {
            Ok(one) => {
                named.push(key);
                valid.push(one);
            }
            Err(failure) => drop(outcomes.insert(key, Err(failure))),
        }
    }
    let applied = session.locks.begin(&valid).await;
    outcomes.extend(named.into_iter().zip(applied.into_iter().map(|outcome| outcome.map_err(failure))));
    outcomes
}

fn lock_timeout_ms(context: &Context, session: &Session) -> i32 {
    context.node.meta().read(|state| state.group_settings(session.group()).lock_duration()).as_millis() as i32
}

/// Groups the answers for partitions, which are in order, by their topics.
fn by_topic<P>(partitions: impl IntoIterator<Item = (u128, P)>) -> impl Iterator<Item = (u128, Vec<P>)> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    partitions.into_iter().for_each(|(topic, partition)| topics.entry(topic).or_default().push(partition));
    topics.into_iter()
}

pub(super) async fn acknowledge(
    context: &Context,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let response = try_acknowledge(context, request).await;
    let (error_code, error_message) = Failure::fields(&response);
    ShareAcknowledgeResponse { error_code, error_message, ..response.unwrap_or_default() }
}

async fn try_acknowledge(
    context: &Context,
    request: ShareAcknowledgeRequest,
) -> Result<ShareAcknowledgeResponse, Failure> {
    if request.share_session_epoch == SESSION_OPEN_EPOCH {
        return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH.into());
    }
    let mut session = session_of(context, request.group_id, request.member_id, request.share_session_epoch)?;
    let outcomes = apply(context, &mut session, request.topics, request.is_renew_ack).await;
    let acquisition_lock_timeout_ms = lock_timeout_ms(context, &session);
    context.share_sessions.put_back(session).await;
    let mut hints = Hints::new(context);
    let partitions = outcomes.iter().map(|(&(topic, partition_index), outcome)| {
        let (error_code, error_message) = Failure::fields(outcome);
        let current_leader = hints.share_leader(&[error_code], topic, partition_index);
        (
            topic,
            ShareAcknowledgePartitionResponse { partition_index, error_code, error_message, current_leader },
        )
    });
    let responses = by_topic(partitions)
        .map(|(topic_id, partitions)| ShareAcknowledgeTopicResponse { topic_id, partitions });
    Ok(ShareAcknowledgeResponse {
        acquisition_lock_timeout_ms,
        responses: responses.collect(),
        node_endpoints: hints.endpoints().unwrap_or_default(),
        ..Default::default()
    })
}

pub(super) async fn fetch(context: &Context, asked: &Asked, request: ShareFetchRequest) -> Answer {
    let (response, taken) = try_fetch(context, asked, request).await.unwrap_or_else(|failure| {
        let (error_code, error_message) = Failure::fields::<()>(&Err(failure));
        (ShareFetchResponse { error_code, error_message, ..Default::default() }, None)
    });
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    asked.timed.count_errors(partitions.map(|one| one.error_code).chain([response.error_code]));
    Answer::holding(
        encode_response::<ShareFetchRequest>(&response, asked.version, asked.correlation_id),
        taken,
    )
}

fn check(request: &ShareFetchRequest) -> Result<(), &'static str> {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    if request.share_session_epoch == SESSION_OPEN_EPOCH
        && partitions.any(|it| !it.acknowledgement_batches.is_empty())
    {
        return Err("a request that opens a share session has no acknowledgements");
    }
    if request.is_renew_ack
        && [request.max_bytes, request.min_bytes, request.max_records, request.max_wait_ms] != [0; 4]
    {
        return Err("a request that renews locks fetches nothing: its limits must be 0");
    }
    Ok(())
}

/// Adds and forgets partitions, and returns those that are new.
fn update(session: &mut Session, request: &ShareFetchRequest) -> Vec<TopicIdPartition> {
    let named = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|it| (topic.topic_id, it.partition_index)));
    let added = named.filter(|key| session.partitions.insert(*key)).collect();
    for topic in &request.forgotten_topics_data {
        topic.partitions.iter().for_each(|index| _ = session.partitions.remove(&(topic.topic_id, *index)));
    }
    added
}

async fn try_fetch(
    context: &Context,
    asked: &Asked,
    request: ShareFetchRequest,
) -> Result<(ShareFetchResponse, Option<Taken>), Failure> {
    let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
    check(&request).map_err(|reason| ErrorCode::INVALID_REQUEST.because(reason))?;
    let mut session = session_of(
        context,
        request.group_id.clone(),
        request.member_id.clone(),
        request.share_session_epoch,
    )?;
    let added = update(&mut session, &request);
    if session.partitions.len() > PARTITIONS_MAX {
        return Err(ErrorCode::INVALID_REQUEST
            .because(format!("a share session has at most {PARTITIONS_MAX} partitions")));
    }
    if !added.is_empty() {
        // The group may have been reset, or given its settings, through another node a moment ago.
        context.catch_up().await;
    }
    let mut acknowledged = apply(context, &mut session, request.topics, request.is_renew_ack).await;

    let meter = Meter::find(context, QuotaKey::ConsumerByteRate, &context.caller, Some(&asked.client_id));
    let mut throttle_time_ms =
        meter.as_ref().map_or(0, |meter| context.pace.mute.admit_fetch(context, meter));
    let (mut fetched, mut taken) = (Outcomes::new(), None);
    if throttle_time_ms == 0 && request.max_records > 0 && request.share_session_epoch != SESSION_CLOSE_EPOCH
    {
        let bytes = (request.max_bytes.max(0) as usize)
            .min(RESPONSE_BYTES_MAX)
            .min(context.budget.answer_bytes_max());
        let demand = Demand {
            // As in Kafka, a fetch of no bytes only waits.
            records: if request.max_bytes > 0 { request.max_records.into() } else { 0 },
            bytes: bytes.min(meter.as_ref().map_or(usize::MAX, Meter::bytes_per_second)),
            is_strict: request.share_acquire_mode == RECORD_LIMIT,
            has_batch: false,
        };
        (fetched, taken) = acquire(context, &mut session, demand, deadline).await;
        if let Some(meter) = meter {
            throttle_time_ms = context.pace.mute.charge_fetch(context, meter, bytes_of(&fetched));
        }
    }
    let acquisition_lock_timeout_ms = lock_timeout_ms(context, &session);
    context.share_sessions.put_back(session).await;

    for key in added.iter().chain(acknowledged.keys()) {
        fetched.entry(*key).or_insert_with(|| Ok(Delivery::default()));
    }
    let mut hints = Hints::new(context);
    let partitions = fetched.into_iter().map(|(key @ (topic, index), delivery)| {
        let mut response = partition_response(index, delivery, acknowledged.remove(&key).unwrap_or(Ok(())));
        response.current_leader =
            hints.share_leader(&[response.error_code, response.acknowledge_error_code], topic, index);
        (topic, response)
    });
    let responses =
        by_topic(partitions).map(|(topic_id, partitions)| ShareFetchTopicResponse { topic_id, partitions });
    let response = ShareFetchResponse {
        throttle_time_ms,
        acquisition_lock_timeout_ms,
        responses: responses.collect(),
        node_endpoints: hints.endpoints().unwrap_or_default(),
        ..Default::default()
    };
    Ok((response, taken))
}

fn partition_response(
    partition_index: i32,
    delivery: Result<Delivery, Failure>,
    acknowledged: Result<(), Failure>,
) -> ShareFetchPartitionResponse {
    let (error_code, error_message) = Failure::fields(&delivery);
    let (acknowledge_error_code, acknowledge_error_message) = Failure::fields(&acknowledged);
    let Delivery { batches, acquired, .. } = delivery.unwrap_or_default();
    let acquired = acquired.into_iter().map(|one| AcquiredRecords {
        first_offset: one.offsets.start,
        last_offset: one.offsets.end - 1,
        delivery_count: one.delivery_count,
    });
    ShareFetchPartitionResponse {
        partition_index,
        error_code,
        error_message,
        acknowledge_error_code,
        acknowledge_error_message,
        current_leader: Default::default(),
        records: if let [batch] = &batches[..] { batch.clone() } else { batches.concat().into() },
        acquired_records: acquired.collect(),
    }
}

fn bytes_of(fetched: &Outcomes<Delivery>) -> usize {
    fetched.values().flatten().flat_map(|delivery| &delivery.batches).map(|batch| batch.len()).sum()
}

/// Returns when there are records or errors, or the time is over.
async fn acquire(
    context: &Context,
    session: &mut Session,
    mut demand: Demand,
    deadline: Instant,
) -> (Outcomes<Delivery>, Option<Taken>) {
    let (node, budget, mut stop) = (&context.node, &context.budget, context.stop.clone());
    let key_of = |(topic, number): Place| (context.topic_uuid(topic), number as i32);
    loop {
        let (changes, mut fetched, mut places) =
            (node.meta().read(MetaState::changes), Outcomes::new(), Vec::new());
        for (key, place) in resolve(context, session.partitions.iter().copied()) {
            match place {
                Ok(place) => places.push(place),
                Err(failure) => drop(fetched.insert(key, Err(failure))),
            }
        }
        let failed = session.locks.prepare(&places).await;
        fetched.extend(failed.into_iter().map(|(place, error)| (key_of(place), Err(failure(error)))));
        let turn = tokio::select! {
            biased;
            () = context.share_sessions.until_closed() => return (fetched, None),
            () = stopping(&mut stop) => return (fetched, None),
            turn = session.locks.wait(), if demand.records > 0 => turn,
            () = std::future::ready(()), if !fetched.is_empty() => return (fetched, None),
            () = sleep_until(deadline) => return (fetched, None),
        };
        // The client may have lost a right while it waited.
        if node.meta().read(MetaState::changes) != changes {
            match node.authorizer().permits(
                &context.caller,
                Action::Consume,
                Resource::group(session.group()),
            ) {
                true => continue,
                false => return (fetched, None),
            }
        }
        let (turn, mut taken) = match budget.take_answer(demand.bytes).now_or_never() {
            Some(taken) => (turn, taken),
            None => {
                // Other workers must not wait for this one's memory.
                drop(turn);
                tokio::select! {
                    biased;
                    () = context.share_sessions.until_closed() => return (fetched, None),
                    taken = budget.take_answer(demand.bytes) => (ShareTurn::default(), taken),
                }
            }
        };
        let delivered = session.locks.deliver(turn, &mut demand).await;
        fetched.extend(
            delivered.into_iter().map(|(place, delivery)| (key_of(place), delivery.map_err(failure))),
        );
        if !fetched.is_empty() || Instant::now() >= deadline {
            let bytes = bytes_of(&fetched);
            if !budget.grow_answer(&mut taken, bytes) {
                // A single batch is larger.
                drop(taken);
                taken = budget.take_answer(bytes).await;
            }
            taken.shrink_to(bytes);
            return (fetched, Some(taken));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(first_offset: i64, last_offset: i64, types: &[i8]) -> AcknowledgementBatch {
        AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types.to_vec() }
    }

    #[test]
    fn acknowledgements_become_ranges_in_order() {
        let ranges = decode(&[batch(0, 9, &[1]), batch(10, 12, &[2, 2, 3])], false).unwrap();
        use Acknowledgement::{Accept, Reject, Release};
        assert_eq!(ranges, [(0..10, Accept), (10..12, Release), (12..13, Reject)]);
        for bad in [
            vec![batch(0, 9, &[1]), batch(9, 10, &[1])],
            vec![batch(5, 4, &[1])],
            vec![batch(-1, i64::MAX, &[1, 1])],
            vec![batch(0, 2, &[1, 1])],
            vec![batch(0, 0, &[])],
            vec![batch(0, 0, &[4])],
            vec![batch(0, 0, &[5])],
        ] {
            assert!(decode(&bad, false).is_err(), "{bad:?}");
        }
    }
}
