//! Whether the cluster works. Status, probes, console and metrics all ask here.
//!
//! A log works if its leader says so. Leaders say it when they greet, so the answer comes from memory, also without a majority.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use proglog_replication::raft::Loss;
use proglog_wire::threads::lock;
use tokio::time::{Instant, sleep};

use super::Admin;
use crate::api::{Health, LostRecords};
use crate::meta::MetaError;
use crate::node::layout::{META_GROUP, group_of, partition_of};
use crate::node::membership::peer_states::Condition;
use crate::node::replicas::led::LedPartition;

/// A log is down when it has not worked for this long. An election takes less, with the greeting that tells of it.
pub(super) const GRACE: Duration = Duration::from_secs(3);
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(1);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);

pub(crate) struct HealthWatch {
    begun: Instant,
    /// When each log was last seen to work, or first seen.
    worked_at: Mutex<BTreeMap<u64, Instant>>,
    /// The partitions whose replicas differed when this node last compared them.
    pub(crate) differing: Mutex<Vec<String>>,
}

impl HealthWatch {
    pub(crate) fn new() -> HealthWatch {
        HealthWatch { begun: Instant::now(), worked_at: Mutex::default(), differing: Mutex::default() }
    }

    pub(crate) fn has_just_begun(&self) -> bool {
        self.begun.elapsed() < GRACE
    }
}

impl Admin {
    pub(super) fn condition(&self, led: &[LedPartition]) -> Condition {
        let working = led.iter().filter(|one| one.partition.group().works());
        let meta = self.meta.group().works().then_some(META_GROUP);
        let stalls = *lock(&self.replicas.stalls);
        let differing = lock(&self.health.differing).clone();
        Condition {
            works: working
                .map(|one| group_of(one.place))
                .chain(meta)
                .filter(|_| !stalls.is_hanging)
                .collect(),
            has_stalled: stalls.are_recent(),
            is_slow: stalls.are_many(),
            differing,
            losses: self.local_groups.losses.all(),
            findings: self.local_findings(led).into_iter().chain(self.missing_replicas_alarm(led)).collect(),
            is_catching_up: self.is_catching_up(),
            lagging: self.lagging_here(led),
        }
    }

    pub(super) fn log_name(&self, group: u64) -> String {
        let Some((id, number)) = partition_of(group) else { return "the metadata log".to_string() };
        self.meta.read(|state| format!("{}/{number}", state.name_of(id).unwrap_or("?")))
    }

    /// The health of the cluster, as this node sees it. A node that has just started waits a moment for the first leaders.
    pub(crate) async fn health(&self) -> Health {
        loop {
            let health = self.health_now();
            if health.works() || !self.health.has_just_begun() {
                return health;
            }
            sleep(LOOK_AGAIN_AFTER).await;
        }
    }

    pub fn health_now(&self) -> Health {
        let (now, mut health, mut leaders) = (Instant::now(), Health::default(), Vec::new());
        let others =
            self.membership.peer_states.conditions(self.meta.group().leader().map(|(leader, _)| leader));
        let (own, mut lagging) = (self.condition(&self.replicas.led_partitions()), Vec::new());
        for (node, condition) in others.into_iter().chain([(self.membership.identity.id, own)]) {
            health.losses.extend(condition.losses.iter().filter_map(|loss| self.name_loss(node, loss)));
            if self.membership.is_alive(node) {
                leaders.extend(condition.works.into_iter().map(|group| (group, node)));
                health.slow_disks.extend(condition.is_slow.then(|| self.membership.name_of(node)));
                health.differing.extend(condition.differing);
                health.findings.extend(condition.findings);
                lagging.extend(condition.lagging);
            }
        }
        let leaders = BTreeMap::from_iter(leaders);
        merge(&mut health.losses);
        health.findings.sort_by(|one, other| one.text.cmp(&other.text));
        health.findings.dedup();
        health.findings.extend(self.lag_alarms(lagging, &leaders, now));

        let (topics, is_current) =
            (self.replicas.topics(), self.meta.read(|state| self.membership.has_caught_up(state)));
        let mut worked_at = lock(&self.health.worked_at);
        let mut seen = Vec::with_capacity(worked_at.len());
        let mut is_down = |group: u64, works: bool| {
            let at = if works { now } else { worked_at.get(&group).copied().unwrap_or(now) };
            seen.push((group, at));
            !works && (now - at >= GRACE || at - self.health.begun < LOOK_EVERY)
        };
        health.is_metadata_down = is_down(META_GROUP, leaders.contains_key(&META_GROUP)) || !is_current;
        for (name, topic) in &topics {
            let min_insync = topic.settings.min_insync_replicas();
            for (number, replicas) in (0..).zip(&topic.replicas) {
                let (group, needed) = (group_of((topic.id, number)), min_insync.min(replicas.len()));
                let place = (topic.id, number);
                let of_dormant =
                    || self.router.first_leader(place).filter(|_| self.replicas.is_dormant(place));
                let leader = leaders.get(&group).copied().or_else(of_dormant);
                let has_enough = || {
                    needed <= replicas.len() / 2 + 1
                        || self.router.in_sync(topic, number, leader).len() >= needed
                };
                if is_down(group, leader.is_some() && has_enough()) {
                    let list = if leader.is_some() { &mut health.below_min_insync } else { &mut health.down };
                    list.push(format!("{name}/{number}"));
                }
            }
        }
        *worked_at = BTreeMap::from_iter(seen);
        health
    }

    /// Why a probe should find the cluster not ready. Anybody may ask, so it names no topic.
    pub async fn cluster_readiness(&self) -> Result<(), String> {
        let health = self.health().await;
        if health.is_metadata_down || self.membership.changes_now().await.is_none() {
            return Err(MetaError::NoLeader.to_string());
        }
        match health.down.len() + health.below_min_insync.len() {
            0 => Ok(()),
            count => Err(format!("{count} of the partitions cannot take records: see `lsfs status`")),
        }
    }

    /// `None` if its topic was deleted since.
    fn name_loss(&self, node: u64, loss: &Loss) -> Option<LostRecords> {
        let (topic, partition) = match partition_of(loss.group) {
            None => (String::new(), 0),
            Some((id, _)) if self.meta.read(|state| state.has_deleted(id)) => return None,
            Some((id, number)) => {
                (self.meta.read(|state| state.name_of(id).map_or(format!("#{id}"), str::to_string)), number)
            }
        };
        let Loss { first_offset, next_offset, time_ms, kept_in, .. } = loss.clone();
        let (node, cause) = (self.membership.name_of(node), loss.explanation());
        Some(LostRecords { node, topic, partition, first_offset, next_offset, cause, time_ms, kept_in })
    }
}

/// Several replicas may miss the same records. The widest account stays, and each other one that has the records.
fn merge(losses: &mut Vec<LostRecords>) {
    let start =
        |loss: &LostRecords| (loss.topic.is_empty(), loss.topic.clone(), loss.partition, loss.first_offset);
    losses.sort_by_key(|loss| {
        (start(loss), Reverse(loss.next_offset.unwrap_or(u64::MAX)), loss.kept_in.is_none(), loss.time_ms)
    });
    losses.dedup_by(|loss, wider| {
        let is_covered =
            start(loss) == start(wider) && (loss.kept_in.is_none() || loss.next_offset == wider.next_offset);
        // The report of a salvage or a rescue follows the first sentence.
        if is_covered
            && let Some((_, report)) = loss.cause.split_once(". ")
            && !wider.cause.contains(report)
        {
            wider.cause = format!("{}. {report}", wider.cause);
        }
        is_covered
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_at_one_offset_keep_all_their_reports() {
        let loss = |cause: &str| LostRecords { cause: cause.to_string(), ..LostRecords::default() };
        let mut losses =
            ["damaged", "damaged. Salvaged", "recovered. Torn", "recovered. Torn"].map(loss).to_vec();
        merge(&mut losses);
        assert_eq!(losses, [loss("damaged. Salvaged. Torn")]);
    }
}
