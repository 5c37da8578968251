//! Which type reads an entry of the meta log, by the number with which the entry begins.
//!
//! [`MetaCommand`] and its answers are released, and cannot grow. The commands of a new table are an enum of their own in its file,
//! with their own answers. All implement [`Change`] here, and are written by `MetaLog::change` or `change_here`, which check the
//! cluster's level and add the audit event. A new table raises the level of nodes, and the version in `state.rs`.

use std::any::Any;
use std::collections::BTreeMap;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};
use proglog_wire::scram::Hash;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::access::ForgetPassword;
use super::activation::Activation;
use super::answer::{MetaAnswer, Refused};
use super::assigned::Unclaimed;
use super::audit::event_of;
use super::command::{self, MetaCommand};
use super::group_change::{GROUP_SETTINGS_EVENT, GroupChange};
use super::groups::AssignedChange;
use super::id_skip::{IdSkip, RESTORE_LEVEL};
use super::limits::{
    ACCESS_LEVEL, GROUP_LEVEL, PLACEMENT_LEVEL, QUOTA_LEVEL, STORE_LEVEL, THROTTLE_LEVEL, TRANSACTION_LEVEL,
};
use super::partitions::PartitionChange;
use super::quotas::QuotaChange;
use super::schemas::{SchemaChange, SchemaEdit};
use super::share::{ShareAnswer, ShareChange};
use super::state::MetaState;
use super::stored::Stored;
use super::throttles::ThrottleChange;
use super::transactions::{Changed, Step, TransactionChange};

const TRANSACTION: u32 = 23;
const ASSIGNED: u32 = 24;
const PARTITION: u32 = 25;
const FORGET_PASSWORD: u32 = 26;
const SCHEMA: u32 = 27;
const ID_SKIP: u32 = 28;
const ACTIVATION: u32 = 30;
const QUOTA: u32 = 31;
const SHARE: u32 = 32;
const GROUP: u32 = 33;
const THROTTLE: u32 = 34;

/// A command of any table.
pub(crate) trait Change: Any {
    /// What [`Change::apply`] returns as JSON.
    type Answer: DeserializeOwned
    where
        Self: Sized;

    /// Refuses the change if a node of this level could not read it.
    fn check_level(&self, level: u32) -> Result<(), Refused>;

    /// The audit event to add. `None` for the routine work of clients and nodes, and if the change holds its event already.
    fn audit_event(&self, state: &MetaState) -> Option<Value>;

    /// Whether the event is written even if auditing is off, which turns it on.
    fn starts_audit(&self) -> bool {
        false
    }

    /// The change with its event in the same entry. `None` if its layout has no field for one.
    fn with_event(&self, _event: &str) -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    /// Whether the state may be larger afterwards. A full one refuses it then.
    fn adds_to_state(&self) -> bool;

    /// Whether a full state is measured again afterwards, which takes long.
    fn may_make_room(&self) -> bool {
        !self.adds_to_state()
    }

    /// Whether level 10 may give it another outcome. An [`Activation`] is written first then.
    fn wants_activation(&self, _state: &MetaState) -> bool {
        false
    }

    /// Returns the answer as JSON: it never reaches a disk, and the writer of the command reads it.
    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>>;

    fn encode(&self) -> Vec<u8>;
}

pub(super) fn decode_change(bytes: &[u8]) -> Result<Box<dyn Change>, StateFault> {
    match FieldReader::new(bytes).u32("meta command")? {
        ..=command::LAST_NUMBER => Ok(Box::new(MetaCommand::decode(bytes)?)),
        TRANSACTION => decode::<TransactionChange>(bytes),
        ASSIGNED => decode::<AssignedChange>(bytes),
        PARTITION => decode::<PartitionChange>(bytes),
        FORGET_PASSWORD => decode::<ForgetPassword>(bytes),
        SCHEMA => decode::<SchemaChange>(bytes),
        ID_SKIP => decode::<IdSkip>(bytes),
        ACTIVATION => decode::<Activation>(bytes),
        QUOTA => decode::<QuotaChange>(bytes),
        SHARE => decode::<ShareChange>(bytes),
        GROUP => decode::<GroupChange>(bytes),
        THROTTLE => decode::<ThrottleChange>(bytes),
        found => Err(StateFault::Value { field: "meta command", found }),
    }
}

fn decode<C: Change + Stored + 'static>(bytes: &[u8]) -> Result<Box<dyn Change>, StateFault> {
    let fields = &mut FieldReader::new(bytes);
    let (_number, change) = <(u32, C)>::take(fields, "meta command")?;
    fields.end()?;
    Ok(Box::new(change))
}

fn encode(number: u32, change: &impl Stored) -> Vec<u8> {
    let mut out = FieldWriter::default();
    out.put_u32(number);
    change.put(&mut out);
    out.into_bytes()
}

fn require_level(needed: u32, level: u32) -> Result<(), Refused> {
    if level < needed {
        return Err(Refused::Setting(format!(
            "this needs level {needed}, and a node has level {level}: upgrade all nodes first"
        )));
    }
    Ok(())
}

impl Change for Activation {
    type Answer = ();

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(self.level(), level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        None
    }

    fn adds_to_state(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        match *self {
            Activation::Level10 => state.activate(),
            Activation::Level11 => state.need(self.level(), true),
        }
        serde_json::to_vec(&())
    }

    fn encode(&self) -> Vec<u8> {
        encode(ACTIVATION, self)
    }
}

impl Change for MetaCommand {
    type Answer = Result<MetaAnswer, Refused>;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        match self {
            MetaCommand::Access(_) if level < ACCESS_LEVEL => Err(Refused::Level(level)),
            _ if level < STORE_LEVEL && self.is_of_store() => Err(Refused::StoreLevel(level)),
            _ => require_level(self.needed_level(), level),
        }
    }

    fn audit_event(&self, state: &MetaState) -> Option<Value> {
        event_of(self, state.access(), state.nodes())
    }

    fn starts_audit(&self) -> bool {
        matches!(self, MetaCommand::Access(_))
    }

    fn with_event(&self, event: &str) -> Option<Self> {
        Some(MetaCommand::Audited { event: event.to_string(), command: Some(Box::new(self.clone())) })
    }

    fn wants_activation(&self, state: &MetaState) -> bool {
        use MetaCommand::{AddPartitions, Audited, CreateTopic, DeleteTopic, Rebalance, SetLeader, SetTopic};
        match self {
            Audited { command, .. } if state.events().have_begun() => {
                command.as_ref().is_some_and(|command| command.wants_activation(state))
            }
            // The first event creates the audit topic.
            Audited { .. }
            | CreateTopic { .. }
            | DeleteTopic { .. }
            | AddPartitions { .. }
            | SetTopic { .. }
            | SetLeader { .. }
            | Rebalance => state.nodes().len() > 1,
            _ => false,
        }
    }

    fn adds_to_state(&self) -> bool {
        MetaCommand::adds_to_state(self)
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.apply(*self))
    }

    fn encode(&self) -> Vec<u8> {
        MetaCommand::encode(self)
    }
}

impl Change for TransactionChange {
    type Answer = Changed;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(TRANSACTION_LEVEL, level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        None
    }

    fn wants_activation(&self, state: &MetaState) -> bool {
        match self.step {
            Step::Init { .. } => !state.transactions().has_room_for(&self.id),
            Step::Offsets { .. } | Step::Expire => true,
            _ => false,
        }
    }

    fn may_make_room(&self) -> bool {
        self.step == Step::Expire
    }

    fn adds_to_state(&self) -> bool {
        matches!(self.step, Step::Add { .. } | Step::Offsets { .. })
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_transaction(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(TRANSACTION, self)
    }
}

impl Change for AssignedChange {
    type Answer = Result<(), Unclaimed>;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        match self {
            AssignedChange::Members { .. } => require_level(TRANSACTION_LEVEL, level),
            AssignedChange::ShareMembers { .. } => require_level(GROUP_LEVEL, level),
            // A commit follows the members of its group, so the log needs the level already.
            AssignedChange::Commit { .. } => Ok(()),
        }
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        None
    }

    fn adds_to_state(&self) -> bool {
        !matches!(self, AssignedChange::Members { gone, .. } | AssignedChange::ShareMembers { gone, .. } if !gone.is_empty())
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_assigned(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(ASSIGNED, self)
    }
}

impl Change for ShareChange {
    type Answer = ShareAnswer;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(GROUP_LEVEL, level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        None
    }

    /// Ranges have a budget of their own, and an acknowledgement is never refused for lack of room.
    fn adds_to_state(&self) -> bool {
        matches!(self, ShareChange::Take { start_offset: Some(_), .. })
    }

    fn may_make_room(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_share(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(SHARE, self)
    }
}

impl Change for PartitionChange {
    type Answer = Result<(), Refused>;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        if let PartitionChange::Assign { command, .. } = self {
            command.check_level(level)?;
        }
        require_level(PLACEMENT_LEVEL, level)
    }

    fn audit_event(&self, state: &MetaState) -> Option<Value> {
        match self {
            PartitionChange::Assign { command, .. } => command.audit_event(state),
            PartitionChange::Reassign { targets } => {
                let named: BTreeMap<_, _> = targets
                    .iter()
                    .map(|((id, number), to)| {
                        (format!("{}/{number}", state.name_of(*id).unwrap_or_default()), to)
                    })
                    .collect();
                Some(json!({"event": "partition.reassign", "partitions": named}))
            }
            PartitionChange::Defer { .. }
            | PartitionChange::Wake { .. }
            | PartitionChange::Arrive { .. }
            | PartitionChange::MakeOffsetsTopic => None,
        }
    }

    fn with_event(&self, event: &str) -> Option<Self> {
        let PartitionChange::Assign { command, topic, first, nodes } = self else { return None };
        let command = Box::new(command.with_event(event)?);
        Some(PartitionChange::Assign { command, topic: topic.clone(), first: *first, nodes: nodes.clone() })
    }

    fn wants_activation(&self, state: &MetaState) -> bool {
        state.nodes().len() > 1
    }

    fn adds_to_state(&self) -> bool {
        matches!(self, PartitionChange::Assign { .. })
    }

    fn may_make_room(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_partitions(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(PARTITION, self)
    }
}

impl Change for ForgetPassword {
    type Answer = ();

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(PLACEMENT_LEVEL, level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        let mechanism = if self.hash == Hash::Sha256 { "SCRAM-SHA-256" } else { "SCRAM-SHA-512" };
        Some(json!({"event": "user.remove", "user": self.user, "mechanism": mechanism}))
    }

    fn adds_to_state(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        state.forget_password(&self);
        serde_json::to_vec(&())
    }

    fn encode(&self) -> Vec<u8> {
        encode(FORGET_PASSWORD, self)
    }
}

impl Change for IdSkip {
    type Answer = ();

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        match self {
            IdSkip::After { .. } => require_level(RESTORE_LEVEL, level),
            // `MetaState::may_have_lost` asks for this skip only if the log needs the level already.
            IdSkip::Topic { .. } => Ok(()),
        }
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        None
    }

    fn adds_to_state(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        state.skip_ids(*self);
        serde_json::to_vec(&())
    }

    fn encode(&self) -> Vec<u8> {
        encode(ID_SKIP, self)
    }
}

impl Change for SchemaChange {
    type Answer = bool;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(self.needed_level(), level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        // The edits do not show which request caused them, so `MetaLog::change_schemas` takes the event.
        None
    }

    fn adds_to_state(&self) -> bool {
        self.edits.iter().map(SchemaEdit::bytes).any(|bytes| bytes > 0)
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_schemas(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(SCHEMA, self)
    }
}

impl Change for QuotaChange {
    type Answer = Result<(), Refused>;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(QUOTA_LEVEL, level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        Some(self.entry.audit_event())
    }

    fn with_event(&self, event: &str) -> Option<Self> {
        Some(QuotaChange { entry: self.entry.clone(), event: Some(event.to_string()) })
    }

    fn adds_to_state(&self) -> bool {
        self.entry.sets_a_rate()
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_quota(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(QUOTA, self)
    }
}

impl Change for ThrottleChange {
    type Answer = ();

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(THROTTLE_LEVEL, level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        Some(self.entry.audit_event())
    }

    fn with_event(&self, event: &str) -> Option<Self> {
        Some(ThrottleChange { entry: self.entry.clone(), event: Some(event.to_string()) })
    }

    /// The table has two rates for each node, and a full state must not stop a reassignment.
    fn adds_to_state(&self) -> bool {
        false
    }

    fn may_make_room(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        state.change_throttle(*self);
        serde_json::to_vec(&())
    }

    fn encode(&self) -> Vec<u8> {
        encode(THROTTLE, self)
    }
}

impl Change for GroupChange {
    type Answer = Result<(), Refused>;

    fn check_level(&self, level: u32) -> Result<(), Refused> {
        require_level(GROUP_LEVEL, level)
    }

    fn audit_event(&self, _state: &MetaState) -> Option<Value> {
        match self {
            GroupChange::Settings { id, changes, .. } => {
                Some(json!({"event": GROUP_SETTINGS_EVENT, "group": id, "settings": changes}))
            }
            GroupChange::Delete { id, .. } => Some(json!({"event": "group.delete", "group": id})),
            GroupChange::Members { .. } | GroupChange::Downgrade { .. } => None,
        }
    }

    fn with_event(&self, signed: &str) -> Option<Self> {
        let mut change = self.clone();
        let (GroupChange::Settings { event, .. } | GroupChange::Delete { event, .. }) = &mut change else {
            return None;
        };
        *event = Some(signed.to_string());
        Some(change)
    }

    fn adds_to_state(&self) -> bool {
        match self {
            GroupChange::Settings { changes, .. } => changes.values().any(Option::is_some),
            GroupChange::Members { gone, .. } => gone.is_empty(),
            GroupChange::Downgrade { .. } | GroupChange::Delete { .. } => false,
        }
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_group(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(GROUP, self)
    }
}
