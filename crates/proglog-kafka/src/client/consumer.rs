//! Reads the partitions of a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use proglog_wire::batch::{BatchHeader, Batches};
use proglog_wire::start::Start;
use tokio::time::{Instant, timeout};

use super::aborted::without_aborted;
use super::connection::{Asked, Connection};
use super::member::Member;
use super::{Client, ClientError, LOOK_EVERY, PATIENCE, RETRY_AFTER, TOLD_AFTER};
use crate::protocol::ErrorCode;
use crate::protocol::records::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic, READ_COMMITTED,
};

/// The server answers within this time, with or without records.
const WAIT_MS: i32 = 500;
/// What one answer has at most, and of each partition.
const ANSWER_BYTES: i32 = 8 << 20;
const PARTITION_BYTES: i32 = 2 << 20;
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
    topic: String,
    topic_id: u128,
    start: Start,
    /// The next offset to read, by partition.
    positions: BTreeMap<i32, i64>,
    /// Partitions that the group has given to this member and that were not begun, with the offsets that it has committed.
    assigned: BTreeMap<i32, i64>,
    /// The number of the answer that last had records of each partition. They take turns, since an answer may have no room for all.
    served: BTreeMap<i32, u64>,
    /// The node of each partition.
    leaders: BTreeMap<i32, i32>,
    /// The ways to these nodes.
    lanes: BTreeMap<i32, Lane>,
    member: Option<Member>,
    patience: Duration,
    /// How many partitions the topic had when it was last looked at.
    partitions: usize,
    looked_at: Instant,
    /// Partitions that cannot be read for now.
    failing: BTreeSet<i32>,
    /// Whether partitions that are new are read, too.
    reads_all: bool,
    /// A partition is not asked for more once it is read up to here.
    stops_at: BTreeMap<i32, i64>,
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
        Fetched { parts: vec![Part { partition, from, batches }] }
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

    /// Hands each record over.
    ///
    /// # Errors
    /// If a batch is damaged.
    pub fn each(&self, mut take: impl FnMut(FetchedRecord)) -> Result<(), ClientError> {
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
                    take(FetchedRecord {
                        partition: part.partition,
                        offset,
                        timestamp: header.timestamp_of(&record),
                        key: record.key.map(<[u8]>::to_vec),
                        value: record.value.map(<[u8]>::to_vec),
                        headers: headers.collect(),
                    });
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
        let (topic_id, leaders) = client.look_up(topic, false).await?;
        if let Some(only) = only.filter(|only| !leaders.contains_key(only)) {
            let what = format!("{topic}/{only}");
            return Err(ClientError::refused(what, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0, None));
        }
        let partitions: Vec<i32> = only.map_or_else(|| leaders.keys().copied().collect(), |only| vec![only]);
        let mut consumer = Consumer::new(client, (topic, topic_id), start, leaders);
        consumer.reads_all = only.is_none();
        for partition in partitions {
            let position = consumer.find(partition, start).await?;
            consumer.positions.insert(partition, position);
        }
        Ok(consumer)
    }

    fn new(
        client: Client,
        (topic, topic_id): (&str, u128),
        start: Start,
        leaders: BTreeMap<i32, i32>,
    ) -> Consumer {
        Consumer {
            client,
            topic: topic.to_string(),
            topic_id,
            start,
            positions: BTreeMap::new(),
            assigned: BTreeMap::new(),
            served: BTreeMap::new(),
            lanes: BTreeMap::new(),
            member: None,
            patience: PATIENCE,
            partitions: leaders.len(),
            leaders,
            looked_at: Instant::now(),
            failing: BTreeSet::new(),
            reads_all: true,
            stops_at: BTreeMap::new(),
        }
    }

    pub(super) async fn open_in_group(
        client: Client,
        topic: &str,
        group: &str,
        start: Start,
    ) -> Result<Consumer, ClientError> {
        let (topic_id, leaders) = client.look_up(topic, false).await?;
        let member = Member::new(client.separate(), group, topic);
        let consumer = Consumer::new(client, (topic, topic_id), start, leaders);
        Ok(Consumer { member: Some(member), ..consumer })
    }

    /// The next offset of each partition that is read.
    pub fn positions(&self) -> &BTreeMap<i32, i64> {
        &self.positions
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
        self.positions.insert(partition, offset);
        self.forget_questions();
    }

    /// Asks for no more records of a partition once it is read up to its offset here. The last fetch may bring some later ones.
    pub fn stop_at(&mut self, ends: BTreeMap<i32, i64>) {
        self.stops_at = ends;
    }

    fn wants_more(&self, (partition, position): (&i32, &i64)) -> bool {
        self.stops_at.get(partition).is_none_or(|end| position < end)
    }

    /// Asks anew: positions have changed. Nobody waits for the answers that are on their way.
    fn forget_questions(&mut self) {
        self.lanes.clear();
    }

    /// Where reading a partition begins.
    async fn find(&self, partition: i32, start: Start) -> Result<i64, ClientError> {
        Ok(match start {
            // A partition that has no such offset begins as near to it as it can.
            Start::Offset(offset) => {
                let (first, end) = (self.look_up(partition, -2).await?, self.look_up(partition, -1).await?);
                if offset < first {
                    let lost = first - offset;
                    tracing::warn!(
                        partition,
                        offset,
                        first,
                        "{lost} records were deleted before they were read"
                    );
                }
                offset.clamp(first, end.max(first))
            }
            Start::Beginning => self.look_up(partition, -2).await?,
            Start::End => self.look_up(partition, -1).await?,
            Start::Last(count) => {
                let (first, end) = (self.look_up(partition, -2).await?, self.look_up(partition, -1).await?);
                first.max(end.saturating_sub(count))
            }
            Start::Time(time) => match self.look_up(partition, time.max(0)).await? {
                // Nothing is as new as that yet.
                -1 => self.look_up(partition, -1).await?,
                offset => offset,
            },
        })
    }

    /// The offsets after the last records at this moment, by partition.
    ///
    /// # Errors
    /// If the server does not say.
    pub async fn ends(&self) -> Result<BTreeMap<i32, i64>, ClientError> {
        let mut ends = BTreeMap::new();
        for partition in self.positions.keys() {
            ends.insert(*partition, self.look_up(*partition, -1).await?);
        }
        Ok(ends)
    }

    async fn look_up(&self, partition_index: i32, timestamp: i64) -> Result<i64, ClientError> {
        let partition =
            ListOffsetsPartition { partition_index, timestamp, ..ListOffsetsPartition::default() };
        let topic = ListOffsetsTopic { name: self.topic.clone(), partitions: vec![partition] };
        let request = ListOffsetsRequest {
            isolation_level: READ_COMMITTED,
            topics: vec![topic],
            ..ListOffsetsRequest::default()
        };
        let of_partition = |response: &<ListOffsetsRequest as crate::protocol::Request>::Response| {
            response.topics.first().and_then(|topic| topic.partitions.first().cloned()).unwrap_or_default()
        };
        let refusal = |response: &_| of_partition(response).error_code;
        let response = self.client.ask_leader((&self.topic, partition_index), &request, refusal).await?;
        Ok(of_partition(&response).offset)
    }

    /// Returns records that have come, or none after half a second. Those of the fetch before count as read: a group is told
    /// so. A caller that gives up before it returns misses nothing.
    ///
    /// # Errors
    /// If there is no such offset, or the server does not answer for long.
    pub async fn fetch(&mut self) -> Result<Fetched, ClientError> {
        if self.looked_at.elapsed() > LOOK_EVERY {
            // Whoever reads next hears what is wrong.
            let _heard = self.look_for_partitions().await;
        }
        if let Some(member) = &mut self.member {
            match member.commit(&self.positions).await {
                Err(error) if member.must_join(&error) => tracing::warn!(%error, "{READ_AGAIN}"),
                committed => committed?,
            }
            if let Some(partitions) = member.take_part().await? {
                self.positions.clear();
                self.forget_questions();
                self.assigned = partitions;
            }
            self.begin_assigned().await?;
        }
        if !self.positions.iter().any(|at| self.wants_more(at)) {
            // Others have all partitions, or all are read.
            tokio::time::sleep(Duration::from_millis(WAIT_MS as u64)).await;
            return Ok(Fetched::default());
        }
        let (leader, response) = self.next_response().await?;
        let (mut parts, mut moved) = (Vec::new(), Vec::new());
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let (partition, batches) = (data.partition_index, data.records.unwrap_or_default());
            let Some(&from) = self.positions.get(&partition) else { continue };
            let mut next = from;
            for batch in Batches::new(&batches, usize::MAX).allow_cut() {
                next = batch?.header().next_offset();
            }
            if next > from {
                let batches = without_aborted(batches, data.aborted_transactions.unwrap_or_default());
                parts.push(Part { partition, from, batches });
                moved.push((partition, next));
            }
        }
        // Only now: nothing is skipped if one of them is damaged.
        let mut positions = self.positions.clone();
        positions.extend(moved);
        let (mut served, turn) = (self.served.clone(), self.served.values().max().map_or(1, |last| last + 1));
        served.extend(parts.iter().map(|part| (part.partition, turn)));
        if !parts.is_empty() && self.member.is_none() {
            // The next records come while the caller looks at these.
            // If it cannot be asked, the next call says why.
            let _asked = self.ask(leader, &self.question(&positions, &served, leader)).await;
        }
        // After the last wait: a caller that gives up there gets these records the next time.
        (self.positions, self.served) = (positions, served);
        Ok(Fetched { parts })
    }

    /// Begins with partitions that the topic has got since the last look, and with all if it was created again.
    async fn look_for_partitions(&mut self) -> Result<(), ClientError> {
        self.looked_at = Instant::now();
        let found = timeout(TOLD_AFTER, self.client.look_up(&self.topic, false)).await;
        let Ok(found) = found else {
            return Err(ClientError::refused(&self.topic, ErrorCode::REQUEST_TIMED_OUT.0, None));
        };
        let (topic_id, leaders) = found?;
        if std::mem::replace(&mut self.topic_id, topic_id) != topic_id {
            tracing::warn!("{} was created again; reading goes on with its first records", self.topic);
            self.positions.retain(|partition, _| leaders.contains_key(partition));
            self.positions.values_mut().for_each(|position| *position = 0);
            self.forget_questions();
        }
        if leaders.len() > self.partitions {
            match &mut self.member {
                Some(member) if member.is_leader() => member.join_anew(),
                None if self.reads_all => {
                    let new = leaders.keys().filter(|partition| !self.positions.contains_key(partition));
                    // All of its records came after reading has begun.
                    self.positions.extend(new.map(|partition| (*partition, 0)).collect::<Vec<_>>());
                }
                _ => {}
            }
        }
        self.partitions = leaders.len();
        if self.leaders != leaders {
            self.leaders = leaders;
            self.forget_questions();
        }
        Ok(())
    }

    fn leader_of(&self, partition: i32) -> i32 {
        self.leaders.get(&partition).copied().unwrap_or(-1)
    }

    /// What asks a node for records from these positions on. Those that have waited longest come first.
    fn question(
        &self,
        positions: &BTreeMap<i32, i64>,
        served: &BTreeMap<i32, u64>,
        leader: i32,
    ) -> FetchRequest {
        let fetch_partition = |(partition, fetch_offset): (&i32, &i64)| FetchPartition {
            partition: *partition,
            fetch_offset: *fetch_offset,
            partition_max_bytes: PARTITION_BYTES,
            ..FetchPartition::default()
        };
        let mut in_turn: Vec<_> =
            positions.iter().filter(|at| self.leader_of(*at.0) == leader && self.wants_more(*at)).collect();
        in_turn.sort_by_key(|(partition, _)| served.get(partition));
        let topic = FetchTopic {
            topic: self.topic.clone(),
            topic_id: self.topic_id,
            partitions: in_turn.into_iter().map(fetch_partition).collect(),
        };
        FetchRequest {
            max_wait_ms: WAIT_MS,
            min_bytes: 1,
            max_bytes: ANSWER_BYTES,
            isolation_level: READ_COMMITTED,
            topics: vec![topic],
            ..FetchRequest::default()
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
            .positions
            .iter()
            .filter(|at| self.wants_more(*at))
            .map(|(partition, _)| self.leader_of(*partition))
            .collect();
        self.lanes.retain(|leader, _| leaders.contains(leader));
        let mut failed = None;
        for leader in leaders {
            if self.lanes.get(&leader).is_some_and(|lane| lane.asked.is_some()) {
                continue;
            }
            if let Err(error) = self.ask(leader, &self.question(&self.positions, &self.served, leader)).await
            {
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
            return Err(ClientError::refused(&self.topic, ErrorCode::LEADER_NOT_AVAILABLE.0, None));
        }
        let ((leader, response), ..) = select_all(waiting).await;
        if let Some(lane) = self.lanes.get_mut(&leader) {
            lane.asked = None;
            lane.connection.note_throttle(response.as_ref().map_or(0, |response| response.throttle_time_ms));
        }
        Ok((leader, response?))
    }

    /// The answer to the last question, or to a new one, as often as it takes.
    async fn next_response(&mut self) -> Result<(i32, FetchResponse), ClientError> {
        let (begun, mut is_told) = (Instant::now(), false);
        loop {
            let error = match self.try_response().await {
                // What is damaged on the server's disk stays so.
                Err(error)
                    if error.is_passing() && !error.is_corruption() && begun.elapsed() < self.patience =>
                {
                    error
                }
                result => return result,
            };
            if !is_told && begun.elapsed() > TOLD_AFTER {
                is_told = true;
                tracing::warn!(%error, "no records can be read; trying again");
            }
            tokio::time::sleep(RETRY_AFTER).await;
            self.find_leaders().await;
        }
    }

    /// Other nodes may lead the partitions now. Without an answer it goes on with those that it knows.
    async fn find_leaders(&mut self) {
        if let Ok(Ok(leaders)) = timeout(TOLD_AFTER, self.client.leaders(&self.topic, false)).await {
            self.leaders = leaders;
        }
    }

    async fn try_response(&mut self) -> Result<(i32, FetchResponse), ClientError> {
        self.ask_all().await?;
        let (leader, response) = self.first_answer().await?;
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        if let Some(gone) = partitions.find(|data| data.error_code == ErrorCode::UNKNOWN_TOPIC_ID.0) {
            // Its positions mean nothing in one that was created since.
            self.look_for_partitions().await?;
            return Err(ClientError::refused(&self.topic, gone.error_code, None));
        }
        let (mut has_records, mut failure) = (false, None);
        for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
            let (partition, code) = (data.partition_index, data.error_code);
            if code == ErrorCode::NONE.0 {
                has_records |= data.records.as_ref().is_some_and(|records| !records.is_empty());
                self.failing.remove(&partition);
                continue;
            }
            let what = format!("{} partition {partition}", self.topic);
            let (is_outside, first) = (code == ErrorCode::OFFSET_OUT_OF_RANGE.0, data.log_start_offset);
            match self.positions.get_mut(&partition) {
                Some(position) if is_outside && *position != first => {
                    match *position < first {
                        true => tracing::warn!(
                            "{what}: the records from {position} to {first} were deleted before they were read"
                        ),
                        false => tracing::warn!(
                            "{what}: it ends before offset {position}, so it was created again; reading goes on with its first record"
                        ),
                    }
                    *position = first;
                }
                _ => {
                    let position = self.positions.get(&partition).copied().unwrap_or_default();
                    let reason = match ErrorCode(code) {
                        ErrorCode::OFFSET_OUT_OF_RANGE => {
                            Some(format!("the partition begins with offset {first}"))
                        }
                        ErrorCode::CORRUPT_MESSAGE => Some(format!(
                            "the records from offset {position} on are damaged on the server; read on after them with a \
                             greater offset"
                        )),
                        _ => None,
                    };
                    failure = Some((partition, ClientError::refused(what, code, reason)));
                }
            }
        }
        match failure {
            // The others are read meanwhile.
            Some((partition, error)) if has_records && error.is_passing() => {
                if self.failing.insert(partition) {
                    tracing::debug!(%error, "a partition cannot be read; trying again");
                }
                self.find_leaders().await;
                Ok((leader, response))
            }
            Some((_, error)) => Err(error),
            None => Ok((leader, response)),
        }
    }

    /// Finds out where reading the assigned partitions begins. If it fails, or its caller gives up, the next call goes on with the
    /// others.
    async fn begin_assigned(&mut self) -> Result<(), ClientError> {
        while let Some((&partition, &offset)) = self.assigned.first_key_value() {
            // What the group has committed may be deleted by now.
            let start = if offset < 0 { self.start } else { Start::Offset(offset) };
            let position = self.find(partition, start).await?;
            self.assigned.remove(&partition);
            self.positions.insert(partition, position);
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
        let Some(member) = &mut self.member else { return Ok(()) };
        let committed = member.commit(&self.positions).await;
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
