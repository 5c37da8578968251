//! Finds out what a node has missed while it was down.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::leading::STEP_EVERY;
use crate::node::membership::Membership;
use crate::node::replicas::Replicas;

/// Hears how much there is to know. When the node knows it, it makes the logs that it lacks.
pub(super) async fn hear_of_changes(membership: Arc<Membership>, replicas: Arc<Replicas>) {
    loop {
        if let Some(changes) = membership.changes_now().await {
            membership.changes_at_start.store(changes, Ordering::Relaxed);
            return replicas.open_partitions();
        }
        tokio::time::sleep(STEP_EVERY).await;
    }
}
