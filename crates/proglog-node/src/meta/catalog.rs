//! All settings of topics: those of Kafka 4.4, and ten of our own.

use super::setting::Values::{ColumnTypes, Int, Long, OneOf, Replicas, Share, SomeOf, Text, Truth};
use super::setting::{Setting, SettingFault, Values};
use crate::nearest::nearest;

pub const CLEANUP_POLICY: &str = "cleanup.policy";
pub(super) const GZIP_LEVEL: &str = "compression.gzip.level";
pub(super) const COMPRESSION_TYPE: &str = "compression.type";
pub(super) const ZSTD_LEVEL: &str = "compression.zstd.level";
pub(crate) const DEAD_LETTERS_ENABLE: &str = "errors.deadletterqueue.group.enable";
pub(super) const DELETE_RETENTION_MS: &str = "delete.retention.ms";
pub(super) const FOLLOWER_THROTTLED_REPLICAS: &str = "follower.replication.throttled.replicas";
pub(super) const LEADER_THROTTLED_REPLICAS: &str = "leader.replication.throttled.replicas";
pub(super) const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
pub(super) const LOCAL_RETENTION_MS: &str = "local.retention.ms";
pub(super) const MAX_LAG_MS: &str = "max.compaction.lag.ms";
pub(super) const MAX_DECOMPRESSED_BYTES: &str = "max.decompressed.message.bytes";
pub(super) const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
pub(super) const TIMESTAMP_AFTER_MAX_MS: &str = "message.timestamp.after.max.ms";
pub(super) const TIMESTAMP_BEFORE_MAX_MS: &str = "message.timestamp.before.max.ms";
pub(super) const TIMESTAMP_TYPE: &str = "message.timestamp.type";
pub(super) const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
pub(super) const MIN_LAG_MS: &str = "min.compaction.lag.ms";
pub const MIN_INSYNC: &str = "min.insync.replicas";
pub(super) const REMOTE_COPY_DISABLE: &str = "remote.log.copy.disable";
pub(super) const REMOTE_DELAY_MS: &str = "remote.storage.delay.ms";
pub const REMOTE_ENABLE: &str = "remote.storage.enable";
pub const REPLICATION_FACTOR: &str = "replication.factor";
pub(super) const RETENTION_BYTES: &str = "retention.bytes";
pub(super) const RETENTION_MS: &str = "retention.ms";
pub(super) const SEGMENT_BYTES: &str = "segment.bytes";
pub(super) const SEGMENT_MS: &str = "segment.ms";
pub(super) const TABLE_DELAY_MS: &str = "table.delay.ms";
pub(super) const TABLE_DIRECT: &str = "table.direct";
pub const TABLE_ENABLE: &str = "table.enable";
pub(super) const TABLE_FORMAT: &str = "table.format";
pub(super) const TABLE_HISTORY_MS: &str = "table.history.ms";
pub(super) const TABLE_RETENTION_MS: &str = "table.retention.ms";
pub(super) const TABLE_SCHEMA: &str = "table.schema";
pub(crate) const TABLE_TYPES: &str = "table.types";

const INT_MAX: i64 = i32::MAX as i64;
const UNLIMITED: &str = "9223372036854775807";
const NO_EFFECT: &str = "It has no effect.";
const ALWAYS_SYNCED: &str = "It has no effect: every write is synced.";

const fn setting(
    name: &'static str,
    default: &'static str,
    values: Values,
    broker_name: &'static str,
    about: &'static str,
) -> Setting {
    Setting { name, default, values, broker_name, about }
}

/// By name. Commands of the meta log are checked against these values whenever they are applied, so other values need another level.
#[rustfmt::skip]
pub const SETTINGS: &[Setting] = &[
    setting(CLEANUP_POLICY, "delete", SomeOf(&["delete", "compact"]), "log.cleanup.policy",
        "Whether retention, compaction, both or neither remove records."),
    setting(GZIP_LEVEL, "-1", Int(-1, 9), GZIP_LEVEL,
        "The level of compression.type=gzip."),
    setting("compression.lz4.level", "9", Int(1, 17), "compression.lz4.level", NO_EFFECT),
    setting(COMPRESSION_TYPE, "producer", OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]), COMPRESSION_TYPE,
        "The compression in which batches are stored and sent."),
    setting(ZSTD_LEVEL, "3", Int(-131_072, 22), ZSTD_LEVEL,
        "The level of compression.type=zstd."),
    setting(DELETE_RETENTION_MS, "86400000", Long(0), "log.cleaner.delete.retention.ms",
        "How long a tombstone stays after the older records of its key are gone."),
    setting(DEAD_LETTERS_ENABLE, "false", Truth, "", "Whether share groups may write their dead letters to the topic."),
    setting("file.delete.delay.ms", "60000", Long(0), "log.segment.delete.delay.ms", NO_EFFECT),
    setting("flush.messages", "1", Long(1), "log.flush.interval.messages", ALWAYS_SYNCED),
    setting("flush.ms", "0", Long(0), "log.flush.interval.ms", ALWAYS_SYNCED),
    setting(FOLLOWER_THROTTLED_REPLICAS, "", Replicas, "",
        "The replicas that catch up within their node's follower.replication.throttled.rate."),
    setting("index.interval.bytes", "4194304", Int(0, i64::MAX), "log.index.interval.bytes", NO_EFFECT),
    setting(LEADER_THROTTLED_REPLICAS, "", Replicas, "",
        "The leaders that serve replicas outside the ISR within their node's leader.replication.throttled.rate."),
    setting(LOCAL_RETENTION_BYTES, "-2", Long(-2), "log.local.retention.bytes",
        "How much of the uploaded data a node keeps; -2 for all."),
    setting(LOCAL_RETENTION_MS, "-2", Long(-2), "log.local.retention.ms",
        "How long a node keeps uploaded data; -2 for as long as the topic."),
    setting(MAX_LAG_MS, UNLIMITED, Long(1), "log.cleaner.max.compaction.lag.ms",
        "Compaction starts when a new record is this old."),
    setting(MAX_DECOMPRESSED_BYTES, "2147483639", Int(1, INT_MAX - 8), MAX_DECOMPRESSED_BYTES,
        "The largest record in a compressed batch."),
    setting(MAX_MESSAGE_BYTES, "8388608", Int(0, INT_MAX), "message.max.bytes",
        "The largest batch."),
    setting(TIMESTAMP_AFTER_MAX_MS, "3600000", Long(0), "log.message.timestamp.after.max.ms",
        "How far a timestamp may lie in the future."),
    setting(TIMESTAMP_BEFORE_MAX_MS, UNLIMITED, Long(0), "log.message.timestamp.before.max.ms",
        "How far a timestamp may lie in the past."),
    setting(TIMESTAMP_TYPE, "CreateTime", OneOf(&["CreateTime", "LogAppendTime"]), "log.message.timestamp.type",
        "Whether records have the time of their producer or of the node."),
    setting(DIRTY_RATIO, "0.5", Share, "log.cleaner.min.cleanable.ratio",
        "Compaction starts when this share of the sealed bytes is new."),
    setting(MIN_LAG_MS, "0", Long(0), "log.cleaner.min.compaction.lag.ms",
        "Younger records are not compacted."),
    setting(MIN_INSYNC, "1", Int(1, INT_MAX), MIN_INSYNC,
        "How many replicas sync a batch with acks=all. A majority always does."),
    setting("preallocate", "false", Truth, "log.preallocate", NO_EFFECT),
    setting("remote.copy.lag.bytes", "-1", Long(-1), "log.remote.copy.lag.bytes", NO_EFFECT),
    setting("remote.copy.lag.ms", "0", Long(-1), "log.remote.copy.lag.ms", NO_EFFECT),
    setting(REMOTE_COPY_DISABLE, "false", Truth, "",
        "Pauses uploads to the object store."),
    setting("remote.log.delete.on.disable", "false", Truth, "", NO_EFFECT),
    setting(REMOTE_DELAY_MS, "300000", Long(0), "",
        "The longest wait of a record for its upload to start."),
    setting(REMOTE_ENABLE, "false", Truth, "",
        "Uploads records to the object store."),
    setting(REPLICATION_FACTOR, "3", Int(1, 7), "default.replication.factor",
        "Replicas of each partition, if there are as many nodes."),
    setting(RETENTION_BYTES, "-1", Long(i64::MIN), "log.retention.bytes",
        "How much of a partition is kept; -1 for all."),
    setting(RETENTION_MS, "-1", Long(-1), "log.retention.ms",
        "How long records are kept; -1 for ever."),
    setting(SEGMENT_BYTES, "67108864", Int(1 << 20, INT_MAX), "log.segment.bytes",
        "The size of a segment, from the next start of a node on."),
    setting("segment.index.bytes", "10485760", Int(0, i64::MAX), "log.index.size.max.bytes", NO_EFFECT),
    setting("segment.jitter.ms", "0", Long(0), "log.roll.jitter.ms", NO_EFFECT),
    setting(SEGMENT_MS, "604800000", Long(1), "log.roll.ms",
        "How long compaction and retention wait for a segment to fill."),
    setting(TABLE_DELAY_MS, "60000", Long(0), "",
        "The time between two updates of the table."),
    setting(TABLE_DIRECT, "false", Truth, "",
        "Lets engines read the table from the bucket, without a node and without its ACLs."),
    setting(TABLE_ENABLE, "false", Truth, "",
        "Keeps the records as a Parquet and Iceberg table, too."),
    setting(TABLE_FORMAT, "auto", OneOf(&["auto", "typed", "text", "bytes"]), "",
        "The columns of the table. Choose typed, which also has structs, lists and maps; auto keeps those as JSON text."),
    setting(TABLE_HISTORY_MS, "3600000", Long(0), "",
        "How long the table keeps a replaced snapshot, for running queries, streams and time travel."),
    setting(TABLE_RETENTION_MS, "-2", Long(-2), "",
        "How long the table keeps rows whose records are deleted; -1 for ever, -2 not at all."),
    setting(TABLE_SCHEMA, "", Text, "",
        "The subject whose schemas decode the values that name none."),
    setting(TABLE_TYPES, "", ColumnTypes, "",
        "The chosen types of the table's columns, as in amount=decimal(9,2),day=date."),
    setting("unclean.leader.election.enable", "false", Truth, "unclean.leader.election.enable",
        "It has no effect: only a replica with all acknowledged records is elected."),
];

/// What nodes of level 3 take for a setting. `None` if they do not know it.
pub(super) fn values_of_level_3(setting: &Setting) -> Option<Values> {
    Some(match setting.name {
        COMPRESSION_TYPE => OneOf(&["producer"]),
        MAX_MESSAGE_BYTES => Int(1024, 64 << 20),
        TIMESTAMP_BEFORE_MAX_MS => Long(i64::MAX),
        RETENTION_BYTES => Long(-1),
        SEGMENT_BYTES => Int(1 << 20, 1 << 30),
        "unclean.leader.election.enable" => OneOf(&["false"]),
        CLEANUP_POLICY | DELETE_RETENTION_MS | DIRTY_RATIO | MAX_LAG_MS | MIN_LAG_MS => setting.values,
        LOCAL_RETENTION_BYTES | LOCAL_RETENTION_MS | REMOTE_DELAY_MS | REMOTE_ENABLE => setting.values,
        MIN_INSYNC | REPLICATION_FACTOR | RETENTION_MS | SEGMENT_MS => setting.values,
        TIMESTAMP_AFTER_MAX_MS | TIMESTAMP_TYPE => setting.values,
        "file.delete.delay.ms" | "flush.messages" | "flush.ms" | "index.interval.bytes" => setting.values,
        "preallocate" | "segment.index.bytes" | "segment.jitter.ms" => setting.values,
        _ => return None,
    })
}

impl Setting {
    /// The setting of this name.
    ///
    /// # Errors
    /// [`SettingFault::Unknown`].
    pub fn of(name: &str) -> Result<&'static Setting, SettingFault> {
        SETTINGS.iter().find(|setting| setting.name == name).ok_or_else(|| SettingFault::Unknown {
            name: name.chars().take(200).collect(),
            nearest: nearest(name, SETTINGS.iter().map(|setting| setting.name)),
        })
    }

    /// Checks that nodes of level 3 know the setting, and take a value as it is spelled.
    pub(super) fn check_for_level_3(&self, value: Option<&str>) -> Result<(), SettingFault> {
        let takes = |values: Values, value: &str| match values {
            Values::Truth => ["false", "true"].contains(&value),
            Values::SomeOf(_) if value.trim().is_empty() => false,
            Values::Share if value.parse::<f64>().is_err() => false,
            _ => values.normal(value).is_some(),
        };
        match values_of_level_3(self).is_some_and(|values| value.is_none_or(|value| takes(values, value))) {
            true => Ok(()),
            false => Err(self.refuse(
                value.unwrap_or(self.default),
                "new in level 4, so upgrade all nodes first".to_string(),
            )),
        }
    }
}
