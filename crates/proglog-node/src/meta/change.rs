//! Which type reads an entry of the meta log, by the number with which the entry begins.
//!
//! [`MetaCommand`] and its answers are released, and cannot grow. The commands of a new table are an enum of their own in its file,
//! with their own answers. They implement [`Change`] here, and are written by `MetaLog::write_change`, which neither
//! audits them nor checks that all nodes can read them. So a new table raises the level of nodes, and the version in `state.rs`.

use lsfs_raft::{FieldReader, StateFault};

use super::command::{self, MetaCommand};
use super::state::MetaState;

/// A command of any table.
pub(super) trait Change {
    /// Whether the state may be larger afterwards. A full one refuses it then.
    fn adds_to_state(&self) -> bool;

    /// Returns the answer as JSON: it never reaches a disk, and the writer of the command reads it.
    fn apply(self: Box<Self>, state: &mut MetaState) -> serde_json::Result<Vec<u8>>;

    fn encode(&self) -> Vec<u8>;
}

pub(super) fn decode_change(bytes: &[u8]) -> Result<Box<dyn Change>, StateFault> {
    match FieldReader::new(bytes).u32("meta command")? {
        ..=command::LAST_NUMBER => Ok(Box::new(MetaCommand::decode(bytes)?)),
        found => Err(StateFault::Value { field: "meta command", found }),
    }
}

impl Change for MetaCommand {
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
