//! Replicated logs: the only place that knows openraft.
//!
//! A [`Group`] is a Raft log on the disk and a [`State`] that its entries lead to. A writer gets the entry's
//! answer when the entry is committed and applied.
//!
//! A replica notes each `promise` outside its log. `opening` compares the two, the `gate` keeps a replica from acting on a log that
//! may have less, and the `steward` asks the others until it may. What nobody has any more is named in `losses`.
//!
//! No log ticks while all is well: the `pings` of nodes stand in for its heartbeats. `liveness` says whom a replica has heard, and its
//! `timer` sends heartbeats and begins elections when that is not enough.
//!
//! **Invariants.** A command gets its final bytes where openraft forms the entry, in the order of the log
//! ([`Sequencer`]). A checkpoint never says more than is durable in the log.

mod broken;
mod busy;
mod checkpoint;
mod conflict;
mod consensus;
mod deadline;
mod entry;
mod error;
mod files;
#[cfg(test)]
mod fuzz;
mod gate;
mod group;
mod in_sync;
mod lead;
mod leap;
mod ledger;
mod liveness;
mod local_groups;
mod losses;
mod machine;
mod membership;
mod network;
mod notes;
mod opening;
mod options;
mod pings;
mod planted;
mod promise;
mod repair;
mod request_kind;
mod rescue;
mod restorer;
mod runtime;
mod salvage;
mod service;
mod solo;
mod standing;
mod steward;
mod stopped;
mod store;
#[cfg(test)]
mod tests;
mod timer;
mod upkeep;
mod wire;
mod writer;
mod written;

pub use checkpoint::CHECKPOINT_DIR;
pub use deadline::{deadline_after, waiting_until};
pub use entry::Sequencer;
pub use error::GroupError;
#[cfg(feature = "testing")]
pub use files::is_checkpoint_ahead;
pub use group::Group;
pub use in_sync::LAG_TIME_MAX;
pub use leap::leap_from;
pub use ledger::{PROMISES_DIR, SAVED_DIR, Ticks, has_exact_promise, promised_ends, promised_groups};
pub use local_groups::LocalGroups;
pub use local_groups::Order;
pub use local_groups::Session;
pub use losses::ASIDE_MARK;
pub use losses::{Cause, LOSSES_DIR, Loss, REPLACED_LOG_SUFFIX};
pub use machine::unreadable;
pub use machine::{STOPPED, State};
pub use membership::{GroupStatus, LAG_MAX};
pub use network::write_at;
pub use options::{GroupOptions, Replication};
pub use planted::Bug;
#[cfg(feature = "testing")]
pub use planted::PLANTED;
pub(crate) use promise::Promised;
pub use promise::Trust;
pub use repair::RepairError;
pub use rescue::rescue;
pub use rescue::{drop_promises, go_on_alone, note_rescue_loss};
#[cfg(feature = "testing")]
pub use runtime::simulate;
pub use salvage::{LogFragment, SalvagedLog};
pub use service::CHANGE_TIME;
pub use standing::{HEALING_LEVEL, Standings};
pub use stopped::{final_state, truncate, visit_states};
pub use writer::Writing;
pub use written::WriteError;
