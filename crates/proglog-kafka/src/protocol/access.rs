//! Logging in by SASL, passwords, and rules.

use bytes::Bytes;

use super::macros::{messages, requests};

messages! {
    /// Chooses a mechanism. After version 0 its messages follow in frames of their own, without a header.
    struct SaslHandshakeRequest {
        mechanism: String,
    }

    /// Those that there are.
    struct SaslHandshakeResponse {
        error_code: i16,
        mechanisms: Vec<String>,
    }

    /// A message of the mechanism.
    struct SaslAuthenticateRequest {
        auth_bytes: Bytes,
    }

    /// The answer to it.
    struct SaslAuthenticateResponse {
        error_code: i16,
        error_message: Option<String>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1..],
    }

    /// Asks for the rules that are like this. It is also the filter of a deletion.
    struct DescribeAclsRequest {
        resource_type: i8,
        resource_name: Option<String>,
        pattern_type: i8,
        principal: Option<String>,
        host: Option<String>,
        operation: i8,
        permission_type: i8,
    }

    /// The rules.
    struct DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        resources: Vec<DescribeAclsResource>,
    }

    /// Those of one resource.
    struct DescribeAclsResource {
        resource_type: i8,
        resource_name: String,
        pattern_type: i8,
        acls: Vec<AclDescription>,
    }

    /// One of them.
    struct AclDescription {
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// Adds rules.
    struct CreateAclsRequest {
        creations: Vec<AclCreation>,
    }

    /// A rule.
    struct AclCreation {
        resource_type: i8,
        resource_name: String,
        pattern_type: i8,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// What became of them.
    struct CreateAclsResponse {
        throttle_time_ms: i32,
        results: Vec<AclCreationResult>,
    }

    /// What became of one.
    struct AclCreationResult {
        error_code: i16,
        error_message: Option<String>,
    }

    /// Removes rules.
    struct DeleteAclsRequest {
        filters: Vec<DescribeAclsRequest>,
    }

    /// What was removed.
    struct DeleteAclsResponse {
        throttle_time_ms: i32,
        filter_results: Vec<DeleteAclsFilterResult>,
    }

    /// What one filter has removed.
    struct DeleteAclsFilterResult {
        error_code: i16,
        error_message: Option<String>,
        matching_acls: Vec<DeleteAclsMatchingAcl>,
    }

    /// A rule that was removed.
    struct DeleteAclsMatchingAcl {
        error_code: i16,
        error_message: Option<String>,
        resource_type: i8,
        resource_name: String,
        pattern_type: i8,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// Asks which passwords users have; all users if none is named.
    struct DescribeUserScramCredentialsRequest {
        users: Option<Vec<UserName>>,
    }

    /// A user.
    struct UserName {
        name: String,
    }

    /// Their passwords.
    struct DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        results: Vec<UserCredentials>,
    }

    /// Those of one user.
    struct UserCredentials {
        user: String,
        error_code: i16,
        error_message: Option<String>,
        credential_infos: Vec<CredentialInfo>,
    }

    /// How one is hashed.
    struct CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }

    /// Removes and sets passwords.
    struct AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    /// One that is removed.
    struct ScramCredentialDeletion {
        name: String,
        mechanism: i8,
    }

    /// One that is set.
    struct ScramCredentialUpsertion {
        name: String,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }

    /// What became of them.
    struct AlterUserScramCredentialsResponse {
        throttle_time_ms: i32,
        results: Vec<UserResult>,
    }

    /// What became of a user's.
    struct UserResult {
        user: String,
        error_code: i16,
        error_message: Option<String>,
    }
}

requests! {
    SaslHandshakeRequest = 17, 0..=1, flexible 32767 => SaslHandshakeResponse;
    DescribeAclsRequest = 29, 1..=3, flexible 2 => DescribeAclsResponse;
    CreateAclsRequest = 30, 1..=3, flexible 2 => CreateAclsResponse;
    DeleteAclsRequest = 31, 1..=3, flexible 2 => DeleteAclsResponse;
    SaslAuthenticateRequest = 36, 0..=2, flexible 2 => SaslAuthenticateResponse;
    DescribeUserScramCredentialsRequest = 50, 0..=0, flexible 0 => DescribeUserScramCredentialsResponse;
    AlterUserScramCredentialsRequest = 51, 0..=0, flexible 0 => AlterUserScramCredentialsResponse;
}
