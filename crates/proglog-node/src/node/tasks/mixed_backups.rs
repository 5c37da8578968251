//! Reports a cluster that was restored from backups of different moments, if that can tear transactions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use proglog_replication::raft::{Cause, Loss};
use proglog_wire::threads::blocking;

use crate::node::backup_label::BackupLabel;
use crate::node::layout::META_GROUP;
use crate::node::membership::Membership;
use crate::node::rpc::BackupLabelRpc;

const REPORT: &str = "The nodes were restored from separate backups, so transactions that ended between the first and the last backup \
    may lack records or consumer offsets. Check or repeat those transactions, or restore again: from backups taken while no \
    transaction ran, with all nodes started together, or by `cluster rescue` from one backup that has every partition";

/// What the restored leader of the metadata log knows.
struct Restore {
    node_count: usize,
    voters: BTreeSet<u64>,
    /// Of the nodes that have answered, and the leader. `None` for one that is not restored.
    labels: BTreeMap<u64, Option<BackupLabel>>,
    leader_has_transactions: bool,
    leader_has_all_partitions: bool,
}

impl Restore {
    fn may_tear(&self) -> bool {
        let restored: Vec<BackupLabel> = self.labels.values().flatten().copied().collect();
        let restored_voters =
            self.voters.iter().filter(|node| matches!(self.labels.get(*node), Some(Some(_)))).count();
        // Live nodes fill up a minority, or name what it has lost.
        if restored_voters * 2 <= self.voters.len() || restored.len() * 2 <= self.labels.len() {
            return false;
        }
        if !self.leader_has_transactions && restored.iter().all(|it| it.transactions.is_none()) {
            return false;
        }
        let is_one_moment = restored
            .iter()
            .all(|it| it.transactions.is_some() && it.transactions == restored[0].transactions);
        // Restored voters elect the longest log, so the leader's backup is the newest.
        let newest_has_all = self.voters.len() == self.node_count
            && self.leader_has_all_partitions
            && restored.iter().all(|it| it.caught_up);
        restored.len() < self.node_count || !(is_one_moment || newest_has_all)
    }
}

pub(super) async fn own_label(membership: &Membership) -> Option<BackupLabel> {
    let (env, dir) = (membership.env.clone(), membership.dir.clone());
    blocking(move || BackupLabel::read(&env, &dir)).await
}

/// The leader calls this before it skips ids, since followers keep their labels until then. `false` if no quorum has answered.
pub(super) async fn check(membership: &Membership) -> bool {
    let Some(own) = own_label(membership).await else { return true };
    let (meta, here) = (&membership.meta, membership.identity.id);
    let others: Vec<u64> =
        meta.read(|state| state.nodes().keys().copied().filter(|node| *node != here).collect());
    let mut questions = Vec::new();
    for node in &others {
        questions.push(membership.rpc.call::<BackupLabelRpc>(*node, META_GROUP, ()));
    }
    let answers = join_all(questions).await;
    let mut labels = BTreeMap::from([(here, Some(own))]);
    labels.extend(others.iter().zip(answers).filter_map(|(node, answer)| Some((*node, answer.ok()?))));
    let voters = meta.group().status().voters;
    if labels.keys().filter(|node| voters.contains(*node)).count() * 2 <= voters.len() {
        return false;
    }
    let restore = meta.read(|state| Restore {
        node_count: others.len() + 1,
        voters,
        labels,
        leader_has_transactions: state.transactions().all().next().is_some(),
        leader_has_all_partitions: state
            .topics()
            .all(|(_, topic)| topic.replicas.iter().all(|nodes| nodes.contains(&here))),
    });
    if restore.may_tear() {
        report(membership).await;
    }
    true
}

async fn report(membership: &Membership) {
    let loss = Loss {
        group: META_GROUP,
        cause: Cause::Recovery,
        first_offset: *membership.meta.group().progress().borrow(),
        next_offset: None,
        time_ms: membership.env.runtime.wall_clock_ms(),
        kept_in: None,
        salvage_report: None,
        torn_transactions: Some(REPORT.to_string()),
    };
    let groups = Arc::clone(&membership.local_groups);
    let noted = blocking(move || {
        groups.losses.change(|all| {
            all.retain(|known| known.torn_transactions != loss.torn_transactions);
            all.push(loss);
        })
    });
    if let Err(error) = noted.await {
        tracing::error!(%error, "could not add this to the list of losses: {REPORT}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three voters. Each that answers has a backup with this newest transaction, or is live.
    fn restore(newest: &[Option<u64>]) -> Restore {
        let label =
            |number: u64| BackupLabel { caught_up: true, transactions: (number > 0).then_some((number, 0)) };
        Restore {
            node_count: 3,
            voters: [1, 2, 3].into(),
            labels: (1..).zip(newest.iter().map(|number| number.map(label))).collect(),
            leader_has_transactions: newest[0] > Some(0),
            leader_has_all_partitions: false,
        }
    }

    #[test]
    fn only_backups_that_may_disagree_on_transactions_are_reported() {
        assert!(!restore(&[Some(5), None, None]).may_tear(), "a minority");
        assert!(!restore(&[Some(5), None]).may_tear(), "a minority, and one node is down");
        assert!(!restore(&[Some(0), Some(0)]).may_tear(), "no transactions");
        assert!(!restore(&[Some(5); 3]).may_tear(), "one moment");
        assert!(restore(&[Some(5); 2]).may_tear(), "the third backup is unknown");
        let mixed = restore(&[Some(5), Some(4), Some(3)]);
        assert!(mixed.may_tear());
        let replicated = Restore { leader_has_all_partitions: true, ..mixed };
        assert!(!replicated.may_tear());
        assert!(Restore { voters: [1].into(), ..replicated }.may_tear(), "a learner may be newer");
    }
}
