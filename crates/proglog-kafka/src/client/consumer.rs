//! Reads the partitions of topics.

mod cursor;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, select_all};
use proglog_wire::batch::{BatchHeader, Batches};
use proglog_wire::start::Start;
use tokio::time::{Instant, timeout};

use super::aborted::without_aborted;
use super::connection::{Asked, Connection};
use super::last_records::LastRecords;
use super::member::{Member, Offsets};
use super::{Client, ClientError, LOOK_EVERY, Leaders, PATIENCE, RETRY_AFTER, TOLD_AFTER};
use crate::protocol::ErrorCode;
use crate::protocol::records::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, READ_COMMITTED,
};
use cursor::TopicCursor;

/// The server answers within this time, with or without records.
const WAIT_MS: i32 = 500;
/// What one answer has at most.
const ANSWER_BYTES: i32 = 8 << 20;
/// And one whose records are only counted.
const COUNTED_BYTES: i32 = 1 << 20;
/// How often a consumer looks for a topic that it waits for.
const LOOK_FOR_TOPIC_EVERY: Duration = Duration::from_millis(500);
/// What follows when a group does not take how far a member has read.
const READ_AGAIN: &str = "others read again what was read since the last commit";
/// What the records of a batch can take when they are decompressed.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// Reads the partitions of a topic, each from the node that leads it.
///
/// ```no_run
/// # mod proglog { pub use proglog_kafka::*; pub use proglog_wire::*; }
/// use proglog::client::Start;
///
/// # async fn run(client: proglog::client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = client.group_consumer("orders", "billing", Start::Beginning).await?;
/// for record in consumer.fetch().await?.records()? {
///     println!("{} {} {:?}", record.partition, record.offset, record.value);
/// }
/// consumer.close().await?; // the group goes on after these records
/// # Ok(())
/// # }
/// ```
pub struct Consumer {
    client: Client,
    /// Never empty. The documented methods work on the first.
    topics: Vec<TopicCursor>,
    /// The only partition that is read of each topic.
    only: Option<i32>,
    /// Whether a topic that does not exist is waited for, instead of being an error.
    waits_for_topics: bool,
    /// The ways to the leaders.
    lanes: BTreeMap<i32, Lane>,
    member: Option<Member>,
    patience: Duration,
    looked_at: Instant,
}

/// The way to one node.
struct Lane {
    connection: Connection,
    /// What was asked there, and has no answer yet. The positions of its partitions stay until then.
    asked: Option<Asked<FetchRequest>>,
}

/// Batches that were read together.
#[derive(Clone, Debug, Default)]
pub struct Fetched {
    parts: Vec<Part>,
}

#[derive(Clone, Debug)]
struct Part {
    /// An index into the consumer's topics.
    topic: usize,
    partition: i32,
    from: i64,
    batches: Bytes,
}

/// A record that was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedRecord {
    /// Its partition.
    pub partition: i32,
    /// Its number there.
    pub offset: i64,
    /// Milliseconds since 1970.
    pub timestamp: i64,
    /// Its key, if it has one.
    pub key: Option<Vec<u8>>,
    /// Its value, if it has one.
    pub value: Option<Vec<u8>>,
    /// Names and values that go with it.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl Fetched {
    /// The records of these batches, from an offset on.
    pub fn of(partition: i32, from: i64, batches: Bytes) -> Fetched {
        Fetched { parts: vec![Part { topic: 0, partition, from, batches }] }
    }

    /// Whether nothing has come.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Bytes of the batches.
    pub fn bytes(&self) -> usize {
        self.parts.iter().map(|part| part.batches.len()).sum()
    }

    /// Decodes the records, those of a partition in their order.
    ///
    /// # Errors
    /// If a batch is damaged.
    pub fn records(&self) -> Result<Vec<FetchedRecord>, ClientError> {
        let mut records = Vec::new();
        self.each(|record| records.push(record))?;
        Ok(records)
    }

    /// Hands the header of each batch over, without looking at its records.
    ///
    /// # Errors
    /// If a batch is damaged.
    pub fn each_header(&self, mut take: impl FnMut(&BatchHeader)) -> Result<(), ClientError> {
        for batch in self.parts.iter().flat_map(|part| Batches::new(&part.batches, usize::MAX).allow_cut()) {
            take(batch?.header());
        }
        Ok(())
    }

    /// How many of its records are in a range, and where the range goes on after these batches.
    #[doc(hidden)]
    pub fn count_in(&self, range: Range<i64>) -> Result<(i64, i64), ClientError> {
        let (mut records, mut next, mut has_gaps) = (0_i64, range.start, false);
        self.each_header(|header| {
            next = next.max(header.next_offset());
            if !header.control && header.record_count > 0 {
                has_gaps |= i64::from(header.record_count) < header.next_offset() - header.base_offset;
                records += (header.next_offset().min(range.end) - header.base_offset.max(range.start)).max(0);
            }
        })?;
        if has_gaps {
            records = 0;
            self.each(|record| records += i64::from(range.contains(&record.offset)))?;
        }
        Ok((records, next))
    }

    /// Hands each record over.
    ///
    /// # Errors
    /// If a batch is damaged.
    pub fn each(&self, mut take: impl FnMut(FetchedRecord)) -> Result<(), ClientError> {
        self.each_with_topic(|_, record| take(record))
    }

    /// Like [`Fetched::each`], with the index of each record's topic in the list of [`Consumer::of_topics`].
    #[doc(hidden)]
    pub fn each_with_topic(&self, mut take: impl FnMut(usize, FetchedRecord)) -> Result<(), ClientError> {
        let mut buffer = Vec::new();
        for part in &self.parts {
            for batch in Batches::new(&part.batches, usize::MAX).allow_cut() {
                let batch = batch?;
                let header = *batch.header();
                // It has no user's records.
                if header.control {
                    continue;
                }
                let records = batch
                    .records(DECOMPRESSED_BYTES_MAX, &mut buffer)
                    .map_err(proglog_wire::batch::BatchFault::from)?;
                for (index, record) in (0..).zip(records) {
                    let record =
                        record.map_err(|fault| proglog_wire::batch::BatchFault::Record { index, fault })?;
                    let offset = header.offset_of(&record);
                    if offset < part.from {
                        continue;
                    }
                    let headers = record.headers.clone().map(|header| {
                        (String::from_utf8_lossy(header.key).into_owned(), header.value.map(<[u8]>::to_vec))
                    });
                    take(
                        part.topic,
                        FetchedRecord {
                            partition: part.partition,
                            offset,
                            timestamp: header.timestamp_of(&record),
                            key: record.key.map(<[u8]>::to_vec),
                            value: record.value.map(<[u8]>::to_vec),
                            headers: headers.collect(),
                        },
                    );
                }
            }
        }
        Ok(())
    }
}

impl Consumer {
    pub(super) async fn open(
        client: Client,
        topic: &str,
        only: Option<i32>,
        start: Start,
    ) -> Result<Consumer, ClientError> {
        Consumer::of_topics(client, &[topic], start).with_partition(only).begin().await
    }

    pub(super) async fn open_in_group(
        client: Client,
        topic: &str,
        group: &str,
        start: Start,
    ) -> Result<Consumer, ClientError> {
        Consumer::of_topics(client, &[topic], start).with_group(Some(group)).begin().await
    }

    /// A consumer of one or more distinct topics, to be configured and then started with [`Consumer::begin`]. Methods name a topic by
    /// its index in this list.
    #[doc(hidden)]
    pub fn of_topics(client: Client, topics: &[&str], start: Start) -> Consumer {
        assert!(!topics.is_empty(), "a consumer needs a topic");
        Consumer {
            client,
            topics: topics.iter().map(|name| TopicCursor::new(name, start)).collect(),
            only: None,
            waits_for_topics: false,
            lanes: BTreeMap::new(),
            member: None,
            patience: PATIENCE,
            looked_at: Instant::now(),
        }
    }

    /// Reads only this partition of each topic.
    #[doc(hidden)]
    pub fn with_partition(self, only: Option<i32>) -> Consumer {
        Consumer { only, ..self }
    }

    /// Reads as one member of this group, which subscribes to all the topics.
    #[doc(hidden)]
    pub fn with_group(self, group: Option<&str>) -> Consumer {
        Consumer { member: group.map(|group| Member::new(self.client.separate(), group)), ..self }
    }

    /// Waits without end for unreachable nodes, and for topics that do not exist yet or are deleted. The other topics are read meanwhile.
    #[doc(hidden)]
    pub fn following(mut self) -> Consumer {
        self.set_patience(Duration::MAX);
        Consumer { waits_for_topics: true, ..self }
    }

    /// Looks the topics up and, without a group, finds the first positions.
    #[doc(hidden)]
    pub async fn begin(mut self) -> Result<Consumer, ClientError> {
        for topic in &mut self.topics {
            let (id, leaders) = match self.client.look_up(&topic.name, false).await {
                Err(error) if self.waits_for_topics && error.is_not_found() => {
                    tracing::warn!("there is no topic {} yet; waiting for it", topic.name);
                    topic.start = Start::Beginning;
                    continue;
                }
                found => found?,
            };
            if let Some(only) = self.only.filter(|only| !leaders.contains_key(only)) {
                let what = format!("{}/{only}", topic.name);
                if !self.waits_for_topics {
                    return Err(ClientError::refused(what, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0, None));
                }
                tracing::warn!("there is no partition {what} yet; waiting for it");
            }
            if self.member.is_none() {
                let read =
                    leaders.keys().filter(|partition| self.only.is_none_or(|only| only == **partition));
                topic.assigned = read.map(|partition| (*partition, -1)).collect();
            }
            (topic.id, topic.partitions, topic.leaders) = (Some(id), leaders.len(), leaders);
        }
        self.begin_assigned().await?;
        Ok(self)
    }

    /// The next offset of each partition that is read.
    pub fn positions(&self) -> &BTreeMap<i32, i64> {
        self.positions_in(0)
    }

    /// [`Consumer::positions`] for any of the topics.
    #[doc(hidden)]
    pub fn positions_in(&self, topic: usize) -> &BTreeMap<i32, i64> {
        &self.topics[topic].positions
    }

    /// Sets how long a server that is away is waited for; 30 seconds otherwise.
    pub fn set_patience(&mut self, patience: Duration) {
        self.patience = patience;
        if let Some(member) = &mut self.member {
            member.set_patience(patience);
        }
    }

    /// Goes on with another offset. One that the partition has not got is taken for one of an earlier topic with this name, and reading
    /// begins with the first record.
    pub fn seek(&mut self, partition: i32, offset: i64) {
        self.seek_in(0, partition, offset);
    }

    /// [`Consumer::seek`] for any of the topics.
    #[doc(hidden)]
    pub fn seek_in(&mut self, topic: usize, partition: i32, offset: i64) {
        self.topics[topic].positions.insert(partition, offset);
        self.forget_questions();
    }

    /// Asks for no more records of a partition once it is read up to its offset here. The last fetch may bring some later ones.
    pub fn stop_at(&mut self, ends: BTreeMap<i32, i64>) {
        self.stop_in(0, ends);
    }

    /// [`Consumer::stop_at`] for any of the topics.
    #[doc(hidden)]
    pub fn stop_in(&mut self, topic: usize, ends: BTreeMap<i32, i64>) {
        self.topics[topic].stops_at = ends;
    }

    fn wants_more(&self) -> bool {
        self.topics.iter().any(|topic| topic.unfinished().next().is_some())
    }

    /// The positions in all topics, as a group commits them.
    fn offsets(&self) -> Offsets {
        self.topics.iter().map(|topic| (topic.name.clone(), topic.positions.clone())).collect()
    }

    /// The topics, for an error that concerns all of them.
    fn names(&self) -> String {
        Vec::from_iter(self.topics.iter().map(|topic| topic.name.as_str())).join(", ")
    }

    /// Asks anew: positions have changed. Nobody waits for the answers that are on their way.
    fn forget_questions(&mut self) {
        self.lanes.clear();
    }

    /// Where reading a partition begins.
    async fn find(&self, cursor: &TopicCursor, partition: i32, start: Start) -> Result<i64, ClientError> {
        let topic = cursor.name.as_str();
        Ok(match start {
            // A partition that has no such offset begins as near to it as it can.
            Start::Offset(offset) => {
                let (first, end) =
                    (self.look_up(topic, partition, -2).await?, self.look_up(topic, partition, -1).await?);
                if offset < first {
                    let lost = first - offset;
                    tracing::warn!(
                        topic,
                        partition,
                        offset,
                        first,
                        "{lost} records were deleted before they were read"
                    );
                }
                offset.clamp(first, end.max(first))
            }
            Start::Beginning => self.look_up(topic, partition, -2).await?,
            Start::End => self.look_up(topic, partition, -1).await?,
            Start::Last(count) => {
                let (first, end) =
                    (self.look_up(topic, partition, -2).await?, self.look_up(topic, partition, -1).await?);
                match self.find_last(cursor, partition, first..end.max(first), count).await {
                    // Reading reports the damage. And a trim needs no right to read.
                    Err(error) if error.is_corruption() || !error.is_passing() => {
                        tracing::warn!(%error, "the last {count} offsets are taken, which may have fewer records");
                        first.max(end.saturating_sub(count))
                    }
                    found => found?,
                }
            }
            Start::Time(time) => match self.look_up(topic, partition, time.max(0)).await? {
                // Nothing is as new as that yet.
                -1 => self.look_up(topic, partition, -1).await?,
                offset => offset,
            },
        })
    }

    /// Where the last `count` records among these offsets begin. It reads them for that.
    async fn find_last(
        &self,
        topic: &TopicCursor,
        partition: i32,
        offsets: Range<i64>,
        count: i64,
    ) -> Result<i64, ClientError> {
        let mut search = LastRecords::new(offsets, count);
        while let Some(mut range) = search.question() {
            let (mut records, mut moved_at) = (0, Instant::now());
            while !range.is_empty() {
                let fetched = self.fetch_at(topic, partition, range.start).await?;
                let (more, next) = fetched.count_in(range.clone())?;
                if next > range.start {
                    (records, range.start, moved_at) = (records + more, next, Instant::now());
                } else if moved_at.elapsed() > self.patience {
                    let what = format!("{} partition {partition}", topic.name);
                    return Err(ClientError::refused(what, ErrorCode::REQUEST_TIMED_OUT.0, None));
                }
            }
            search.answer(records);
        }
        Ok(search.offset())
    }

    /// One fetch that moves no position. It has no batches if a quota or the object store holds them up.
    async fn fetch_at(
        &self,
        topic: &TopicCursor,
        partition: i32,
        offset: i64,
    ) -> Result<Fetched, ClientError> {
        let wanted = FetchPartition {
            partition,
            fetch_offset: offset,
            partition_max_bytes: COUNTED_BYTES,
            ..FetchPartition::default()
        };
        let wanted = FetchTopic {
            topic: topic.name.clone(),
            topic_id: topic.id.unwrap_or(0),
            partitions: vec![wanted],
        };
        let request = FetchRequest { topics: vec![wanted], ..fetch_request(&[], -1) };
        // Damage stays, so it is not asked for again.
        let refusal = |response: &FetchResponse| {
            let mut codes =
                response.responses.iter().flat_map(|topic| &topic.partitions).map(|data| data.error_code);
            codes.find(|code| *code != ErrorCode::CORRUPT_MESSAGE.0).unwrap_or(0)
        };
        let response = self.client.ask_leader((topic.name.as_str(), partition), &request, refusal).await?;
        let Some(data) = response.responses.into_iter().flat_map(|topic| topic.partitions).next() else {
            return Ok(Fetched::default());
        };
        if data.error_code != ErrorCode::NONE.0 {
            return Err(ClientError::refused(
                format!("{} partition {partition}", topic.name),
                data.error_code,
                None,
            ));
        }
        let batches =
            without_aborted(data.records.unwrap_or_default(), data.aborted_transactions.unwrap_or_default());
        Ok(Fetched::of(partition, offset, batches))
    }

    /// The offsets after the last records at this moment, by partition.
    ///
    /// # Errors
    /// If the server does not say.
    pub async fn ends(&self) -> Result<BTreeMap<i32, i64>, ClientError> {
        self.ends_in(0).await
    }

    /// [`Consumer::ends`] for any of the topics.
    #[doc(hidden)]
    pub async fn ends_in(&self, topic: usize) -> Result<BTreeMap<i32, i64>, ClientError> {
        let (topic, mut ends) = (&self.topics[topic], BTreeMap::new());
        for partition in topic.positions.keys() {
            ends.insert(*partition, self.look_up(&topic.name, *partition, -1).await?);
        }
        Ok(ends)
    }

    async fn look_up(&self, name: &str, partition_index: i32, timestamp: i64) -> Result<i64, ClientError> {
        let partition =
            ListOffsetsPartition { partition_index, timestamp, ..ListOffsetsPartition::default() };
        let topic = ListOffsetsTopic { name: name.to_string(), partitions: vec![partition] };
        let request = ListOffsetsRequest {
            isolation_level: READ_COMMITTED,
            topics: vec![topic],
            ..ListOffsetsRequest::default()
        };
        let of_partition = |response: &<ListOffsetsRequest as crate::protocol::Request>::Response| {
            response.topics.first().and_then(|topic| topic.partitions.first().cloned()).unwrap_or_default()
        };
        let refusal = |response: &_| of_partition(response).error_code;
        let response = self.client.ask_leader((name, partition_index), &request, refusal).await?;
        Ok(of_partition(&response).offset)
    }

    /// Returns records that have come, or none after half a second. Those of the fetch before count as read: a group is told
    /// so. A caller that gives up before it returns misses nothing.
    ///
    /// # Errors
    /// If there is no such offset, or the server does not answer for long.
    pub async fn fetch(&mut self) -> Result<Fetched, ClientError> {
        match self.fetch_once().await {
            // A topic was deleted since the last metadata refresh.
            Err(error) if self.waits_for_topics && error.is_not_found() => {
                tokio::time::sleep(RETRY_AFTER).await;
                let _heard = self.look_for_partitions().await;
                Ok(Fetched::default())
            }
            fetched => fetched,
        }
    }

    async fn fetch_once(&mut self) -> Result<Fetched, ClientError> {
        let lacks_topic = self.topics.iter().any(|topic| topic.id.is_none());
        if self.looked_at.elapsed() > if lacks_topic { LOOK_FOR_TOPIC_EVERY } else { LOOK_EVERY } {
            // Whoever reads next hears what is wrong.
            let _heard = self.look_for_partitions().await;
        }
        self.sync_with_group().await?;
        if !self.wants_more() {
            // Others have all partitions, or all are read.
            tokio::time::sleep(Duration::from_millis(WAIT_MS as u64)).await;
            return Ok(Fetched::default());
        }
        let Some((leader, response)) = self.next_response().await? else { return Ok(Fetched::default()) };
        // The positions move in a copy: nothing is skipped if a batch is damaged.
        let (mut topics, mut parts) = (self.topics.clone(), Vec::new());
        let turn = topics.iter().map(TopicCursor::last_served).max().unwrap_or(0) + 1;
        for of_topic in response.responses {
            let Some(topic) = topics.iter().position(|topic| topic.matches(&of_topic)) else { continue };
            for data in of_topic.partitions {
                let (partition, batches) = (data.partition_index, data.records.unwrap_or_default());
                let Some(&from) = topics[topic].positions.get(&partition) else { continue };
                let mut next = from;
                for batch in Batches::new(&batches, usize::MAX).allow_cut() {
                    next = batch?.header().next_offset();
                }
                if next > from {
                    let batches = without_aborted(batches, data.aborted_transactions.unwrap_or_default());
                    parts.push(Part { topic, partition, from, batches });
                    topics[topic].positions.insert(partition, next);
                    topics[topic].served.insert(partition, turn);
                }
            }
        }
        if !parts.is_empty() && self.member.is_none() {
            // The next records come while the caller looks at these.
            // If it cannot be asked, the next call says why.
            let _asked = self.ask(leader, &fetch_request(&topics, leader)).await;
        }
        // After the last wait: a caller that gives up there gets these records the next time.
        self.topics = topics;
        Ok(Fetched { parts })
    }

    /// Commits the positions, and takes part in a rebalance if there is one.
    async fn sync_with_group(&mut self) -> Result<(), ClientError> {
        let offsets = self.member.is_some().then(|| self.offsets());
        let Some((member, offsets)) = self.member.as_mut().zip(offsets) else { return Ok(()) };
        match member.commit(offsets).await {
            Err(error) if member.must_join(&error) => tracing::warn!(%error, "{READ_AGAIN}"),
            committed => committed?,
        }
        let existing = self.topics.iter().filter(|topic| topic.id.is_some());
        member.subscribe(existing.map(|topic| topic.name.clone()).collect());
        if let Some(mut assignment) = member.take_part().await? {
            for topic in &mut self.topics {
                topic.positions.clear();
                topic.assigned = assignment.remove(&topic.name).unwrap_or_default();
            }
            self.forget_questions();
        }
        self.begin_assigned().await
    }

    /// Refreshes the metadata of all topics.
    async fn look_for_partitions(&mut self) -> Result<(), ClientError> {
        self.looked_at = Instant::now();
        let asked = join_all(self.topics.iter().map(|topic| self.client.look_up(&topic.name, false)));
        let Ok(answers) = timeout(TOLD_AFTER, asked).await else {
            return Err(ClientError::refused(self.names(), ErrorCode::REQUEST_TIMED_OUT.0, None));
        };
        let mut outcome = Ok(());
        for (topic, answer) in answers.into_iter().enumerate() {
            match answer {
                Ok((id, leaders)) => self.update_topic(topic, Some(id), leaders),
                Err(error) if self.waits_for_topics && error.is_not_found() => {
                    self.update_topic(topic, None, Leaders::new());
                }
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Begins with partitions that a topic has got since the last look, and with all if it was created again.
    fn update_topic(&mut self, topic: usize, id: Option<u128>, leaders: Leaders) {
        let topic = &mut self.topics[topic];
        let has_changed = topic.id != id || topic.leaders != leaders;
        if topic.id != id {
            if id.is_none() {
                tracing::warn!("topic {} was deleted; waiting for it to be created again", topic.name);
                topic.start = Start::Beginning;
            } else if topic.id.is_some() {
                tracing::warn!("{} was created again; reading continues with its first records", topic.name);
            }
            topic.assigned.retain(|partition, _| leaders.contains_key(partition));
            topic.positions.retain(|partition, _| leaders.contains_key(partition));
            topic.positions.values_mut().for_each(|position| *position = 0);
        }
        if leaders.len() > topic.partitions {
            match &mut self.member {
                Some(member) if member.is_leader() => member.join_anew(),
                Some(_) => {}
                None => {
                    for partition in leaders.keys().filter(|at| self.only.is_none_or(|only| only == **at)) {
                        // All records of a new partition came after reading has begun.
                        topic.positions.entry(*partition).or_insert(0);
                    }
                }
            }
        }
        (topic.id, topic.partitions, topic.leaders) = (id, leaders.len(), leaders);
        if has_changed {
            self.forget_questions();
        }
    }

    async fn ask(&mut self, leader: i32, question: &FetchRequest) -> Result<(), ClientError> {
        let connection = match self.lanes.remove(&leader) {
            Some(lane) if lane.connection.is_whole() => lane.connection,
            _ => self.client.own_connection(leader).await?,
        };
        let asked = Some(connection.ask(question).await?);
        self.lanes.insert(leader, Lane { connection, asked });
        Ok(())
    }

    /// Asks each node that was not asked yet.
    async fn ask_all(&mut self) -> Result<(), ClientError> {
        let leaders: BTreeSet<i32> = self
            .topics
            .iter()
            .flat_map(|topic| topic.unfinished().map(move |(partition, _)| topic.leader_of(partition)))
            .collect();
        self.lanes.retain(|leader, _| leaders.contains(leader));
        let mut failed = None;
        for leader in leaders {
            if self.lanes.get(&leader).is_some_and(|lane| lane.asked.is_some()) {
                continue;
            }
            if let Err(error) = self.ask(leader, &fetch_request(&self.topics, leader)).await {
                failed = Some(error);
            }
        }
        match failed {
            // The others are read meanwhile.
            Some(error) if self.lanes.is_empty() => Err(error),
            Some(error) => {
                tracing::debug!(%error, "a node cannot be asked for records");
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// The first answer that comes, and whose it is.
    async fn first_answer(&mut self) -> Result<(i32, FetchResponse), ClientError> {
        let waiting = self.lanes.iter_mut().filter_map(|(leader, Lane { connection, asked })| {
            let asked = asked.as_mut()?;
            Some(Box::pin(async move { (*leader, connection.answer(asked).await) }))
        });
        let waiting: Vec<_> = waiting.collect();
        if waiting.is_empty() {
            drop(waiting);
            return Err(ClientError::refused(self.names(), ErrorCode::LEADER_NOT_AVAILABLE.0, None));
        }
        let ((leader, response), ..) = select_all(waiting).await;
        if let Some(lane) = self.lanes.get_mut(&leader) {
            lane.asked = None;
            lane.connection.note_throttle(response.as_ref().map_or(0, |response| response.throttle_time_ms));
        }
        Ok((leader, response?))
    }

    /// The answer to the last question, or to a new one, as often as it takes. `None` if no partition is left to read.
    async fn next_response(&mut self) -> Result<Option<(i32, FetchResponse)>, ClientError> {
        let (begun, mut is_told) = (Instant::now(), false);
        while self.wants_more() {
            let error = match self.try_response().await {
                // What is damaged on the server's disk stays so.
                Err(error)
                    if error.is_passing() && !error.is_corruption() && begun.elapsed() < self.patience =>
                {
                    error
                }
                result => return result.map(Some),
            };
            if !is_told && begun.elapsed() > TOLD_AFTER {
                is_told = true;
                tracing::warn!(%error, "no records can be read; trying again");
            }
            tokio::time::sleep(RETRY_AFTER).await;
            self.find_leaders().await;
        }
        Ok(None)
    }

    /// Other nodes may lead the partitions now. Without an answer it goes on with those that it knows.
    async fn find_leaders(&mut self) {
        let client = &self.client;
        let existing = self.topics.iter_mut().filter(|topic| topic.id.is_some());
        let refreshes = existing.map(|topic| async move {
            if let Ok(leaders) = client.leaders(&topic.name, false).await {
                topic.leaders = leaders;
            }
        });
        let _late = timeout(TOLD_AFTER, join_all(refreshes.collect::<Vec<_>>())).await;
    }

    async fn try_response(&mut self) -> Result<(i32, FetchResponse), ClientError> {
        self.ask_all().await?;
        let (leader, response) = self.first_answer().await?;
        let (mut has_records, mut failure) = (false, None);
        for of_topic in &response.responses {
            let Some(topic) = self.topics.iter().position(|topic| topic.matches(of_topic)) else { continue };
            for data in &of_topic.partitions {
                if data.error_code == ErrorCode::UNKNOWN_TOPIC_ID.0 {
                    // Its positions mean nothing in one that was created since.
                    self.look_for_partitions().await?;
                    return Err(ClientError::refused(&self.topics[topic].name, data.error_code, None));
                }
                match self.topics[topic].check(data) {
                    Ok(()) => has_records |= data.records.as_ref().is_some_and(|records| !records.is_empty()),
                    Err(error) => failure = Some((topic, data.partition_index, error)),
                }
            }
        }
        match failure {
            // The others are read meanwhile.
            Some((topic, partition, error)) if has_records && error.is_passing() => {
                if self.topics[topic].failing.insert(partition) {
                    tracing::debug!(%error, "a partition cannot be read; trying again");
                }
                self.find_leaders().await;
                Ok((leader, response))
            }
            Some((.., error)) => Err(error),
            None => Ok((leader, response)),
        }
    }

    /// Finds out where reading the assigned partitions begins. If it fails, or its caller gives up, the next call goes on with the
    /// others.
    async fn begin_assigned(&mut self) -> Result<(), ClientError> {
        while let Some(index) = self.topics.iter().position(|topic| !topic.assigned.is_empty()) {
            let topic = &self.topics[index];
            let (&partition, &offset) = topic.assigned.first_key_value().expect("it is not empty");
            // What the group has committed may be deleted by now.
            let start = if offset < 0 { topic.start } else { Start::Offset(offset) };
            let position = self.find(topic, partition, start).await?;
            self.topics[index].assigned.remove(&partition);
            self.topics[index].positions.insert(partition, position);
        }
        Ok(())
    }

    /// Ends reading. A group is told how far it came, and shares the partitions out anew.
    ///
    /// # Errors
    /// If the group does not take it: others read again what was read since the last commit.
    pub async fn close(mut self) -> Result<(), ClientError> {
        if self.member.is_some() {
            // What was read may be of an earlier topic with this name.
            let _heard = self.look_for_partitions().await;
        }
        let offsets = self.offsets();
        let Some(member) = &mut self.member else { return Ok(()) };
        let committed = member.commit(offsets).await;
        member.leave().await?;
        committed
    }

    /// Ends reading without saying how far it came: whoever goes on begins with the last records that were fetched.
    ///
    /// # Errors
    /// If the group does not hear it. It goes on without this member after some seconds.
    pub async fn abandon(mut self) -> Result<(), ClientError> {
        match &mut self.member {
            Some(member) => member.leave().await,
            None => Ok(()),
        }
    }
}

/// The request to a node for the records of the partitions that it leads. The topics that have waited longest come first.
fn fetch_request(topics: &[TopicCursor], leader: i32) -> FetchRequest {
    let mut in_turn: Vec<&TopicCursor> = topics.iter().collect();
    in_turn.sort_by_cached_key(|topic| topic.last_served());
    FetchRequest {
        max_wait_ms: WAIT_MS,
        min_bytes: 1,
        max_bytes: ANSWER_BYTES,
        isolation_level: READ_COMMITTED,
        topics: in_turn.into_iter().filter_map(|topic| topic.request(leader)).collect(),
        ..FetchRequest::default()
    }
}
