//! What operators ask of a cluster: its topics, nodes, health and figures.

mod admitting;
pub(super) mod consumer_lag;
pub(super) mod defaults;
pub(super) mod figures;
mod findings;
mod glance;
pub(super) mod group_offsets;
pub(super) mod health;
mod lagging;
mod nodes;
mod offsets_topic;
mod quorum;
mod readiness;
pub(super) mod reassigning;
mod record_counts;
mod report;
pub(super) mod reviving;
mod share_usage;
pub(super) mod topics;

use std::sync::{Arc, Mutex, OnceLock};

use lsfs::Env;
use proglog_replication::metrics::Metrics;
use proglog_replication::raft::LocalGroups;
use tokio::time::Instant;

use super::membership::Membership;
use super::membership::peer_states::Greeting;
use super::replicas::Replicas;
use super::routing::Router;
use super::share::SharePartitions;
use crate::groups::Coordinator;
use crate::meta::MetaLog;
use defaults::Defaults;
use health::HealthWatch;

pub struct Admin {
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    router: Arc<Router>,
    env: Env,
    meta: Arc<MetaLog>,
    metrics: Arc<Metrics>,
    local_groups: Arc<LocalGroups>,
    groups: Arc<Coordinator>,
    share_partitions: Arc<SharePartitions>,
    pub(super) health: HealthWatch,
    lag_timers: Mutex<lagging::LagTimers>,
    readiness: readiness::Readiness,
    part_checks: findings::PartChecks,
    setting_checks: findings::SettingChecks,
    last_greeting: Mutex<Option<(Instant, Greeting)>>,
    defaults: OnceLock<Defaults>,
}

impl Admin {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        router: &Arc<Router>,
        groups: Arc<Coordinator>,
        share_partitions: Arc<SharePartitions>,
    ) -> Admin {
        Admin {
            membership: Arc::clone(&replicas.membership),
            replicas: Arc::clone(replicas),
            router: Arc::clone(router),
            env: replicas.env.clone(),
            meta: Arc::clone(&replicas.meta),
            metrics: Arc::clone(&replicas.metrics),
            local_groups: Arc::clone(&replicas.local_groups),
            groups,
            share_partitions,
            health: HealthWatch::new(),
            lag_timers: Mutex::default(),
            readiness: readiness::Readiness::default(),
            part_checks: Mutex::default(),
            setting_checks: Mutex::default(),
            last_greeting: Mutex::default(),
            defaults: OnceLock::new(),
        }
    }
}
