//! Consumer groups: who is in them, and how far they have read.

use bytes::{Buf, Bytes};
use proglog_wire::codec::{Field, Reader, Writer};

use super::macros::{messages, requests};

messages! {
    /// Joins a group.
    struct JoinGroupRequest {
        group_id: String,
        session_timeout_ms: i32,
        rebalance_timeout_ms: i32 [1..] = -1,
        member_id: String,
        group_instance_id: Option<String> [5..],
        protocol_type: String,
        protocols: Vec<JoinGroupRequestProtocol>,
        reason: Option<String> [8..],
    }

    /// A way to share partitions out, and what the member says for it.
    struct JoinGroupRequestProtocol {
        name: String,
        metadata: Bytes,
    }

    /// The generation that the member is in.
    struct JoinGroupResponse {
        throttle_time_ms: i32 [2..],
        error_code: i16,
        generation_id: i32 = -1,
        protocol_type: Option<String> [7..],
        protocol_name: Option<String>,
        leader: String,
        skip_assignment: bool [9..],
        member_id: String,
        members: Vec<JoinGroupResponseMember>,
    }

    /// A member, as the leader of the group is told.
    struct JoinGroupResponseMember {
        member_id: String,
        group_instance_id: Option<String> [5..],
        metadata: Bytes,
    }

    /// Brings or asks for the partitions of the members.
    struct SyncGroupRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignments: Vec<SyncGroupRequestAssignment>,
    }

    /// The partitions of a member.
    struct SyncGroupRequestAssignment {
        member_id: String,
        assignment: Bytes,
    }

    /// The partitions of the member that asked.
    struct SyncGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16,
        protocol_type: Option<String> [5..],
        protocol_name: Option<String> [5..],
        assignment: Bytes,
    }

    /// Says that a member lives.
    struct HeartbeatRequest {
        group_id: String,
        generation_id: i32,
        member_id: String,
        group_instance_id: Option<String> [3..],
    }

    /// Says whether it still is one.
    struct HeartbeatResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16,
    }

    /// Leaves a group.
    struct LeaveGroupRequest {
        group_id: String,
        member_id: String [..=2],
        members: Vec<MemberIdentity> [3..],
    }

    /// A member that leaves.
    struct MemberIdentity {
        member_id: String,
        group_instance_id: Option<String>,
        reason: Option<String> [5..],
    }

    /// Who has left.
    struct LeaveGroupResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16,
        members: Vec<MemberResponse> [3..],
    }

    /// Whether a member has left.
    struct MemberResponse {
        member_id: String,
        group_instance_id: Option<String>,
        error_code: i16,
    }

    /// Notes how far a group has read.
    struct OffsetCommitRequest {
        group_id: String,
        generation_id: i32 = -1,
        member_id: String,
        group_instance_id: Option<String> [7..],
        retention_time_ms: i64 [..=4] = -1,
        topics: Vec<OffsetCommitRequestTopic>,
    }

    /// In a topic.
    struct OffsetCommitRequestTopic {
        name: String [..10],
        topic_id: u128 [10..],
        partitions: Vec<OffsetCommitRequestPartition>,
    }

    /// In a partition.
    struct OffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [6..] = -1,
        committed_metadata: Option<String>,
    }

    /// Whether it was noted.
    struct OffsetCommitResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<OffsetCommitResponseTopic>,
    }

    /// For a topic.
    struct OffsetCommitResponseTopic {
        name: String [..10],
        topic_id: u128 [10..],
        partitions: Vec<OffsetCommitResponsePartition>,
    }

    /// For a partition.
    struct OffsetCommitResponsePartition {
        partition_index: i32,
        error_code: i16,
    }

    /// Asks how far groups have read.
    struct OffsetFetchRequest {
        group_id: String [..=7],
        topics: Option<Vec<OffsetFetchRequestTopic>> [..=7],
        groups: Vec<OffsetFetchRequestGroup> [8..],
        require_stable: bool [7..],
    }

    /// One of several groups.
    struct OffsetFetchRequestGroup {
        group_id: String,
        member_id: Option<String> [9..],
        member_epoch: i32 [9..] = -1,
        topics: Option<Vec<OffsetFetchRequestTopic>>,
    }

    /// Partitions of a topic.
    struct OffsetFetchRequestTopic {
        name: String [..10],
        topic_id: u128 [10..],
        partition_indexes: Vec<i32>,
    }

    /// How far they have read.
    struct OffsetFetchResponse {
        throttle_time_ms: i32 [3..],
        topics: Vec<OffsetFetchResponseTopic> [..=7],
        error_code: i16 [2..=7],
        groups: Vec<OffsetFetchResponseGroup> [8..],
    }

    /// One of several groups.
    struct OffsetFetchResponseGroup {
        group_id: String,
        topics: Vec<OffsetFetchResponseTopic>,
        error_code: i16,
    }

    /// In a topic.
    struct OffsetFetchResponseTopic {
        name: String [..10],
        topic_id: u128 [10..],
        partitions: Vec<OffsetFetchResponsePartition>,
    }

    /// In a partition.
    struct OffsetFetchResponsePartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [5..] = -1,
        metadata: Option<String>,
        error_code: i16,
    }

    /// Asks for all groups.
    struct ListGroupsRequest {
        states_filter: Vec<String> [4..],
        types_filter: Vec<String> [5..],
    }

    /// The groups.
    struct ListGroupsResponse {
        throttle_time_ms: i32 [1..],
        error_code: i16,
        groups: Vec<ListedGroup>,
    }

    /// A group.
    struct ListedGroup {
        group_id: String,
        protocol_type: String,
        group_state: String [4..],
        group_type: String [5..],
    }

    /// Asks for the members of groups.
    struct DescribeGroupsRequest {
        groups: Vec<String>,
        include_authorized_operations: bool [3..],
    }

    /// The groups.
    struct DescribeGroupsResponse {
        throttle_time_ms: i32 [1..],
        groups: Vec<DescribedGroup>,
    }

    /// A group.
    struct DescribedGroup {
        error_code: i16,
        error_message: Option<String> [6..],
        group_id: String,
        group_state: String,
        protocol_type: String,
        protocol_data: String,
        members: Vec<DescribedGroupMember>,
        authorized_operations: i32 [3..] = i32::MIN,
    }

    /// A member of it.
    struct DescribedGroupMember {
        member_id: String,
        group_instance_id: Option<String> [4..],
        client_id: String,
        client_host: String,
        member_metadata: Bytes,
        member_assignment: Bytes,
    }

    /// Forgets groups.
    struct DeleteGroupsRequest {
        groups_names: Vec<String>,
    }

    /// Whether they are forgotten.
    struct DeleteGroupsResponse {
        throttle_time_ms: i32,
        results: Vec<DeletableGroupResult>,
    }

    /// Whether one is forgotten.
    struct DeletableGroupResult {
        group_id: String,
        error_code: i16,
        error_message: Option<String> [3..],
    }

    /// Forgets how far a group has read some partitions.
    struct OffsetDeleteRequest {
        group_id: String,
        topics: Vec<OffsetDeleteRequestTopic>,
    }

    /// Partitions of a topic.
    struct OffsetDeleteRequestTopic {
        name: String,
        partitions: Vec<OffsetDeleteRequestPartition>,
    }

    /// A partition.
    struct OffsetDeleteRequestPartition {
        partition_index: i32,
    }

    /// Whether it is forgotten.
    struct OffsetDeleteResponse {
        error_code: i16,
        throttle_time_ms: i32,
        topics: Vec<OffsetDeleteResponseTopic>,
    }

    /// For a topic.
    struct OffsetDeleteResponseTopic {
        name: String,
        partitions: Vec<OffsetDeleteResponsePartition>,
    }

    /// For a partition.
    struct OffsetDeleteResponsePartition {
        partition_index: i32,
        error_code: i16,
    }
}

messages! {
    /// What a consumer says when it joins, in any version: later ones say more after it.
    struct ConsumerProtocolSubscription {
        version: i16,
        topics: Vec<String>,
    }

    /// Which partitions the leader gives to a consumer.
    struct ConsumerProtocolAssignment {
        version: i16,
        assigned_partitions: Vec<ConsumerProtocolPartitions>,
    }

    /// Those of a topic.
    struct ConsumerProtocolPartitions {
        topic: String,
        partitions: Vec<i32>,
    }
}

/// The bytes of what members say to each other. Nothing follows it.
pub(crate) fn encode_said(said: &impl Field) -> Bytes {
    let mut writer = Writer::new(0, false);
    writer.put(said);
    writer.put(&None::<Bytes>);
    let mut frame = writer.into_frame();
    // Its own length is no part of it.
    frame.advance(4);
    frame.copy_to_bytes(frame.remaining())
}

/// Reads what a member has said. If that is cut short, it has said nothing.
pub fn decode_said<T: Field + Default>(said: Bytes) -> T {
    T::read(&mut Reader::new(said, 0, false)).unwrap_or_default()
}

requests! {
    OffsetCommitRequest = 8, 2..=10, flexible 8 => OffsetCommitResponse;
    OffsetFetchRequest = 9, 1..=10, flexible 6 => OffsetFetchResponse;
    JoinGroupRequest = 11, 0..=9, flexible 6 => JoinGroupResponse;
    HeartbeatRequest = 12, 0..=4, flexible 4 => HeartbeatResponse;
    LeaveGroupRequest = 13, 0..=5, flexible 4 => LeaveGroupResponse;
    SyncGroupRequest = 14, 0..=5, flexible 4 => SyncGroupResponse;
    DescribeGroupsRequest = 15, 0..=6, flexible 5 => DescribeGroupsResponse;
    ListGroupsRequest = 16, 0..=5, flexible 3 => ListGroupsResponse;
    DeleteGroupsRequest = 42, 0..=3, flexible 2 => DeleteGroupsResponse;
    OffsetDeleteRequest = 47, 0..=0, flexible 1 => OffsetDeleteResponse;
}
