//! Compares a log with what its replica has acknowledged, and repairs it from the other replicas.

pub(super) mod broken;
pub(super) mod conflict;
pub(super) mod gate;
pub(super) mod leap;
pub(super) mod ledger;
pub(super) mod losses;
pub(super) mod notes;
pub(super) mod opening;
pub(super) mod promise;
pub(super) mod repair;
pub(super) mod rescue;
pub(super) mod restorer;
pub(super) mod salvage;
pub(super) mod standing;
pub(super) mod steward;
