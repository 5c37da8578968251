//! Replays users, ACLs, quotas, throttles and group settings across gaps. Each of their changes has an event in the audit topic, from which a lost one is redone.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proglog_wire::scram::Hash;
use serde_json::Value;

use super::entry::Entry;
use super::evidence::Evidence;
use super::report::{Outcome, Report};
use crate::access::{Policy, Rule};
use crate::meta::access::{AccessChange, ForgetPassword};
use crate::meta::audit::Events;
use crate::meta::command::MetaCommand;
use crate::meta::group_change::{GROUP_SETTINGS_EVENT, GroupChange};
use crate::meta::quotas::{QUOTA_EVENT, QuotaChange};
use crate::meta::state::MetaState;
use crate::meta::throttles::{THROTTLE_EVENT, ThrottleChange};
use crate::meta::topic::AUDIT_TOPIC;

/// Without any ACL, everybody may do everything. This one allows nothing.
const DENY_BY_DEFAULT: &str = "p, acls-were-lost, cluster, admin, deny";

pub(super) struct AccessReplay {
    /// The events of the audit topic that the replay has not reached, each with whether its entry is lost.
    ahead: VecDeque<(Value, bool)>,
    /// The texts of the events in the audit topic.
    copied: BTreeSet<String>,
    /// The number after the last event that was written to the audit topic.
    next_number: u64,
    /// Whether some event is neither in the log nor in the audit topic.
    is_event_lost: bool,
    /// The users whose newest secret is lost.
    lack_newest: BTreeSet<String>,
}

fn parse(event: &str) -> Value {
    serde_json::from_str(event).unwrap_or_default()
}

impl AccessReplay {
    pub(super) fn new(state: &MetaState, entries: &[Entry], evidence: &Evidence<'_>) -> AccessReplay {
        let mut stored = evidence.logs.audit_events(state.events.first);
        let copied = stored.values().map(Value::to_string).collect();
        let noted = entries.iter().filter_map(|entry| match entry.command()? {
            MetaCommand::NoteCopied { next } => Some(*next),
            _ => None,
        });
        let next_number =
            noted.chain(stored.keys().map(|number| number + 1)).fold(state.events.first, u64::max);
        let known = state.events.first + state.events.waiting().count() as u64;
        let later: BTreeMap<_, _> = stored.split_off(&known);
        let in_log: BTreeSet<_> =
            entries.iter().filter_map(Entry::audit_event).map(|event| parse(event).to_string()).collect();
        let with_fate = |event: Value| {
            let is_lost = !in_log.contains(&event.to_string());
            (event, is_lost)
        };
        let ahead: VecDeque<_> = later.into_values().map(with_fate).collect();
        let found = known + (in_log.len() + ahead.iter().filter(|(_, is_lost)| *is_lost).count()) as u64;
        let has_topic = evidence.folders.iter().any(|folder| folder.name == AUDIT_TOPIC);
        let is_cut = |event: &Value| event["added"].is_string() || event["removed"].is_string();
        let is_event_lost = found < next_number.max(has_topic.into())
            || ahead.iter().any(|(event, is_lost)| *is_lost && is_cut(event));
        AccessReplay { ahead, copied, next_number, is_event_lost, lack_newest: BTreeSet::new() }
    }

    /// Follows the replay to an entry.
    pub(super) fn observe(&mut self, state: &mut MetaState, entry: &Entry) {
        let Some(event) = entry.audit_event().map(parse) else { return };
        if let Some(at) = self.ahead.iter().position(|(stored, _)| *stored == event) {
            self.ahead.drain(..=at);
        }
        forget_password(state, &event);
        self.follow_rotation(state, &event, false);
    }

    /// Revokes all secrets of a user who keeps only the newest one, if that one is lost.
    fn follow_rotation(&mut self, state: &mut MetaState, event: &Value, is_lost: bool) {
        let Some(user) = event["user"].as_str() else { return };
        if event["event"] == "user.add" {
            self.lack_newest.remove(user);
            self.lack_newest.extend(is_lost.then(|| user.to_string()));
        } else if event["keep_newest"] == true && self.lack_newest.contains(user) {
            let _unknown_user = state.access.apply(AccessChange::RemoveUser(user.to_string()));
        }
    }

    /// Redoes the changes of the gap that the replay has reached.
    pub(super) fn redo_lost(&mut self, state: &mut MetaState, report: &mut Report) {
        if let Some(last) = state.events.waiting().last().map(|(_, event)| parse(event)) {
            forget_password(state, &last);
        }
        while let Some((event, true)) = self.ahead.front().cloned() {
            self.ahead.pop_front();
            self.follow_rotation(state, &event, true);
            redo(state, &event, report);
        }
    }

    /// Leaves the events waiting that the audit topic lacks, and closes the node if all its ACLs may be lost.
    pub(super) fn finish(self, state: &mut MetaState, report: &mut Report) {
        let mut events = Events::default();
        events.first = self.next_number.max(self.is_event_lost.into());
        let lacking =
            state.events.waiting().filter(|(_, event)| !self.copied.contains(&parse(event).to_string()));
        lacking.for_each(|(_, event)| events.push(event.clone()));
        state.events = events;
        if self.is_event_lost {
            report.add(Outcome::AuditEventLost, AUDIT_TOPIC);
        }
        if self.is_event_lost && state.access.listed().next().is_none() {
            // As if of a policy file, so that the next file replaces it.
            state.access.force_rules(&rules_of(&Value::from(vec![DENY_BY_DEFAULT])), &BTreeSet::new(), true);
            assert!(
                !state.access.rules().admit_strangers(),
                "a node that has lost its ACLs must not be open"
            );
            report.add(Outcome::AccessDenied, DENY_BY_DEFAULT);
        }
    }
}

/// Removes the SCRAM mechanism that an event names, if it names one. That change has an entry of its own after the event's.
fn forget_password(state: &mut MetaState, event: &Value) {
    if let (Some(user), Some(mechanism)) = (event["user"].as_str(), event["mechanism"].as_str()) {
        let hash = if mechanism == "SCRAM-SHA-256" { Hash::Sha256 } else { Hash::Sha512 };
        state.forget_password(&ForgetPassword { user: user.to_string(), hash });
    }
}

/// The ACLs in a list of an event.
fn rules_of(lines: &Value) -> BTreeSet<Rule> {
    let of_line = |line: &Value| {
        let line = line.as_str()?;
        // Events do not quote a principal that contains commas, as the name of a certificate may.
        let (fields, denies) = line.strip_suffix(", deny").map_or((line, false), |fields| (fields, true));
        let (rest, action) = fields.strip_prefix("p, ")?.rsplit_once(", ")?;
        let (principal, resource) = rest.rsplit_once(", ")?;
        Rule::parse(principal, resource, action, denies).ok()
    };
    lines.as_array().into_iter().flatten().filter_map(of_line).flatten().collect()
}

fn redo(state: &mut MetaState, event: &Value, report: &mut Report) {
    let (kind, user) =
        (event["event"].as_str().unwrap_or_default(), event["user"].as_str().unwrap_or_default());
    let change = |state: &mut MetaState, change| Entry::Command(MetaCommand::Access(change)).apply(state);
    match kind {
        // A list that was too long for its event is a text.
        "acl.change" | "acl.policy" if event["added"].is_array() && event["removed"].is_array() => {
            let (added, removed) = (rules_of(&event["added"]), rules_of(&event["removed"]));
            state.access.force_rules(&added, &removed, kind == "acl.policy");
            let policy = Policy { rules: added, digest: Vec::new() };
            state.need(MetaCommand::Access(AccessChange::SetPolicy { node: 0, policy }).needed_level(), true);
        }
        "user.remove" if event["mechanism"].is_string() => forget_password(state, event),
        "user.remove" if event["keep_newest"] == true => {
            change(state, AccessChange::KeepNewest(user.to_string()))
        }
        "user.remove" => change(state, AccessChange::RemoveUser(user.to_string())),
        // No event holds a secret, but the secrets that it replaced must not work again.
        "user.add" => {
            if event["replace"] == true {
                change(state, AccessChange::RemoveUser(user.to_string()));
            } else if event["kind"] == "password" {
                for hash in [Hash::Sha256, Hash::Sha512] {
                    state.access.forget_password(&ForgetPassword { user: user.to_string(), hash });
                }
            }
            return report.add(Outcome::SecretLost, user);
        }
        QUOTA_EVENT => {
            let Ok(entry) = serde_json::from_value(event["quota"].clone()) else { return };
            Entry::Quota(QuotaChange { entry, event: None }).apply(state);
        }
        THROTTLE_EVENT => {
            let Ok(entry) = serde_json::from_value(event["throttle"].clone()) else { return };
            Entry::Throttle(ThrottleChange { entry, event: None }).apply(state);
        }
        GROUP_SETTINGS_EVENT => {
            let Ok(changes) = serde_json::from_value(event["settings"].clone()) else { return };
            let id = event["group"].as_str().unwrap_or_default().to_string();
            Entry::Group(GroupChange::Settings { id, changes, event: None }).apply(state);
        }
        // The event names the schema, but does not hold its text.
        "schema.register" => {
            let subject = event["subject"].as_str().unwrap_or_default();
            let name = format!("{} ({subject} version {})", event["id"], event["version"]);
            return report.add(Outcome::SchemaLost, name);
        }
        _ => return,
    }
    report.add(Outcome::AccessRedone, format!("{kind} {user}").trim_end());
}
