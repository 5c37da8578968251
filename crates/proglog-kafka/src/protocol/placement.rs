//! Which nodes have and lead partitions and the meta log, and changing that.

use super::macros::{messages, requests};
use super::transactions::TopicPartitions;

messages! {
    /// Asks for a page of partitions; of all topics if none is named.
    struct DescribeTopicPartitionsRequest {
        topics: Vec<TopicRequest>,
        response_partition_limit: i32,
        cursor: Option<Box<Cursor>>,
    }

    /// A topic.
    struct TopicRequest {
        name: String,
    }

    /// Where a page begins.
    struct Cursor {
        topic_name: String,
        partition_index: i32,
    }

    /// The page.
    struct DescribeTopicPartitionsResponse {
        throttle_time_ms: i32,
        topics: Vec<DescribedTopic>,
        next_cursor: Option<Box<Cursor>>,
    }

    /// A topic on it.
    struct DescribedTopic {
        error_code: i16,
        name: Option<String>,
        topic_id: u128,
        is_internal: bool,
        partitions: Vec<DescribedPartition>,
        topic_authorized_operations: i32 = i32::MIN,
    }

    /// A partition on it.
    struct DescribedPartition {
        error_code: i16,
        partition_index: i32,
        leader_id: i32,
        leader_epoch: i32,
        replica_nodes: Vec<i32>,
        isr_nodes: Vec<i32>,
        eligible_leader_replicas: Option<Vec<i32>> = Some(Vec::new()),
        last_known_elr: Option<Vec<i32>> = Some(Vec::new()),
        offline_replicas: Vec<i32>,
    }

    /// Moves partitions to other nodes.
    struct AlterPartitionReassignmentsRequest {
        timeout_ms: i32,
        allow_replication_factor_change: bool [1..] = true,
        topics: Vec<ReassignableTopic>,
    }

    /// Those of a topic.
    struct ReassignableTopic {
        name: String,
        partitions: Vec<ReassignablePartition>,
    }

    /// The nodes for a partition. Without any, its move is cancelled.
    struct ReassignablePartition {
        partition_index: i32,
        replicas: Option<Vec<i32>>,
    }

    /// Whether the moves have begun.
    struct AlterPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        allow_replication_factor_change: bool [1..] = true,
        error_code: i16,
        error_message: Option<String>,
        responses: Vec<TopicOutcomes>,
    }

    /// What became of partitions of a topic.
    struct TopicOutcomes {
        name: String,
        partitions: Vec<PartitionOutcome>,
    }

    /// What became of one.
    struct PartitionOutcome {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String>,
    }

    /// Asks for the moves that have not ended.
    struct ListPartitionReassignmentsRequest {
        timeout_ms: i32,
        topics: Option<Vec<TopicPartitions>>,
    }

    /// The moves.
    struct ListPartitionReassignmentsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        topics: Vec<OngoingTopicReassignment>,
    }

    /// Those of a topic.
    struct OngoingTopicReassignment {
        name: String,
        partitions: Vec<OngoingPartitionReassignment>,
    }

    /// That of a partition.
    struct OngoingPartitionReassignment {
        partition_index: i32,
        replicas: Vec<i32>,
        adding_replicas: Vec<i32>,
        removing_replicas: Vec<i32>,
    }

    /// Asks for other leaders, of all partitions or some.
    struct ElectLeadersRequest {
        election_type: i8 [1..],
        topic_partitions: Option<Vec<TopicPartitions>>,
        timeout_ms: i32,
    }

    /// Whether they lead.
    struct ElectLeadersResponse {
        throttle_time_ms: i32,
        error_code: i16 [1..],
        results: Vec<TopicOutcomes>,
    }

    /// Asks who has the meta log, which it names as a partition.
    struct DescribeQuorumRequest {
        topics: Vec<QuorumTopic>,
    }

    /// Its topic.
    struct QuorumTopic {
        topic_name: String,
        partitions: Vec<QuorumPartition>,
    }

    /// Its number.
    struct QuorumPartition {
        partition_index: i32,
    }

    /// Who has it.
    struct DescribeQuorumResponse {
        error_code: i16,
        error_message: Option<String> [2..],
        topics: Vec<DescribedQuorums>,
        nodes: Vec<QuorumNode> [2..],
    }

    /// Its topic.
    struct DescribedQuorums {
        topic_name: String,
        partitions: Vec<DescribedQuorum>,
    }

    /// Its leader and its members.
    struct DescribedQuorum {
        partition_index: i32,
        error_code: i16,
        error_message: Option<String> [2..],
        leader_id: i32,
        leader_epoch: i32,
        high_watermark: i64,
        current_voters: Vec<ReplicaState>,
        observers: Vec<ReplicaState>,
    }

    /// How far a member is.
    struct ReplicaState {
        replica_id: i32,
        replica_directory_id: u128 [2..],
        log_end_offset: i64,
        last_fetch_timestamp: i64 [1..] = -1,
        last_caught_up_timestamp: i64 [1..] = -1,
    }

    /// A voter.
    struct QuorumNode {
        node_id: i32,
        listeners: Vec<Listener>,
    }

    /// Where other nodes reach it. The port has no sign.
    struct Listener {
        name: String,
        host: String,
        port: i16,
    }
}

requests! {
    ElectLeadersRequest = 43, 0..=2, flexible 2 => ElectLeadersResponse within timeout_ms;
    AlterPartitionReassignmentsRequest = 45, 0..=1, flexible 0 => AlterPartitionReassignmentsResponse within timeout_ms;
    ListPartitionReassignmentsRequest = 46, 0..=0, flexible 0 => ListPartitionReassignmentsResponse within timeout_ms;
    DescribeQuorumRequest = 55, 0..=2, flexible 0 => DescribeQuorumResponse;
    DescribeTopicPartitionsRequest = 75, 0..=0, flexible 0 => DescribeTopicPartitionsResponse;
}
