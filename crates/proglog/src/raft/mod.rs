//! Replicated logs: the only place that knows openraft.
//!
//! A [`Group`] is a Raft log on the disk and a [`State`] that its entries lead to. A writer gets the entry's
//! answer when the entry is committed and applied.
//!
//! **Invariants.** A command gets its final bytes where openraft forms the entry, in the order of the log
//! ([`Sequencer`]). A checkpoint never says more than is durable in the log.

mod checkpoint;
mod deadline;
mod entry;
mod error;
mod group;
mod in_sync;
mod local_groups;
mod machine;
mod membership;
mod network;
mod repair;
mod rescue;
mod runtime;
#[cfg(test)]
mod tests;
mod upkeep;
mod wire;
mod writer;
mod written;

pub use checkpoint::CHECKPOINT_DIR;
pub(crate) use deadline::{deadline_after, waiting_until};
pub use entry::Sequencer;
pub use error::GroupError;
#[cfg(test)]
pub(crate) use group::is_checkpoint_ahead;
pub use group::{Group, GroupOptions, Replication};
pub(crate) use in_sync::LAG_TIME_MAX;
pub use local_groups::LocalGroups;
pub(crate) use local_groups::{CHANGE_TIME, Session};
pub(crate) use machine::unreadable;
pub use machine::{STOPPED, State};
pub use membership::{GroupStatus, LAG_MAX};
pub(crate) use network::write_at;
pub use repair::RepairError;
pub(crate) use rescue::go_on_alone;
pub use rescue::rescue;
#[cfg(test)]
pub(crate) use runtime::simulate;
pub use writer::Writing;
pub use written::WriteError;
