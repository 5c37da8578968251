//! The levels of formats, and the limits on which all nodes must agree.

/// The newest formats that this version understands.
pub const LEVEL: u32 = 15;
/// From this level on replication can be throttled.
pub const THROTTLE_LEVEL: u32 = 15;
/// From this level on there are share groups, and groups have settings and change their protocol while they run.
pub const GROUP_LEVEL: u32 = 14;
/// From this level on tables have a snapshot history, nested types, upserts, and a retention of their own.
pub(crate) const TABLE_HISTORY_LEVEL: u32 = 13;
/// From this level on schemas are compressed, and have metadata, rules, GUIDs and contexts.
pub const CONTRACT_LEVEL: u32 = 12;
/// From this level on there are client quotas.
pub const QUOTA_LEVEL: u32 = 11;
/// From this level on principals can be distinguished names, and user names can be all that Kafka accepts.
pub const PRINCIPAL_LEVEL: u32 = 11;
/// From this level on topics can have tables.
pub(super) const TABLE_LEVEL: u32 = 9;
/// From this level on there are schemas, and ACLs on their subjects.
pub(super) const SCHEMA_LEVEL: u32 = 8;
/// From this level on partitions can be dormant or placed by users, and there are Kafka's other ACLs, its passwords and its topic of offsets.
pub const PLACEMENT_LEVEL: u32 = 7;
/// From this level on there are transactions, and groups whose partitions the server assigns.
pub const TRANSACTION_LEVEL: u32 = 6;
/// From this level on topics take all of Kafka's settings, and groups stay as long as they do there.
pub(crate) const KAFKA_LEVEL: u32 = 4;
/// From this level on records move to a store.
pub(super) const STORE_LEVEL: u32 = 3;
/// From this level on there are users, rules and events.
pub(super) const ACCESS_LEVEL: u32 = 2;
/// Producer ids are given out in blocks, so that a new producer seldom costs an entry.
pub(crate) const PRODUCER_IDS_IN_BLOCK: i64 = 1000;
/// So many nodes, topics and schemas, and blocks of producer ids, are left out when the end of the log may be lost.
pub(super) const SKIPPED: u64 = 10_000;
/// The most partitions that a topic can have.
pub const PARTITIONS_MAX: u32 = 10_000;
/// With more consumer groups, idle ones are forgotten. Below [`KAFKA_LEVEL`] there are never more.
pub(crate) const GROUPS_MAX: usize = 10_000;
/// A group is idle if it has had no member and no commit for this long, as in Kafka.
pub(crate) const GROUP_IDLE_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// The longest name of a topic, as in Kafka.
pub(super) const NAME_BYTES_MAX: usize = 249;
/// While a cluster has no more partitions, new ones get their logs at once, so that a first record waits for nothing.
pub(crate) const EAGER_MAX: u32 = 100;
