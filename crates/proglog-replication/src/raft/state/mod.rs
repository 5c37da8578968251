//! The state machine of a log, with its checkpoints and snapshots.

pub(super) mod checkpoint;
pub(super) mod files;
pub(super) mod loading;
pub(super) mod machine;
pub(super) mod snapshot;
pub(super) mod stopped;
pub(super) mod upkeep;
