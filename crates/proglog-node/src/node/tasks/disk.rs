//! Watches the writes, and hands the logs over when they stall.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use proglog_replication::raft::LocalGroups;
use proglog_wire::threads::lock;
use tokio::time::{sleep, timeout};

use crate::node::replicas::Replicas;

/// Time is counted in looks, so that a process which was paused does not blame its disk.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn watch_writes(replicas: Arc<Replicas>, dir: PathBuf, local_groups: Arc<LocalGroups>) {
    let mut looks = BTreeMap::<_, u32>::new();
    loop {
        let waiting = local_groups.ledger.waiting_writes().into_iter();
        looks = waiting.map(|write| (write, looks.get(&write).map_or(1, |looks| *looks + 1))).collect();
        let allowed = local_groups.pings.busy().write_allowance().div_duration_f32(LOOK_EVERY) as u32;
        let (was_slow, stalls) = {
            let mut stalls = lock(&replicas.stalls);
            let was_slow = stalls.are_many();
            stalls.note(looks.values().copied().max().unwrap_or(0).saturating_sub(allowed));
            (was_slow, *stalls)
        };
        if stalls.are_many() && !was_slow {
            tracing::warn!(dir = %dir.display(), "the disk is slow: writes take over a second");
            replicas.membership.greets_early.notify_one();
        }
        let handing_over = async {
            if stalls.are_recent() {
                let _next_time = timeout(LOOK_EVERY, replicas.hand_over_to_sound_disks()).await;
            }
        };
        join(handing_over, sleep(LOOK_EVERY)).await;
    }
}
