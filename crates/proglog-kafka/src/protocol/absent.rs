//! What the server does not have, but answers: delegation tokens, more directories, and other levels of features.

use bytes::Bytes;

use super::macros::{messages, requests};
use super::transactions::{TopicPartitions, TopicResults};

messages! {
    /// Asks for a new token.
    struct CreateDelegationTokenRequest {
        owner_type: Option<String> [3..],
        owner_name: Option<String> [3..],
        renewers: Vec<Principal>,
        max_lifetime_ms: i64,
    }

    /// A user.
    struct Principal {
        principal_type: String,
        principal_name: String,
    }

    /// The token.
    struct CreateDelegationTokenResponse {
        error_code: i16,
        principal_type: String,
        principal_name: String,
        requester_type: String [3..],
        requester_name: String [3..],
        issue_timestamp_ms: i64,
        expiry_timestamp_ms: i64,
        max_timestamp_ms: i64,
        token_id: String,
        hmac: Bytes,
        throttle_time_ms: i32,
    }

    /// Lets a token last longer.
    struct RenewDelegationTokenRequest {
        hmac: Bytes,
        period_ms: i64,
    }

    /// Lets it end sooner.
    struct ExpireDelegationTokenRequest {
        hmac: Bytes,
        period_ms: i64,
    }

    /// When it ends.
    struct RenewDelegationTokenResponse {
        error_code: i16,
        expiry_timestamp_ms: i64,
        throttle_time_ms: i32,
    }

    /// Asks for tokens.
    struct DescribeDelegationTokenRequest {
        owners: Option<Vec<Principal>>,
    }

    /// The tokens.
    struct DescribeDelegationTokenResponse {
        error_code: i16,
        tokens: Vec<DelegationToken>,
        throttle_time_ms: i32,
    }

    /// One of them.
    struct DelegationToken {
        principal_type: String,
        principal_name: String,
        requester_type: String [3..],
        requester_name: String [3..],
        issue_timestamp_ms: i64,
        expiry_timestamp_ms: i64,
        max_timestamp_ms: i64,
        token_id: String,
        hmac: Bytes,
        renewers: Vec<Principal>,
    }

    /// Moves replicas between the directories of a node.
    struct AlterReplicaLogDirsRequest {
        dirs: Vec<AlterReplicaLogDir>,
    }

    /// Those for one directory.
    struct AlterReplicaLogDir {
        path: String,
        topics: Vec<TopicPartitions>,
    }

    /// Whether they move.
    struct AlterReplicaLogDirsResponse {
        throttle_time_ms: i32,
        results: Vec<TopicResults>,
    }

    /// Sets the levels of features.
    struct UpdateFeaturesRequest {
        timeout_ms: i32,
        feature_updates: Vec<FeatureUpdate>,
        validate_only: bool [1..],
    }

    /// That of one.
    struct FeatureUpdate {
        feature: String,
        max_version_level: i16,
        allow_downgrade: bool [..1],
        upgrade_type: i8 [1..] = 1,
    }

    /// Whether they are set.
    struct UpdateFeaturesResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        results: Vec<FeatureResult> [..2],
    }

    /// Whether one is.
    struct FeatureResult {
        feature: String,
        error_code: i16,
        error_message: Option<String>,
    }
}

requests! {
    AlterReplicaLogDirsRequest = 34, 1..=2, flexible 2 => AlterReplicaLogDirsResponse;
    CreateDelegationTokenRequest = 38, 1..=3, flexible 2 => CreateDelegationTokenResponse;
    RenewDelegationTokenRequest = 39, 1..=2, flexible 2 => RenewDelegationTokenResponse;
    ExpireDelegationTokenRequest = 40, 1..=2, flexible 2 => RenewDelegationTokenResponse;
    DescribeDelegationTokenRequest = 41, 1..=3, flexible 2 => DescribeDelegationTokenResponse;
    UpdateFeaturesRequest = 57, 0..=2, flexible 0 => UpdateFeaturesResponse;
}
