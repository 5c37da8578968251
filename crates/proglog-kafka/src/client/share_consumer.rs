//! A worker of a share group (KIP-932).
//!
//! It asks one leader at a time, so that it never holds more records than its caller wants: a record that is released has used up a
//! delivery. It reads all partitions of its topics, which is what the server assigns to every member.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use proglog_wire::scram::nonce;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::consumer::{Fetched, FetchedRecord};
use super::{Client, ClientError, LOOK_EVERY, accept};
use crate::protocol::ErrorCode;
use crate::protocol::share::{
    ACKNOWLEDGE_ACCEPT, ACKNOWLEDGE_GAP, ACKNOWLEDGE_RELEASE, AcknowledgementBatch,
    DescribeShareGroupOffsetsRequest, DescribeShareOffsetsGroup, SESSION_CLOSE_EPOCH, SESSION_OPEN_EPOCH,
    ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest, SharePartition, ShareTopic,
};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// All leaders together may wait this long for records. It is also the pause after an error.
const WAIT: Duration = Duration::from_millis(250);
const RECORDS_PER_FETCH: u64 = 500;
const ANSWER_BYTES: i32 = 8 << 20;
/// The acquire mode in which `max_records` is a strict limit.
const RECORD_LIMIT: i8 = 1;

/// A member of a share group, which acquires records and acknowledges them.
#[doc(hidden)]
pub struct ShareConsumer {
    client: Client,
    member: ShareMember,
    topics: Vec<String>,
    /// Whether a topic that does not exist is waited for, instead of being an error.
    waits_for_topics: bool,
    /// The index in `topics`, by topic id.
    topic_ids: BTreeMap<u128, usize>,
    leaders: BTreeMap<i32, ShareLeader>,
    /// `None` if the leaders must be looked up again.
    looked_at: Option<Instant>,
    /// The leader that had records last. The others are asked first.
    last_leader: i32,
    /// Whether the last fetch has found nothing, so that the next one should wait.
    is_idle: bool,
    failing_since: Option<Instant>,
    /// It ends only with an error.
    heartbeats: JoinSet<ClientError>,
}

#[derive(Clone)]
struct ShareMember {
    /// It has connections of its own, so that no heartbeat waits behind another request.
    client: Client,
    group: String,
    id: String,
}

#[derive(Default)]
struct ShareLeader {
    /// By topic id.
    partitions: BTreeMap<u128, BTreeSet<i32>>,
    /// The share session: its connection, and the epoch of its last request.
    session: Option<(Connection, i32)>,
}

/// Records that are locked to a [`ShareConsumer`].
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct LockedRecords {
    leader: i32,
    records: Vec<(usize, FetchedRecord)>,
    partitions: Vec<LockedPartition>,
    is_drained: bool,
}

#[derive(Debug)]
struct LockedPartition {
    topic_id: u128,
    partition: i32,
    ranges: Vec<RangeInclusive<i64>>,
    /// The offsets in those ranges that have records, in rising order.
    offsets: Vec<i64>,
}

impl LockedRecords {
    /// Takes the records, each with the index of its topic.
    pub fn take(&mut self) -> Vec<(usize, FetchedRecord)> {
        std::mem::take(&mut self.records)
    }

    /// Whether every partition has answered that it has no record available.
    pub fn is_drained(&self) -> bool {
        self.is_drained
    }
}

impl LockedPartition {
    /// Accepts records until `to_accept` is used up, and releases the others. Offsets without a record are gaps.
    fn acknowledgements(&self, to_accept: &mut usize) -> Vec<AcknowledgementBatch> {
        let mut batches = Vec::<AcknowledgementBatch>::new();
        let mut add = |first_offset: i64, last_offset: i64, kind: i8| match batches.last_mut() {
            _ if first_offset > last_offset => {}
            Some(last) if last.last_offset == first_offset - 1 && last.acknowledge_types == [kind] => {
                last.last_offset = last_offset;
            }
            _ => batches.push(AcknowledgementBatch {
                first_offset,
                last_offset,
                acknowledge_types: vec![kind],
            }),
        };
        let mut offsets = self.offsets.iter().copied().peekable();
        for range in &self.ranges {
            let mut next = *range.start();
            while let Some(offset) = offsets.next_if(|offset| range.contains(offset)) {
                add(next, offset - 1, ACKNOWLEDGE_GAP);
                add(offset, offset, if *to_accept > 0 { ACKNOWLEDGE_ACCEPT } else { ACKNOWLEDGE_RELEASE });
                (next, *to_accept) = (offset.saturating_add(1), to_accept.saturating_sub(1));
            }
            add(next, *range.end(), ACKNOWLEDGE_GAP);
        }
        batches
    }
}

fn has_code(error: &ClientError, codes: &[ErrorCode]) -> bool {
    matches!(error, ClientError::Refused { code, .. } if codes.contains(&ErrorCode(*code)))
}

/// Whether a new session, perhaps with another leader, can succeed.
fn is_retriable(error: &ClientError) -> bool {
    let codes = [
        ErrorCode::SHARE_SESSION_NOT_FOUND,
        ErrorCode::INVALID_SHARE_SESSION_EPOCH,
        ErrorCode::SHARE_SESSION_LIMIT_REACHED,
        ErrorCode::FENCED_LEADER_EPOCH,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    error.is_passing() && !error.is_corruption() || has_code(error, &codes)
}

/// After the greatest epoch comes 1.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

impl ShareMember {
    fn what(&self) -> String {
        format!("share group {}", self.group)
    }

    /// Returns the member's new epoch, and the time until its next heartbeat.
    async fn heartbeat(&self, member_epoch: i32, topics: &[String]) -> Result<(i32, Duration), ClientError> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch,
            rack_id: None,
            subscribed_topic_names: (member_epoch == JOIN_EPOCH).then(|| topics.to_vec()),
        };
        // An error that lasts is reported below, with the server's words.
        let heard = self.client.ask_coordinator(&self.group, &request, |heard| {
            if ErrorCode(heard.error_code).is_passing() { heard.error_code } else { 0 }
        });
        let heard =
            accept(&self.what(), heard.await?, |heard| (heard.error_code, heard.error_message.clone()))?;
        Ok((heard.member_epoch, Duration::from_millis(heard.heartbeat_interval_ms.max(1) as u64)))
    }

    async fn keep_alive(self, topics: Vec<String>, (mut epoch, mut pause): (i32, Duration)) -> ClientError {
        let expelled = [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::FENCED_MEMBER_EPOCH];
        loop {
            sleep(pause).await;
            (epoch, pause) = match self.heartbeat(epoch, &topics).await {
                Ok(heard) => heard,
                Err(error) if epoch != JOIN_EPOCH && has_code(&error, &expelled) => {
                    (JOIN_EPOCH, Duration::ZERO)
                }
                Err(error) => return error,
            };
        }
    }
}

impl ShareConsumer {
    /// Joins a share group, which is created if it is new.
    ///
    /// # Errors
    /// If a topic does not exist and is not waited for, or the group does not take the member.
    pub async fn join(
        client: Client,
        group: &str,
        topics: &[&str],
        waits_for_topics: bool,
    ) -> Result<ShareConsumer, ClientError> {
        let id = nonce();
        let of_member = client.separate().with_patience(client.patience);
        let mut consumer = ShareConsumer {
            member: ShareMember { client: of_member, group: group.to_string(), id },
            client,
            topics: topics.iter().map(ToString::to_string).collect(),
            waits_for_topics,
            topic_ids: BTreeMap::new(),
            leaders: BTreeMap::new(),
            looked_at: None,
            last_leader: -1,
            is_idle: false,
            failing_since: None,
            heartbeats: JoinSet::new(),
        };
        // First, so that a mistyped topic creates no group.
        consumer.find_leaders(&consumer.client.clone()).await?;
        let joined = consumer.member.heartbeat(JOIN_EPOCH, &consumer.topics).await?;
        consumer.heartbeats.spawn(consumer.member.clone().keep_alive(consumer.topics.clone(), joined));
        Ok(consumer)
    }

    /// The consumer's topics in which the group has no start offset yet.
    ///
    /// # Errors
    /// If the coordinator does not answer.
    pub async fn new_topics(&self) -> Result<Vec<String>, ClientError> {
        let ShareMember { client, group, .. } = &self.member;
        let groups = vec![DescribeShareOffsetsGroup { group_id: group.clone(), topics: None }];
        let request = DescribeShareGroupOffsetsRequest { groups };
        let described = client
            .ask_coordinator(group, &request, |it| it.groups.first().map_or(0, |it| it.error_code))
            .await?;
        let topics = described.groups.into_iter().flat_map(|group| group.topics);
        let new = topics.filter(|topic| {
            self.topics.contains(&topic.topic_name) && topic.partitions.iter().all(|it| it.start_offset < 0)
        });
        Ok(new.map(|topic| topic.topic_name).collect())
    }

    async fn find_leaders(&mut self, client: &Client) -> Result<(), ClientError> {
        let (mut topic_ids, mut leaders) = (BTreeMap::new(), BTreeMap::<i32, ShareLeader>::new());
        let mut is_complete = true;
        for (index, topic) in self.topics.iter().enumerate() {
            match client.look_up(topic, false).await {
                Ok((id, partitions)) => {
                    topic_ids.insert(id, index);
                    for (partition, leader) in partitions {
                        leaders
                            .entry(leader)
                            .or_default()
                            .partitions
                            .entry(id)
                            .or_default()
                            .insert(partition);
                    }
                }
                Err(error) if error.is_not_found() && self.waits_for_topics => is_complete = false,
                Err(error) => return Err(error),
            }
        }
        for (node, leader) in &mut leaders {
            let unchanged = self.leaders.remove(node).filter(|known| known.partitions == leader.partitions);
            leader.session = unchanged.and_then(|known| known.session);
        }
        (self.topic_ids, self.leaders) = (topic_ids, leaders);
        self.looked_at = is_complete.then(Instant::now);
        Ok(())
    }

    /// Acquires at most `limit` records, or none if there are none for a moment. Acknowledge them before the next fetch.
    ///
    /// # Errors
    /// If the server refuses, or is unreachable for longer than the client's patience.
    pub async fn fetch(&mut self, limit: u64) -> Result<LockedRecords, ClientError> {
        match self.heartbeats.try_join_next() {
            Some(Ok(error)) => return Err(error),
            Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
            None => {}
        }
        match self.fetch_from_any(limit).await {
            Err(error) if is_retriable(&error) => {
                if self.failing_since.is_none() {
                    tracing::warn!("{error}; trying again");
                }
                if self.failing_since.get_or_insert_with(Instant::now).elapsed() > self.client.patience {
                    return Err(error);
                }
                sleep(WAIT).await;
                Ok(LockedRecords::default())
            }
            fetched => {
                self.failing_since = None;
                fetched
            }
        }
    }

    /// One leader's failure does not hold up the records of the others.
    async fn fetch_from_any(&mut self, limit: u64) -> Result<LockedRecords, ClientError> {
        if self.looked_at.is_none_or(|at| at.elapsed() > LOOK_EVERY) {
            self.find_leaders(&self.client.clone().with_patience(Duration::ZERO)).await?;
        }
        let mut nodes = Vec::from_iter(self.leaders.keys().copied());
        nodes.sort_by_key(|node| *node <= self.last_leader);
        if nodes.is_empty() {
            sleep(WAIT).await;
        }
        let wait = if self.is_idle { WAIT / nodes.len().max(1) as u32 } else { Duration::ZERO };
        let mut failed = None;
        for node in nodes {
            match self.fetch_from(node, limit, wait).await {
                Ok(locked) if locked.partitions.is_empty() => {}
                Ok(locked) => {
                    (self.last_leader, self.is_idle) = (node, false);
                    return Ok(locked);
                }
                Err(error) if is_retriable(&error) => (self.looked_at, failed) = (None, Some(error)),
                Err(error) => return Err(error),
            }
        }
        // The first look does not wait, and may come before a leader is ready for the group.
        let is_drained = std::mem::replace(&mut self.is_idle, true);
        failed.map_or(Ok(LockedRecords { is_drained, ..LockedRecords::default() }), Err)
    }

    async fn fetch_from(
        &mut self,
        node: i32,
        limit: u64,
        wait: Duration,
    ) -> Result<LockedRecords, ClientError> {
        let leader = self.leaders.entry(node).or_default();
        // After an error the connection is closed, which ends the session and releases its records.
        let (connection, epoch) = match leader.session.take() {
            Some((connection, epoch)) => (connection, next_epoch(epoch)),
            None => (self.client.own_connection(node).await?, SESSION_OPEN_EPOCH),
        };
        let named = leader.partitions.iter().filter(|_| epoch == SESSION_OPEN_EPOCH);
        let topics = named.map(|(topic_id, partitions)| {
            let partitions = partitions
                .iter()
                .map(|index| SharePartition { partition_index: *index, ..Default::default() });
            ShareTopic { topic_id: *topic_id, partitions: partitions.collect() }
        });
        let max_records = limit.min(RECORDS_PER_FETCH) as i32;
        let request = ShareFetchRequest {
            group_id: Some(self.member.group.clone()),
            member_id: Some(self.member.id.clone()),
            share_session_epoch: epoch,
            max_wait_ms: wait.as_millis() as i32,
            min_bytes: 1,
            max_bytes: ANSWER_BYTES,
            max_records,
            batch_size: max_records,
            share_acquire_mode: RECORD_LIMIT,
            topics: topics.collect(),
            ..Default::default()
        };
        let response = connection.call(&request).await?;
        connection.note_throttle(response.throttle_time_ms);
        let response = accept(&self.member.what(), response, |it| (it.error_code, it.error_message.clone()))?;
        let (mut locked, mut failed) = (LockedRecords { leader: node, ..LockedRecords::default() }, None);
        for topic in response.responses {
            let Some(&index) = self.topic_ids.get(&topic.topic_id) else { continue };
            for data in topic.partitions {
                let partition = data.partition_index;
                if data.error_code != ErrorCode::NONE.0 {
                    let what = format!("{} partition {partition}", self.topics[index]);
                    failed = Some(ClientError::refused(what, data.error_code, data.error_message));
                }
                let ranges = data.acquired_records.iter().map(|it| it.first_offset.max(0)..=it.last_offset);
                let mut ranges = Vec::from_iter(ranges);
                ranges.sort_by_key(|range| *range.start());
                let Some(first) = ranges.first() else { continue };
                let mut offsets = Vec::new();
                Fetched::of(partition, *first.start(), data.records).each(|record| {
                    let after = ranges.partition_point(|range| *range.end() < record.offset);
                    if ranges.get(after).is_some_and(|range| range.contains(&record.offset)) {
                        offsets.push(record.offset);
                        locked.records.push((index, record));
                    }
                })?;
                locked.partitions.push(LockedPartition {
                    topic_id: topic.topic_id,
                    partition,
                    ranges,
                    offsets,
                });
            }
        }
        match failed {
            Some(error) if locked.partitions.is_empty() => return Err(error),
            Some(_) => self.looked_at = None,
            None => {}
        }
        leader.session = Some((connection, epoch));
        Ok(locked)
    }

    /// Accepts the first `accepted` records, and releases the others. If their locks were lost, it warns that they come again.
    ///
    /// # Errors
    /// If the server refuses for another reason.
    pub async fn acknowledge(
        &mut self,
        locked: LockedRecords,
        mut accepted: usize,
    ) -> Result<(), ClientError> {
        let mut topics = BTreeMap::<u128, Vec<SharePartition>>::new();
        for one in &locked.partitions {
            let acknowledgement_batches = one.acknowledgements(&mut accepted);
            let partition = SharePartition { partition_index: one.partition, acknowledgement_batches };
            topics.entry(one.topic_id).or_default().push(partition);
        }
        if topics.is_empty() {
            return Ok(());
        }
        let topics = topics.into_iter().map(|(topic_id, partitions)| ShareTopic { topic_id, partitions });
        match self.send_acknowledgements(locked.leader, topics.collect(), next_epoch).await {
            Err(error) if is_retriable(&error) || has_code(&error, &[ErrorCode::INVALID_RECORD_STATE]) => {
                tracing::warn!("{error}; the last records may be delivered again");
                self.looked_at = None;
                Ok(())
            }
            sent => sent,
        }
    }

    async fn send_acknowledgements(
        &mut self,
        node: i32,
        topics: Vec<ShareTopic>,
        epoch_after: fn(i32) -> i32,
    ) -> Result<(), ClientError> {
        let (leader, what) = (self.leaders.entry(node).or_default(), self.member.what());
        let lost = || ClientError::refused(&what, ErrorCode::SHARE_SESSION_NOT_FOUND.0, None);
        let (connection, epoch) = leader.session.take().ok_or_else(lost)?;
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.member.group.clone()),
            member_id: Some(self.member.id.clone()),
            share_session_epoch: epoch_after(epoch),
            is_renew_ack: false,
            topics,
        };
        let response = connection.call(&request).await?;
        let response = accept(&what, response, |it| (it.error_code, it.error_message.clone()))?;
        for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            accept(&what, partition, |it| (it.error_code, it.error_message.clone()))?;
        }
        leader.session = Some((connection, request.share_session_epoch));
        Ok(())
    }

    /// Releases all records that are still locked, and leaves the group.
    ///
    /// # Errors
    /// If the coordinator does not answer. It then removes the member after the session timeout.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.heartbeats.shutdown().await;
        for node in Vec::from_iter(self.leaders.keys().copied()) {
            // The end of the connection does the same, only without an answer.
            let _no_session = self.send_acknowledgements(node, Vec::new(), |_| SESSION_CLOSE_EPOCH).await;
        }
        match self.member.heartbeat(LEAVE_EPOCH, &[]).await {
            Err(error)
                if has_code(&error, &[ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::GROUP_ID_NOT_FOUND]) =>
            {
                Ok(())
            }
            left => left.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_locked_offset_is_accepted_released_or_a_gap() {
        let (ranges, offsets) = (vec![0..=4, 7..=8, 9..=11], vec![1, 2, 4, 7, 8, 9]);
        let mut to_accept = 4;
        let batches =
            LockedPartition { topic_id: 1, partition: 0, ranges, offsets }.acknowledgements(&mut to_accept);
        let batches = Vec::from_iter(
            batches.iter().map(|it| (it.first_offset, it.last_offset, it.acknowledge_types[0])),
        );
        let (gap, accept, release) = (ACKNOWLEDGE_GAP, ACKNOWLEDGE_ACCEPT, ACKNOWLEDGE_RELEASE);
        let expected = [
            (0, 0, gap),
            (1, 2, accept),
            (3, 3, gap),
            (4, 4, accept),
            (7, 7, accept),
            (8, 9, release),
            (10, 11, gap),
        ];
        assert_eq!((&batches[..], to_accept), (&expected[..], 0));
    }
}
