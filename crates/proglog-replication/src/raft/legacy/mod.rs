//! The groups of released nodes, on openraft. The simulation runs them beside the present ones.

mod conflict;
mod consensus;
mod entry;
mod gate;
mod group;
mod lead;
mod lease;
mod machine;
mod membership;
mod network;
mod restorer;
mod runtime;
mod service;
mod solo;
mod steward;
mod store;
pub(super) mod switch;
mod timer;
mod upkeep;
mod wire;
mod writer;
