//! What the leader of the meta log looks out for: nodes that stay away, and copies that differ.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proglog_wire::threads::lock;
use tokio::time::{Instant, sleep};

use crate::meta::MetaLog;
use crate::node::admin::Admin;
use crate::node::membership::Membership;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the log says what is wrong.
const REPORT_EVERY: Duration = Duration::from_secs(60);
/// A node is removed without a command only if this many others are there. With fewer, its return is worth more.
const NODES_LEFT_MIN: usize = 3;

/// Reports what is wrong as long as the node is open, and removes nodes that are away for longer than `remove_after`.
pub(super) async fn look_out(
    membership: Arc<Membership>,
    admin: Arc<Admin>,
    meta: Arc<MetaLog>,
    remove_after: Option<Duration>,
) {
    let (mut away_since, mut reported_at) = (BTreeMap::new(), Instant::now());
    loop {
        sleep(LOOK_EVERY).await;
        if meta.leading_term().is_none() || !meta.group().is_heard() {
            // This one may be the node that is away.
            away_since.clear();
            lock(&admin.health.differing).clear();
            continue;
        }
        let all: Vec<u64> = meta.read(|state| state.nodes().keys().copied().collect());
        let (there, away): (Vec<u64>, Vec<u64>) = all.into_iter().partition(|id| membership.is_alive(*id));
        away_since.retain(|id, _| away.contains(id));
        let is_due = reported_at.elapsed() >= REPORT_EVERY;
        for id in away {
            let time = away_since.entry(id).or_insert_with(Instant::now).elapsed();
            let (name, minutes) = (membership.name_of(id), time.as_secs() / 60);
            if there.len() >= NODES_LEFT_MIN
                && remove_after.is_some_and(|limit| time >= limit)
                && admin.remove_away(id).await.is_ok()
            {
                tracing::warn!(node = name, minutes, "a node was down for too long, and is removed");
            } else if is_due && minutes > 0 {
                tracing::warn!(
                    node = name,
                    minutes,
                    "a node is down: start it, or use `lsfs cluster remove`"
                );
            }
        }
        if is_due {
            reported_at = Instant::now();
            compare_copies(&admin, &membership).await;
        }
    }
}

async fn compare_copies(admin: &Admin, membership: &Membership) {
    let mut differing = Vec::new();
    for seen in admin.cluster_partitions().await.partitions {
        for replica in seen.replicas.iter().filter(|replica| replica.differs) {
            let (topic, partition, node) = (&seen.topic, seen.partition, membership.name_of(replica.node));
            tracing::error!(
                topic,
                partition,
                node,
                "a copy differs from the leader's: keep both, and report it"
            );
            differing.push(format!("{topic}/{partition}"));
        }
    }
    differing.dedup();
    *lock(&admin.health.differing) = differing;
}
