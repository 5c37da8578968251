//! Alarms for replicas that are missing, stay out of sync, or are copied without progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proglog_replication::raft::{Group, GroupStatus, State};
use proglog_wire::threads::lock;
use tokio::time::Instant;

use super::Admin;
use crate::api::StatusFinding;
use crate::node::layout::{META_GROUP, group_of, partition_of};
use crate::node::membership::peer_states::{Lagging, ReplicaId};
use crate::node::replicas::led::LedPartition;

/// A replica on a live node raises an alarm after so long. Elections and most restarts take less.
const OUT_OF_SYNC_MAX: Duration = Duration::from_secs(15);

/// Since when each voter is outside the ISR, and since when each learner waits for progress.
#[derive(Default)]
pub(super) struct LagTimers(BTreeMap<ReplicaId, (Lagging, Instant)>);

impl LagTimers {
    /// Takes what the leaders report. The timers of a log without a leader keep running.
    fn update(
        &mut self,
        reported: Vec<(ReplicaId, Lagging)>,
        has_leader: impl Fn(u64) -> bool,
        now: Instant,
    ) {
        let reported: BTreeMap<ReplicaId, Lagging> = reported.into_iter().collect();
        let mut progressing = BTreeSet::new();
        self.0.retain(|&(node, group), (before, _)| {
            let current = reported.get(&(node, group)).copied();
            if current == Some(Lagging::Learner(None)) || (current.is_none() && !has_leader(group)) {
                return true;
            }
            let is_unchanged = current == Some(*before);
            if !is_unchanged && *before != Lagging::Voter {
                progressing.insert(node);
            }
            is_unchanged
        });
        for (replica, role) in reported {
            let (_, since) = self.0.entry(replica).or_insert((role, now));
            // The learners of a node share its connections and its disk, so one may wait for the others.
            if role != Lagging::Voter && progressing.contains(&replica.0) {
                *since = now;
            }
        }
    }

    /// The logs with an overdue replica, by its node and by whether it votes.
    fn overdue(&self, now: Instant) -> BTreeMap<(u64, bool), Vec<u64>> {
        let mut overdue = BTreeMap::<(u64, bool), Vec<u64>>::new();
        for (&(node, group), &(role, since)) in &self.0 {
            if now - since >= OUT_OF_SYNC_MAX {
                overdue.entry((node, role == Lagging::Voter)).or_default().push(group);
            }
        }
        overdue
    }
}

fn lagging_in<S: State>(
    id: u64,
    group: &Group<S>,
    status: &GroupStatus,
    isr: &[u64],
) -> Vec<(ReplicaId, Lagging)> {
    let voters = status.voters.iter().filter(|node| !isr.contains(node));
    let mut lagging: Vec<_> = voters.map(|node| ((*node, id), Lagging::Voter)).collect();
    if !status.learners.is_empty() {
        let learners = group.lagging_learners().into_iter();
        lagging.extend(learners.map(|(node, last)| ((node, id), Lagging::Learner(last))));
    }
    lagging
}

fn alarm(text: String) -> StatusFinding {
    StatusFinding { text, is_alarm: true, command: "lsfs cluster status".to_string() }
}

impl Admin {
    /// The replicas that are out of sync with the logs that this node leads.
    pub(super) fn lagging_here(&self, led: &[LedPartition]) -> Vec<(ReplicaId, Lagging)> {
        let mut lagging = Vec::new();
        if self.membership.is_only_one() {
            return lagging;
        }
        for one in led {
            if let Some(isr) = one.isr(&self.replicas) {
                lagging.extend(lagging_in(group_of(one.place), one.partition.group(), one.status(), isr));
            }
        }
        if let Some(isr) = self.metadata_isr() {
            lagging.extend(lagging_in(META_GROUP, self.meta.group(), &self.meta.group().status(), &isr));
        }
        lagging
    }

    /// Names the partitions that this node leads, and whose records are on fewer replicas than are assigned.
    pub(super) fn missing_replicas_alarm(&self, led: &[LedPartition]) -> Option<StatusFinding> {
        if self.membership.is_only_one() {
            return None;
        }
        let mut groups = Vec::new();
        for one in led {
            if one.partition.next_offset() == 0 {
                continue;
            }
            let (place, voters) = (one.place, &one.status().voters);
            let lacks_replicas = self.meta.read(|state| {
                // A reassignment adds its replicas only when it ends.
                let assigned = match state.reassignments().get(&place) {
                    Some(moving) => moving.from.len().min(moving.to.len()),
                    None => state.nodes_of(place).len(),
                };
                voters.iter().filter(|node| !state.has_removed(**node)).count() < assigned
            });
            if lacks_replicas {
                groups.push(group_of(place));
            }
        }
        (!groups.is_empty()).then(|| {
            let logs = self.log_names(&groups);
            alarm(format!("The records of {logs} are on too few nodes until new replicas have caught up"))
        })
    }

    /// The alarms for what all leaders report. A node that is down has its own alarm.
    pub(super) fn lag_alarms(
        &self,
        reported: Vec<(ReplicaId, Lagging)>,
        leaders: &BTreeMap<u64, u64>,
        now: Instant,
    ) -> Vec<StatusFinding> {
        let overdue = {
            let mut timers = lock(&self.lag_timers);
            timers.update(reported, |group| leaders.contains_key(&group), now);
            timers.0.retain(|&(node, group), (role, _)| {
                let is_alive = self.membership.is_alive(node);
                self.meta.read(|state| {
                    (is_alive || (*role == Lagging::Voter && state.has_removed(node)))
                        && partition_of(group).is_none_or(|(topic, _)| !state.has_deleted(topic))
                })
            });
            timers.overdue(now)
        };
        let alarms = overdue.into_iter().map(|((node, is_voter), groups)| {
            let (node, logs) = (self.membership.name_of(node), self.log_names(&groups));
            alarm(match is_voter {
                true => format!("{node} is out of sync with {logs}, so another failure may stop writes"),
                false => format!("{node} makes no progress in copying {logs}"),
            })
        });
        alarms.collect()
    }

    /// Names the first of one or more logs, and counts the others.
    fn log_names(&self, groups: &[u64]) -> String {
        let first = self.log_name(groups[0]);
        if groups.len() > 1 { format!("{first} and {} more", groups.len() - 1) } else { first }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports replicas of node 3, ten seconds after the last time, and returns the overdue logs. `None` is an election.
    fn report((timers, now): &mut (LagTimers, Instant), logs: Option<Vec<(u64, Lagging)>>) -> Vec<u64> {
        *now += Duration::from_secs(10);
        let reported = logs.iter().flatten().map(|&(group, role)| ((3, group), role)).collect();
        timers.update(reported, |_| logs.is_some(), *now);
        timers.overdue(*now).into_values().flatten().collect()
    }

    #[test]
    fn an_election_restarts_no_lag_timer() {
        let watch = &mut (LagTimers::default(), Instant::now());
        let both = |last| Some(vec![(1, Lagging::Learner(last)), (2, Lagging::Voter)]);
        assert!(report(watch, both(Some(5))).is_empty());
        assert!(report(watch, None).is_empty());
        assert_eq!(report(watch, both(None)), [1, 2]);
        assert_eq!(report(watch, both(Some(5))), [1, 2]);
        assert_eq!(report(watch, both(Some(6))), [2]);
        assert!(report(watch, Some(Vec::new())).is_empty());
    }

    #[test]
    fn a_learner_is_overdue_only_when_its_node_copies_nothing() {
        let watch = &mut (LagTimers::default(), Instant::now());
        let waiting = (2, Lagging::Learner(None));
        for last in 0..5 {
            assert!(report(watch, Some(vec![(1, Lagging::Learner(Some(last))), waiting])).is_empty());
        }
        for overdue in [0, 0, 1] {
            assert_eq!(report(watch, Some(vec![waiting])).len(), overdue);
        }
    }
}
