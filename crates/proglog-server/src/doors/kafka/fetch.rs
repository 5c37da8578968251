//! Reading batches, and waiting for them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_all};
use proglog_kafka::protocol::records::{
    DivergingEpoch, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchableTopicResponse,
    PartitionData,
};
use proglog_kafka::protocol::{ErrorCode, encode_response};
use proglog_node::access::{Action, Resource};
use proglog_partition::partition::{FetchError, Partition, ReadError};
use proglog_partition::tier::{Preparation, TierError};
use proglog_wire::batch::Batches;
use tokio::time::{Instant, timeout, timeout_at};

use super::faults::Coded;
use super::offsets::check_epoch;
use super::repeats::keep_last;
use super::{Answer, Asked, Context, WAIT_MAX};
use crate::doors::context::stopping;

/// The store is asked for so many partitions of a request at the same time. Clients let their partitions take turns.
const PREPARED_MAX: usize = 32;

/// The first read of a stored partition is waited for this long, whatever else there is.
const FIRST_TIME: Duration = Duration::from_millis(100);

/// From this version on, requests name topics by their ids.
const BY_ID: i16 = 13;

/// A topic of a request, by name or id.
struct WantedTopic {
    name: String,
    id: u128,
    partitions: Vec<Wanted>,
}

/// One partition of a request.
struct Wanted {
    partition: Result<Arc<Partition>, ErrorCode>,
    asked: FetchPartition,
    /// Bytes of the log when it was read last, and the offset after its last record.
    log_bytes: u64,
    next_offset: i64,
    source: Source,
}

impl Wanted {
    fn has_news(&self) -> bool {
        matches!(self.source, Source::AtHand) && self.next_offset != self.asked.fetch_offset
    }
}

/// Whether reading a partition would hold up the others.
enum Source {
    /// The log has the records, or the cache.
    AtHand,
    /// They are on their way from the store.
    Coming(Preparation),
    /// They are in the store, and others come first.
    Later,
    Failed(TierError),
}

/// Answers when there are enough records, or the time is over.
pub(super) async fn fetch(context: &Context, asked: &Asked, mut request: FetchRequest) -> Answer {
    let answer = |response, taken| {
        let frame = encode_response::<FetchRequest>(&response, asked.version, asked.correlation_id);
        Answer::holding(frame, taken)
    };
    let mut deadline =
        Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
    if !(-1..=0).contains(&request.session_epoch) {
        // It goes on with a session, and there are none. A client that hears so names all its partitions each time.
        let error_code = ErrorCode::FETCH_SESSION_ID_NOT_FOUND.0;
        return answer(FetchResponse { error_code, ..FetchResponse::default() }, None);
    }
    keep_last(
        &mut request.topics,
        |topic| ((topic.topic_id, topic.topic.clone()), &mut topic.partitions),
        |asked| asked.partition,
    );
    let by_id = asked.version >= BY_ID;
    let mut topics = Vec::with_capacity(request.topics.len());
    for FetchTopic { topic: name, topic_id: id, partitions: wanted } in request.topics {
        let mut partitions = Vec::with_capacity(wanted.len());
        let name = if by_id { context.topic_name(id) } else { Ok(name) };
        let allowed = name
            .as_ref()
            .map_err(|code| *code)
            .and_then(|name| context.may(Action::Consume, Resource::topic(name)));
        let name = name.unwrap_or_default();
        for asked in wanted {
            let partition = allowed.and_then(|()| {
                // The others are not held up by one that is being opened: the client asks for it again.
                let by_name = context
                    .node
                    .replicas()
                    .partition_now(&name, asked.partition)
                    .map_err(|fault| fault.code())?;
                // One of the same name that was made later has another id.
                let by_id = context
                    .topic_id(id)
                    .map(|id| context.node.replicas().partition_of(id, asked.partition as u32));
                by_id.map_or(Ok(by_name), |found| found.map_err(|_| ErrorCode::UNKNOWN_TOPIC_ID))
            });
            partitions.push(Wanted {
                partition,
                asked,
                log_bytes: 0,
                next_offset: 0,
                source: Source::AtHand,
            });
        }
        topics.push(WantedTopic { name, id, partitions });
    }
    let mut stop = context.stop.clone();
    let max_bytes = (request.max_bytes.max(0) as usize).min(context.budget.answer_bytes_max());
    let min_bytes = (request.min_bytes.max(0) as usize).min(max_bytes);
    let mut batch_bytes = 0;
    loop {
        // Who only waits for news does not wait for those who take their time with old records.
        let (mut has_news, mut has_stored) = (false, false);
        if prepare_stored(&mut topics) {
            // Else a client that fetches rarely would be forgotten each time, and never get them beside new records.
            let _late = timeout(FIRST_TIME, join_all(coming(&topics).map(Preparation::ended))).await;
            prepare_stored(&mut topics);
        }
        for wanted in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let is_at_hand = matches!(wanted.source, Source::AtHand);
            // Before they are read: what comes meanwhile is found at once.
            if let Ok(partition) = &wanted.partition {
                (wanted.log_bytes, wanted.next_offset) = (partition.log_bytes(), partition.next_offset());
                has_stored |= is_at_hand && partition.is_only_stored(wanted.asked.fetch_offset);
            }
            has_news |= wanted.partition.is_err() || wanted.has_news();
        }
        let wanted_bytes = if has_news { max_bytes.max(batch_bytes) } else { 0 };
        let mut taken = match has_stored {
            true => context.budget.take_stored(wanted_bytes).await,
            false => context.budget.take_answer(wanted_bytes).await,
        };
        let (responses, read_bytes, has_fault) = read_all(&topics, max_bytes).await;
        if !context.budget.grow_answer(&mut taken, read_bytes) {
            // A single batch is larger. It is read again when there is room for it.
            batch_bytes = read_bytes;
            continue;
        }
        taken.shrink_to(read_bytes);
        let is_enough =
            has_fault || topics.is_empty() || read_bytes >= min_bytes || Instant::now() >= deadline;
        if is_enough || has_more(&topics, &responses) {
            return answer(FetchResponse { responses, ..FetchResponse::default() }, Some(taken));
        }
        drop((responses, taken));
        let missing = (min_bytes - read_bytes) as u64;
        // If the time is over, what is there is read once more, and sent.
        tokio::select! {
            _late = timeout_at(deadline, wait_for_bytes(&topics, missing)) => {}
            () = wait_for_store(&topics) => {}
            () = stopping(&mut stop) => deadline = Instant::now(),
        }
        // The client may have lost its right while it waited.
        let is_denied = |name: &str| {
            !context.node.authorizer().permits(&context.caller, Action::Consume, Resource::topic(name))
        };
        for wanted in
            topics.iter_mut().filter(|topic| is_denied(&topic.name)).flat_map(|topic| &mut topic.partitions)
        {
            // It asks again then, and hears why.
            wanted.partition = Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }
}

/// Asks the store for all partitions that need it side by side, so that none waits for another. One alone is simply read. Returns
/// whether one is asked for the first time.
fn prepare_stored(topics: &mut [WantedTopic]) -> bool {
    if topics.iter().map(|topic| topic.partitions.len()).sum::<usize>() < 2 {
        return false;
    }
    let (mut prepared, mut has_first) = (0, false);
    for Wanted { partition, asked, source, .. } in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        let Ok(partition) = partition else { continue };
        if prepared == PREPARED_MAX {
            *source =
                if partition.is_only_stored(asked.fetch_offset) { Source::Later } else { Source::AtHand };
            continue;
        }
        let preparation = match std::mem::replace(source, Source::AtHand) {
            // Another client may have been told of its failure already.
            Source::Coming(waited) if matches!(waited.outcome(), None | Some(Err(_))) => Some(waited.known()),
            _ => partition.prepare(asked.fetch_offset, asked.partition_max_bytes.max(0) as usize),
        };
        let Some(preparation) = preparation else { continue };
        has_first |= preparation.is_first && preparation.outcome().is_none();
        *source = match preparation.outcome() {
            None => Source::Coming(preparation),
            Some(Ok(())) => Source::AtHand,
            Some(Err(error)) => Source::Failed(error),
        };
        prepared += usize::from(!matches!(source, Source::Failed(_)));
    }
    has_first
}

fn coming(topics: &[WantedTopic]) -> impl Iterator<Item = Preparation> {
    topics.iter().flat_map(|topic| &topic.partitions).filter_map(|wanted| match &wanted.source {
        Source::Coming(preparation) => Some(preparation.clone()),
        _ => None,
    })
}

/// Returns when the store has answered for one more partition.
async fn wait_for_store(topics: &[WantedTopic]) {
    match coming(topics).map(|preparation| Box::pin(preparation.ended())).collect::<Vec<_>>() {
        none if none.is_empty() => std::future::pending().await,
        coming => drop(select_all(coming).await),
    }
}

/// Reads each partition, as long as there is room. Also returns how many bytes that are, and whether something went wrong:
/// then the client must hear of it now.
async fn read_all(topics: &[WantedTopic], max_bytes: usize) -> (Vec<FetchableTopicResponse>, usize, bool) {
    let (mut room, mut read_bytes, mut has_fault) = (max_bytes, 0, false);
    let mut responses = Vec::with_capacity(topics.len());
    for topic in topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for wanted in &topic.partitions {
            let limit_bytes = room.min(wanted.asked.partition_max_bytes.max(0) as usize);
            let mut data = PartitionData {
                partition_index: wanted.asked.partition,
                high_watermark: -1,
                records: Some(Bytes::new()),
                ..PartitionData::default()
            };
            // The first batch is sent however large it is: else nobody would ever get past it.
            match read(wanted, limit_bytes, read_bytes == 0).await {
                // Its next batch is too large, and was read in vain. That happens to a few partitions at most.
                Ok(Read::Batches(batches)) if batches.is_empty() && wanted.has_news() => {
                    room = (room - limit_bytes) / 2
                }
                Ok(Read::Batches(batches)) => {
                    (room, read_bytes) = (room.saturating_sub(batches.len()), read_bytes + batches.len());
                    data.records = Some(batches);
                }
                Ok(Read::Diverged(end)) => (data.diverging_epoch, has_fault) = (Some(end), true),
                Err(code) => (data.error_code, has_fault) = (code.0, true),
            }
            if let Ok(partition) = &wanted.partition {
                data.high_watermark = partition.next_offset();
                data.last_stable_offset = data.high_watermark;
                data.log_start_offset = partition.start_offset();
            }
            partitions.push(data);
        }
        let (topic, topic_id) = (topic.name.clone(), topic.id);
        responses.push(FetchableTopicResponse { topic, topic_id, partitions });
    }
    (responses, read_bytes, has_fault)
}

enum Read {
    Batches(Bytes),
    /// The client has read records that the log does not have.
    Diverged(DivergingEpoch),
}

async fn read(
    Wanted { partition, asked, source, .. }: &Wanted,
    limit_bytes: usize,
    at_least_one: bool,
) -> Result<Read, ErrorCode> {
    let partition = partition.as_ref().map_err(|code| *code)?;
    if partition.is_stopped() {
        // Its topic was deleted meanwhile.
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    let epoch = check_epoch(partition, asked.current_leader_epoch)?;
    let failed = |error: FetchError| {
        log_damage(partition, &error);
        error.code()
    };
    let is_plain = asked.last_fetched_epoch == epoch && asked.fetch_offset <= partition.next_offset();
    if asked.last_fetched_epoch > 0 && !is_plain && asked.fetch_offset >= partition.start_offset() {
        partition.group().confirm_lead().await.map_err(|error| failed(error.into()))?;
        let end =
            partition.end_of_epoch(asked.last_fetched_epoch).await.map_err(|error| failed(error.into()))?;
        let (epoch, end_offset) = end.ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
        if epoch < asked.last_fetched_epoch || end_offset < asked.fetch_offset {
            return Ok(Read::Diverged(DivergingEpoch { epoch, end_offset }));
        }
    }
    let batches = match source {
        Source::Failed(error) => Err(FetchError::Read(ReadError::Store(error.clone()))),
        Source::AtHand => partition.fetch_from_leader(asked.fetch_offset, limit_bytes, at_least_one).await,
        Source::Coming(_) | Source::Later => Ok(Bytes::new()),
    };
    batches.map(Read::Batches).map_err(failed)
}

/// Whether there was more than a client could get at once. It does not wait for what comes later then.
fn has_more(topics: &[WantedTopic], responses: &[FetchableTopicResponse]) -> bool {
    let read = responses.iter().flat_map(|response| &response.partitions);
    topics.iter().flat_map(|topic| &topic.partitions).zip(read).any(|(wanted, data)| {
        let batches = Batches::new(data.records.as_deref().unwrap_or_default(), usize::MAX);
        let end = batches.last().and_then(|last| Some(last.ok()?.header().next_offset()));
        matches!(wanted.source, Source::AtHand)
            && end.unwrap_or(wanted.asked.fetch_offset) < wanted.next_offset
    })
}

fn log_damage(partition: &Partition, error: &FetchError) {
    // The store has said it, and does not repeat it for each fetch.
    if let FetchError::Read(error) = error
        && !matches!(error, ReadError::Store(_))
    {
        tracing::error!(dir = %partition.dir().display(), %error, "records cannot be read");
    }
}

/// Returns when the logs have grown by this much, or any of them if it is 0; or when one has stopped.
async fn wait_for_bytes(topics: &[WantedTopic], missing: u64) {
    let partitions: Vec<_> = topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .filter_map(|wanted| Some((wanted.partition.as_ref().ok()?, wanted.log_bytes)))
        .collect();
    if partitions.is_empty() {
        return std::future::pending().await;
    }
    loop {
        let mut changes: Vec<_> = partitions.iter().map(|(partition, _)| partition.progress()).collect();
        let grown: u64 = partitions.iter().map(|(partition, before)| partition.log_bytes() - before).sum();
        if grown >= missing.max(1) || partitions.iter().any(|(partition, _)| partition.is_stopped()) {
            return;
        }
        let changed = changes.iter_mut().map(|changes| Box::pin(changes.changed()));
        let _always_open = select_all(changed).await;
    }
}
