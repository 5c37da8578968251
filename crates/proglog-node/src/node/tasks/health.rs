//! Watches the health of the cluster.

use std::sync::Arc;

use proglog_wire::threads::blocking;
use tokio::time::sleep;

use crate::api::Health;
use crate::node::admin::Admin;
use crate::node::admin::health::LOOK_EVERY;

/// Notes since when logs are down, and writes to the log what is new.
pub(super) async fn keep_watching(admin: Arc<Admin>) {
    let mut said = Health::default();
    loop {
        // It looks at every partition, and requests should not wait for that.
        let looking = Arc::clone(&admin);
        let mut health = blocking(move || looking.health_now()).await;
        if admin.health.has_just_begun() {
            health.down.clear();
            // The names of topics may be unknown yet.
            health.losses.retain(|_| !health.is_metadata_down);
        }
        for loss in health.losses.iter().filter(|loss| !said.losses.contains(loss)) {
            tracing::error!("{loss}");
        }
        if let Some(first) = health.down.first().filter(|_| said.down.is_empty()) {
            tracing::warn!(first, count = health.down.len(), "partitions have no leader");
        }
        said = health;
        sleep(LOOK_EVERY).await;
    }
}

/// Makes the node ready whenever it has caught up.
pub(super) async fn keep_readiness(admin: Arc<Admin>) {
    loop {
        admin.follow_catch_up().await;
    }
}
