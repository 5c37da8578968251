//! What a node does by itself: one loop in each file, with the parts that it needs.

mod alarms;
mod audit;
mod backup;
mod catching_up;
mod compacting;
mod disk;
mod garbage;
mod greeting;
mod healing;
mod health;
mod leading;
mod mixed_backups;
mod offsets_topic;
pub(super) mod promises;
mod requests;
mod retention;
mod rollback;
mod sessions;
mod tables;
mod throttles;
mod tiering;
mod transactions;
mod unshared_store;
mod upload_delay;
mod waking;

use std::sync::Arc;

use proglog_partition::tier::StoreOptions;
use proglog_replication::supervisor::Supervisor;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::admin::Admin;
use super::options::ClusterOptions;
use super::replicas::Replicas;
use super::routing::Router;
use super::security::Authorizer;
use super::share::SharePartitions;
use super::tables::Tables;
use super::transactions::Transactions;
use crate::groups::{Coordinator, keep_time};
use compacting::Compactor;
use leading::Leader;
use requests::Requests;
use retention::Retention;
use tiering::Tiering;

/// The running loops. A panic in any of them is a fault of the node.
#[derive(Default)]
pub(super) struct Tasks {
    pub(super) running: JoinSet<()>,
    pub(super) supervisor: Supervisor,
}

impl Tasks {
    fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(name, task, &Handle::current());
    }

    fn spawn_on(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
        thread: &Handle,
    ) {
        self.running.spawn_on(self.supervisor.watch(name, task), thread);
    }
}

/// Starts all loops. They end when the set is dropped.
pub(super) fn start(
    replicas: &Arc<Replicas>,
    router: &Arc<Router>,
    authorizer: &Arc<Authorizer>,
    admin: &Arc<Admin>,
    (groups, transactions, tables, share): (
        &Arc<Coordinator>,
        &Arc<Transactions>,
        &Arc<Tables>,
        &Arc<SharePartitions>,
    ),
    scrub_days: u32,
    cluster: Option<ClusterOptions>,
) -> Tasks {
    let Replicas { membership, env, dir, meta, metrics, local_groups, .. } = &**replicas;
    let mut tasks = Tasks::default();
    tasks.spawn("group timeouts", keep_time(Arc::downgrade(groups)));
    let retention = Retention {
        replicas: replicas.clone(),
        router: router.clone(),
        meta: meta.clone(),
        groups: groups.clone(),
    };
    tasks.spawn("retention", retention.run(scrub_days));
    tasks.spawn("healing", healing::keep_healing(replicas.clone(), scrub_days > 0));
    tasks.spawn("rollback detection", rollback::keep_resolving(membership.clone()));
    tasks.spawn("transaction timeouts", transactions::keep_ending(transactions.clone()));
    tasks.spawn("transaction sweep", transactions::keep_sweeping(transactions.clone()));
    tasks.spawn("group sessions", sessions::keep_ending(groups.clone(), admin.clone()));
    tasks.spawn("share saves", share.clone().keep_saving());
    tasks.spawn("record locks", share.clone().keep_sweeping());
    tasks.spawn("share survey", share.clone().keep_surveying());
    tasks.spawn("share group sessions", sessions::keep_ending_in_share_groups(groups.clone()));
    tasks.spawn("dormant partitions", waking::keep_waking(replicas.clone()));
    tasks.spawn("offsets topic", offsets_topic::keep_showing(replicas.clone()));
    tasks.spawn("health", health::keep_watching(admin.clone()));
    tasks.spawn("readiness", health::keep_readiness(admin.clone()));
    tasks.spawn("audit", audit::keep_audit(authorizer.clone(), meta.clone()));
    let compactor = Compactor {
        replicas: replicas.clone(),
        router: router.clone(),
        meta: meta.clone(),
        metrics: metrics.clone(),
    };
    tasks.spawn("compaction", compactor.run());
    if let Some(tier) = &replicas.tier {
        let tiering = Arc::new(Tiering {
            membership: membership.clone(),
            replicas: replicas.clone(),
            router: router.clone(),
            admin: admin.clone(),
            env: env.clone(),
            meta: meta.clone(),
        });
        let StoreOptions { writing, pace, .. } = tier.options();
        tasks.spawn_on("tiering", tiering::keep_tiering(tiering, tier.clone()), writing.threads.next());
        tasks.spawn_on("table updates", tables::keep_updating(tables.clone(), *pace), writing.threads.next());
        tasks.spawn_on("table holds", tables::keep_holding(tables.clone(), *pace), writing.threads.next());
        tasks.spawn_on("table scrub", tables::keep_scrubbing(tables.clone(), *pace), writing.threads.next());
        tasks.spawn_on("table sweep", tables::keep_sweeping(tables.clone(), *pace), writing.threads.next());
    }
    if let Some(ClusterOptions { accepted, join, remove_after, .. }) = cluster {
        if let Some(peers) = &membership.peers {
            tasks.spawn("pings", local_groups.pings.clone().keep_sending(peers.clone()));
        }
        tasks.spawn("acknowledged ends", promises::keep_saving(meta.clone(), local_groups.clone()));
        tasks.spawn("disk watch", disk::watch_writes(replicas.clone(), dir.clone(), local_groups.clone()));
        tasks
            .spawn("alarms", alarms::look_out(membership.clone(), admin.clone(), meta.clone(), remove_after));
        tasks.spawn("backup requests", backup::keep_answering(replicas.clone()));
        let requests = Arc::new(Requests {
            tables: tables.clone(),
            transactions: transactions.clone(),
            membership: membership.clone(),
            replicas: replicas.clone(),
            router: router.clone(),
            admin: admin.clone(),
            meta: meta.clone(),
            local_groups: local_groups.clone(),
        });
        tasks.spawn("peer requests", requests::take_connections(requests, accepted));
        tasks.spawn("greetings", greeting::keep_greeting(membership.clone(), admin.clone(), join));
        let leader = Leader {
            membership: membership.clone(),
            replicas: replicas.clone(),
            router: router.clone(),
            admin: admin.clone(),
            meta: meta.clone(),
        };
        tasks.spawn("leadership", leader.run());
        if !meta.read(|state| membership.has_caught_up(state)) {
            tasks.spawn(
                "metadata catch-up",
                catching_up::hear_of_changes(membership.clone(), replicas.clone()),
            );
        }
    }
    tasks
}
