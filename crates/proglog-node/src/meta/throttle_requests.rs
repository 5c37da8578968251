//! Reads and changes replication throttles through the metadata log.

use super::change::Change;
use super::log::{MetaError, MetaLog};
use super::throttles::{ThrottleChange, ThrottleEntry, ThrottleTable};

impl ThrottleTable {
    /// The rates that a node knows.
    pub fn of(meta: &MetaLog) -> ThrottleTable {
        meta.read(|state| state.throttles.clone())
    }
}

/// Sets and removes the rates of one node. This node must have caught up with the metadata log.
///
/// # Errors
/// If a node is too old to enforce a rate, or the log does not take the change.
pub async fn alter_throttle(
    meta: &MetaLog,
    entry: ThrottleEntry,
    validate_only: bool,
) -> Result<(), MetaError> {
    let table = ThrottleTable::of(meta);
    // Kafka's tool removes the rates after every reassignment. That must not lock older nodes out.
    if entry.rates.iter().all(|(key, rate)| rate.is_none() && table.get(entry.node, *key).is_none()) {
        return Ok(());
    }
    let change = ThrottleChange { entry, event: None };
    match validate_only {
        true => meta.read(|state| change.check_level(state.level()))?,
        false => meta.change(&change).await?,
    }
    Ok(())
}
