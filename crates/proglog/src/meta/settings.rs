//! Settings of topics, under Kafka's names.
//!
//! Tools set many of them when they create topics. Those that change no promise are taken and shown, the others are
//! refused by name.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::nearest::nearest;

/// A setting that topics can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Kafka's name for it.
    pub name: &'static str,
    /// Its value in topics that do not set it.
    pub default: &'static str,
    values: Values,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Values {
    /// A whole number of this range.
    Number(i64, i64),
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// One or several of these words, with commas between them.
    SomeOf(&'static [&'static str]),
    /// A decimal number from 0 to 1.
    Share,
}

const fn number(name: &'static str, default: &'static str, least: i64, most: i64) -> Setting {
    Setting { name, default, values: Values::Number(least, most) }
}

const fn one_of(name: &'static str, default: &'static str, words: &'static [&'static str]) -> Setting {
    Setting { name, default, values: Values::OneOf(words) }
}

/// What a setting is called that the server itself reads.
pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
const DELETE_RETENTION_MS: &str = "delete.retention.ms";
const DIRTY_RATIO: &str = "min.cleanable.dirty.ratio";
const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
const LOCAL_RETENTION_MS: &str = "local.retention.ms";
const MAX_LAG_MS: &str = "max.compaction.lag.ms";
const MIN_LAG_MS: &str = "min.compaction.lag.ms";
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";
const TIMESTAMP_AFTER_MAX_MS: &str = "message.timestamp.after.max.ms";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const REMOTE_DELAY_MS: &str = "remote.storage.delay.ms";
pub(crate) const REMOTE_ENABLE: &str = "remote.storage.enable";
const REPLICATION_FACTOR: &str = "replication.factor";
const RETENTION_BYTES: &str = "retention.bytes";
const RETENTION_MS: &str = "retention.ms";
const SEGMENT_BYTES: &str = "segment.bytes";
const SEGMENT_MS: &str = "segment.ms";

/// All settings, by name. Most of them change nothing here, whatever their value.
pub(crate) const SETTINGS: &[Setting] = &[
    Setting { name: CLEANUP_POLICY, default: "delete", values: Values::SomeOf(&["delete", "compact"]) },
    // Batches are stored as producers send them.
    one_of("compression.type", "producer", &["producer"]),
    number(DELETE_RETENTION_MS, "86400000", 0, i64::MAX),
    number("file.delete.delay.ms", "60000", 0, i64::MAX),
    number("flush.messages", "1", 1, i64::MAX),
    number("flush.ms", "0", 0, i64::MAX),
    number("index.interval.bytes", "4194304", 0, i64::MAX),
    // Both say with -2, as in Kafka, that nodes keep all that the topic keeps.
    number(LOCAL_RETENTION_BYTES, "-2", -2, i64::MAX),
    number(LOCAL_RETENTION_MS, "-2", -2, i64::MAX),
    number(MAX_LAG_MS, "9223372036854775807", 1, i64::MAX),
    number(MAX_MESSAGE_BYTES, "8388608", 1024, 64 << 20),
    number(TIMESTAMP_AFTER_MAX_MS, "3600000", 0, i64::MAX),
    number("message.timestamp.before.max.ms", "9223372036854775807", i64::MAX, i64::MAX),
    one_of(TIMESTAMP_TYPE, "CreateTime", &["CreateTime", "LogAppendTime"]),
    Setting { name: DIRTY_RATIO, default: "0.5", values: Values::Share },
    number(MIN_LAG_MS, "0", 0, i64::MAX),
    // Acknowledged always means durable on a quorum.
    number("min.insync.replicas", "1", 1, i32::MAX as i64),
    one_of("preallocate", "false", &["false", "true"]),
    number(REMOTE_DELAY_MS, "300000", 0, i64::MAX),
    one_of(REMOTE_ENABLE, "false", &["false", "true"]),
    // As many nodes have each partition, or all if there are fewer.
    number(REPLICATION_FACTOR, "3", 1, 7),
    number(RETENTION_BYTES, "-1", -1, i64::MAX),
    number(RETENTION_MS, "-1", -1, i64::MAX),
    number(SEGMENT_BYTES, "67108864", 1 << 20, 1 << 30),
    number("segment.index.bytes", "10485760", 0, i64::MAX),
    number("segment.jitter.ms", "0", 0, i64::MAX),
    number(SEGMENT_MS, "604800000", 1, i64::MAX),
    one_of("unclean.leader.election.enable", "false", &["false"]),
];

/// Whether a setting is about the store.
pub(super) fn is_of_store(name: &str) -> bool {
    [LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_DELAY_MS, REMOTE_ENABLE].contains(&name)
}

/// The settings of a new topic, and those that tier it, unless it has decided that itself. A compacted one would gain nothing: nodes keep
/// all of it.
pub(crate) fn tiered_by_default(mut settings: Vec<(String, String)>) -> Vec<(String, String)> {
    let decides = |(name, value): &(String, String)| {
        name == REMOTE_ENABLE || name == CLEANUP_POLICY && value.contains("compact")
    };
    if !settings.iter().any(decides) {
        // Later ones count. Without a local retention, a node's own folder would take as much again for ever.
        let usual = [(REMOTE_ENABLE, "true"), (LOCAL_RETENTION_BYTES, "1073741824")];
        settings.splice(..0, usual.map(|(name, value)| (name.to_string(), value.to_string())));
    }
    settings
}

/// Why a setting was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingFault {
    /// There is no such setting.
    #[error("there is no setting {name:?}{}", nearest.map_or(String::new(), |nearest| format!("; the nearest is {nearest}")))]
    Unknown {
        /// As it was given.
        name: String,
        /// A known one that is spelled nearly like it.
        nearest: Option<&'static str>,
    },
    /// The value is impossible, or would change a promise.
    #[error("{name} cannot be {value:?}: it is {expected}")]
    Value {
        /// The setting.
        name: &'static str,
        /// As it was given.
        value: String,
        /// What it can be.
        expected: String,
    },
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

    /// Checks a value.
    ///
    /// # Errors
    /// [`SettingFault::Value`].
    pub fn check(&self, value: &str) -> Result<(), SettingFault> {
        let (is_valid, expected) = match self.values {
            Values::Number(least, most) => (
                value.parse::<i64>().is_ok_and(|number| (least..=most).contains(&number)),
                format!("a whole number from {least} to {most}"),
            ),
            Values::OneOf(words) => (words.contains(&value), words.join(" or ")),
            Values::SomeOf(words) => (
                value.split(',').all(|word| words.contains(&word.trim())),
                format!("{}, or both", words.join(" or ")),
            ),
            Values::Share => (
                value.parse::<f64>().is_ok_and(|share| (0.0..=1.0).contains(&share)),
                "a number from 0 to 1".to_string(),
            ),
        };
        match is_valid {
            true => Ok(()),
            false => {
                let value = value.chars().take(200).collect();
                Err(SettingFault::Value { name: self.name, value, expected })
            }
        }
    }
}

/// When records get their timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimestampType {
    /// When they were made, as the producer says.
    Created,
    /// When the server took them.
    Appended,
}

/// The settings of a topic. What is not set has its default.
///
/// **Invariant.** All names are known, and all values were checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings(BTreeMap<&'static str, String>);

impl TopicSettings {
    /// Sets a value.
    ///
    /// # Errors
    /// If there is no such setting, or it cannot have this value. Nothing has changed then.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SettingFault> {
        let setting = Setting::of(name)?;
        setting.check(value)?;
        self.0.insert(setting.name, value.to_string());
        Ok(())
    }

    /// Goes back to the default.
    ///
    /// # Errors
    /// If there is no such setting.
    pub(crate) fn unset(&mut self, name: &str) -> Result<(), SettingFault> {
        self.0.remove(Setting::of(name)?.name);
        Ok(())
    }

    /// The value that counts, and whether it was set.
    pub(crate) fn value_of(&self, setting: &'static Setting) -> (&str, bool) {
        self.0.get(setting.name).map_or((setting.default, false), |value| (value, true))
    }

    /// What was set, by name.
    pub fn explicit(&self) -> impl ExactSizeIterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    fn text(&self, name: &'static str) -> &str {
        let default =
            || SETTINGS.iter().find(|setting| setting.name == name).map_or("", |known| known.default);
        self.0.get(name).map_or_else(default, String::as_str)
    }

    fn number(&self, name: &'static str) -> i64 {
        self.text(name).parse().expect("a number was checked when it was set")
    }

    /// The largest batch in bytes.
    pub fn max_message_bytes(&self) -> usize {
        self.number(MAX_MESSAGE_BYTES) as usize
    }

    /// How many nodes have each partition, if there are as many.
    pub(crate) fn replication_factor(&self) -> usize {
        self.number(REPLICATION_FACTOR) as usize
    }

    /// How many bytes of the newest records are kept at least; `None` for all.
    pub(crate) fn retention_bytes(&self) -> Option<u64> {
        u64::try_from(self.number(RETENTION_BYTES)).ok()
    }

    /// How long records are kept at least, in milliseconds; `None` for ever.
    pub(crate) fn retention_ms(&self) -> Option<i64> {
        Some(self.number(RETENTION_MS)).filter(|ms| *ms >= 0)
    }

    /// Whether records are copied to the store.
    pub(crate) fn is_tiered(&self) -> bool {
        self.text(REMOTE_ENABLE) == "true"
    }

    /// Records wait no longer for enough others to fill a file.
    ///
    /// A node's own folder is lost with it, so small files there would save nothing. But a compaction waits for its upload.
    pub(crate) fn remote_delay(&self, is_own_store: bool) -> Duration {
        match is_own_store && !self.0.contains_key(REMOTE_DELAY_MS) && !self.compacts() {
            true => Duration::from_secs(24 * 60 * 60),
            false => Duration::from_millis(self.number(REMOTE_DELAY_MS) as u64),
        }
    }

    /// How many bytes of the newest records a node keeps at least, though the store has them; `None` for all.
    pub(crate) fn local_retention_bytes(&self) -> Option<u64> {
        u64::try_from(self.number(LOCAL_RETENTION_BYTES)).ok()
    }

    /// How long it keeps them at least, in milliseconds; `None` for ever.
    pub(crate) fn local_retention_ms(&self) -> Option<i64> {
        Some(self.number(LOCAL_RETENTION_MS)).filter(|ms| *ms >= 0)
    }

    /// Whether records may be deleted because of their age or the size of the topic.
    pub(crate) fn deletes(&self) -> bool {
        self.text(CLEANUP_POLICY).split(',').any(|word| word.trim() == "delete")
    }

    /// Whether only the last record of each key is kept.
    pub(crate) fn compacts(&self) -> bool {
        self.text(CLEANUP_POLICY).split(',').any(|word| word.trim() == "compact")
    }

    /// The share of new bytes at which a compaction begins.
    pub(crate) fn dirty_ratio(&self) -> f64 {
        self.text(DIRTY_RATIO).parse().expect("a number was checked when it was set")
    }

    /// How long a record waits for its compaction at least and at most, in milliseconds.
    pub(crate) fn compaction_lag_ms(&self) -> (i64, i64) {
        (self.number(MIN_LAG_MS), self.number(MAX_LAG_MS))
    }

    /// How long a tombstone stays after the earlier records of its key have gone, in milliseconds.
    pub(crate) fn delete_retention_ms(&self) -> i64 {
        self.number(DELETE_RETENTION_MS)
    }

    /// The age at which the active segment of a compacted topic is sealed, in milliseconds.
    pub(crate) fn segment_ms(&self) -> i64 {
        self.number(SEGMENT_MS)
    }

    /// How far a timestamp may lie in the future, in milliseconds.
    pub(crate) fn timestamp_after_max_ms(&self) -> i64 {
        self.number(TIMESTAMP_AFTER_MAX_MS)
    }

    /// Whose clock counts.
    pub(crate) fn timestamp_type(&self) -> TimestampType {
        match self.text(TIMESTAMP_TYPE) {
            "LogAppendTime" => TimestampType::Appended,
            _ => TimestampType::Created,
        }
    }

    /// Bytes of a segment file.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.number(SEGMENT_BYTES) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_names_are_in_order() {
        for setting in SETTINGS {
            assert_eq!(setting.check(setting.default), Ok(()), "{}", setting.name);
        }
        assert!(SETTINGS.is_sorted_by_key(|setting| setting.name));
        let settings = TopicSettings::default();
        assert_eq!((settings.retention_bytes(), settings.retention_ms()), (None, None));
        assert_eq!((settings.max_message_bytes(), settings.segment_bytes()), (8 << 20, 64 << 20));
        assert_eq!((settings.timestamp_after_max_ms(), settings.deletes()), (3_600_000, true));
        assert_eq!(settings.timestamp_type(), TimestampType::Created);
    }

    #[test]
    fn what_would_change_a_promise_is_refused_by_name() {
        let mut settings = TopicSettings::default();
        for (name, value, expected) in [
            ("retention.ms", "1000", None),
            ("cleanup.policy", "compact,delete", None),
            ("min.insync.replicas", "2", None),
            ("message.timestamp.type", "LogAppendTime", None),
            ("compression.type", "gzip", Some("compression.type cannot be \"gzip\": it is producer")),
            ("unclean.leader.election.enable", "true", Some("it is false")),
            ("retention.ms", "-2", Some("a whole number from -1")),
            ("retention.ms", "1h", Some("a whole number from -1")),
            ("cleanup.policy", "burn", Some("delete or compact, or both")),
            ("retention.sm", "1", Some("there is no setting \"retention.sm\"; the nearest is retention.ms")),
            ("colour", "red", Some("there is no setting \"colour\"")),
        ] {
            let set = settings.set(name, value).map_err(|fault| fault.to_string());
            match (&set, expected) {
                (Ok(()), None) => {}
                (Err(fault), Some(expected)) if fault.contains(expected) => {}
                _ => panic!("{name} = {value}: {set:?}"),
            }
        }
        assert_eq!(
            (settings.retention_ms(), settings.timestamp_type()),
            (Some(1000), TimestampType::Appended)
        );
        settings.unset("retention.ms").unwrap();
        assert_eq!(settings.retention_ms(), None);
        assert_eq!(settings.explicit().count(), 3);
    }
}
