//! The settings of a topic's table, and the changes that would lose its rows.

use std::time::Duration;

use proglog_table::{TableSpec, ValueFormat, parse_types};

use super::catalog::*;
use super::limits::{TABLE_HISTORY_LEVEL, TABLE_LEVEL};
use super::setting::SettingFault;
use super::settings::TopicSettings;

/// A history of ten minutes limits the space of an upsert table, and the life of erased values.
const UPSERT_HISTORY: (&str, &str) = (TABLE_HISTORY_MS, "600000");

/// The level that a command with this setting needs. `None` if the setting is not about tables.
pub(super) fn level_of_table_setting(name: &str, value: Option<&str>) -> Option<u32> {
    match name {
        TABLE_FORMAT if value.is_some_and(|format| format.trim() == "typed") => Some(TABLE_HISTORY_LEVEL),
        TABLE_DELAY_MS | TABLE_ENABLE | TABLE_FORMAT => Some(TABLE_LEVEL),
        TABLE_DIRECT | TABLE_HISTORY_MS | TABLE_RETENTION_MS | TABLE_SCHEMA | TABLE_TYPES => {
            Some(TABLE_HISTORY_LEVEL)
        }
        _ => None,
    }
}

impl TopicSettings {
    pub(crate) fn has_table(&self) -> bool {
        self.is_set(TABLE_ENABLE) && self.text(TABLE_ENABLE) == "true"
    }

    pub(crate) fn table_delay(&self) -> Duration {
        Duration::from_millis(self.number(TABLE_DELAY_MS) as u64)
    }

    /// Without the schemas of [`Self::table_subject`].
    pub(crate) fn table_spec(&self) -> TableSpec {
        let format = match self.text(TABLE_FORMAT) {
            "typed" => ValueFormat::Typed,
            "text" => ValueFormat::Text,
            "bytes" => ValueFormat::Bytes,
            _ => ValueFormat::Auto,
        };
        let types = parse_types(self.text(TABLE_TYPES)).expect("the types were checked when they were set");
        let spec = TableSpec { format, is_upsert: self.compacts(), ..TableSpec::default() };
        if spec.has_fields() { TableSpec { types, ..spec } } else { spec }
    }

    pub(crate) fn table_subject(&self) -> Option<&str> {
        Some(self.text(TABLE_SCHEMA)).filter(|subject| !subject.is_empty() && self.table_spec().has_fields())
    }

    /// In milliseconds, and whether a user has chosen it.
    pub(crate) fn table_history_ms(&self) -> (i64, bool) {
        (self.number(TABLE_HISTORY_MS), self.is_set_by_user(TABLE_HISTORY_MS))
    }

    /// How long the table keeps a row whose record is deleted. `None` if it follows the topic, or there is no table.
    pub(crate) fn table_retention_ms(&self) -> Option<i64> {
        match self.has_table().then(|| self.number(TABLE_RETENTION_MS))? {
            -1 => Some(i64::MAX),
            ms => Some(ms).filter(|ms| *ms >= 0),
        }
    }

    /// Whether a user has said that the table follows the topic's retention, rather than nothing.
    pub(crate) fn is_table_retention_off(&self) -> bool {
        self.is_set(TABLE_RETENTION_MS) && self.table_retention_ms().is_none()
    }

    pub(crate) fn is_table_direct(&self) -> bool {
        self.text(TABLE_DIRECT) == "true"
    }

    /// The setting that a node adds to some changes, if they leave a compacted topic with a table.
    ///
    /// Nodes below [`TABLE_HISTORY_LEVEL`] have refused such a topic, and logs have those commands. This setting tells the new ones.
    pub(crate) fn upsert_setting<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Option<(&'static str, &'static str)> {
        let mut changed = self.clone();
        changes.into_iter().try_for_each(|(name, value)| changed.change(name, value)).ok()?;
        changed.lacks_upsert_setting().then_some(UPSERT_HISTORY)
    }

    fn lacks_upsert_setting(&self) -> bool {
        self.has_table() && self.compacts() && !self.is_set(TABLE_HISTORY_MS)
    }

    pub(super) fn check_table_change(&self, changed: &TopicSettings) -> Result<(), SettingFault> {
        let refuse = |name: &'static str, expected: String| {
            Err(SettingFault::Value { name, value: changed.text(name).chars().take(200).collect(), expected })
        };
        if changed.lacks_upsert_setting() {
            return refuse(
                TABLE_ENABLE,
                format!("possible with {CLEANUP_POLICY}=compact only if {TABLE_HISTORY_MS} is set"),
            );
        }
        if changed.table_retention_ms().is_some() && changed.compacts() {
            let reason = "since the table has the last value of each key";
            return refuse(
                TABLE_RETENTION_MS,
                format!("not possible together with {CLEANUP_POLICY}=compact, {reason}"),
            );
        }
        let is_only_copy = self.table_retention_ms().is_some() && changed.number(TABLE_RETENTION_MS) >= -1;
        let mut destructive = [TABLE_ENABLE, TABLE_FORMAT, TABLE_SCHEMA, TABLE_TYPES].into_iter();
        match destructive.find(|name| is_only_copy && self.text(name) != changed.text(name)) {
            Some(name) => refuse(name, format!("fixed, since {ONLY_COPY}")),
            None => Ok(()),
        }
    }
}

/// Why a table is not removed or rebuilt.
pub(crate) const ONLY_COPY: &str = "the table may be the only copy of its rows. To give up those that the topic no longer has, first \
                                    set table.retention.ms=-2";
