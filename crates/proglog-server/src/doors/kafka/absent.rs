//! Requests for what there is not. They are answered, since tools take a server without them for a very old Kafka.

use std::path::Path;

use proglog_kafka::protocol::ErrorCode;
use proglog_kafka::protocol::absent::{
    AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, CreateDelegationTokenResponse,
    DescribeDelegationTokenResponse, FeatureResult, RenewDelegationTokenResponse, UpdateFeaturesRequest,
    UpdateFeaturesResponse,
};
use proglog_kafka::protocol::groups::OffsetCommitResponsePartition;
use proglog_kafka::protocol::transactions::{TopicPartitions, TopicResults};
use proglog_node::access::{Action, Resource};
use proglog_node::meta::{GROUP_LEVEL, MetaState, TRANSACTION_LEVEL};

use super::Context;
use super::faults::{Because, Failure, code_of};

/// Kafka's features that there are, with their only levels, and the cluster levels from which they are on.
pub(super) const FEATURES: [(&str, i16, u32); 3] = [
    ("group.version", 1, TRANSACTION_LEVEL),
    ("share.version", 1, GROUP_LEVEL),
    ("transaction.version", 2, TRANSACTION_LEVEL),
];
const NO_TOKENS: i16 = ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED.0;

pub(super) async fn create_token<R>(_: &Context, _: R) -> CreateDelegationTokenResponse {
    CreateDelegationTokenResponse { error_code: NO_TOKENS, ..Default::default() }
}

pub(super) async fn change_token<R>(_: &Context, _: R) -> RenewDelegationTokenResponse {
    RenewDelegationTokenResponse { error_code: NO_TOKENS, ..Default::default() }
}

pub(super) async fn describe_tokens<R>(_: &Context, _: R) -> DescribeDelegationTokenResponse {
    DescribeDelegationTokenResponse { error_code: NO_TOKENS, ..Default::default() }
}

/// A move into the node's only directory succeeds.
pub(super) async fn move_replicas(
    context: &Context,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let (allowed, mut results) = (context.may(Action::Alter, Resource::CLUSTER), Vec::new());
    for dir in request.dirs {
        let is_own = Path::new(&dir.path) == context.log_dir();
        for TopicPartitions { name, partitions } in dir.topics {
            let result = |partition_index| {
                let error_code = match allowed {
                    Ok(()) if is_own => {
                        code_of(&context.node.replicas().find(&name, partition_index, |_| ()))
                    }
                    allowed => allowed.err().unwrap_or(ErrorCode::LOG_DIR_NOT_FOUND).0,
                };
                OffsetCommitResponsePartition { partition_index, error_code }
            };
            results.push(TopicResults {
                partitions: partitions.into_iter().map(result).collect(),
                name,
                topic_id: 0,
            });
        }
    }
    AlterReplicaLogDirsResponse { throttle_time_ms: 0, results }
}

/// Setting the level that a feature has succeeds.
pub(super) async fn change_features(
    context: &Context,
    request: UpdateFeaturesRequest,
) -> UpdateFeaturesResponse {
    let cluster_level = context.node.meta().read(MetaState::level);
    let level_of = |feature: &str| {
        let found = FEATURES.iter().find(|(name, _, needed)| *name == feature && *needed <= cluster_level);
        found.map_or(0, |(_, level, _)| *level)
    };
    let other =
        request.feature_updates.iter().find(|update| update.max_version_level != level_of(&update.feature));
    let changed = match (context.may(Action::Alter, Resource::CLUSTER), other) {
        (Ok(()), Some(other)) => Err(ErrorCode::INVALID_UPDATE_VERSION.because(format!(
            "{:.200} has only the level {}",
            other.feature,
            level_of(&other.feature)
        ))),
        (allowed, _) => allowed.map_err(Failure::from),
    };
    let (error_code, error_message) = Failure::fields(&changed);
    let results = request.feature_updates.into_iter().map(|update| FeatureResult {
        feature: update.feature,
        error_code,
        error_message: None,
    });
    UpdateFeaturesResponse { throttle_time_ms: 0, error_code, error_message, results: results.collect() }
}
