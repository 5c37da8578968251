//! Problems that only the affected node can see. Its greetings carry them, so that every node's status has them.

use super::Admin;
use crate::api::StatusFinding;

fn alarm(text: String, command: &str) -> StatusFinding {
    StatusFinding { text, is_alarm: true, command: command.to_string() }
}

impl Admin {
    /// The findings of this node. Each greeting calls this, so it reads only memory, and gives few findings of each kind.
    pub(super) fn local_findings(&self) -> Vec<StatusFinding> {
        let node = &self.membership.identity.name;
        let mut findings = Vec::new();
        if let count @ 1.. = self.replicas.count_findings() {
            let places = if count == 1 { "place" } else { "places" };
            let text = format!("lsfs verify has found damage in {count} {places} on {node}");
            findings.push(alarm(text, "lsfs verify DIR"));
        }
        findings
    }
}
