//! What a Kafka connection remembers between fetches, so that one costs by what has changed.
//!
//! A partition is *due* or *parked*. A parked one had nothing for the client, and wakes the session when its log moves. A client with
//! a fetch session (KIP-227) names only its changes, and hears only of changes. One without names all, and hears of the parked ones what
//! it has heard before. A session ends with its connection, and the client then begins another.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::records::{
    FetchPartition, FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use proglog_wire::threads::lock;
use tokio::sync::{Notify, Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

use super::prefetch::Prefetcher;
use super::redirects::Redirects;

/// Parked partitions are looked at again after this time: a leader that is cut off has no entry that would say so.
const PARKED_TIME: Duration = Duration::from_secs(1);
/// Room for the partitions of all sessions, of about 400 bytes each. Without room, a connection remembers nothing.
static ROOM: Semaphore = Semaphore::const_new(100_000);
/// Bytes of a topic's name that count as one partition.
const NAME_BYTES: usize = 256;
/// After a full answer, a request begins with twice as many partitions as have filled that, and this many more.
const TURN_MIN: usize = 32;

/// A topic as a client names it: by its id, or by its name.
pub(super) type TopicKey = Arc<(u128, String)>;
pub(super) type Place = (TopicKey, i32);
/// The number of a partition, and what the client knows of it.
type Named = (i32, Option<[i64; 3]>);

#[derive(Default)]
pub(super) struct Session {
    /// 0 if the client does not know of it.
    id: i32,
    next_epoch: i32,
    by_id: bool,
    isolation_level: i8,
    topics: BTreeMap<TopicKey, BTreeMap<i32, Slot>>,
    due: Arc<Due>,
    /// Counts the requests.
    round: u64,
    /// The partitions of this request in their order, unless it names only changes.
    named: Option<Vec<(TopicKey, Vec<Named>)>>,
    /// What this request has found, and the client does not know.
    news: BTreeMap<TopicKey, BTreeMap<i32, PartitionData>>,
    /// How many of the due partitions are handed out next, if not all.
    turn: Option<usize>,
    looked_at: Option<Instant>,
    room: Option<SemaphorePermit<'static>>,
    pub(super) prefetcher: Prefetcher,
    pub(super) redirects: Redirects,
}

#[derive(Default)]
struct Slot {
    asked: FetchPartition,
    /// The high watermark, the stable offset and the start offset that the client knows.
    told: Option<[i64; 3]>,
    /// While it is parked: what wakes it, and the bytes of its log.
    parked: Option<(BoxFuture<'static, ()>, u64)>,
    named_in: u64,
    /// The request that has it in hand.
    taken_in: u64,
}

/// The due partitions in their turn, some of them twice.
#[derive(Default)]
struct Due {
    places: Mutex<Vec<Place>>,
    added: Notify,
}

struct Alarm(Place, Arc<Due>);

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        lock(&self.1.places).push(self.0.clone());
        self.1.added.notify_one();
    }
}

/// The answer for a partition without records.
pub(super) fn without_records(partition_index: i32, ends: Option<[i64; 3]>) -> PartitionData {
    let ([high_watermark, last_stable_offset, log_start_offset], records) =
        (ends.unwrap_or([-1; 3]), Some(Bytes::new()));
    PartitionData {
        partition_index,
        high_watermark,
        last_stable_offset,
        log_start_offset,
        records,
        ..PartitionData::default()
    }
}

/// Whether the client can continue to read a partition here.
pub(super) fn is_sound(data: &PartitionData) -> bool {
    data.error_code == ErrorCode::NONE.0 && data.diverging_epoch.is_none() && data.preferred_read_replica < 0
}

fn has_records(data: &PartitionData) -> bool {
    data.records.as_ref().is_some_and(|records| !records.is_empty())
}

impl Session {
    /// Takes over the partitions of a request. Of one that it names twice, the last counts.
    pub(super) fn begin(&mut self, request: FetchRequest, by_id: bool) -> Result<(), ErrorCode> {
        let is_full = self.count(&request, by_id)?;
        let (mut named, mut due) = (Vec::new(), Vec::new());
        for topic in request.topics {
            let key = Arc::new((topic.topic_id, topic.topic));
            let entry = self.topics.entry(key);
            let (key, slots) = (Arc::clone(entry.key()), entry.or_default());
            let (mut numbers, mut rest) =
                (Vec::with_capacity(topic.partitions.len()), topic.partitions.into_iter().peekable());
            // Clients name long runs of partitions in their order, so each run takes one search.
            while let Some(first) = rest.peek().map(|asked| asked.partition) {
                slots.entry(first).or_default();
                for (&number, slot) in slots.range_mut(first..) {
                    let Some(asked) = rest.next_if(|asked| asked.partition == number) else { break };
                    let is_new = slot.named_in == 0;
                    if std::mem::replace(&mut slot.named_in, self.round) != self.round {
                        numbers.push((number, slot.told));
                    }
                    if slot.parked.as_ref().map_or(is_full || is_new, |_| slot.asked != asked) {
                        due.push((Arc::clone(&key), number));
                    }
                    slot.asked = asked;
                }
            }
            named.extend((!numbers.is_empty()).then_some((key, numbers)));
        }
        self.turn.take_if(|_| is_full);
        if is_full && named.iter().map(|(_, numbers)| numbers.len()).sum::<usize>() < self.len() {
            self.topics.values_mut().for_each(|slots| slots.retain(|_, slot| slot.named_in == self.round));
        }
        for topic in request.forgotten_topics_data.into_iter().filter(|_| !is_full) {
            if let Some(slots) = self.topics.get_mut(&(topic.topic_id, topic.topic)) {
                topic.partitions.iter().for_each(|number| drop(slots.remove(number)));
            }
        }
        self.topics.retain(|_, slots| !slots.is_empty());
        self.named = is_full.then_some(named);
        // A client that names all partitions lets them take turns itself.
        let mut places = lock(&self.due.places);
        let at = if is_full { 0 } else { places.len() };
        places.splice(at..at, due);
        drop(places);
        let sees_other =
            std::mem::replace(&mut self.isolation_level, request.isolation_level) != request.isolation_level;
        if sees_other || self.looked_at.is_none_or(|at| at.elapsed() >= PARKED_TIME) {
            self.looked_at = Some(Instant::now());
            self.wake_topics(|_| true);
        }
        Ok(())
    }

    /// Checks that a request is the next of the session, and returns whether it names all partitions.
    fn count(&mut self, request: &FetchRequest, by_id: bool) -> Result<bool, ErrorCode> {
        static IDS: AtomicU32 = AtomicU32::new(0);

        match request.session_epoch {
            -1 => self.id = 0,
            0 => self.id = (IDS.fetch_add(1, Ordering::Relaxed) % i32::MAX as u32) as i32 + 1,
            _ if self.id == 0 || self.id != request.session_id => {
                return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
            }
            epoch if epoch != self.next_epoch => return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH),
            _ if by_id != self.by_id => return Err(ErrorCode::FETCH_SESSION_TOPIC_ID_ERROR),
            _ => {}
        }
        (self.next_epoch, self.by_id) = (request.session_epoch.checked_add(1).unwrap_or(1), by_id);
        self.round += 1;
        Ok(request.session_epoch <= 0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.topics.values().map(BTreeMap::len).sum()
    }

    /// Makes all partitions of some topics due, and returns those topics.
    pub(super) fn wake_topics(&self, is_meant: impl Fn(&TopicKey) -> bool) -> Vec<TopicKey> {
        let meant: Vec<TopicKey> = self.topics.keys().filter(|key| is_meant(key)).cloned().collect();
        for key in &meant {
            let parked = self.topics[key].iter().filter(|(_, slot)| slot.parked.is_some());
            lock(&self.due.places).extend(parked.map(|(number, _)| (Arc::clone(key), *number)));
        }
        meant
    }

    /// Returns when a parked partition may have become due.
    pub(super) fn woken(&self) -> impl Future<Output = ()> + Send {
        self.due.added.notified()
    }

    /// Hands out the due partitions that this request does not have yet, each with the bytes that its log had when it was parked.
    pub(super) fn take_due(&mut self) -> Vec<(TopicKey, FetchPartition, u64)> {
        let mut due = lock(&self.due.places);
        let count = self.turn.take().unwrap_or(usize::MAX).min(due.len());
        let places: Vec<Place> = due.drain(..count).collect();
        drop(due);
        let take = |(key, number): Place| {
            let slot =
                self.topics.get_mut(&key)?.get_mut(&number).filter(|slot| slot.taken_in != self.round)?;
            slot.taken_in = self.round;
            Some((key, slot.asked.clone(), slot.parked.take().map_or(0, |(_, log_bytes)| log_bytes)))
        };
        places.into_iter().filter_map(take).collect()
    }

    /// Takes back a partition that has nothing for the client, until its log moves.
    pub(super) fn park(
        &mut self,
        key: TopicKey,
        data: PartitionData,
        log_bytes: u64,
        mut progress: watch::Receiver<u64>,
    ) {
        let alarm =
            Waker::from(Arc::new(Alarm((Arc::clone(&key), data.partition_index), Arc::clone(&self.due))));
        let mut moved =
            tokio::task::unconstrained(async move { progress.changed().await.unwrap_or(()) }).boxed();
        if moved.poll_unpin(&mut Context::from_waker(&alarm)).is_ready() {
            alarm.wake();
        }
        if let Some(slot) = self.note(key, data) {
            (slot.parked, slot.taken_in) = (Some((moved, log_bytes)), 0);
        }
    }

    fn note(&mut self, key: TopicKey, data: PartitionData) -> Option<&mut Slot> {
        let slot = self.topics.get_mut(&key)?.get_mut(&data.partition_index)?;
        let is_sound = is_sound(&data);
        let ends = is_sound.then_some([data.high_watermark, data.last_stable_offset, data.log_start_offset]);
        if std::mem::replace(&mut slot.told, ends) != ends || !is_sound || has_records(&data) {
            self.news.entry(key).or_default().insert(data.partition_index, data);
        }
        Some(slot)
    }

    /// Ends a request with what it has read of the partitions that it has not parked.
    pub(super) fn answer(&mut self, read: Vec<(TopicKey, PartitionData)>, is_filled: bool) -> FetchResponse {
        // Those that have had their turn come last the next time. So do those that fail, or they would never let others have one.
        let (served, waiting): (Vec<_>, Vec<_>) =
            read.into_iter().partition(|(_, data)| has_records(data) || !is_sound(data));
        let place = |(key, data): &(TopicKey, PartitionData)| (Arc::clone(key), data.partition_index);
        let mut places = lock(&self.due.places);
        places.splice(..0, waiting.iter().map(place));
        places.extend(served.iter().map(place));
        drop(places);
        self.turn = is_filled.then_some(2 * served.len() + TURN_MIN);
        for (key, data) in served.into_iter().chain(waiting) {
            self.note(key, data);
        }
        let mut news = std::mem::take(&mut self.news);
        let changed = || {
            news.iter()
                .map(|(key, news)| (Arc::clone(key), news.keys().map(|number| (*number, None)).collect()))
                .collect()
        };
        let named = self.named.take().unwrap_or_else(changed);
        let of_topic = |(key, numbers): (TopicKey, Vec<Named>)| {
            let news = news.entry(Arc::clone(&key)).or_default();
            let of_partition =
                |(number, told)| news.remove(&number).unwrap_or_else(|| without_records(number, told));
            let partitions = numbers.into_iter().map(of_partition).collect();
            FetchableTopicResponse { topic_id: key.0, topic: key.1.clone(), partitions }
        };
        let responses = named.into_iter().map(of_topic).collect();
        let size: usize =
            self.topics.iter().map(|(key, slots)| slots.len() + 2 + key.1.len() / NAME_BYTES).sum();
        self.room = None;
        self.room = ROOM.try_acquire_many(size as u32).ok();
        if self.room.is_none() || self.is_empty() {
            let Session { prefetcher, redirects, .. } = std::mem::take(self);
            (self.prefetcher, self.redirects) = (prefetcher, redirects);
        }
        FetchResponse { responses, session_id: self.id, ..FetchResponse::default() }
    }
}
