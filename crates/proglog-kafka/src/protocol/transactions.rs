//! Transactions: what is in them, how they end, and which there are.

use super::groups::OffsetCommitResponsePartition;
use super::macros::{messages, requests};

messages! {
    /// Names partitions that a transaction writes to.
    struct AddPartitionsToTxnRequest {
        transactions: Vec<AddedPartitions> [4..],
        transactional_id: String [..4],
        producer_id: i64 [..4],
        producer_epoch: i16 [..4],
        topics: Vec<TopicPartitions> [..4],
    }

    /// Those of one of several transactions.
    struct AddedPartitions {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        verify_only: bool,
        topics: Vec<TopicPartitions>,
    }

    /// Partitions of a topic.
    struct TopicPartitions {
        name: String,
        partitions: Vec<i32>,
    }

    /// Whether each was added.
    struct AddPartitionsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16 [4..],
        transactions: Vec<AddedPartitionsResult> [4..],
        topics: Vec<TopicResults> [..4],
    }

    /// For one of several transactions.
    struct AddedPartitionsResult {
        transactional_id: String,
        topics: Vec<TopicResults>,
    }

    /// An error or none for each partition of a topic. Only `TxnOffsetCommit` has the versions with ids.
    struct TopicResults {
        name: String [..6],
        topic_id: u128 [6..],
        partitions: Vec<OffsetCommitResponsePartition>,
    }

    /// Names a group whose offsets a transaction commits.
    struct AddOffsetsToTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        group_id: String,
    }

    /// Whether it was added.
    struct AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }

    /// Commits or aborts.
    struct EndTxnRequest {
        transactional_id: String,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    /// With what the producer goes on.
    struct EndTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: i64 [5..] = -1,
        producer_epoch: i16 [5..] = -1,
    }

    /// Notes how far a group has read, if the transaction commits.
    struct TxnOffsetCommitRequest {
        transactional_id: String,
        group_id: String,
        producer_id: i64,
        producer_epoch: i16,
        generation_id: i32 [3..] = -1,
        member_id: String [3..],
        group_instance_id: Option<String> [3..],
        topics: Vec<TxnOffsetCommitRequestTopic>,
    }

    /// In a topic.
    struct TxnOffsetCommitRequestTopic {
        name: String [..6],
        topic_id: u128 [6..],
        partitions: Vec<TxnOffsetCommitRequestPartition>,
    }

    /// In a partition.
    struct TxnOffsetCommitRequestPartition {
        partition_index: i32,
        committed_offset: i64,
        committed_leader_epoch: i32 [2..] = -1,
        committed_metadata: Option<String>,
    }

    /// Whether it was noted.
    struct TxnOffsetCommitResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicResults>,
    }

    /// Asks who has written to partitions lately.
    struct DescribeProducersRequest {
        topics: Vec<TopicPartitions>,
    }

    /// The producers.
    struct DescribeProducersResponse {
        throttle_time_ms: i32,
        topics: Vec<TopicProducers>,
    }

    /// Those of a topic.
    struct TopicProducers {
        name: String,
        partitions: Vec<PartitionProducers>,
    }

    /// Those of a partition.
    struct PartitionProducers {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
        active_producers: Vec<ProducerState>,
    }

    /// A producer.
    struct ProducerState {
        producer_id: i64,
        producer_epoch: i32,
        last_sequence: i32,
        last_timestamp: i64,
        coordinator_epoch: i32,
        current_txn_start_offset: i64,
    }

    /// Asks how transactional ids stand.
    struct DescribeTransactionsRequest {
        transactional_ids: Vec<String>,
    }

    /// How they stand.
    struct DescribeTransactionsResponse {
        throttle_time_ms: i32,
        transaction_states: Vec<DescribedTransaction>,
    }

    /// One of them.
    struct DescribedTransaction {
        error_code: i16,
        transactional_id: String,
        transaction_state: String,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Vec<TopicPartitions>,
    }

    /// Asks for all transactional ids, or some.
    struct ListTransactionsRequest {
        state_filters: Vec<String>,
        producer_id_filters: Vec<i64>,
        duration_filter: i64 [1..] = -1,
        transactional_id_pattern: Option<String> [2..],
    }

    /// The ids.
    struct ListTransactionsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        unknown_state_filters: Vec<String>,
        transaction_states: Vec<ListedTransaction>,
    }

    /// One of them.
    struct ListedTransaction {
        transactional_id: String,
        producer_id: i64,
        transaction_state: String,
    }

    /// Ends transactions in partitions.
    struct WriteTxnMarkersRequest {
        markers: Vec<WritableTxnMarker>,
    }

    /// That of one producer.
    struct WritableTxnMarker {
        producer_id: i64,
        producer_epoch: i16,
        commits: bool,
        topics: Vec<TopicPartitions>,
        coordinator_epoch: i32,
        transaction_version: i8 [2..],
    }

    /// Whether they have ended.
    struct WriteTxnMarkersResponse {
        markers: Vec<WritableTxnMarkerResult>,
    }

    /// Whether one has.
    struct WritableTxnMarkerResult {
        producer_id: i64,
        topics: Vec<TopicResults>,
    }
}

requests! {
    AddPartitionsToTxnRequest = 24, 0..=5, flexible 3 => AddPartitionsToTxnResponse;
    AddOffsetsToTxnRequest = 25, 0..=4, flexible 3 => AddOffsetsToTxnResponse;
    EndTxnRequest = 26, 0..=5, flexible 3 => EndTxnResponse;
    TxnOffsetCommitRequest = 28, 0..=6, flexible 3 => TxnOffsetCommitResponse;
    DescribeProducersRequest = 61, 0..=0, flexible 0 => DescribeProducersResponse;
    DescribeTransactionsRequest = 65, 0..=0, flexible 0 => DescribeTransactionsResponse;
    ListTransactionsRequest = 66, 0..=2, flexible 0 => ListTransactionsResponse;
    WriteTxnMarkersRequest = 27, 1..=2, flexible 1 => WriteTxnMarkersResponse;
}
