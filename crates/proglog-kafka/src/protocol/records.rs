//! Producing, fetching, and looking for offsets.

use bytes::Bytes;

use super::cluster::MetadataResponseBroker;
use super::macros::{messages, requests};

/// The `isolation_level` of a client that reads only what is committed.
pub const READ_COMMITTED: i8 = 1;

messages! {
    /// Appends batches.
    struct ProduceRequest {
        transactional_id: Option<String> [3..],
        acks: i16,
        timeout_ms: i32,
        topic_data: Vec<TopicProduceData>,
    }

    /// The batches for a topic.
    struct TopicProduceData {
        name: String [..13],
        topic_id: u128 [13..],
        partition_data: Vec<PartitionProduceData>,
    }

    /// The batches for a partition.
    struct PartitionProduceData {
        index: i32,
        records: Option<Bytes>,
    }

    /// What became of batches.
    struct ProduceResponse {
        responses: Vec<TopicProduceResponse>,
        throttle_time_ms: i32 [1..],
    } [tagged node_endpoints: Vec<MetadataResponseBroker>]

    /// Those for a topic.
    struct TopicProduceResponse {
        name: String [..13],
        topic_id: u128 [13..],
        partition_responses: Vec<PartitionProduceResponse>,
    }

    /// Those for a partition.
    struct PartitionProduceResponse {
        index: i32,
        error_code: i16,
        base_offset: i64,
        log_append_time_ms: i64 [2..] = -1,
        log_start_offset: i64 [5..] = -1,
        record_errors: Vec<BatchIndexAndErrorMessage> [8..],
        error_message: Option<String> [8..],
    } [tagged current_leader: LeaderIdAndEpoch]

    /// Where a client that is sent away should go.
    struct LeaderIdAndEpoch {
        leader_id: i32,
        leader_epoch: i32,
    }

    /// Why a batch was refused.
    struct BatchIndexAndErrorMessage {
        batch_index: i32,
        batch_index_error_message: Option<String>,
    }

    /// Reads batches.
    struct FetchRequest {
        replica_id: i32 [..15] = -1,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = i32::MAX,
        isolation_level: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..] = -1,
        topics: Vec<FetchTopic>,
        forgotten_topics_data: Vec<ForgottenTopic> [7..],
        rack_id: String [11..],
    }

    /// Partitions of a topic that are read.
    struct FetchTopic {
        topic: String [..13],
        topic_id: u128 [13..],
        partitions: Vec<FetchPartition>,
    }

    /// From where a partition is read.
    struct FetchPartition {
        partition: i32,
        current_leader_epoch: i32 [9..] = -1,
        fetch_offset: i64,
        last_fetched_epoch: i32 [12..] = -1,
        log_start_offset: i64 [5..] = -1,
        partition_max_bytes: i32,
    }

    /// Partitions that are no longer read in a session.
    struct ForgottenTopic {
        topic: String [..13],
        topic_id: u128 [13..],
        partitions: Vec<i32>,
    }

    /// Batches.
    struct FetchResponse {
        throttle_time_ms: i32,
        error_code: i16 [7..],
        session_id: i32 [7..],
        responses: Vec<FetchableTopicResponse>,
    } [tagged node_endpoints: Vec<MetadataResponseBroker>]

    /// Those of a topic.
    struct FetchableTopicResponse {
        topic: String [..13],
        topic_id: u128 [13..],
        partitions: Vec<PartitionData>,
    }

    /// Those of a partition.
    struct PartitionData {
        partition_index: i32,
        error_code: i16,
        high_watermark: i64,
        last_stable_offset: i64 = -1,
        log_start_offset: i64 [5..] = -1,
        aborted_transactions: Option<Vec<AbortedTransaction>>,
        preferred_read_replica: i32 [11..] = -1,
        records: Option<Bytes>,
    } [tagged diverging_epoch: DivergingEpoch] [tagged current_leader: LeaderIdAndEpoch]

    /// Up to where the log is the one that the client has read.
    struct DivergingEpoch {
        epoch: i32,
        end_offset: i64,
    }

    /// A transaction whose records do not count.
    struct AbortedTransaction {
        producer_id: i64,
        first_offset: i64,
    }

    /// Looks for offsets by time.
    struct ListOffsetsRequest {
        replica_id: i32 = -1,
        isolation_level: i8 [2..],
        topics: Vec<ListOffsetsTopic>,
        timeout_ms: i32 [10..] = 30_000,
    }

    /// In a topic.
    struct ListOffsetsTopic {
        name: String,
        partitions: Vec<ListOffsetsPartition>,
    }

    /// In a partition. Negative times name the beginning and the end.
    struct ListOffsetsPartition {
        partition_index: i32,
        current_leader_epoch: i32 [4..] = -1,
        timestamp: i64,
    }

    /// The offsets.
    struct ListOffsetsResponse {
        throttle_time_ms: i32 [2..],
        topics: Vec<ListOffsetsTopicResponse>,
    }

    /// Those of a topic.
    struct ListOffsetsTopicResponse {
        name: String,
        partitions: Vec<ListOffsetsPartitionResponse>,
    }

    /// That of a partition.
    struct ListOffsetsPartitionResponse {
        partition_index: i32,
        error_code: i16,
        timestamp: i64 = -1,
        offset: i64 = -1,
        leader_epoch: i32 [4..] = -1,
    }

    /// Asks where the epochs of leaders end.
    struct OffsetForLeaderEpochRequest {
        replica_id: i32 [3..] = -2,
        topics: Vec<OffsetForLeaderTopic>,
    }

    /// In a topic.
    struct OffsetForLeaderTopic {
        topic: String,
        partitions: Vec<OffsetForLeaderPartition>,
    }

    /// In a partition.
    struct OffsetForLeaderPartition {
        partition: i32,
        current_leader_epoch: i32 = -1,
        leader_epoch: i32,
    }

    /// Where the epochs end.
    struct OffsetForLeaderEpochResponse {
        throttle_time_ms: i32,
        topics: Vec<OffsetForLeaderTopicResult>,
    }

    /// In a topic.
    struct OffsetForLeaderTopicResult {
        topic: String,
        partitions: Vec<EpochEndOffset>,
    }

    /// In a partition.
    struct EpochEndOffset {
        error_code: i16,
        partition: i32,
        leader_epoch: i32 = -1,
        end_offset: i64 = -1,
    }

    /// Asks for the id of an idempotent producer.
    struct InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        producer_id: i64 [3..] = -1,
        producer_epoch: i16 [3..] = -1,
    }

    /// The id.
    struct InitProducerIdResponse {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: i64 = -1,
        producer_epoch: i16,
    }
}

requests! {
    // Versions 0 to 2 are only named: without them, older librdkafka does not compress.
    ProduceRequest = 0, 0..=13, flexible 9 => ProduceResponse within timeout_ms;
    FetchRequest = 1, 4..=18, flexible 12 => FetchResponse;
    ListOffsetsRequest = 2, 1..=11, flexible 6 => ListOffsetsResponse;
    InitProducerIdRequest = 22, 0..=5, flexible 2 => InitProducerIdResponse;
    OffsetForLeaderEpochRequest = 23, 2..=4, flexible 4 => OffsetForLeaderEpochResponse;
}
