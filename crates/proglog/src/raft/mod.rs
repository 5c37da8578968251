//! Replicated logs: the only place that knows openraft.
//!
//! A [`Group`] is a Raft log on the disk and a [`State`] that its entries lead to. A writer gets the entry's
//! answer when the entry is committed and applied.
//!
//! A replica notes each `promise` outside its log. `opening` compares the two, the `gate` keeps a replica from acting on a log that
//! may have less, and the `steward` asks the others until it may. What nobody has any more is named in `losses`.
//!
//! **Invariants.** A command gets its final bytes where openraft forms the entry, in the order of the log
//! ([`Sequencer`]). A checkpoint never says more than is durable in the log.

mod checkpoint;
mod conflict;
mod deadline;
mod entry;
mod error;
mod files;
mod gate;
mod group;
mod in_sync;
mod ledger;
mod local_groups;
mod losses;
mod machine;
mod membership;
mod network;
mod notes;
mod opening;
mod planted;
mod promise;
mod repair;
mod rescue;
mod runtime;
mod service;
mod standing;
mod steward;
mod store;
#[cfg(test)]
mod tests;
mod upkeep;
mod wire;
mod writer;
mod written;

pub use checkpoint::CHECKPOINT_DIR;
pub(crate) use conflict::GAVE_WAY;
pub(crate) use deadline::{deadline_after, waiting_until};
pub use entry::Sequencer;
pub use error::GroupError;
#[cfg(test)]
pub(crate) use files::is_checkpoint_ahead;
pub use group::{Group, GroupOptions, Replication};
pub(crate) use in_sync::LAG_TIME_MAX;
pub(crate) use ledger::{PROMISES_DIR, SAVED_DIR, Ticks};
pub use local_groups::LocalGroups;
pub(crate) use local_groups::Session;
#[cfg(feature = "cli")]
pub(crate) use losses::ASIDE_MARK;
pub(crate) use losses::{LOSSES_DIR, Loss};
pub(crate) use machine::unreadable;
pub use machine::{STOPPED, State};
pub use membership::{GroupStatus, LAG_MAX};
pub(crate) use network::write_at;
pub(crate) use opening::Order;
#[cfg(test)]
pub(crate) use planted::{Bug, PLANTED};
pub(crate) use promise::{Promised, Trust};
pub use repair::RepairError;
pub use rescue::rescue;
pub(crate) use rescue::{drop_promises, go_on_alone};
#[cfg(feature = "cli")]
pub(crate) use rescue::{open_repaired, open_stopped};
#[cfg(test)]
pub(crate) use runtime::simulate;
pub(crate) use service::CHANGE_TIME;
pub(crate) use standing::{HEALING_LEVEL, Standings, leap_from};
pub use writer::Writing;
pub use written::WriteError;
