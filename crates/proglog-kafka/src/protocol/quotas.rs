//! Client quotas (KIP-546).

use super::macros::{messages, requests};

messages! {
    /// Asks for quotas.
    struct DescribeClientQuotasRequest {
        components: Vec<QuotaFilter>,
        strict: bool,
    }

    /// Whose.
    struct QuotaFilter {
        entity_type: String,
        match_type: i8,
        name: Option<String>,
    }

    /// The quotas.
    struct DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        entries: Option<Vec<Quotas>>,
    }

    /// Those of somebody.
    struct Quotas {
        entity: Vec<QuotaEntity>,
        values: Vec<Quota>,
    }

    /// A user, a client or an address.
    struct QuotaEntity {
        entity_type: String,
        entity_name: Option<String>,
    }

    /// A quota, with the bits of a float.
    struct Quota {
        key: String,
        value: i64,
    }

    /// Sets and removes quotas.
    struct AlterClientQuotasRequest {
        entries: Vec<QuotaChanges>,
        validate_only: bool,
    }

    /// Those of somebody.
    struct QuotaChanges {
        entity: Vec<QuotaEntity>,
        ops: Vec<QuotaChange>,
    }

    /// One of them.
    struct QuotaChange {
        key: String,
        value: i64,
        remove: bool,
    }

    /// What became of them.
    struct AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<QuotaResult>,
    }

    /// What became of somebody's.
    struct QuotaResult {
        error_code: i16,
        error_message: Option<String>,
        entity: Vec<QuotaEntity>,
    }
}

requests! {
    DescribeClientQuotasRequest = 48, 0..=1, flexible 1 => DescribeClientQuotasResponse;
    AlterClientQuotasRequest = 49, 0..=1, flexible 1 => AlterClientQuotasResponse;
}
