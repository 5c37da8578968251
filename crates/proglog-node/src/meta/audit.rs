//! Events for the topic `_audit`. Each is written with its change, and waits in the meta state until the topic has it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use serde_json::{Value, json};

use super::access::{Access, AccessChange};
use super::command::MetaCommand;
use super::lists::{put_list, put_text, take_list};
use super::nodes::ClusterNode;
use super::settings::Origin;
use crate::access::{Caller, Rule};

/// It keeps its records for 90 days.
pub(super) const RETENTION_MS: u64 = 90 * 24 * 60 * 60 * 1000;
/// Bytes of all events that wait. Beyond that the oldest go, and their numbers are missing. Only admins and nodes get that far.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// A larger field of an event is left out, so that the event fits into a batch.
const FIELD_BYTES_MAX: usize = 256 << 10;

tokio::task_local! {
    static CALLER: Arc<Caller>;
}

/// Does something for a caller: the events of its changes name that caller.
pub fn on_behalf_of<F: Future>(caller: Arc<Caller>, work: F) -> impl Future<Output = F::Output> {
    CALLER.scope(caller, work)
}

/// Adds to an event when it happens, where, and for whom. What a node does by itself has no principal.
pub(super) fn sign(mut event: Value, node: u64, time_ms: u64) -> String {
    let fields = event.as_object_mut().into_iter().flat_map(|fields| fields.values_mut());
    fields
        .filter(|field| field.to_string().len() > FIELD_BYTES_MAX)
        .for_each(|field| *field = "(too long)".into());
    (event["node"], event["time_ms"]) = (node.into(), time_ms.into());
    if let Ok(caller) = CALLER.try_with(Arc::clone) {
        event["principal"] = caller.principal.as_str().into();
        event["address"] = caller.address.ip().to_string().into();
    }
    event.to_string()
}

/// A long list must not push the other settings out of their event.
fn cut(value: &str) -> String {
    format!("{value:.64}")
}

/// The event of a command. `None` for the daily work of groups, producers and nodes.
pub(super) fn event_of(
    command: &MetaCommand,
    access: &Access,
    nodes: &BTreeMap<u64, ClusterNode>,
) -> Option<Value> {
    let name_of = |id| nodes.get(&id).map(|node| &node.name);
    let lines = |rules: &BTreeSet<Rule>| rules.iter().map(Rule::to_string).collect::<Vec<_>>();
    Some(match command {
        MetaCommand::CreateTopic { name, partitions, settings } => {
            let settings: BTreeMap<_, _> =
                settings.iter().map(|(name, value)| (Origin::of(name).1, cut(value))).collect();
            json!({"event": "topic.create", "topic": name, "partitions": partitions, "settings": settings})
        }
        MetaCommand::SetTopic { name, settings } => {
            let settings: BTreeMap<_, _> = settings
                .iter()
                .map(|(name, value)| (Origin::of(name).1, value.as_deref().map(cut)))
                .collect();
            json!({"event": "topic.alter", "topic": name, "settings": settings})
        }
        MetaCommand::AddPartitions { name, partitions } => {
            json!({"event": "topic.alter", "topic": name, "partitions": partitions})
        }
        MetaCommand::DeleteTopic { name } => json!({"event": "topic.delete", "topic": name}),
        MetaCommand::DeleteGroup { group } => json!({"event": "group.delete", "group": group}),
        MetaCommand::AddNode { node, .. } => {
            json!({"event": "member.add", "member_address": node.contact.nodes})
        }
        MetaCommand::SetNode { id, node } if node.is_leaving => {
            json!({"event": "member.leave", "member": id, "name": node.name})
        }
        MetaCommand::RemoveNode { id } => {
            json!({"event": "member.remove", "member": id, "name": name_of(*id)})
        }
        MetaCommand::Rebalance => json!({"event": "cluster.rebalance"}),
        MetaCommand::SkipNumbers => json!({"event": "cluster.rescue"}),
        MetaCommand::SetLeader { topic, partition, node } => {
            json!({"event": "cluster.transfer", "topic": topic, "partition": partition, "member": node})
        }
        MetaCommand::Access(AccessChange::AddSecret { user, secret, replaces, .. }) => {
            let (kind, end) = (secret.kind(), secret.expires_ms);
            let mut event = json!({"event": "user.add", "user": user, "kind": kind, "expires_ms": end, "replace": replaces});
            let inherited = access.inherited_by(user);
            if !inherited.is_empty() {
                event["inherited_acls"] = inherited.into();
            }
            event
        }
        MetaCommand::Access(AccessChange::RemoveUser(user)) => json!({"event": "user.remove", "user": user}),
        MetaCommand::Access(AccessChange::KeepNewest(user)) => {
            json!({"event": "user.remove", "user": user, "keep_newest": true})
        }
        MetaCommand::Access(AccessChange::ChangeRules { add, remove, .. }) => {
            json!({"event": "acl.change", "added": lines(add), "removed": lines(remove)})
        }
        MetaCommand::Access(AccessChange::SetPolicy { policy, .. }) => {
            let before =
                access.listed().filter(|(_, is_of_file)| *is_of_file).map(|(rule, _)| rule.clone()).collect();
            let (added, removed) = (&policy.rules - &before, &before - &policy.rules);
            json!({"event": "acl.policy", "added": lines(&added), "removed": lines(&removed)})
        }
        MetaCommand::SetNode { .. }
        | MetaCommand::TakeProducerIds
        | MetaCommand::SetGeneration { .. }
        | MetaCommand::CommitOffsets { .. }
        | MetaCommand::DeleteOffsets { .. }
        | MetaCommand::NoteBegun { .. }
        | MetaCommand::Audited { .. }
        | MetaCommand::Recover { .. }
        | MetaCommand::NoteCopied { .. } => return None,
    })
}

/// A new member gets its number and its name only when its command is applied.
pub(super) fn with_member(event: &str, id: u64, name: &str) -> String {
    let mut event = Value::Object(serde_json::from_str(event).unwrap_or_default());
    (event["member"], event["name"]) = (id.into(), name.into());
    event.to_string()
}

/// Events that the topic does not have yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    /// The number of the first one that waits.
    pub(super) first: u64,
    waiting: VecDeque<String>,
    bytes: usize,
}

impl Events {
    /// Whether there has ever been one.
    pub(crate) fn have_begun(&self) -> bool {
        self.first > 0 || !self.waiting.is_empty()
    }

    /// Each with its number.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = (u64, &String)> {
        (self.first..).zip(&self.waiting)
    }

    /// Whether the present caller may add one. Else it could push out the events of what it has done.
    pub(super) fn have_room(&self, access: &Access) -> bool {
        let is_admin = |caller: &Arc<Caller>| access.rules().have_admin(caller.asking());
        self.bytes < WAITING_BYTES_MAX / 4 || CALLER.try_with(is_admin).unwrap_or(true)
    }

    pub(super) fn push(&mut self, event: String) {
        self.bytes += event.len();
        self.waiting.push_back(event);
        while self.bytes > WAITING_BYTES_MAX {
            self.forget_before(self.first + 1);
        }
    }

    pub(super) fn forget_before(&mut self, next: u64) {
        while self.first < next
            && let Some(event) = self.waiting.pop_front()
        {
            self.first += 1;
            self.bytes -= event.len();
        }
    }

    pub(super) fn encode(&self, out: &mut FieldWriter) {
        out.put_u64(self.first);
        put_list(out, &self.waiting, |out, event| put_text(out, event));
    }

    pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<Events, StateFault> {
        let first = fields.u64("number of an event")?;
        let waiting = take_list(fields, "events", |fields| fields.string("event"))?;
        Ok(Events { first, bytes: waiting.iter().map(String::len).sum(), waiting: waiting.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Policy, Proof};

    #[tokio::test]
    async fn only_admins_and_nodes_can_push_events_out() {
        let (mut events, mut access) = (Events::default(), Access::default());
        let policy = Policy::parse("p, root, *, admin\np, shop, topic:*, admin").unwrap();
        access.apply(AccessChange::SetPolicy { node: 1, policy }).unwrap();
        let caller =
            |name| Arc::new(Caller::anonymous(([127, 0, 0, 1], 1).into()).named(name, Proof::Unneeded));
        while on_behalf_of(caller("shop"), async { events.have_room(&access) }).await {
            events.push("x".repeat(FIELD_BYTES_MAX));
            assert_eq!(events.first, 0);
        }
        assert!(
            events.have_room(&access)
                && on_behalf_of(caller("root"), async { events.have_room(&access) }).await
        );
    }
}
