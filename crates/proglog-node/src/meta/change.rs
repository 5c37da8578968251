//! Which type reads an entry of the meta log, by the number with which the entry begins.
//!
//! [`MetaCommand`] and its answers are released, and cannot grow. The commands of a new table are an enum of their own in its file,
//! with their own answers. They implement [`Change`] here, and are written by `MetaLog::change` or `change_here`, which neither
//! audit them nor check that all nodes can read them. So a new table raises the level of nodes, and the version in `state.rs`.

use std::any::Any;

use lsfs_raft::{FieldReader, FieldWriter, StateFault};

use super::access::ForgetPassword;
use super::activation::Activation;
use super::command::{self, MetaCommand};
use super::groups::AssignedChange;
use super::id_skip::IdSkip;
use super::partitions::PartitionChange;
use super::schemas::{SchemaChange, SchemaEdit};
use super::state::MetaState;
use super::stored::Stored;
use super::transactions::{Step, TransactionChange};

const TRANSACTION: u32 = 23;
const ASSIGNED: u32 = 24;
const PARTITION: u32 = 25;
const FORGET_PASSWORD: u32 = 26;
const SCHEMA: u32 = 27;
const ID_SKIP: u32 = 28;
const ACTIVATION: u32 = 30;

/// A command of any table.
pub(crate) trait Change: Any {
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

impl Change for Activation {
    fn adds_to_state(&self) -> bool {
        false
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        state.activate();
        serde_json::to_vec(&())
    }

    fn encode(&self) -> Vec<u8> {
        encode(ACTIVATION, self)
    }
}

impl Change for MetaCommand {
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
    fn adds_to_state(&self) -> bool {
        !matches!(self, AssignedChange::Members { gone, .. } if !gone.is_empty())
    }

    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(&state.change_assigned(*self))
    }

    fn encode(&self) -> Vec<u8> {
        encode(ASSIGNED, self)
    }
}

impl Change for PartitionChange {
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
