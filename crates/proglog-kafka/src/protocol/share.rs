//! Share groups (KIP-932): queues, whose members read the same partitions and acknowledge each record.

use bytes::Bytes;

use super::cluster::MetadataResponseBroker;
use super::consumers::{Assignment, DescribedAssignment};
use super::macros::{messages, requests};
use super::records::LeaderIdAndEpoch;

/// The acknowledge type for an offset that has no record.
pub const ACKNOWLEDGE_GAP: i8 = 0;
/// The record was processed.
pub const ACKNOWLEDGE_ACCEPT: i8 = 1;
/// The record should be delivered again.
pub const ACKNOWLEDGE_RELEASE: i8 = 2;
/// The record cannot be processed.
pub const ACKNOWLEDGE_REJECT: i8 = 3;
/// The record is still being processed, and needs a longer lock. From version 2.
pub const ACKNOWLEDGE_RENEW: i8 = 4;

/// The session epoch that opens a share session.
pub const SESSION_OPEN_EPOCH: i32 = 0;
/// The session epoch that closes it.
pub const SESSION_CLOSE_EPOCH: i32 = -1;

messages! {
    /// Joins, stays or leaves. What has not changed is null.
    struct ShareGroupHeartbeatRequest {
        group_id: String,
        member_id: String,
        member_epoch: i32,
        rack_id: Option<String>,
        subscribed_topic_names: Option<Vec<String>>,
    }

    /// The member's epoch, and its partitions if it may not know them.
    struct ShareGroupHeartbeatResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        member_id: Option<String>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Box<Assignment>>,
    }

    /// Asks for the members of share groups.
    struct ShareGroupDescribeRequest {
        group_ids: Vec<String>,
        include_authorized_operations: bool,
    }

    /// The groups.
    struct ShareGroupDescribeResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribedShareGroup>,
    }

    /// A share group.
    struct DescribedShareGroup {
        error_code: i16,
        error_message: Option<String>,
        group_id: String,
        group_state: String,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor_name: String,
        members: Vec<DescribedShareMember>,
        authorized_operations: i32 = i32::MIN,
    }

    /// A member of it.
    struct DescribedShareMember {
        member_id: String,
        rack_id: Option<String>,
        member_epoch: i32,
        client_id: String,
        client_host: String,
        subscribed_topic_names: Vec<String>,
        assignment: DescribedAssignment,
    }

    /// Acknowledges records, and acquires others. With `share_acquire_mode` 1, `max_records` is a strict limit.
    struct ShareFetchRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        max_records: i32,
        batch_size: i32,
        share_acquire_mode: i8 [2..],
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
        forgotten_topics_data: Vec<ForgottenShareTopic>,
    }

    /// Partitions of a topic that are fetched or acknowledged.
    struct ShareTopic {
        topic_id: u128,
        partitions: Vec<SharePartition>,
    }

    /// A partition, with the acknowledgements for it.
    struct SharePartition {
        partition_index: i32,
        acknowledgement_batches: Vec<AcknowledgementBatch>,
    }

    /// A range of offsets, including the last, with one type for all or one for each.
    struct AcknowledgementBatch {
        first_offset: i64,
        last_offset: i64,
        acknowledge_types: Vec<i8>,
    }

    /// Partitions that leave a share session.
    struct ForgottenShareTopic {
        topic_id: u128,
        partitions: Vec<i32>,
    }

    /// Batches, and which of their records were acquired.
    struct ShareFetchResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32,
        responses: Vec<ShareFetchTopicResponse>,
        node_endpoints: Vec<MetadataResponseBroker>,
    }

    /// Those of a topic.
    struct ShareFetchTopicResponse {
        topic_id: u128,
        partitions: Vec<ShareFetchPartitionResponse>,
    }

    /// Those of a partition.
    struct ShareFetchPartitionResponse {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        acknowledge_error_code: i16,
        acknowledge_error_message: Option<String>,
        current_leader: LeaderIdAndEpoch,
        records: Bytes,
        acquired_records: Vec<AcquiredRecords>,
    }

    /// A range of offsets, including the last, that is locked to the member.
    struct AcquiredRecords {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    /// Acknowledges records.
    struct ShareAcknowledgeRequest {
        group_id: Option<String>,
        member_id: Option<String>,
        share_session_epoch: i32,
        is_renew_ack: bool [2..],
        topics: Vec<ShareTopic>,
    }

    /// Whether the acknowledgements count.
    struct ShareAcknowledgeResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        acquisition_lock_timeout_ms: i32 [2..],
        responses: Vec<ShareAcknowledgeTopicResponse>,
        node_endpoints: Vec<MetadataResponseBroker>,
    }

    /// Those of a topic.
    struct ShareAcknowledgeTopicResponse {
        topic_id: u128,
        partitions: Vec<ShareAcknowledgePartitionResponse>,
    }

    /// Those of a partition.
    struct ShareAcknowledgePartitionResponse {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        current_leader: LeaderIdAndEpoch,
    }

    /// Asks for the start offsets of share groups.
    struct DescribeShareGroupOffsetsRequest {
        groups: Vec<DescribeShareOffsetsGroup>,
    }

    /// Those of a group. Without a list of topics, all that it has.
    struct DescribeShareOffsetsGroup {
        group_id: String,
        topics: Option<Vec<DescribeShareOffsetsTopic>>,
    }

    /// Those in a topic.
    struct DescribeShareOffsetsTopic {
        topic_name: String,
        partitions: Vec<i32>,
    }

    /// The start offsets.
    struct DescribeShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        groups: Vec<DescribeShareOffsetsGroupResponse>,
    }

    /// Those of a group.
    struct DescribeShareOffsetsGroupResponse {
        group_id: String,
        topics: Vec<DescribeShareOffsetsTopicResponse>,
        error_code: i16,
        error_message: Option<String>,
    }

    /// Those in a topic.
    struct DescribeShareOffsetsTopicResponse {
        topic_name: String,
        topic_id: u128,
        partitions: Vec<DescribeShareOffsetsPartitionResponse>,
    }

    /// That in a partition, and how many records after it are not finished.
    struct DescribeShareOffsetsPartitionResponse {
        partition_index: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [1..] = -1,
        error_code: i16,
        error_message: Option<String>,
    }

    /// Sets the start offsets of a share group that has no members.
    struct AlterShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<AlterShareOffsetsTopic>,
    }

    /// Those in a topic.
    struct AlterShareOffsetsTopic {
        topic_name: String,
        partitions: Vec<AlterShareOffsetsPartition>,
    }

    /// That in a partition.
    struct AlterShareOffsetsPartition {
        partition_index: i32,
        start_offset: i64,
    }

    /// Whether they were set.
    struct AlterShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<AlterShareOffsetsTopicResponse>,
    }

    /// In a topic.
    struct AlterShareOffsetsTopicResponse {
        topic_name: String,
        topic_id: u128,
        partitions: Vec<AlterShareOffsetsPartitionResponse>,
    }

    /// In a partition.
    struct AlterShareOffsetsPartitionResponse {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
    }

    /// Deletes what a share group without members has stored for topics.
    struct DeleteShareGroupOffsetsRequest {
        group_id: String,
        topics: Vec<DeleteShareOffsetsTopic>,
    }

    /// One of the topics.
    struct DeleteShareOffsetsTopic {
        topic_name: String,
    }

    /// Whether it was deleted.
    struct DeleteShareGroupOffsetsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<DeleteShareOffsetsTopicResponse>,
    }

    /// For a topic.
    struct DeleteShareOffsetsTopicResponse {
        topic_name: String,
        topic_id: u128,
        error_code: i16,
        error_message: Option<String>,
    }
}

requests! {
    ShareGroupHeartbeatRequest = 76, 1..=1, flexible 0 => ShareGroupHeartbeatResponse;
    ShareGroupDescribeRequest = 77, 1..=1, flexible 0 => ShareGroupDescribeResponse;
    ShareFetchRequest = 78, 1..=2, flexible 0 => ShareFetchResponse;
    ShareAcknowledgeRequest = 79, 1..=2, flexible 0 => ShareAcknowledgeResponse;
    DescribeShareGroupOffsetsRequest = 90, 0..=1, flexible 0 => DescribeShareGroupOffsetsResponse;
    AlterShareGroupOffsetsRequest = 91, 0..=0, flexible 0 => AlterShareGroupOffsetsResponse;
    DeleteShareGroupOffsetsRequest = 92, 0..=0, flexible 0 => DeleteShareGroupOffsetsResponse;
}
