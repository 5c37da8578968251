//! Reads and changes client quotas through the metadata log.

use std::sync::Arc;

use super::change::Change;
use super::log::{MetaError, MetaLog};
use super::quotas::{QuotaChange, QuotaEntry, QuotaTable};

impl QuotaTable {
    /// The quotas that a node knows. `None` if there are none.
    pub fn of(meta: &MetaLog) -> Option<Arc<QuotaTable>> {
        meta.read(|state| (!state.quotas.is_empty()).then(|| Arc::clone(&state.quotas)))
    }
}

/// Sets and removes the rates of one entity. The node must have caught up with the metadata log.
///
/// # Errors
/// If the entry is invalid, a node is too old to enforce it, or the log does not take it.
pub async fn alter_quota(meta: &MetaLog, entry: QuotaEntry, validate_only: bool) -> Result<(), MetaError> {
    meta.read(|state| state.quotas.check(&entry))?;
    // Removing nothing also succeeds beside older nodes, and does not lock them out.
    if !entry.sets_a_rate() && !meta.read(|state| state.quotas.has_entity_of(&entry)) {
        return Ok(());
    }
    let change = QuotaChange { entry, event: None };
    match validate_only {
        true => meta.read(|state| change.check_level(state.level()))?,
        false => meta.change(&change).await??,
    }
    Ok(())
}
