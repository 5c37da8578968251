//! The directory of a node that does not run. No other part of the server opens its logs.

pub(super) mod backup_cut;
mod evidence;
pub(super) mod files;
pub(super) mod former_ends;
pub(super) mod journal;
pub(super) mod logs;
pub(super) mod recovery;
pub(super) mod rescue;
pub(super) mod salvage;
mod torn_transactions;
