//! The slow round over all replicas: repairs, retention and expiry.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join3;
use proglog_wire::threads::{blocking, is_simulated};
use tokio::time::{Instant, sleep};

use crate::groups::Coordinator;
use crate::meta::MetaLog;
use crate::node::replicas::Replicas;
use crate::node::replicas::retention::SizeScans;
use crate::node::replicas::scrub::{Scrubber, mend};
use crate::node::routing::Router;

/// How often old records are looked for.
const RETENTION_EVERY: Duration = Duration::from_secs(10);
/// How often partitions are compared with their `retention.bytes`, and disk usage is measured.
const SIZE_EVERY: Duration = Duration::from_secs(1);
/// A measurement of many files rests this many times as long as it has taken.
const MEASURE_REST: u32 = 50;
const MEASURE_REST_MAX: Duration = Duration::from_secs(30);

pub(super) struct Retention {
    pub(super) replicas: Arc<Replicas>,
    pub(super) router: Arc<Router>,
    pub(super) meta: Arc<MetaLog>,
    pub(super) groups: Arc<Coordinator>,
}

impl Retention {
    /// Deletes old records where topics ask for it, and tries again what could not be opened, as long as the node is open.
    pub(super) async fn run(self, scrub_days: u32) {
        // A slow repair must not let the disk fill.
        join3(self.keep_repairing(scrub_days), self.keep_deleting(), self.keep_measuring()).await;
    }

    async fn keep_deleting(&self) {
        let (mut scans, mut full_round_at) = (SizeScans::default(), Instant::now());
        loop {
            sleep(SIZE_EVERY).await;
            if full_round_at.elapsed() < RETENTION_EVERY {
                self.replicas.delete_overshoot().await;
            } else {
                self.replicas.delete_old_records(&mut scans).await;
                full_round_at = Instant::now();
            }
        }
    }

    async fn keep_measuring(&self) {
        // A simulated node has no real folders.
        while !is_simulated() {
            let begun = Instant::now();
            self.replicas.measure_shared_bytes().await;
            sleep((begun.elapsed() * MEASURE_REST).clamp(SIZE_EVERY, MEASURE_REST_MAX)).await;
        }
    }

    async fn keep_repairing(&self, scrub_days: u32) {
        let mut scrubber = Scrubber::default();
        loop {
            sleep(RETENTION_EVERY).await;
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
            if self.replicas.membership.clock.is_confirmed() {
                self.groups.expire().await;
            }
        }
    }
}
