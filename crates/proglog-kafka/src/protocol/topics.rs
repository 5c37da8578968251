//! Making, changing and deleting topics.

use super::macros::{messages, requests};

messages! {
    /// Makes topics.
    struct CreateTopicsRequest {
        topics: Vec<CreatableTopic>,
        timeout_ms: i32 = 60_000,
        validate_only: bool,
    }

    /// A topic to be made.
    struct CreatableTopic {
        name: String,
        num_partitions: i32,
        replication_factor: i16,
        assignments: Vec<CreatableReplicaAssignment>,
        configs: Vec<CreatableTopicConfig>,
    }

    /// Nodes for a partition.
    struct CreatableReplicaAssignment {
        partition_index: i32,
        broker_ids: Vec<i32>,
    }

    /// A setting.
    struct CreatableTopicConfig {
        name: String,
        value: Option<String>,
    }

    /// Whether they were made.
    struct CreateTopicsResponse {
        throttle_time_ms: i32,
        topics: Vec<CreatableTopicResult>,
    }

    /// Whether one was made.
    struct CreatableTopicResult {
        name: String,
        topic_id: u128 [7..],
        error_code: i16,
        error_message: Option<String>,
        num_partitions: i32 [5..] = -1,
        replication_factor: i16 [5..] = -1,
        configs: Option<Vec<CreatableTopicConfigs>> [5..],
    }

    /// A setting that it has.
    struct CreatableTopicConfigs {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
    }

    /// Deletes topics.
    struct DeleteTopicsRequest {
        topics: Vec<DeleteTopicState> [6..],
        topic_names: Vec<String> [..=5],
        timeout_ms: i32,
    }

    /// A topic, by name or by id.
    struct DeleteTopicState {
        name: Option<String>,
        topic_id: u128,
    }

    /// Whether they are deleted.
    struct DeleteTopicsResponse {
        throttle_time_ms: i32,
        responses: Vec<DeletableTopicResult>,
    }

    /// Whether one is deleted.
    struct DeletableTopicResult {
        name: Option<String>,
        topic_id: u128 [6..],
        error_code: i16,
        error_message: Option<String> [5..],
    }

    /// Gives topics more partitions.
    struct CreatePartitionsRequest {
        topics: Vec<CreatePartitionsTopic>,
        timeout_ms: i32,
        validate_only: bool,
    }

    /// How many a topic has then.
    struct CreatePartitionsTopic {
        name: String,
        count: i32,
        assignments: Option<Vec<CreatePartitionsAssignment>>,
    }

    /// Nodes for a new partition.
    struct CreatePartitionsAssignment {
        broker_ids: Vec<i32>,
    }

    /// Whether they have them.
    struct CreatePartitionsResponse {
        throttle_time_ms: i32,
        results: Vec<CreatePartitionsTopicResult>,
    }

    /// Whether one has them.
    struct CreatePartitionsTopicResult {
        name: String,
        error_code: i16,
        error_message: Option<String>,
    }

    /// Deletes records before an offset.
    struct DeleteRecordsRequest {
        topics: Vec<DeleteRecordsTopic>,
        timeout_ms: i32,
    }

    /// In a topic.
    struct DeleteRecordsTopic {
        name: String,
        partitions: Vec<DeleteRecordsPartition>,
    }

    /// In a partition. -1 is its end.
    struct DeleteRecordsPartition {
        partition_index: i32,
        offset: i64,
    }

    /// Where partitions begin now.
    struct DeleteRecordsResponse {
        throttle_time_ms: i32,
        topics: Vec<DeleteRecordsTopicResult>,
    }

    /// In a topic.
    struct DeleteRecordsTopicResult {
        name: String,
        partitions: Vec<DeleteRecordsPartitionResult>,
    }

    /// In a partition.
    struct DeleteRecordsPartitionResult {
        partition_index: i32,
        low_watermark: i64,
        error_code: i16,
    }

    /// Asks for settings.
    struct DescribeConfigsRequest {
        resources: Vec<DescribeConfigsResource>,
        include_synonyms: bool,
        include_documentation: bool [3..],
    }

    /// Whose.
    struct DescribeConfigsResource {
        resource_type: i8,
        resource_name: String,
        configuration_keys: Option<Vec<String>>,
    }

    /// The settings.
    struct DescribeConfigsResponse {
        throttle_time_ms: i32,
        results: Vec<DescribeConfigsResult>,
    }

    /// Those of a topic or node.
    struct DescribeConfigsResult {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        configs: Vec<DescribeConfigsResourceResult>,
    }

    /// A setting.
    struct DescribeConfigsResourceResult {
        name: String,
        value: Option<String>,
        read_only: bool,
        config_source: i8 = -1,
        is_sensitive: bool,
        synonyms: Vec<DescribeConfigsSynonym>,
        config_type: i8 [3..],
        documentation: Option<String> [3..],
    }

    /// Where else its value could come from.
    struct DescribeConfigsSynonym {
        name: String,
        value: Option<String>,
        source: i8,
    }

    /// Replaces all settings.
    struct AlterConfigsRequest {
        resources: Vec<ReplacedConfigs>,
        validate_only: bool,
    }

    /// Those of a topic.
    struct ReplacedConfigs {
        resource_type: i8,
        resource_name: String,
        configs: Vec<CreatableTopicConfig>,
    }

    /// Whether they are changed.
    struct AlterConfigsResponse {
        throttle_time_ms: i32,
        responses: Vec<AlterConfigsResourceResponse>,
    }

    /// Whether those of a topic are.
    struct AlterConfigsResourceResponse {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
    }

    /// Changes single settings.
    struct IncrementalAlterConfigsRequest {
        resources: Vec<AlteredConfigs>,
        validate_only: bool,
    }

    /// Those of a topic.
    struct AlteredConfigs {
        resource_type: i8,
        resource_name: String,
        configs: Vec<AlterableConfig>,
    }

    /// A setting to be set, unset, or changed as a list.
    struct AlterableConfig {
        name: String,
        config_operation: i8,
        value: Option<String>,
    }

    /// Asks what has settings.
    struct ListConfigResourcesRequest {
        resource_types: Vec<i8> [1..] = vec![16],
    }

    /// What has.
    struct ListConfigResourcesResponse {
        throttle_time_ms: i32,
        error_code: i16,
        config_resources: Vec<ConfigResource>,
    }

    /// A topic or node.
    struct ConfigResource {
        resource_name: String,
        resource_type: i8 [1..] = 16,
    }
}

requests! {
    CreateTopicsRequest = 19, 2..=7, flexible 5 => CreateTopicsResponse within timeout_ms;
    DeleteTopicsRequest = 20, 1..=6, flexible 4 => DeleteTopicsResponse within timeout_ms;
    DeleteRecordsRequest = 21, 0..=2, flexible 2 => DeleteRecordsResponse within timeout_ms;
    DescribeConfigsRequest = 32, 1..=4, flexible 4 => DescribeConfigsResponse;
    AlterConfigsRequest = 33, 0..=2, flexible 2 => AlterConfigsResponse;
    CreatePartitionsRequest = 37, 0..=3, flexible 2 => CreatePartitionsResponse within timeout_ms;
    IncrementalAlterConfigsRequest = 44, 0..=1, flexible 1 => AlterConfigsResponse;
    ListConfigResourcesRequest = 74, 0..=1, flexible 0 => ListConfigResourcesResponse;
}
