//! A member of a consumer group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::JoinSet;

use super::{CLIENT_ID, Client, ClientError};
use crate::protocol::ErrorCode;
use crate::protocol::groups::{
    ConsumerProtocolAssignment, ConsumerProtocolPartitions, ConsumerProtocolSubscription, HeartbeatRequest,
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse, LeaveGroupRequest, MemberIdentity,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequest,
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, SyncGroupRequest, SyncGroupRequestAssignment,
    decode_said, encode_said,
};

const SESSION_MS: i32 = 10_000;
/// A member that handles records when partitions are shared out anew has this long to come back, as with Kafka's clients.
const REBALANCE_MS: i32 = 300_000;
const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);
/// Each member gets a run of neighbouring partitions. Every client knows this way to share.
const PROTOCOL: &str = "range";

/// Offsets by topic and partition.
pub(super) type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;

/// A member of a consumer group.
pub(super) struct Member {
    client: Client,
    group: String,
    /// The subscription.
    topics: Vec<String>,
    id: String,
    generation: i32,
    is_leader: bool,
    /// Whether the member starts a rebalance. Until then it can still commit.
    wants_rebalance: bool,
    /// Says that the member lives, also while its records are handled. Ends when the group no longer takes that.
    heartbeats: JoinSet<ClientError>,
    /// What the group knows of this member's partitions.
    committed: Offsets,
}

impl Member {
    pub(super) fn new(client: Client, group: &str) -> Member {
        Member {
            client,
            group: group.to_string(),
            topics: Vec::new(),
            id: String::new(),
            generation: -1,
            is_leader: false,
            wants_rebalance: false,
            heartbeats: JoinSet::new(),
            committed: BTreeMap::new(),
        }
    }

    fn what(&self) -> String {
        format!("group {}", self.group)
    }

    /// If partitions are shared out anew, takes part in that, and returns the member's own with the offsets that the group has
    /// committed; -1 where it has none.
    pub(super) async fn take_part(&mut self) -> Result<Option<Offsets>, ClientError> {
        // A consumer that still waits for its first topic does not create the group.
        if self.topics.is_empty() && self.id.is_empty() {
            return Ok(None);
        }
        if self.generation >= 0 && !self.wants_rebalance {
            match self.heartbeats.try_join_next() {
                None => return Ok(None),
                Some(Ok(error)) if self.must_join(&error) => {}
                Some(Ok(error)) => return Err(error),
                Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
            }
        }
        loop {
            match self.join().await {
                Err(error) if self.must_join(&error) => {}
                joined => return joined.map(Some),
            }
        }
    }

    /// Sets how long a server that is away is waited for.
    pub(super) fn set_patience(&mut self, patience: Duration) {
        self.client.patience = patience;
    }

    /// Joins the group anew the next time. If the member is the leader, all partitions are shared out then.
    pub(super) fn join_anew(&mut self) {
        self.wants_rebalance = true;
    }

    /// Sets the subscription. A change takes a rebalance.
    pub(super) fn subscribe(&mut self, topics: Vec<String>) {
        self.wants_rebalance |= self.topics != topics;
        self.topics = topics;
    }

    /// Whether this member shares the partitions out.
    pub(super) fn is_leader(&self) -> bool {
        self.is_leader
    }

    /// Whether an error means that the group goes on without this generation or member. After any, the member joins anew.
    pub(super) fn must_join(&mut self, error: &ClientError) -> bool {
        self.generation = -1;
        let ClientError::Refused { code, .. } = error else { return false };
        match ErrorCode(*code) {
            ErrorCode::REBALANCE_IN_PROGRESS | ErrorCode::ILLEGAL_GENERATION => true,
            ErrorCode::UNKNOWN_MEMBER_ID => {
                self.id.clear();
                true
            }
            _ => false,
        }
    }

    async fn join(&mut self) -> Result<Offsets, ClientError> {
        (self.generation, self.wants_rebalance) = (-1, false);
        self.heartbeats.abort_all();
        let joined = loop {
            let subscription = ConsumerProtocolSubscription { version: 0, topics: self.topics.clone() };
            let protocol =
                JoinGroupRequestProtocol { name: PROTOCOL.to_string(), metadata: encode_said(&subscription) };
            let request = JoinGroupRequest {
                group_id: self.group.clone(),
                session_timeout_ms: SESSION_MS,
                rebalance_timeout_ms: REBALANCE_MS,
                member_id: self.id.clone(),
                protocol_type: "consumer".to_string(),
                protocols: vec![protocol],
                ..JoinGroupRequest::default()
            };
            let answer = |response: &JoinGroupResponse| match ErrorCode(response.error_code) {
                ErrorCode::MEMBER_ID_REQUIRED => 0,
                code => code.0,
            };
            let response = self.client.ask_coordinator(&self.group, &request, answer).await?;
            self.id = response.member_id.clone();
            if response.error_code == 0 {
                break response;
            }
        };
        self.is_leader = joined.leader == self.id;
        let assignments = match self.is_leader {
            true => {
                let members = joined.members.into_iter().map(|member| {
                    let subscription: ConsumerProtocolSubscription = decode_said(member.metadata);
                    (member.member_id, subscription.topics)
                });
                self.share_out(members.collect()).await?
            }
            false => Vec::new(),
        };
        let request = SyncGroupRequest {
            group_id: self.group.clone(),
            generation_id: joined.generation_id,
            member_id: self.id.clone(),
            protocol_type: joined.protocol_type,
            protocol_name: joined.protocol_name,
            assignments,
            ..SyncGroupRequest::default()
        };
        let response =
            self.client.ask_coordinator(&self.group, &request, |response| response.error_code).await?;
        self.begin_heartbeats(joined.generation_id);
        let assignment: ConsumerProtocolAssignment = decode_said(response.assignment);
        let mut own = assignment.assigned_partitions;
        own.retain(|assigned| self.topics.contains(&assigned.topic) && !assigned.partitions.is_empty());
        self.committed = self.committed_offsets(own).await?;
        self.generation = joined.generation_id;
        Ok(self.committed.clone())
    }

    fn begin_heartbeats(&mut self, generation_id: i32) {
        let (client, group) = (self.client.clone(), self.group.clone());
        let request = HeartbeatRequest {
            group_id: self.group.clone(),
            generation_id,
            member_id: self.id.clone(),
            group_instance_id: None,
        };
        self.heartbeats = JoinSet::new();
        self.heartbeats.spawn(async move {
            loop {
                tokio::time::sleep(HEARTBEAT_EVERY).await;
                if let Err(error) =
                    client.ask_coordinator(&group, &request, |response| response.error_code).await
                {
                    return error;
                }
            }
        });
    }

    /// As the leader of the group: gives each member a run of the partitions of each topic that it wants.
    async fn share_out(
        &self,
        members: BTreeMap<String, Vec<String>>,
    ) -> Result<Vec<SyncGroupRequestAssignment>, ClientError> {
        let topics: BTreeSet<&String> = members.values().flatten().collect();
        let mut shares: BTreeMap<&String, Vec<ConsumerProtocolPartitions>> =
            members.keys().map(|member| (member, Vec::new())).collect();
        for topic in topics {
            let partitions: Vec<i32> = match self.client.leaders(topic, false).await {
                Ok(leaders) => leaders.into_keys().collect(),
                // Another member wants what does not exist yet.
                Err(error) if error.is_not_found() => continue,
                Err(error) => return Err(error),
            };
            let readers = members.iter().filter(|(_, topics)| topics.contains(topic));
            let readers: Vec<&String> = readers.map(|(member, _)| member).collect();
            let (each, more) = (partitions.len() / readers.len(), partitions.len() % readers.len());
            let mut rest = &partitions[..];
            for (at, member) in readers.into_iter().enumerate() {
                let (own, after) = rest.split_at(each + usize::from(at < more));
                rest = after;
                let share = ConsumerProtocolPartitions { topic: topic.clone(), partitions: own.to_vec() };
                shares.entry(member).or_default().push(share);
            }
        }
        let assignments = shares.into_iter().map(|(member_id, share)| SyncGroupRequestAssignment {
            member_id: member_id.clone(),
            assignment: encode_said(&ConsumerProtocolAssignment { version: 0, assigned_partitions: share }),
        });
        Ok(assignments.collect())
    }

    async fn committed_offsets(
        &self,
        assigned: Vec<ConsumerProtocolPartitions>,
    ) -> Result<Offsets, ClientError> {
        if assigned.is_empty() {
            return Ok(Offsets::new());
        }
        let topics = Vec::from_iter(assigned.into_iter().map(|assigned| OffsetFetchRequestTopic {
            topic_id: 0,
            name: assigned.topic,
            partition_indexes: assigned.partitions,
        }));
        let group = OffsetFetchRequestGroup {
            group_id: self.group.clone(),
            topics: Some(topics.clone()),
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: self.group.clone(),
            topics: Some(topics),
            groups: vec![group],
            require_stable: false,
        };
        let response =
            self.client.ask_coordinator(&self.group, &request, |response| response.error_code).await?;
        // The version decides which of the two is there.
        let topics =
            response.topics.into_iter().chain(response.groups.into_iter().flat_map(|group| group.topics));
        let mut offsets = Offsets::new();
        for topic in topics {
            let committed = topic.partitions.iter().map(|it| (it.partition_index, it.committed_offset));
            offsets.entry(topic.name).or_default().extend(committed);
        }
        Ok(offsets)
    }

    /// Tells the group how far this member has read.
    ///
    /// # Errors
    /// Also if others have its partitions now: they read on from the last commit.
    pub(super) async fn commit(&mut self, offsets: Offsets) -> Result<(), ClientError> {
        let mut topics = Vec::new();
        for (name, positions) in &offsets {
            let committed = |partition: &i32| self.committed.get(name)?.get(partition);
            let moved = positions.iter().filter(|(partition, offset)| committed(partition) != Some(*offset));
            let partitions = Vec::from_iter(moved.map(|(partition, offset)| OffsetCommitRequestPartition {
                partition_index: *partition,
                committed_offset: *offset,
                committed_leader_epoch: -1,
                committed_metadata: Some(String::new()),
            }));
            if !partitions.is_empty() {
                topics.push(OffsetCommitRequestTopic { topic_id: 0, name: name.clone(), partitions });
            }
        }
        if topics.is_empty() {
            return Ok(());
        }
        if self.generation < 0 {
            return Err(ClientError::refused(self.what(), ErrorCode::REBALANCE_IN_PROGRESS.0, None));
        }
        let request = OffsetCommitRequest {
            group_id: self.group.clone(),
            generation_id: self.generation,
            member_id: self.id.clone(),
            topics,
            ..OffsetCommitRequest::default()
        };
        let refusal = |response: &crate::protocol::groups::OffsetCommitResponse| {
            let codes = response
                .topics
                .iter()
                .flat_map(|topic| &topic.partitions)
                .map(|partition| partition.error_code);
            codes.into_iter().find(|code| *code != 0).unwrap_or(0)
        };
        self.client.ask_coordinator(&self.group, &request, refusal).await?;
        self.committed = offsets;
        Ok(())
    }

    /// Leaves the group, so that others need not wait until the session is over.
    pub(super) async fn leave(&mut self) -> Result<(), ClientError> {
        if self.id.is_empty() {
            return Ok(());
        }
        self.heartbeats.abort_all();
        let member = MemberIdentity {
            member_id: self.id.clone(),
            group_instance_id: None,
            reason: Some(format!("{CLIENT_ID} is done")),
        };
        let request = LeaveGroupRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            members: vec![member],
        };
        self.client.ask_coordinator(&self.group, &request, |response| response.error_code).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_members_say_is_read_back() {
        let subscription = ConsumerProtocolSubscription { version: 0, topics: vec!["orders".to_string()] };
        let said = encode_said(&subscription);
        assert_eq!(&said[..], b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff");
        assert_eq!(decode_said::<ConsumerProtocolSubscription>(said.clone()), subscription);
        let cut: ConsumerProtocolSubscription = decode_said(said.slice(..9));
        assert!(cut.topics.is_empty());
    }
}
