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
use crate::node::replicas::stalls::STALL_LOOKS;

/// Time is counted in looks, so that a process which was paused does not blame its disk.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(super) async fn watch_writes(replicas: Arc<Replicas>, dir: PathBuf, local_groups: Arc<LocalGroups>) {
    let mut looks = BTreeMap::<(u64, u64), u32>::new();
    let (mut journal_syncs, mut idle_looks) = (0, 0u32);
    loop {
        let mut finished = std::mem::take(&mut looks);
        let waiting = local_groups.ledger.waiting_writes().into_iter();
        looks.extend(waiting.map(|write| (write, finished.remove(&write).map_or(1, |looks| looks + 1))));
        // The journal also shows the writes that begin and finish between two looks.
        let syncs = replicas.journal().stats().writes;
        let has_progress = std::mem::replace(&mut journal_syncs, syncs) != syncs || !finished.is_empty();
        idle_looks = if has_progress { 1 } else { idle_looks.saturating_add(1) };
        let allowed = local_groups.pings.busy().write_allowance().div_duration_f32(LOOK_EVERY) as u32;
        let (before, stalls) = {
            let mut stalls = lock(&replicas.stalls);
            let before = *stalls;
            stalls.note(looks.values().copied().max().unwrap_or(0).saturating_sub(allowed), idle_looks);
            (before, *stalls)
        };
        let is_newly_slow = stalls.are_many() && !before.are_many();
        if is_newly_slow {
            tracing::warn!(dir = %dir.display(), "the disk is slow: writes take over a second");
        }
        // Nodes under the same load must not hand their logs to each other.
        if is_newly_slow || stalls.are_recent() && !before.are_recent() {
            replicas.membership.greets_early.notify_one();
        }
        let late = looks.iter().filter(|(_, looks)| looks.saturating_sub(allowed) > STALL_LOOKS);
        let late_groups: Vec<u64> = late.map(|((group, _), _)| *group).collect();
        let handing_over = async {
            match stalls.has_stood_still {
                true => replicas.hand_over_to_sound_disks().await,
                false => replicas.shed_backlog(&late_groups).await,
            }
        };
        let _next_time = join(timeout(LOOK_EVERY, handing_over), sleep(LOOK_EVERY)).await;
    }
}
