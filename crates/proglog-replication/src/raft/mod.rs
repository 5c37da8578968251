//! Replicated logs.
//!
//! A [`Group`] is a Raft log on the disk and a [`State`] that its entries lead to. A writer gets the entry's
//! answer when the entry is committed and applied.
//!
//! `replica` is Raft without I/O, `consensus` connects it to the disk and the network, and one `driver` runs all groups of a thread.
//!
//! A replica notes each `promise` outside its log. `opening` compares the two, the `gate` keeps a replica from acting on a log that
//! may have less, and the `steward` asks the others until it may. What nobody has any more is named in `losses`.
//!
//! No log ticks while all is well: the `pings` of nodes stand in for its heartbeats. `liveness` says whom a replica has heard, and its
//! `timer` sends heartbeats and begins elections when that is not enough.
//!
//! **Invariants.** A command gets its final bytes when its entry is appended, in the order of the log
//! ([`Sequencer`]). A checkpoint never says more than is durable in the log.

mod configuration;
mod consensus;
mod deadline;
mod driver;
mod entry;
mod error;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
mod group;
mod liveness;
mod local_groups;
mod membership;
mod options;
mod planted;
mod random;
mod recovery;
mod replica;
mod service;
mod state;
#[cfg(test)]
mod tests;
mod throttle;
mod transport;
mod writer;
mod written;

pub use deadline::{deadline_after, waiting_until};
pub use entry::Sequencer;
pub use error::GroupError;
pub use group::Group;
pub use liveness::in_sync::LAG_TIME_MAX;
pub use local_groups::LocalGroups;
pub use local_groups::Order;
pub use local_groups::Session;
pub use membership::{GroupStatus, LAG_MAX};
pub use options::{GroupOptions, Replication};
pub use planted::Bug;
#[cfg(feature = "testing")]
pub use planted::PLANTED;
#[cfg(feature = "testing")]
pub use random::simulate;
pub use recovery::leap::leap_from;
pub use recovery::ledger::{
    PROMISES_DIR, SAVED_DIR, Ticks, has_exact_promise, promised_ends, promised_groups,
};
pub use recovery::losses::ASIDE_MARK;
pub use recovery::losses::{Cause, LOSSES_DIR, Loss, REPLACED_LOG_SUFFIX};
pub(crate) use recovery::promise::Promised;
pub use recovery::promise::Trust;
pub use recovery::repair::RepairError;
pub use recovery::rescue::rescue;
pub use recovery::rescue::{drop_promises, go_on_alone, note_rescue_loss};
pub use recovery::salvage::{LogFragment, SalvagedLog};
pub use recovery::standing::{HEALING_LEVEL, Standings};
pub use service::CHANGE_TIME;
pub use state::checkpoint::CHECKPOINT_DIR;
#[cfg(feature = "testing")]
pub use state::files::is_checkpoint_ahead;
pub use state::machine::unreadable;
pub use state::machine::{STOPPED, State};
pub use state::stopped::{final_state, truncate, visit_states};
pub use throttle::{ThrottleLimit, ThrottleScope, Throttles};
pub use transport::network::write_at;
pub use writer::Writing;
pub use written::WriteError;
