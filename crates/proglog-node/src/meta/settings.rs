//! The settings of one topic, and who has chosen them.

use std::collections::BTreeMap;
use std::time::Duration;

use proglog_wire::batch::{Compression, Intake};
use proglog_wire::codec::BATCH_BYTES_MAX;

use super::catalog::*;
use super::setting::{Setting, SettingFault};

/// What a node gives to a topic that it tiers by itself. Without a local retention, its own folder would take as much again for ever.
const TIERED: [(&str, &str); 2] = [(REMOTE_ENABLE, "true"), (LOCAL_RETENTION_BYTES, "1073741824")];

/// Who has chosen a value. In commands and states, it is a mark before the setting's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Level 3 has no marks. What it has refused must stay refused: logs have those commands, and later topics would get other ids.
    Unmarked,
    User,
    Node,
}

impl Origin {
    fn prefix(self) -> &'static str {
        match self {
            Origin::Unmarked => "",
            Origin::User => "@user:",
            Origin::Node => "@node:",
        }
    }

    pub(crate) fn mark(self, name: &str) -> String {
        format!("{}{name}", self.prefix())
    }

    /// The mark of a name, and the name without it.
    pub(super) fn of(marked: &str) -> (Origin, &str) {
        let found = [Origin::User, Origin::Node]
            .into_iter()
            .find_map(|origin| Some((origin, marked.strip_prefix(origin.prefix())?)));
        found.unwrap_or((Origin::Unmarked, marked))
    }
}

/// Whether a setting is about the store.
pub(super) fn is_of_store(name: &str) -> bool {
    [LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_COPY_DISABLE, REMOTE_DELAY_MS, REMOTE_ENABLE]
        .contains(&name)
}

/// The settings that tier a new topic, unless it has decided that itself. A compacted one would gain nothing: nodes keep all of it.
pub(crate) fn tiered_by_default(settings: &[(String, String)]) -> &'static [(&'static str, &'static str)] {
    let decides = |(name, value): &(String, String)| {
        name == REMOTE_ENABLE || name == CLEANUP_POLICY && value.contains("compact")
    };
    if settings.iter().any(decides) { &[] } else { &TIERED }
}

/// The settings of a topic. What is not set has its default.
///
/// **Invariant.** All names are known, and all values were checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings(BTreeMap<&'static str, (String, Origin)>);

impl TopicSettings {
    /// Sets a value.
    ///
    /// # Errors
    /// If there is no such setting, or it cannot have this value. Nothing has changed then.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SettingFault> {
        self.change(&Origin::User.mark(name), Some(value))
    }

    /// Sets a value as a command says it; `None` goes back to the default.
    pub(super) fn change(&mut self, marked: &str, value: Option<&str>) -> Result<(), SettingFault> {
        let (origin, name) = Origin::of(marked);
        let setting = Setting::of(name)?;
        let mut kept = value.map(|value| setting.normal(value)).transpose()?;
        if origin == Origin::Unmarked {
            setting.check_for_level_3(value)?;
            kept = value.map(str::to_string);
        }
        match kept {
            Some(value) => self.0.insert(setting.name, (value, origin)),
            None => self.0.remove(setting.name),
        };
        Ok(())
    }

    /// These settings after the changes of a command.
    pub(super) fn changed<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<TopicSettings, SettingFault> {
        let (mut changed, mut has_new_lag) = (self.clone(), false);
        for (name, value) in changes {
            changed.change(name, value)?;
            has_new_lag |= matches!(Origin::of(name), (Origin::User, MIN_LAG_MS | MAX_LAG_MS));
        }
        match changed.compaction_lag_ms() {
            (least, most) if least > most && has_new_lag => Err(SettingFault::Value {
                name: MIN_LAG_MS,
                value: least.to_string(),
                expected: format!("at most {MAX_LAG_MS}, which is {most}"),
            }),
            _ => self.check_table_change(&changed).map(|()| changed),
        }
    }

    /// What was set, by name.
    pub fn explicit(&self) -> impl ExactSizeIterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, (value, _))| (*name, value.as_str()))
    }

    /// The same, as a state has it.
    pub(super) fn marked(&self) -> impl ExactSizeIterator<Item = (String, &str)> {
        self.0.iter().map(|(name, (value, origin))| (origin.mark(name), value.as_str()))
    }

    /// Whether a user has set it. The number of replicas is no setting to Kafka's clients, and they would copy it as one.
    #[doc(hidden)]
    pub fn is_set_by_user(&self, name: &str) -> bool {
        let is_of_node = || {
            TIERED.iter().any(|(of, _)| *of == name)
                && TIERED.iter().all(|(name, value)| self.text(name) == *value)
        };
        match self.0.get(name) {
            _ if name == REPLICATION_FACTOR => false,
            Some((_, Origin::User)) => true,
            Some((_, Origin::Unmarked)) => !is_of_node(),
            Some((_, Origin::Node)) | None => false,
        }
    }

    /// What goes back to its default when a client replaces all settings. Where records and rows lie changes only if it is named.
    #[doc(hidden)]
    pub fn replaceable(&self) -> impl Iterator<Item = &'static str> {
        self.0.keys().copied().filter(|name| {
            let keeps_data = self.text(REMOTE_ENABLE) == "true" && is_of_store(name)
                || self.table_retention_ms().is_some() && name.starts_with("table.");
            self.is_set_by_user(name) && !keeps_data
        })
    }

    /// The value that counts.
    #[doc(hidden)]
    pub fn text(&self, name: &str) -> &str {
        self.0
            .get(name)
            .map_or_else(|| Setting::of(name).map_or("", |known| known.default), |(value, _)| value)
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn number(&self, name: &'static str) -> i64 {
        self.text(name).parse().expect("a number was checked when it was set")
    }

    /// The largest batch in bytes.
    pub fn max_message_bytes(&self) -> usize {
        (self.number(MAX_MESSAGE_BYTES) as usize).min(BATCH_BYTES_MAX)
    }

    /// How many replicas must have a batch at least.
    pub(crate) fn min_insync_replicas(&self) -> usize {
        self.number(MIN_INSYNC) as usize
    }

    /// How many nodes have each partition, if there are as many.
    #[doc(hidden)]
    pub fn replication_factor(&self) -> usize {
        self.number(REPLICATION_FACTOR) as usize
    }

    /// How many bytes of the newest records are kept at least; `None` for all.
    #[doc(hidden)]
    pub fn retention_bytes(&self) -> Option<u64> {
        u64::try_from(self.number(RETENTION_BYTES)).ok()
    }

    /// How long records are kept at least, in milliseconds; `None` for ever.
    #[doc(hidden)]
    pub fn retention_ms(&self) -> Option<i64> {
        Some(self.number(RETENTION_MS)).filter(|ms| *ms >= 0)
    }

    /// Whether records are copied to the store.
    #[doc(hidden)]
    pub fn is_tiered(&self) -> bool {
        self.text(REMOTE_ENABLE) == "true" && self.text(REMOTE_COPY_DISABLE) == "false"
    }

    pub(crate) fn takes_dead_letters(&self) -> bool {
        self.text(DEAD_LETTERS_ENABLE) == "true"
    }

    /// Records wait no longer for enough others to fill a file.
    ///
    /// A node's own folder is lost with it, so small files there would save nothing. But a compaction waits for its upload.
    #[doc(hidden)]
    pub fn remote_delay(&self, is_own_store: bool) -> Duration {
        match is_own_store && !self.0.contains_key(REMOTE_DELAY_MS) && !self.compacts() {
            true => Duration::from_secs(24 * 60 * 60),
            false => Duration::from_millis(self.number(REMOTE_DELAY_MS) as u64),
        }
    }

    /// How many bytes of the newest records a node keeps at least, though the store has them; `None` for all.
    #[doc(hidden)]
    pub fn local_retention_bytes(&self) -> Option<u64> {
        u64::try_from(self.number(LOCAL_RETENTION_BYTES)).ok()
    }

    /// How long it keeps them at least, in milliseconds; `None` for ever.
    #[doc(hidden)]
    pub fn local_retention_ms(&self) -> Option<i64> {
        Some(self.number(LOCAL_RETENTION_MS)).filter(|ms| *ms >= 0)
    }

    /// Whether records may be deleted because of their age or the size of the topic.
    #[doc(hidden)]
    pub fn deletes(&self) -> bool {
        self.text(CLEANUP_POLICY).split(',').any(|word| word.trim() == "delete")
    }

    /// Whether only the last record of each key is kept.
    #[doc(hidden)]
    pub fn compacts(&self) -> bool {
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
    #[doc(hidden)]
    pub fn delete_retention_ms(&self) -> i64 {
        self.number(DELETE_RETENTION_MS)
    }

    /// The age at which the active segment of a compacted topic is sealed, and the longest delay of retention, in milliseconds.
    pub(crate) fn segment_ms(&self) -> i64 {
        self.number(SEGMENT_MS)
    }

    /// What becomes of a batch that comes now.
    #[doc(hidden)]
    pub fn intake(&self, now_ms: i64) -> Intake {
        Intake {
            now_ms,
            stamps: self.text(TIMESTAMP_TYPE) == "LogAppendTime",
            ahead_ms: -self.number(TIMESTAMP_BEFORE_MAX_MS)..=self.number(TIMESTAMP_AFTER_MAX_MS),
            needs_keys: self.compacts(),
            has_transaction: false,
            record_bytes_max: self.number(MAX_DECOMPRESSED_BYTES) as usize,
            compression: match self.text(COMPRESSION_TYPE) {
                "uncompressed" => Some((Compression::None, None)),
                "gzip" => Some((Compression::Gzip, Some(self.number(GZIP_LEVEL) as i32))),
                "snappy" => Some((Compression::Snappy, None)),
                "lz4" => Some((Compression::Lz4, None)),
                "zstd" => Some((Compression::Zstd, Some(self.number(ZSTD_LEVEL) as i32))),
                _ => None,
            },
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
        assert_eq!((*settings.intake(0).ahead_ms.end(), settings.deletes()), (3_600_000, true));
        assert!(!settings.intake(0).stamps);
    }

    #[test]
    fn what_would_change_a_promise_is_refused_by_name() {
        let mut settings = TopicSettings::default();
        for (name, value, expected) in [
            ("retention.ms", "1000", None),
            ("cleanup.policy", "compact,delete", None),
            ("min.insync.replicas", "2", None),
            ("message.timestamp.type", "LogAppendTime", None),
            ("compression.type", "brotli", Some("compression.type cannot be \"brotli\": it is producer")),
            ("unclean.leader.election.enable", "yes", Some("it is false or true")),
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
        assert_eq!((settings.retention_ms(), settings.intake(0).stamps), (Some(1000), true));
        settings.change("retention.ms", None).unwrap();
        assert_eq!(settings.retention_ms(), None);
        assert_eq!(settings.explicit().count(), 3);
    }

    #[test]
    fn what_level_3_has_refused_is_taken_only_with_a_mark() {
        for (name, value, normal) in [
            ("compression.type", " zstd", "zstd"),
            ("compression.zstd.level", "3", "3"),
            ("unclean.leader.election.enable", "true", "true"),
            ("preallocate", "TRUE", "true"),
            ("retention.ms", " +05 ", "5"),
            ("retention.bytes", "-5", "-5"),
            ("cleanup.policy", "", ""),
            ("min.cleanable.dirty.ratio", "1d", "1.0"),
            ("max.message.bytes", "500", "500"),
            ("segment.bytes", "2147483647", "2147483647"),
            ("message.timestamp.before.max.ms", "1", "1"),
            ("leader.replication.throttled.replicas", "0:1, 1:2,0:1", "0:1,1:2"),
        ] {
            let mut settings = TopicSettings::default();
            assert!(
                settings.change(name, Some(value)).unwrap_err().to_string().contains("level 4"),
                "{name}"
            );
            settings.set(name, value).unwrap();
            assert_eq!(settings.text(name), normal);
        }
        TopicSettings::default().change("compression.zstd.level", None).unwrap_err();
    }

    #[test]
    fn what_level_3_has_taken_stays_as_it_was_spelled() {
        let old = [
            (CLEANUP_POLICY, " compact, delete"),
            (DIRTY_RATIO, "+1"),
            (MIN_LAG_MS, "09"),
            (MAX_LAG_MS, "1"),
            ("segment.index.bytes", "0"),
        ];
        let settings = TopicSettings::default()
            .changed(old.iter().chain(&TIERED).map(|(name, value)| (*name, Some(*value))))
            .unwrap();
        assert!(
            old.iter().all(|(name, value)| settings.text(name) == *value && settings.is_set_by_user(name))
        );
        assert!(TIERED.iter().all(|(name, _)| !settings.is_set_by_user(name)));
    }
}
