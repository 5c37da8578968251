//! The settings of groups. As in Kafka, they can be set before their group exists, and they outlive it.

use std::collections::BTreeMap;
use std::time::Duration;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::answer::Refused;
use super::iso_duration::parse_duration;
use super::setting::Values::{Int, OneOf, Text, Truth};
use super::setting::{Setting, SettingFault, Values};
use super::stored::{Stored, stored};
use super::topic::{AUDIT_TOPIC, is_topic_name};
use crate::nearest::nearest;

const CONSUMER_HEARTBEAT_MS: &str = "consumer.heartbeat.interval.ms";
const CONSUMER_SESSION_MS: &str = "consumer.session.timeout.ms";
const DEAD_LETTER_COPY: &str = "errors.deadletterqueue.copy.record.enable";
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const OFFSET_RESET: &str = "share.auto.offset.reset";
const DELIVERY_LIMIT: &str = "share.delivery.count.limit";
const SHARE_HEARTBEAT_MS: &str = "share.heartbeat.interval.ms";
const ISOLATION: &str = "share.isolation.level";
const RECORD_LOCKS: &str = "share.partition.max.record.locks";
const LOCK_MS: &str = "share.record.lock.duration.ms";
const RENEWAL: &str = "share.renew.acknowledge.enable";
const SHARE_SESSION_MS: &str = "share.session.timeout.ms";

/// What the settings of all groups can take of the metadata.
const TABLE_BYTES_MAX: usize = 8 << 20;
/// What a text or a list takes there, beside its content.
const LENGTH_BYTES: usize = 4;
const OFFSET_RESET_BYTES_MAX: usize = 100;
/// By default, so many heartbeats fit into a session, or more into a long one.
const HEARTBEATS_PER_SESSION: u32 = 9;

const fn setting(
    name: &'static str,
    default: &'static str,
    values: Values,
    broker_name: &'static str,
    about: &'static str,
) -> Setting {
    Setting { name, default, values, broker_name, about }
}

/// All settings of groups, by name.
#[rustfmt::skip]
pub const GROUP_SETTINGS: &[Setting] = &[
    setting(CONSUMER_HEARTBEAT_MS, "5000", Int(100, 15_000), "group.consumer.heartbeat.interval.ms",
        "How often a member with group.protocol=consumer sends a heartbeat."),
    setting(CONSUMER_SESSION_MS, "45000", Int(1000, 1_800_000), "group.consumer.session.timeout.ms",
        "How long a member with group.protocol=consumer can be silent before it is removed."),
    setting(DEAD_LETTER_COPY, "false", Truth, "",
        "Whether a dead letter has the key and the value of its record."),
    setting(DEAD_LETTER_TOPIC, "", Text, "",
        "The topic for records that a share group rejects, or that reach the delivery limit."),
    setting(OFFSET_RESET, "latest", Text, "",
        "Where a share group starts in a new partition: earliest, latest, or by_duration:PT1H."),
    setting(DELIVERY_LIMIT, "5", Int(2, 10), "group.share.delivery.count.limit",
        "How often a share group delivers a record at most."),
    setting(SHARE_HEARTBEAT_MS, "5000", Int(100, 15_000), "group.share.heartbeat.interval.ms",
        "How often a member of a share group sends a heartbeat."),
    setting(ISOLATION, "read_uncommitted", OneOf(&["read_committed", "read_uncommitted"]), "",
        "Whether a share group gets the records of open and aborted transactions."),
    setting(RECORD_LOCKS, "2000", Int(100, 4000), "group.share.partition.max.record.locks",
        "How many records of a partition a share group can have in flight."),
    setting(LOCK_MS, "30000", Int(1000, 43_200_000), "group.share.record.lock.duration.ms",
        "How long a member of a share group has to acknowledge a record."),
    setting(RENEWAL, "true", Truth, "",
        "Whether members of a share group can renew their locks."),
    setting(SHARE_SESSION_MS, "45000", Int(1000, 60_000), "group.share.session.timeout.ms",
        "How long a member of a share group can be silent before it is removed."),
];

/// New values by the names of settings. `None` restores the default.
pub type SettingChanges = BTreeMap<String, Option<String>>;

/// Where a share group starts in a partition for which it has no offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    Earliest,
    Latest,
    /// At the first record that is not older than this.
    ByDuration(Duration),
}

impl OffsetReset {
    fn parse(text: &str) -> Option<OffsetReset> {
        match text {
            "earliest" => Some(OffsetReset::Earliest),
            "latest" => Some(OffsetReset::Latest),
            _ if text.len() > OFFSET_RESET_BYTES_MAX => None,
            _ => parse_duration(text.strip_prefix("by_duration:")?).map(OffsetReset::ByDuration),
        }
    }
}

/// The settings of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSettings {
    explicit: BTreeMap<String, String>,
}

stored!(struct GroupSettings { explicit });

fn find(name: &str) -> Option<&'static Setting> {
    GROUP_SETTINGS.iter().find(|setting| setting.name == name)
}

/// Why a setting that [`find`] does not know cannot be set.
fn unknown(name: &str) -> String {
    match name.split_once('.') {
        Some(("consumer" | "share", "assignment.interval.ms" | "assignor.offload.enable")) => {
            format!("{name} is not supported: partitions are always assigned at once")
        }
        Some(("streams", _)) => format!("{name:.200} is not supported: there are no streams groups"),
        _ => {
            let nearest = nearest(name, GROUP_SETTINGS.iter().map(|setting| setting.name));
            SettingFault::Unknown { name: name.chars().take(200).collect(), nearest }.to_string()
        }
    }
}

/// A valid value in its usual spelling.
pub(super) fn normalize(name: &str, value: &str) -> Result<String, Refused> {
    let setting = find(name).ok_or_else(|| Refused::Setting(unknown(name)))?;
    let is_internal = |topic: &str| topic == AUDIT_TOPIC || topic.starts_with("__");
    let checked =
        setting.normal(value).and_then(|normal| match name {
            OFFSET_RESET if OffsetReset::parse(&normal).is_none() => Err(setting
                .refuse(value, "earliest, latest, or by_duration: with a duration like P1DT12H".into())),
            DEAD_LETTER_TOPIC if !normal.is_empty() && (!is_topic_name(&normal) || is_internal(&normal)) => {
                Err(setting.refuse(value, "the name of a topic that is not internal, or empty".into()))
            }
            _ => Ok(normal),
        });
    checked.map_err(|fault| Refused::Setting(fault.to_string()))
}

impl GroupSettings {
    pub fn is_set(&self, name: &str) -> bool {
        self.explicit.contains_key(name)
    }

    /// The value that is in effect, on a node whose consumers have this session timeout by default.
    pub fn effective(&self, setting: &Setting, node_session: Duration) -> String {
        let duration = match setting.name {
            CONSUMER_SESSION_MS => self.consumer_session_timeout(node_session),
            CONSUMER_HEARTBEAT_MS => self.consumer_heartbeat_interval(node_session),
            SHARE_HEARTBEAT_MS => self.share_heartbeat_interval(),
            name => return self.text(name).to_string(),
        };
        duration.as_millis().to_string()
    }

    fn text(&self, name: &str) -> &str {
        self.explicit
            .get(name)
            .map_or_else(|| find(name).map_or("", |setting| setting.default), String::as_str)
    }

    fn number(&self, name: &str) -> u32 {
        self.text(name).parse().unwrap_or_default()
    }

    fn millis(&self, name: &str) -> Duration {
        Duration::from_millis(self.number(name).into())
    }

    /// Another node may have accepted an interval that is too long for this node's default session.
    fn heartbeat_interval(&self, name: &str, session: Duration) -> Duration {
        match self.millis(name) {
            interval if self.is_set(name) && interval < session => interval,
            interval => interval.min(session / HEARTBEATS_PER_SESSION),
        }
    }

    pub fn consumer_session_timeout(&self, node_session: Duration) -> Duration {
        self.explicit_consumer_session_timeout().unwrap_or(node_session)
    }

    pub(crate) fn explicit_consumer_session_timeout(&self) -> Option<Duration> {
        self.is_set(CONSUMER_SESSION_MS).then(|| self.millis(CONSUMER_SESSION_MS))
    }

    pub fn consumer_heartbeat_interval(&self, node_session: Duration) -> Duration {
        self.heartbeat_interval(CONSUMER_HEARTBEAT_MS, self.consumer_session_timeout(node_session))
    }

    pub fn share_session_timeout(&self) -> Duration {
        self.millis(SHARE_SESSION_MS)
    }

    pub fn share_heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval(SHARE_HEARTBEAT_MS, self.share_session_timeout())
    }

    pub fn share_offset_reset(&self) -> OffsetReset {
        OffsetReset::parse(self.text(OFFSET_RESET)).unwrap_or(OffsetReset::Latest)
    }

    pub fn lock_duration(&self) -> Duration {
        self.millis(LOCK_MS)
    }

    pub fn delivery_count_limit(&self) -> i16 {
        self.number(DELIVERY_LIMIT) as i16
    }

    pub fn max_record_locks(&self) -> i64 {
        self.number(RECORD_LOCKS).into()
    }

    pub fn reads_committed(&self) -> bool {
        self.text(ISOLATION) == "read_committed"
    }

    pub fn allows_renewal(&self) -> bool {
        self.text(RENEWAL) == "true"
    }

    pub fn dead_letter_topic(&self) -> Option<&str> {
        Some(self.text(DEAD_LETTER_TOPIC)).filter(|topic| !topic.is_empty())
    }

    pub fn dead_letters_copy_record(&self) -> bool {
        self.text(DEAD_LETTER_COPY) == "true"
    }

    pub(super) fn with(&self, changes: &SettingChanges) -> GroupSettings {
        let mut explicit = self.explicit.clone();
        explicit.retain(|name, _| !changes.contains_key(name));
        explicit.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
        GroupSettings { explicit }
    }

    /// Checks that heartbeats come before the session ends.
    pub(super) fn check_intervals(&self, node_session: Duration) -> Result<(), Refused> {
        for (interval, timeout, session) in [
            (CONSUMER_HEARTBEAT_MS, CONSUMER_SESSION_MS, self.consumer_session_timeout(node_session)),
            (SHARE_HEARTBEAT_MS, SHARE_SESSION_MS, self.share_session_timeout()),
        ] {
            if self.is_set(interval) && self.millis(interval) >= session {
                let session = session.as_millis();
                return Err(Refused::Setting(format!("{interval} must be less than {timeout} ({session})")));
            }
        }
        Ok(())
    }

    fn bytes(&self, group: &str) -> usize {
        let settings = self.explicit.iter().map(|(name, value)| 2 * LENGTH_BYTES + name.len() + value.len());
        if self.explicit.is_empty() { 0 } else { 2 * LENGTH_BYTES + group.len() + settings.sum::<usize>() }
    }
}

/// The groups that have a setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupSettingsTable {
    by_group: BTreeMap<String, GroupSettings>,
    bytes: usize,
}

impl GroupSettingsTable {
    pub(super) fn of(&self, group: &str) -> &GroupSettings {
        static DEFAULTS: GroupSettings = GroupSettings { explicit: BTreeMap::new() };
        self.by_group.get(group).unwrap_or(&DEFAULTS)
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &str> {
        self.by_group.keys().map(String::as_str)
    }

    /// The size of the table if a group had these settings.
    pub(super) fn bytes_with(&self, group: &str, settings: &GroupSettings) -> Result<usize, Refused> {
        match self.bytes - self.of(group).bytes(group) + settings.bytes(group) {
            bytes if bytes <= TABLE_BYTES_MAX.max(self.bytes) => Ok(bytes),
            _ => Err(Refused::Setting(format!(
                "the settings of all groups take {} MiB: unset those of groups that are no longer used",
                TABLE_BYTES_MAX >> 20
            ))),
        }
    }

    pub(super) fn change(&mut self, group: String, changes: &SettingChanges) -> Result<(), Refused> {
        let settings = self.of(&group).with(changes);
        self.bytes = self.bytes_with(&group, &settings)?;
        if settings.explicit.is_empty() {
            self.by_group.remove(&group);
        } else {
            self.by_group.insert(group, settings);
        }
        Ok(())
    }
}

impl Stored for GroupSettingsTable {
    fn put(&self, out: &mut FieldWriter) {
        self.by_group.put(out);
    }

    fn take(fields: &mut FieldReader<'_>, field: &'static str) -> Result<Self, StateFault> {
        let by_group = BTreeMap::<String, GroupSettings>::take(fields, field)?;
        let bytes = by_group.iter().map(|(group, settings)| settings.bytes(group)).sum();
        Ok(GroupSettingsTable { by_group, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn changes(pairs: &[(&str, &str)]) -> SettingChanges {
        pairs.iter().map(|(name, value)| (name.to_string(), Some(normalize(name, value).unwrap()))).collect()
    }

    #[test]
    fn each_setting_has_kafkas_default_and_takes_a_value() {
        let all = |it: &GroupSettings| {
            let times = [
                it.consumer_session_timeout(45 * SECOND),
                it.consumer_heartbeat_interval(45 * SECOND),
                it.share_session_timeout(),
                it.share_heartbeat_interval(),
                it.lock_duration(),
            ];
            (
                times.map(|time| time.as_secs()),
                (it.share_offset_reset(), it.delivery_count_limit(), it.max_record_locks()),
                [it.reads_committed(), it.allows_renewal(), it.dead_letters_copy_record()],
                it.dead_letter_topic().map(str::to_string),
            )
        };
        let defaults = GroupSettings::default();
        let expected = ([45, 5, 45, 5, 30], (OffsetReset::Latest, 5, 2000), [false, true, false], None);
        assert_eq!(all(&defaults), expected);
        let values = [
            "1000",
            "2000",
            "TRUE",
            "dlq",
            "by_duration:PT1M",
            "2",
            "3000",
            "read_committed",
            "100",
            "4000",
            "false",
            "6000",
        ];
        let pairs: Vec<_> = GROUP_SETTINGS.iter().map(|setting| setting.name).zip(values).collect();
        let numbers = (OffsetReset::ByDuration(60 * SECOND), 2, 100);
        let expected = ([2, 1, 6, 3, 4], numbers, [true, false, true], Some("dlq".to_string()));
        assert_eq!(all(&defaults.with(&changes(&pairs))), expected);
    }

    #[test]
    fn a_refusal_names_the_setting() {
        for (name, value) in [
            (DELIVERY_LIMIT, "1"),
            (LOCK_MS, "999"),
            (OFFSET_RESET, "none"),
            (OFFSET_RESET, "by_duration:-PT1S"),
            (DEAD_LETTER_TOPIC, "_audit"),
            (DEAD_LETTER_TOPIC, "__consumer_offsets"),
            (DEAD_LETTER_TOPIC, "a b"),
            ("consumer.assignment.interval.ms", "1000"),
            ("streams.session.timeout.ms", "50000"),
            ("colour", "red"),
        ] {
            assert!(normalize(name, value).unwrap_err().to_string().contains(name), "{name}={value}");
        }
    }

    #[test]
    fn heartbeats_come_before_the_session_ends() {
        let short = GroupSettings::default().with(&changes(&[(SHARE_SESSION_MS, "1800")]));
        assert_eq!(short.share_heartbeat_interval(), SECOND / 5);
        assert!(short.with(&changes(&[(SHARE_HEARTBEAT_MS, "1800")])).check_intervals(SECOND).is_err());
        let slow = short.with(&changes(&[(CONSUMER_HEARTBEAT_MS, "9000")]));
        assert!(slow.check_intervals(10 * SECOND).is_ok() && slow.check_intervals(9 * SECOND).is_err());
        assert_eq!(slow.consumer_heartbeat_interval(9 * SECOND), SECOND);
    }

    #[test]
    fn a_full_table_refuses_more_until_a_setting_is_removed() {
        let (mut table, set) = (GroupSettingsTable::default(), changes(&[(RENEWAL, "false")]));
        let name = |letter: &str| letter.repeat(TABLE_BYTES_MAX / 2);
        table.change(name("a"), &set).unwrap();
        assert!(table.change(name("b"), &set).is_err() && table.groups().count() == 1);
        table.change(name("a"), &[(RENEWAL.to_string(), None)].into()).unwrap();
        assert_eq!(table, GroupSettingsTable::default());
        table.change(name("b"), &set).unwrap();
    }
}
