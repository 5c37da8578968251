//! What a cluster looks like: which node has what, and where a record is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use proglog_replication::raft::{Group, GroupStatus, LAG_MAX, State};
use tokio::time::Instant;

use super::Admin;
use super::topics::TopicFault;
use crate::api::{ClusterPartitions, Explained, PartitionNodes, RecordPlace, Replica, ReplicaReport};
use crate::meta::{MetaAnswer, MetaCommand, MetaError, Place, Refused, Topic};
use crate::node::layout::{META_GROUP, group_of, partition_of};
use crate::node::replicas::fault::PartitionFault;
use crate::node::rpc::messages::Report;
use crate::node::rpc::{ExplainRpc, ReportRpc};

/// The others have new leaders within this time, if they can.
const ELECTION_TIME: Duration = Duration::from_secs(5);
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// Reports by log and node.
pub(super) type Reports = BTreeMap<(u64, u64), Report>;

impl Report {
    pub(super) fn is_usable(&self) -> bool {
        self.fault.is_none() && !self.waits
    }

    /// How far the local replica must apply to have caught up with this leader. An older leader tells only what the replica lacks.
    /// `own` is the later report, so the sum may be too high, but is never too low.
    pub(super) fn catch_up_target(&self, here: u64, own: &Report) -> Option<u64> {
        self.applied.or_else(|| own.log_end?.checked_add(*self.status.lags.get(&here)?))
    }

    /// Whether this leader has a node in its ISR.
    pub(super) fn finds_in_sync(&self, node: u64) -> bool {
        self.status.leader == Some(node) || self.isr.as_ref().is_some_and(|isr| isr.contains(&node))
    }
}

fn applied<S: State>(group: &Group<S>) -> u64 {
    *group.progress().borrow()
}

pub(super) fn is_damaged<S: State>(group: &Group<S>) -> bool {
    group.log().lost().is_ok_and(|lost| !lost.is_empty())
}

fn of_group(reports: &Reports, group: u64) -> BTreeMap<u64, &Report> {
    reports.range((group, 0)..=(group, u64::MAX)).map(|((_, node), report)| (*node, report)).collect()
}

/// The report of a log's leader, if it has one with a majority.
pub(super) fn leader_report(reports: &Reports, group: u64) -> Option<&Report> {
    reports.get(&(group, assess(&BTreeSet::new(), &of_group(reports, group), 1).leader?))
}

/// The voters that their leader does not find in sync, or that know of a fault or of damage themselves.
fn voters_out_of_sync(leader: &Report, reports: &BTreeMap<u64, &Report>) -> Vec<u64> {
    // A sole replica has no other to be in sync with. The status reports its damage.
    let is_replicated = leader.status.voters.len() > 1;
    let is_complete = |report: &&Report| report.is_usable() && !(is_replicated && report.is_damaged);
    let is_in_sync = |node: u64| leader.finds_in_sync(node) && reports.get(&node).is_some_and(is_complete);
    leader.status.voters.iter().copied().filter(|node| !is_in_sync(*node)).collect()
}

impl Admin {
    /// All logs of this node.
    pub(crate) fn reports(&self) -> Vec<Report> {
        let meta = Report {
            group: META_GROUP,
            isr: Some(self.metadata_isr().unwrap_or_default()),
            applied: Some(applied(self.meta.group())),
            log_end: self.meta.group().log().next_index().ok(),
            status: self.meta.group().status(),
            stored_bytes: self.meta.group().log().stream_stats().map_or(0, |stats| stats.live_bytes),
            fault: self.meta.fault(),
            waits: !self.meta.group().promised().is_kept(),
            is_damaged: is_damaged(self.meta.group()),
            ..Report::default()
        };
        let partitions = self.replicas.partitions.all().into_iter().map(|(place, partition)| Report {
            group: group_of(place),
            isr: Some(self.replicas.in_sync_here(&partition).unwrap_or_default()),
            applied: Some(applied(partition.group())),
            log_end: partition.group().log().next_index().ok(),
            status: partition.group().status(),
            stored_bytes: partition.stored_bytes().unwrap_or_default(),
            digests: partition.digests(),
            fault: partition.fault(),
            waits: !partition.group().promised().is_kept(),
            is_damaged: is_damaged(partition.group()),
        });
        std::iter::once(meta).chain(partitions).collect()
    }

    /// The ISR of the metadata log, if this node leads it.
    pub(super) fn metadata_isr(&self) -> Option<Vec<u64>> {
        self.meta.group().isr(|node| self.membership.incarnation(node))
    }

    /// What this node and these others say of their logs. Nodes that do not answer are missing.
    pub(super) async fn reports_with(&self, others: &[u64]) -> Reports {
        let asked = others.iter().copied().map(async |node| {
            let reports = self.membership.rpc.call::<ReportRpc>(node, META_GROUP, ()).await;
            let mut reports = reports.unwrap_or_default();
            for report in reports.iter_mut().filter(|report| report.isr.is_none()) {
                report.isr = Some(self.isr_of_older_node(report));
            }
            (node, reports)
        });
        let mut all = join_all(asked).await;
        all.push((self.membership.identity.id, self.reports()));
        let by_log = |(node, reports): (u64, Vec<Report>)| {
            reports.into_iter().map(move |report| ((report.group, node), report))
        };
        all.into_iter().flat_map(by_log).collect()
    }

    /// Older nodes send the ISR only in their greetings, and not that of the metadata log. Their own rule is all that is known there.
    fn isr_of_older_node(&self, report: &Report) -> Vec<u64> {
        let (GroupStatus { voters, lags, .. }, greeted) =
            (&report.status, self.membership.last_in_sync(report.group));
        let is_in_sync = |node: &u64| {
            greeted.as_ref().is_none_or(|isr| isr.contains(node))
                && lags.get(node).is_some_and(|lag| *lag <= LAG_MAX)
        };
        voters.iter().copied().filter(is_in_sync).collect()
    }

    /// Which nodes have which partition, and how many may fail.
    pub(crate) async fn cluster_partitions(&self) -> ClusterPartitions {
        self.replica_report().await.partitions
    }

    /// The same, with the partitions that are under-replicated.
    pub async fn replica_report(&self) -> ReplicaReport {
        self.partitions_without(None).await
    }

    /// The same, as if a node were away.
    fn partitions_without(&self, gone: Option<u64>) -> BoxFuture<'_, ReplicaReport> {
        Box::pin(async move {
            let others: Vec<u64> = self.membership.peers.iter().flat_map(|peers| peers.others()).collect();
            let mut reports = self.reports_with(&others).await;
            reports.retain(|(_, node), _| Some(*node) != gone);
            let mut wanted: BTreeMap<u64, (String, BTreeSet<u64>, usize)> = BTreeMap::new();
            let nodes = self.meta.read(|state| state.nodes().keys().copied().collect::<BTreeSet<u64>>());
            wanted.insert(META_GROUP, (String::new(), nodes, 1));
            for (name, topic) in self.replicas.topics() {
                for (number, replicas) in (0u32..).zip(topic.replicas) {
                    let min_isr = topic.settings.min_insync_replicas().min(replicas.len());
                    let nodes = replicas.into_iter().collect();
                    wanted.insert(group_of((topic.id, number)), (name.clone(), nodes, min_isr));
                }
            }
            let (mut may_fail, mut under_replicated, mut out_of_sync) =
                (u32::MAX, Vec::new(), BTreeMap::new());
            let mut partitions = Vec::with_capacity(wanted.len());
            for (group, (topic, nodes, min_isr)) in wanted {
                let of_group = of_group(&reports, group);
                let partition = partition_of(group).map_or(0, |(_, number)| number);
                let seen = match partition_of(group).filter(|place| self.replicas.is_dormant(*place)) {
                    // Any other node will do for it.
                    Some(_) if gone.is_some() => continue,
                    Some(place) => self.assess_dormant(place, &nodes, min_isr),
                    None => assess(&nodes, &of_group, min_isr),
                };
                let leader = seen.leader.and_then(|leader| of_group.get(&leader));
                let behind = leader.map(|leader| voters_out_of_sync(leader, &of_group)).unwrap_or_default();
                if !behind.is_empty() {
                    out_of_sync.insert(partitions.len(), behind);
                    under_replicated.push(self.log_name(group));
                }
                may_fail = may_fail.min(seen.may_fail);
                partitions.push(PartitionNodes { topic, partition, ..seen });
            }
            ReplicaReport {
                partitions: ClusterPartitions { may_fail, partitions },
                under_replicated: Some(under_replicated),
                out_of_sync,
            }
        })
    }

    fn assess_dormant(&self, place: Place, nodes: &BTreeSet<u64>, min_isr: usize) -> PartitionNodes {
        let (leader, lags) = (self.router.first_leader(place), nodes.iter().map(|node| (*node, 0)).collect());
        let status = GroupStatus { leader, lags, voters: nodes.clone(), ..GroupStatus::default() };
        let report = Report { status, isr: Some(nodes.iter().copied().collect()), ..Report::default() };
        assess(
            nodes,
            &nodes
                .iter()
                .filter(|node| self.membership.is_alive(**node))
                .map(|node| (*node, &report))
                .collect(),
            min_isr,
        )
    }

    /// The number of a node that is named by it, or by its name.
    async fn node_id(&self, node: &str) -> Result<u64, MetaError> {
        self.membership.hear_all().await;
        let found = self.meta.read(|state| {
            let by_name = state.nodes().iter().find(|(_, known)| known.name == node).map(|(id, _)| *id);
            by_name.or_else(|| node.parse().ok().filter(|id| state.nodes().contains_key(id)))
        });
        found.ok_or_else(|| MetaError::Refused(Refused::NoNode(node.to_string())))
    }

    /// Takes a node out of the cluster. One that runs first gives up its copies. One that is away is removed only if the others can do without
    /// them. Returns whether it has left already.
    pub(crate) async fn remove_node(&self, node: &str) -> Result<bool, TopicFault> {
        let id = self.node_id(node).await?;
        if self.membership.is_alive(id) {
            let known = self.meta.read(|state| state.nodes().get(&id).cloned());
            let mut leaving = known.ok_or_else(|| MetaError::Refused(Refused::NoNode(node.to_string())))?;
            leaving.is_leaving = true;
            self.meta.write(&MetaCommand::SetNode { id, node: leaving }).await?;
            return Ok(false);
        }
        self.remove_away(id).await.map(|()| true)
    }

    /// A log that may be unable to go on without a node.
    pub(super) async fn needing(&self, node: u64) -> Option<PartitionNodes> {
        self.partitions_without(Some(node))
            .await
            .partitions
            .partitions
            .into_iter()
            .find(|partition| needs(partition, node))
    }

    /// Removes a node that is away, if the others can do without it.
    pub(crate) async fn remove_away(&self, id: u64) -> Result<(), TopicFault> {
        let node = self.membership.name_of(id);
        let begun = Instant::now();
        while let Some(needed) = self.needing(id).await {
            // It may have led a moment ago.
            if begun.elapsed() < ELECTION_TIME {
                tokio::time::sleep(LOOK_AGAIN_AFTER).await;
                continue;
            }
            return Err(TopicFault::of_needed(node, needed));
        }
        if self.membership.is_alive(id) {
            return Err(TopicFault::Back { node });
        }
        self.meta.write(&MetaCommand::RemoveNode { id }).await?;
        Ok(())
    }

    /// Moves copies from nodes that have many to nodes that have few, and returns how many are on their way.
    pub(crate) async fn rebalance(&self) -> Result<u32, MetaError> {
        match self.meta.write(&MetaCommand::Rebalance).await? {
            MetaAnswer::Moved(copies) => Ok(copies),
            _ => Ok(0),
        }
    }

    /// Lets a node lead a partition that it has.
    pub(crate) async fn transfer(&self, topic: &str, partition: u32, node: &str) -> Result<(), TopicFault> {
        let node = self.node_id(node).await?;
        let topic = topic.to_string();
        self.meta.write(&MetaCommand::SetLeader { topic, partition, node }).await?;
        Ok(())
    }

    /// Where a record is on each node.
    pub(crate) async fn explain(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> Result<Explained, PartitionFault> {
        let (found, number) = self.replicas.find(topic, partition, Topic::clone)?;
        let place = (found.id, number);
        let others = self.membership.peers.iter().flat_map(|peers| peers.others());
        let asked = others.map(async |node| {
            self.membership.rpc.call::<ExplainRpc>(node, group_of(place), offset).await.ok()
        });
        let mut nodes: Vec<RecordPlace> = join_all(asked).await.into_iter().flatten().collect();
        nodes.extend(self.explain_here(place, offset).await);
        nodes.sort_by_key(|place| place.node);
        let is_silent =
            |node: &u64| !self.membership.is_alive(*node) && nodes.iter().all(|place| place.node != *node);
        let silent = found.replicas[number as usize].iter().filter(|node| is_silent(node));
        let silent = silent.map(|node| self.membership.name_of(*node)).collect();
        // A topic that was never tiered does not wait for a store.
        let tier =
            self.replicas.tier.as_ref().filter(|tier| found.settings.is_tiered() || tier.known(0).is_some());
        let (store, store_fault) = match tier {
            Some(tier) => match tier.folder(topic, found.id, number).locate(offset).await {
                Ok(place) => (place, None),
                Err(error) => (None, Some(error.to_string())),
            },
            None => (None, None),
        };
        Ok(Explained { nodes, silent, store, store_fault })
    }

    /// Where a record is on this node. `None` if it is not here.
    pub(crate) fn explain_here(
        &self,
        (topic, number): (u32, u32),
        offset: i64,
    ) -> BoxFuture<'_, Option<RecordPlace>> {
        Box::pin(async move {
            let partition = self.replicas.partitions.opened(topic, number).ok()?;
            let located = partition.locate(offset).await.ok().flatten()?;
            Some(RecordPlace {
                node: self.membership.identity.id,
                name: self.membership.identity.name.clone(),
                is_leader: partition.group().leading_term().is_ok(),
                dir: partition.dir().display().to_string(),
                ..located
            })
        })
    }
}

impl TopicFault {
    pub(super) fn of_needed(
        node: String,
        PartitionNodes { topic, partition, .. }: PartitionNodes,
    ) -> TopicFault {
        match topic.is_empty() {
            true => TopicFault::NoMajority { node },
            false => TopicFault::Needed { node, partition: format!("{topic}/{partition}") },
        }
    }
}

/// Whether a log may be unable to go on without a node that is away.
fn needs(partition: &PartitionNodes, node: u64) -> bool {
    let mut replicas = partition.replicas.iter();
    // If none is there, nobody knows who has been a member.
    (partition.leader.is_none() || partition.is_changing)
        && (replicas.clone().any(|replica| replica.node == node)
            || replicas.all(|replica| replica.role == "missing"))
}

/// What the nodes of a log say comes to.
fn assess(wanted: &BTreeSet<u64>, reports: &BTreeMap<u64, &Report>, min_isr: usize) -> PartitionNodes {
    // The leader of the latest term knows most.
    let leading = reports.iter().filter(|(node, report)| report.status.leader == Some(**node));
    let leader = leading.max_by_key(|(_, report)| report.status.term);
    let Some((leader, led)) = leader else {
        // Former members may be needed, though others should have the log.
        let standings = reports.values().map(|report| &report.status);
        let known = standings.flat_map(|status| status.voters.iter().chain(&status.learners));
        let members: BTreeSet<u64> = wanted.iter().chain(known).copied().collect();
        let replicas = members.iter().map(|node| Replica {
            node: *node,
            role: reports
                .get(node)
                .map_or("missing", |report| if report.waits { "waiting" } else { "voter" })
                .to_string(),
            fault: reports.get(node).and_then(|report| report.fault.clone()),
            ..Replica::default()
        });
        return PartitionNodes { replicas: replicas.collect(), ..PartitionNodes::default() };
    };
    let GroupStatus { term, voters, learners, lags, .. } = &led.status;
    let members: BTreeSet<u64> = wanted.iter().chain(voters).chain(learners).copied().collect();
    let replica = |node: &u64| {
        let report = reports.get(node);
        let role = match report {
            None => "missing",
            Some(_) if node == leader => "leader",
            Some(report) if report.waits && voters.contains(node) => "waiting",
            Some(_) if voters.contains(node) => "voter",
            Some(_) => "learner",
        };
        let (digest_index, digest) =
            report.and_then(|report| report.digests.sums.first().copied()).unwrap_or_default();
        Replica {
            node: *node,
            role: role.to_string(),
            lag: if node == leader { Some(0) } else { lags.get(node).copied() },
            stored_bytes: report.map_or(0, |report| report.stored_bytes),
            digest,
            digest_index,
            differs: report.is_some_and(|report| report.digests.differ(&led.digests)),
            fault: report.and_then(|report| report.fault.clone()),
        }
    };
    let replicas: Vec<Replica> = members.iter().map(replica).collect();
    let is_there = |replica: &&Replica| {
        voters.contains(&replica.node)
            && !matches!(&*replica.role, "missing" | "waiting")
            && replica.fault.is_none()
    };
    let there = replicas.iter().filter(is_there);
    let sound = voters.len() - voters_out_of_sync(led, reports).len();
    let needed = voters.len() / 2 + 1;
    // Without most of them it can write nothing, whatever it thinks.
    let leader = (there.count() >= needed).then_some(*leader);
    let may_fail = if led.status.is_changing { 0 } else { sound.saturating_sub(needed.max(min_isr)) as u32 };
    PartitionNodes {
        leader,
        term: *term,
        may_fail,
        is_changing: led.status.is_changing,
        replicas,
        ..PartitionNodes::default()
    }
}

#[cfg(test)]
mod tests {
    use proglog_partition::partition::Digests;

    use super::*;

    fn report(leader: u64, digest: u64) -> Report {
        let status = GroupStatus {
            leader: Some(leader),
            term: 3,
            voters: BTreeSet::from([1, 2, 3]),
            lags: BTreeMap::from([(2, 0), (3, 7)]),
            ..GroupStatus::default()
        };
        let mut digests = Digests::default();
        digests.sums = vec![(90, digest), (50, 1)];
        Report { status, digests, isr: Some(vec![1, 2, 3]), ..Report::default() }
    }

    fn assess(wanted: &BTreeSet<u64>, reports: &BTreeMap<u64, &Report>) -> PartitionNodes {
        super::assess(wanted, reports, 1)
    }

    #[test]
    fn the_catch_up_target_under_an_older_leader_is_the_end_of_its_log() {
        let mut sent = serde_json::to_value(report(1, 5)).unwrap();
        sent.as_object_mut().unwrap().remove("applied");
        let older: Report = serde_json::from_str(&sent.to_string()).unwrap();
        let own = Report { applied: Some(80), log_end: Some(100), ..report(1, 5) };
        assert_eq!([2, 3, 4].map(|node| older.catch_up_target(node, &own)), [Some(100), Some(107), None]);
        assert_eq!(Report { applied: Some(104), ..older }.catch_up_target(3, &own), Some(104));
    }

    #[test]
    fn only_the_isr_beyond_min_insync_replicas_may_fail() {
        for (isr, min_isr, may_fail) in [(vec![1, 2, 3], 2, 1), (vec![1, 2], 1, 0), (vec![1, 2, 3], 3, 0)] {
            let report = Report { isr: Some(isr), ..report(1, 5) };
            let reports = (1..=3).map(|node| (node, &report)).collect();
            assert_eq!(super::assess(&BTreeSet::new(), &reports, min_isr).may_fail, may_fail);
        }
    }

    #[test]
    fn a_damaged_replica_is_out_of_sync_and_the_leader_stays() {
        let healthy = report(1, 5);
        let sent = serde_json::to_string(&Report { is_damaged: true, ..report(1, 5) }).unwrap();
        let damaged: Report = serde_json::from_str(&sent).unwrap();
        for nodes in [vec![1], vec![3], vec![1, 2, 3]] {
            let reports =
                (1..=3).map(|node| (node, if nodes.contains(&node) { &damaged } else { &healthy })).collect();
            let seen = assess(&BTreeSet::new(), &reports);
            assert_eq!((seen.leader, seen.may_fail), (Some(1), 0));
            assert_eq!(voters_out_of_sync(reports[&1], &reports), nodes);
        }
        let mut sole = damaged;
        sole.status.voters = BTreeSet::from([1]);
        assert!(voters_out_of_sync(&sole, &BTreeMap::from([(1, &sole)])).is_empty());
    }

    #[test]
    fn as_many_nodes_may_fail_as_leave_most_of_them() {
        let (same, other) = (report(1, 5), report(1, 6));
        let wanted = BTreeSet::from([1, 2, 3]);
        let seen = assess(&wanted, &BTreeMap::from([(1, &same), (2, &same), (3, &other)]));
        assert_eq!((seen.leader, seen.term, seen.may_fail), (Some(1), 3, 1));
        assert_eq!(
            seen.replicas.iter().map(|replica| replica.differs).collect::<Vec<_>>(),
            [false, false, true]
        );
        let seen = assess(&wanted, &BTreeMap::from([(1, &same), (3, &same)]));
        assert_eq!((seen.replicas[1].role.as_str(), seen.may_fail), ("missing", 0));
        let seen = assess(&wanted, &BTreeMap::from([(1, &same)]));
        assert_eq!((seen.leader, seen.may_fail), (None, 0), "it has lost the others");
        let mut changing = same.clone();
        changing.status.is_changing = true;
        let seen = assess(&wanted, &BTreeMap::from([(1, &changing), (2, &same), (3, &same)]));
        assert_eq!(seen.may_fail, 0, "most of the former ones are needed, too");
        assert!(needs(&seen, 2) && !needs(&seen, 4));
        let follower = report(2, 5);
        let seen = assess(&BTreeSet::from([1, 4]), &BTreeMap::from([(1, &follower)]));
        assert_eq!(seen.replicas.len(), 4, "nodes 2 and 3 may have what the others lack");
        let seen = assess(&wanted, &BTreeMap::from([(1, &follower)]));
        assert_eq!((seen.leader, seen.may_fail), (None, 0));
    }
}
