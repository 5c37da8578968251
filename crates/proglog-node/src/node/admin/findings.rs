//! Problems that only the affected node can see. Its greetings carry them, so that every node's status has them.

use std::collections::BTreeMap;
use std::sync::Mutex;

use proglog_partition::partition::ABORTED_MAX;
use proglog_wire::threads::lock;

use super::Admin;
use crate::api::StatusFinding;
use crate::meta::ThrottleTable;
use crate::node::layout::group_of;
use crate::node::replicas::led::LedPartition;

fn alarm(text: String, command: &str) -> StatusFinding {
    StatusFinding { text, is_alarm: true, command: command.to_string() }
}

/// The checks of parts that `Admin` does not hold, by the command that tells more and by whether they raise an alarm.
pub(super) type PartChecks = Mutex<BTreeMap<(&'static str, bool), Box<dyn Fn() -> Option<String> + Send>>>;

/// The checks of settings, by a name of their own.
pub(super) type SettingChecks = Mutex<BTreeMap<String, Box<dyn Fn() -> Option<String> + Send>>>;

impl Admin {
    /// Like [`Self::watch_part`], for a problem with a setting of `serve` that is no alarm.
    pub fn watch_setting(&self, name: &str, check: impl Fn() -> Option<String> + Send + 'static) {
        lock(&self.setting_checks).insert(name.to_string(), Box::new(check));
    }

    /// Raises an alarm while `check` returns a problem. It must be quick, and hold its part weakly.
    pub fn watch_part(&self, command: &'static str, check: impl Fn() -> Option<String> + Send + 'static) {
        lock(&self.part_checks).insert((command, true), Box::new(check));
    }

    /// The same for a problem that is no alarm.
    pub(crate) fn warn_of_part(
        &self,
        command: &'static str,
        check: impl Fn() -> Option<String> + Send + 'static,
    ) {
        lock(&self.part_checks).insert((command, false), Box::new(check));
    }

    /// The findings of this node. Each greeting calls this, so it reads only memory, and gives few findings of each kind.
    pub(super) fn local_findings(&self, led: &[LedPartition]) -> Vec<StatusFinding> {
        let node = &self.membership.identity.name;
        let on_node = if self.membership.is_only_one() { String::new() } else { format!(" on {node}") };
        let mut findings = Vec::new();
        for (&(command, is_alarm), check) in lock(&self.part_checks).iter() {
            findings.extend(
                check().map(|problem| StatusFinding { is_alarm, ..alarm(problem + &on_node, command) }),
            );
        }
        for check in lock(&self.setting_checks).values() {
            findings.extend(check().map(|problem| StatusFinding {
                text: problem + &on_node,
                is_alarm: false,
                command: "lsfs up --help".to_string(),
            }));
        }
        if self.meta.is_full() {
            let text = "The metadata log is full: delete consumer groups or topics";
            findings.push(alarm(text.to_string(), "lsfs groups list"));
        }
        if !ThrottleTable::of(&self.meta).is_empty() {
            // Kafka's tool leaves the rates until `--verify`, and they also slow the recovery of a node.
            findings.push(StatusFinding {
                text: "Replication throttles are set, so replicas may catch up slowly".to_string(),
                is_alarm: false,
                command: "kafka-configs.sh --describe --entity-type brokers".to_string(),
            });
        }
        if let Some(full) = led.iter().find(|one| one.partition.aborted_transactions() >= ABORTED_MAX) {
            let name = self.log_name(group_of(full.place));
            let text = format!(
                "{name} refuses transactions until some of its {ABORTED_MAX} aborted ones are deleted"
            );
            findings.push(alarm(text, "lsfs topics trim --help"));
        }
        if let Some(lost) = self.meta.group().log().lost().unwrap_or_default().first() {
            findings.push(alarm(
                format!("the metadata log is damaged on {node}: {lost} cannot be read"),
                "lsfs verify DIR",
            ));
        }
        if let count @ 1.. = self.replicas.count_findings() {
            let places = if count == 1 { "place" } else { "places" };
            let text = format!("lsfs verify has found damage in {count} {places}{on_node}");
            findings.push(alarm(text, "lsfs verify DIR"));
        }
        findings.extend(self.membership.clock_warning().map(|text| alarm(text, "timedatectl set-ntp true")));
        for text in self.membership.listener_warnings() {
            findings.push(alarm(text, "lsfs up --help"));
        }
        findings
    }
}
