//! The slow round over all replicas: repairs, retention and expiry.

use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::blocking;

use crate::groups::Coordinator;
use crate::meta::MetaLog;
use crate::node::replicas::Replicas;
use crate::node::replicas::scrub::{Scrubber, mend};
use crate::node::routing::Router;

/// How often old records are looked for.
const RETENTION_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Retention {
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    pub(super) meta: Arc<MetaLog>,
    pub(super) groups: Arc<Coordinator>,
}

impl Retention {
    /// Deletes old records where topics ask for it, and tries again what could not be opened, as long as the node is open.
    pub(super) async fn run(self, scrub_days: u32) {
        let mut scrubber = Scrubber::default();
        loop {
            tokio::time::sleep(RETENTION_EVERY).await;
            // Also opens those of topics whose maker went away when they were in the meta log.
            self.replicas.open_again().await;
            self.replicas.room.hold(self.replicas.partitions.count());
            self.meta.group().log().close_idle_segments();
            // That may remove spare files.
            let all = self.replicas.partitions.all();
            blocking(move || {
                all.iter().for_each(|(_, partition)| partition.group().log().close_idle_segments())
            })
            .await;
            for (place, partition) in self.replicas.partitions.all() {
                partition.forget_idle_reads();
                tokio::task::coop::consume_budget().await;
                // What readers have found damaged.
                mend(&partition).await;
                if !self.replicas.should_have(place.0, place.1) {
                    self.router.leave(place).await;
                }
            }
            if scrub_days > 0 {
                scrubber.turn(&self.replicas, scrub_days, RETENTION_EVERY).await;
            }
            self.replicas.delete_old_records().await;
            self.groups.expire().await;
        }
    }
}
