//! Reading batches, and waiting for them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use proglog_kafka::protocol::records::{
    AbortedTransaction, DivergingEpoch, FetchPartition, FetchRequest, FetchResponse, PartitionData,
};
use proglog_kafka::protocol::{ErrorCode, encode_response};
use proglog_node::access::{Action, Resource};
use proglog_node::meta::{Place, QuotaKey};
use proglog_partition::partition::{FetchError, Isolation, Partition, ReadError, Served};
use proglog_partition::tier::{Preparation, TierError};
use proglog_wire::batch::each_verified;
use proglog_wire::threads::lock;
use tokio::time::{Instant, timeout, timeout_at};

use super::faults::Coded;
use super::offsets::{check_epoch, isolation_of};
use super::racks::{ClientRack, Role, way_back};
use super::{Answer, Asked, Context, WAIT_MAX, hints};
use crate::doors::budget::Taken;
use crate::doors::context::stopping;
use crate::doors::prefetch::{ExpectedFetch, Prefetch, room_left};
use crate::doors::quota_state::Meter;
use crate::doors::session::{Session, TopicKey, is_sound, without_records};

/// The store is asked for so many partitions of a request at the same time. Clients let their partitions take turns.
const PREPARED_MAX: usize = 32;

/// The first read of a stored partition is waited for this long, whatever else there is.
const FIRST_TIME: Duration = Duration::from_millis(100);

/// A follower waits this long for the records before a client's offset. It may not have heard yet that they are committed.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// From this version on, requests name topics by their ids.
const BY_ID: i16 = 13;

/// For a partition that the client has lost while it waited. It asks again then, and hears why.
const ASK_AGAIN: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

/// A partition that may have something for the client.
struct Wanted {
    topic: TopicKey,
    partition: Result<Arc<Partition>, ErrorCode>,
    asked: FetchPartition,
    /// Bytes of the log when it was read last, and the offset after the last record that the client can get.
    log_bytes: u64,
    next_offset: i64,
    source: Source,
    role: Role,
    /// It looks dormant, and the client is not at offset 0.
    is_beyond_dormant: bool,
}

impl Wanted {
    fn has_news(&self) -> bool {
        matches!(self.source, Source::AtHand) && self.next_offset != self.asked.fetch_offset
    }
}

/// A client that is beyond the stable offset, but in the log, is at its end.
fn end_for(partition: &Partition, asked: &FetchPartition, isolation: Isolation) -> i64 {
    match partition.end_for(isolation) {
        end if end < asked.fetch_offset => asked.fetch_offset.min(partition.next_offset()),
        end => end,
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
    let deadline = Instant::now() + Duration::from_millis(request.max_wait_ms.max(0) as u64).min(WAIT_MAX);
    let max_bytes = (request.max_bytes.max(0) as usize).min(context.budget.answer_bytes_max());
    let meter = Meter::find(context, QuotaKey::ConsumerByteRate, &context.caller, Some(&asked.client_id));
    let throttle_time_ms = meter.as_ref().map_or(0, |meter| context.pace.mute.admit_fetch(context, meter));
    if throttle_time_ms > 0 {
        return throttled(context, asked, request, throttle_time_ms);
    }
    let max_bytes = max_bytes.min(meter.as_ref().map_or(usize::MAX, Meter::bytes_per_second));
    let min_bytes = (request.min_bytes.max(0) as usize).min(max_bytes);
    // The requests of a connection act one after the other.
    let session = std::mem::take(&mut *lock(&context.session));
    let mut fetch = Fetch {
        context,
        by_id: asked.version >= BY_ID,
        isolation: isolation_of(request.isolation_level),
        rack: std::mem::take(&mut request.rack_id),
        session,
        wanted: Vec::new(),
        has_waited: false,
    };
    let (mut response, taken) = match fetch.session.begin(request, fetch.by_id) {
        Ok(()) => fetch.answer(min_bytes, max_bytes, deadline).await,
        Err(code) => (FetchResponse { error_code: code.0, ..FetchResponse::default() }, None),
    };
    *lock(&context.session) = fetch.session;
    if let Some(meter) = meter {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let bytes: usize = partitions.map(|data| data.records.as_deref().unwrap_or_default().len()).sum();
        response.throttle_time_ms = context.pace.mute.charge_fetch(context, meter, bytes);
    }
    hints::for_consumer(context, asked.version, &mut response);
    respond(asked, &response, taken)
}

fn respond(asked: &Asked, response: &FetchResponse, taken: Option<Taken>) -> Answer {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    asked.timed.count_errors(partitions.map(|data| data.error_code).chain([response.error_code]));
    Answer::holding(encode_response::<FetchRequest>(response, asked.version, asked.correlation_id), taken)
}

/// The empty response for a client that is over its quota. As in Kafka, it continues a session, but starts none.
fn throttled(context: &Context, asked: &Asked, request: FetchRequest, throttle_time_ms: i32) -> Answer {
    let mut response = FetchResponse { throttle_time_ms, ..FetchResponse::default() };
    if request.session_epoch > 0 {
        let mut session = lock(&context.session);
        match session.begin(request, asked.version >= BY_ID) {
            Ok(()) => response.session_id = session.answer(Vec::new(), false).session_id,
            Err(code) => response.error_code = code.0,
        }
    }
    respond(asked, &response, None)
}

struct Fetch<'a> {
    context: &'a Context,
    by_id: bool,
    isolation: Isolation,
    /// The client's rack; empty if it names none.
    rack: String,
    session: Session,
    /// The partitions of the session that are not parked, in their turn.
    wanted: Vec<Wanted>,
    has_waited: bool,
}

impl Fetch<'_> {
    async fn answer(
        &mut self,
        min_bytes: usize,
        max_bytes: usize,
        mut deadline: Instant,
    ) -> (FetchResponse, Option<Taken>) {
        let (budget, mut stop, mut batch_bytes) = (&self.context.budget, self.context.stop.clone(), 0);
        let mut prefetch = self.session.prefetcher.finish().await;
        loop {
            self.check_topics();
            self.take_due();
            if self.wanted.iter().any(|wanted| wanted.is_beyond_dormant) {
                Box::pin(self.refuse_beyond_dormant()).await;
            }
            if !self.rack.is_empty() {
                self.assign_roles();
                Box::pin(catch_up(&self.wanted)).await;
            }
            // One alone is simply read.
            if self.session.len() > 1 && prepare_stored(&mut self.wanted) {
                // Else a client that fetches rarely would be forgotten each time, and never get them beside new records.
                let _late = timeout(FIRST_TIME, join_all(coming(&self.wanted).map(Preparation::ended))).await;
                prepare_stored(&mut self.wanted);
            }
            // Who only waits for news does not wait for those who take their time with old records.
            let (mut has_news, mut has_stored) = (false, false);
            for wanted in &mut self.wanted {
                let is_at_hand = matches!(wanted.source, Source::AtHand);
                // Before they are read: what comes meanwhile is found at once.
                if let Ok(partition) = &wanted.partition {
                    (wanted.log_bytes, wanted.next_offset) =
                        (partition.log_bytes(), end_for(partition, &wanted.asked, self.isolation));
                    has_stored |= is_at_hand && partition.is_only_stored(wanted.asked.fetch_offset);
                }
                has_news |= wanted.partition.is_err() || wanted.has_news();
            }
            let wanted_bytes = if has_news { max_bytes.max(batch_bytes) } else { 0 };
            if has_stored {
                self.session.prefetcher.discard(&mut prefetch);
            }
            let mut taken = match prefetch.take_memory(budget, wanted_bytes) {
                Some(taken) => taken,
                None if has_stored => budget.take_stored(wanted_bytes).await,
                None => budget.take_answer(wanted_bytes).await,
            };
            let (mut read, read_bytes, has_fault) =
                read_all(&self.wanted, max_bytes, self.isolation, &mut prefetch).await;
            self.session.prefetcher.discard(&mut prefetch);
            if !budget.grow_answer(&mut taken, read_bytes) {
                // A single batch is larger. It is read again when there is room for it.
                batch_bytes = read_bytes;
                continue;
            }
            taken.shrink_to(read_bytes);
            if !self.rack.is_empty() {
                self.finish_roles(&mut read);
            }
            let is_enough =
                has_fault || self.session.is_empty() || read_bytes >= min_bytes || Instant::now() >= deadline;
            let unread = unread(&self.wanted, &read);
            // A client that could not get everything at once does not wait for what comes later.
            let is_done = is_enough || !unread.is_empty();
            let read = self.park_idle(read);
            if is_done {
                if !unread.is_empty() && !has_stored && !has_fault {
                    self.session.prefetcher.start(budget, unread, max_bytes, self.isolation);
                }
                return (self.session.answer(read, !has_stored && read_bytes > max_bytes / 2), Some(taken));
            }
            drop((read, taken));
            self.has_waited = true;
            // If the time is over, what is there is read once more, and sent.
            tokio::select! {
                _late = timeout_at(deadline, self.wait_for_bytes((min_bytes - read_bytes) as u64)) => {}
                () = stopping(&mut stop) => deadline = Instant::now(),
            }
        }
    }

    fn name_of(&self, topic: &TopicKey) -> Result<String, ErrorCode> {
        if self.by_id { self.context.topic_name(topic.0) } else { Ok(topic.1.clone()) }
    }

    fn place_of(&self, topic: &TopicKey, partition: i32) -> Option<Place> {
        self.context.node.replicas().find(&self.name_of(topic).ok()?, partition, |topic| topic.id).ok()
    }

    fn assign_roles(&mut self) {
        let rack = self.wanted.first().and_then(|_| ClientRack::find(self.context, &self.rack));
        let mut all = std::mem::take(&mut self.wanted);
        for Wanted { topic, partition, asked, role, .. } in &mut all {
            let assigned = rack.as_ref().zip(partition.as_ref().ok()).and_then(|(rack, partition)| {
                let place = self.place_of(topic, asked.partition)?;
                Some(rack.role(self.context, place, partition, asked, &mut self.session.redirects))
            });
            *role = assigned.unwrap_or(Role::Leader);
        }
        self.wanted = all;
    }

    /// Notes what followers have served and which partitions are redirected, and shows a refused client the way back.
    fn finish_roles(&mut self, read: &mut [PartitionData]) {
        for (Wanted { topic, partition, asked, role, .. }, data) in self.wanted.iter().zip(read) {
            if let Role::Follower { .. } = role {
                let bytes = data.records.as_deref().unwrap_or_default().len();
                self.context.node.metrics().follower_consumed_bytes.inc_by(bytes as u64);
            }
            if is_sound(data) {
                continue;
            }
            let Some(place) = self.place_of(topic, asked.partition) else { continue };
            match partition {
                Ok(partition) if data.preferred_read_replica >= 0 => {
                    self.session.redirects.note_sent(place, asked.fetch_offset);
                    partition.group().share_commits_promptly();
                }
                _ if [ASK_AGAIN.0, ErrorCode::KAFKA_STORAGE_ERROR.0].contains(&data.error_code) => {
                    data.preferred_read_replica =
                        way_back(self.context, place, asked).map_or(-1, |node| node as i32);
                }
                _ => {}
            }
        }
    }

    /// A partition has no records if the present metadata says that it is dormant.
    async fn refuse_beyond_dormant(&mut self) {
        let is_present = self.context.node.membership().hear_all_together().await;
        let mut all = std::mem::take(&mut self.wanted);
        for wanted in all.iter_mut().filter(|wanted| wanted.is_beyond_dormant) {
            let place = self.place_of(&wanted.topic, wanted.asked.partition);
            if is_present && place.is_some_and(|place| self.context.node.replicas().is_dormant(place)) {
                wanted.partition = Err(ErrorCode::OFFSET_OUT_OF_RANGE);
            }
            wanted.is_beyond_dormant = false;
        }
        self.wanted = all;
    }

    /// The client may have lost a right or a topic since its partitions were parked, or while it waited.
    fn check_topics(&mut self) {
        let Context { node, caller, .. } = self.context;
        let permits = |name: String| {
            node.authorizer().permits(caller, Action::Consume, Resource::topic(&name))
                && node.replicas().find(&name, 0, |_| ()).is_ok()
        };
        for topic in self.session.wake_topics(|topic| !self.name_of(topic).is_ok_and(permits)) {
            for wanted in
                self.wanted.iter_mut().filter(|wanted| wanted.topic == topic && wanted.partition.is_ok())
            {
                wanted.partition = Err(ASK_AGAIN);
            }
        }
    }

    /// Finds the partitions that have become due. None is waited for: the client asks again for one that is being opened.
    fn take_due(&mut self) {
        let (context, replicas) = (self.context, self.context.node.replicas());
        for of_topic in self.session.take_due().chunk_by(|one, next| one.0 == next.0) {
            let allowed = |name: String| context.may(Action::Consume, Resource::topic(&name)).map(|()| name);
            let (name, id) =
                (self.name_of(&of_topic[0].0).and_then(allowed), context.topic_id(of_topic[0].0.0));
            let deferring = name.as_ref().ok().and_then(|name| replicas.id_if_deferring(name));
            for (topic, asked, log_bytes) in of_topic.iter().cloned() {
                if deferring.is_some_and(|id| self.park_without_log(&topic, id, &asked)) {
                    continue;
                }
                let partition = name.as_ref().map_err(|code| *code).and_then(|name| {
                    let by_name =
                        replicas.partition_now(name, asked.partition).map_err(|fault| fault.code())?;
                    // One of the same name that was made later has another id.
                    let by_id = id.map(|id| replicas.partition_of(id, asked.partition as u32));
                    by_id.map_or(Ok(by_name), |found| found.map_err(|_| ErrorCode::UNKNOWN_TOPIC_ID))
                });
                let is_beyond_dormant = partition.is_err()
                    && asked.fetch_offset != 0
                    && asked.current_leader_epoch <= 0
                    && deferring
                        .is_some_and(|id| context.node.router().stands_in((id, asked.partition as u32)));
                let partition = partition.map_err(|code| if self.has_waited { ASK_AGAIN } else { code });
                self.wanted.push(Wanted {
                    topic,
                    partition,
                    asked,
                    log_bytes,
                    next_offset: 0,
                    source: Source::AtHand,
                    role: Role::Leader,
                    is_beyond_dormant,
                });
            }
        }
    }

    /// Parks a partition that awaits its log here, and returns whether it has.
    fn park_without_log(&mut self, topic: &TopicKey, id: u32, asked: &FetchPartition) -> bool {
        let (node, place) = (&self.context.node, (id, asked.partition as u32));
        let news = node.replicas().news_of_log(place);
        if !node.router().stands_in(place) {
            return false;
        }
        if asked.current_leader_epoch > 0 {
            // The client may know more than this node. Only a log can tell.
            node.replicas().want_log(place);
            return false;
        }
        if asked.fetch_offset != 0 {
            return false;
        }
        self.session.park(Arc::clone(topic), without_records(asked.partition, Some([0; 3])), 0, news);
        true
    }

    /// Parks the partitions that the client has read to their ends, and returns what was read of the others.
    fn park_idle(&mut self, read: Vec<PartitionData>) -> Vec<(TopicKey, PartitionData)> {
        let mut others = Vec::new();
        for (wanted, data) in std::mem::take(&mut self.wanted).into_iter().zip(read) {
            if let Ok(partition) = &wanted.partition
                && wanted.next_offset == wanted.asked.fetch_offset
                && is_sound(&data)
                // Before the last look at the log: what comes after that wakes the session.
                && let progress = partition.progress()
                && partition.log_bytes() == wanted.log_bytes
                && !partition.is_stopped()
            {
                self.session.park(wanted.topic, data, wanted.log_bytes, progress);
            } else {
                others.push((Arc::clone(&wanted.topic), data));
                self.wanted.push(wanted);
            }
        }
        others
    }

    /// Returns when the logs have grown by this much, when one is not led here any more, or when the store has answered for one more.
    async fn wait_for_bytes(&mut self, missing: u64) {
        loop {
            self.take_due();
            let (mut changes, mut grown) = (Vec::new(), 0);
            for Wanted { partition, log_bytes, asked, next_offset, role, .. } in &self.wanted {
                let Ok(partition) = partition else { return };
                changes.push(partition.progress());
                grown += partition.log_bytes().abs_diff(*log_bytes);
                // A small marker can release many records.
                let is_released = || {
                    partition.has_transactions() && end_for(partition, asked, self.isolation) != *next_offset
                };
                if grown >= missing.max(1)
                    || self.isolation == Isolation::Committed && is_released()
                    || partition.is_stopped()
                    || *role == Role::Leader && partition.leader_epoch().is_err()
                {
                    return;
                }
            }
            let changed = first_of(changes.iter_mut().map(|changes| changes.changed()).collect());
            tokio::select! {
                () = changed => {}
                () = self.session.woken() => {}
                () = first_of(coming(&self.wanted).map(Preparation::ended).collect()) => return,
            }
        }
    }
}

/// Gives followers a moment to reach the client's offsets.
async fn catch_up(wanted: &[Wanted]) {
    let deadline = Instant::now() + CATCH_UP_TIME;
    for Wanted { partition, asked, role, .. } in wanted {
        if let (Ok(partition), Role::Follower { .. }) = (partition, role) {
            let mut progress = partition.progress();
            let reached = progress.wait_for(|_| partition.next_offset() >= asked.fetch_offset);
            let _late = timeout_at(deadline, reached).await.is_err();
        }
    }
}

/// Asks the store for all partitions that need it side by side, so that none waits for another. Returns whether one is asked for the
/// first time.
fn prepare_stored(wanted: &mut [Wanted]) -> bool {
    let (mut prepared, mut has_first) = (0, false);
    for Wanted { partition, asked, source, role, .. } in wanted {
        let Ok(partition) = partition else { continue };
        if prepared == PREPARED_MAX {
            *source =
                if partition.is_only_stored(asked.fetch_offset) { Source::Later } else { Source::AtHand };
            continue;
        }
        let preparation = match std::mem::replace(source, Source::AtHand) {
            // Another client may have been told of its failure already.
            Source::Coming(waited) if matches!(waited.outcome(), None | Some(Err(_))) => Some(waited.known()),
            _ if !partition.is_only_stored(asked.fetch_offset) || !role.serves(partition) => None,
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

fn coming(wanted: &[Wanted]) -> impl Iterator<Item = Preparation> {
    wanted.iter().filter_map(|wanted| match &wanted.source {
        Source::Coming(preparation) => Some(preparation.clone()),
        _ => None,
    })
}

async fn first_of(futures: Vec<impl Future>) {
    match futures.is_empty() {
        true => std::future::pending().await,
        false => drop(select_all(futures.into_iter().map(Box::pin)).await),
    }
}

/// Reads each partition, as long as there is room. Also returns how many bytes that are, and whether something went wrong:
/// then the client must hear of it now.
async fn read_all(
    wanted: &[Wanted],
    max_bytes: usize,
    isolation: Isolation,
    prefetch: &mut Prefetch,
) -> (Vec<PartitionData>, usize, bool) {
    let (mut room, mut read_bytes, mut has_fault) = (max_bytes, 0, false);
    let mut partitions = Vec::with_capacity(wanted.len());
    for wanted in wanted {
        let limit_bytes = room.min(wanted.asked.partition_max_bytes.max(0) as usize);
        let mut data = without_records(wanted.asked.partition, None);
        // The first batch is sent however large it is: else nobody would ever get past it.
        match read(wanted, limit_bytes, read_bytes == 0, isolation, prefetch).await {
            // The leader may know better, or be able to read it.
            Ok(Read::Diverged(_)) | Err(_) if matches!(wanted.role, Role::Follower { .. }) => {
                (data.error_code, has_fault) = (ASK_AGAIN.0, true)
            }
            // Its next batch is too large, and was read in vain. That happens to a few partitions at most.
            Ok(Read::Batches(Served { batches, .. })) if batches.is_empty() && wanted.has_news() => {
                room = (room - limit_bytes) / 2
            }
            Ok(Read::Batches(Served { batches, aborted })) => {
                read_bytes += batches.len();
                room = room.saturating_sub(batches.len()).min(room_left(max_bytes, read_bytes));
                prefetch.truncate(room);
                data.records = Some(batches);
                let aborted = aborted
                    .into_iter()
                    .map(|(producer_id, first_offset)| AbortedTransaction { producer_id, first_offset });
                data.aborted_transactions = (isolation == Isolation::Committed).then(|| aborted.collect());
            }
            Ok(Read::Diverged(end)) => (data.diverging_epoch, has_fault) = (Some(end), true),
            Ok(Read::Redirected(node)) => (data.preferred_read_replica, has_fault) = (node as i32, true),
            Err(code) => (data.error_code, has_fault) = (code.0, true),
        }
        if let Ok(partition) = &wanted.partition {
            (data.high_watermark, data.last_stable_offset, data.log_start_offset) = partition
                .group()
                .with_state(|state| (state.next_offset(), state.stable_offset(), state.start_offset()));
        }
        partitions.push(data);
    }
    (partitions, read_bytes, has_fault)
}

enum Read {
    Batches(Served),
    /// The client has read records that the log does not have.
    Diverged(DivergingEpoch),
    /// The client should read from this follower.
    Redirected(u64),
}

async fn read(
    Wanted { partition, asked, source, role, .. }: &Wanted,
    limit_bytes: usize,
    at_least_one: bool,
    isolation: Isolation,
    prefetch: &mut Prefetch,
) -> Result<Read, ErrorCode> {
    let partition = partition.as_ref().map_err(|code| *code)?;
    if partition.is_stopped() {
        // Its topic was deleted meanwhile.
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    let (epoch, is_follower) = match *role {
        Role::Follower { leader_epoch } => (leader_epoch, true),
        _ => (check_epoch(partition, asked.current_leader_epoch)?, false),
    };
    let failed = |error: FetchError| {
        log_damage(partition, &error);
        error.code()
    };
    let is_plain = asked.last_fetched_epoch == epoch && asked.fetch_offset <= partition.next_offset();
    if asked.last_fetched_epoch > 0 && !is_plain && asked.fetch_offset >= partition.start_offset() {
        if !is_follower {
            partition.group().confirm_lead().await.map_err(|error| failed(error.into()))?;
        }
        let end =
            partition.end_of_epoch(asked.last_fetched_epoch).await.map_err(|error| failed(error.into()))?;
        let (epoch, end_offset) = end.ok_or(ErrorCode::OFFSET_OUT_OF_RANGE)?;
        if epoch < asked.last_fetched_epoch || end_offset < asked.fetch_offset {
            return Ok(Read::Diverged(DivergingEpoch { epoch, end_offset }));
        }
    }
    if let Role::Redirect { node } = *role {
        return Ok(Read::Redirected(node));
    }
    let batches = match source {
        Source::Failed(error) => Err(FetchError::Read(ReadError::Store(error.clone()))),
        Source::AtHand => match prefetch.fetch(partition, asked.fetch_offset, limit_bytes, isolation) {
            Some(served) => Ok(served),
            None if is_follower => {
                partition.fetch_from_replica(asked.fetch_offset, limit_bytes, at_least_one, isolation).await
            }
            None => {
                partition.fetch_from_leader(asked.fetch_offset, limit_bytes, at_least_one, isolation).await
            }
        },
        Source::Coming(_) | Source::Later => Ok(Served::default()),
    };
    batches.map(Read::Batches).map_err(failed)
}

/// The partitions that have more than was read, in the order that [`Session::answer`] gives them.
fn unread(wanted: &[Wanted], read: &[PartitionData]) -> Vec<ExpectedFetch> {
    let (mut waiting, mut served) = (Vec::new(), Vec::new());
    for (Wanted { partition, asked, source, next_offset, .. }, data) in wanted.iter().zip(read) {
        let last = each_verified(data.records.as_deref().unwrap_or_default()).last();
        let offset = last.map_or(asked.fetch_offset, |(header, _)| header.next_offset());
        if let (Ok(partition), Source::AtHand) = (partition, source)
            && offset < *next_offset
        {
            let (partition, limit_bytes) = (Arc::clone(partition), asked.partition_max_bytes.max(0) as usize);
            let queue = if last.is_some() { &mut served } else { &mut waiting };
            queue.push(ExpectedFetch { partition, offset, limit_bytes });
        }
    }
    waiting.append(&mut served);
    waiting
}

fn log_damage(partition: &Partition, error: &FetchError) {
    // The store has said it, and does not repeat it for each fetch.
    if let FetchError::Read(error) = error
        && !matches!(error, ReadError::Store(_))
    {
        tracing::error!(dir = %partition.dir().display(), %error, "records cannot be read");
    }
}
