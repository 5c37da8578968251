//! Replays consumer groups across gaps. A commit counts although the rebalance before it is lost.

use std::collections::BTreeSet;
use std::mem::take;

use crate::meta::command::MetaCommand;
use crate::meta::groups::{AssignedChange, CommittedOffset};
use crate::meta::share::ShareChange;
use crate::meta::state::MetaState;

/// Commits offsets whoever the members are. The coordinator of a classic group checks the member before it writes a commit.
pub(super) fn commit(
    state: &mut MetaState,
    id: String,
    time_ms: i64,
    offsets: Vec<(u32, u32, CommittedOffset)>,
) {
    let assigned = state.groups.assigned.remove_entry(&id);
    let members = state.groups.by_id.get_mut(&id).map(|group| take(&mut group.generation.members));
    let _refused_as_before =
        state.apply(MetaCommand::CommitOffsets { group: id.clone(), generation: None, time_ms, offsets });
    state.groups.assigned.extend(assigned);
    if let Some((group, members)) = state.groups.by_id.get_mut(&id).zip(members) {
        group.generation.members = members;
    }
}

pub(super) fn replay_assigned(state: &mut MetaState, change: AssignedChange) {
    match &change {
        AssignedChange::Members { id, group, .. } | AssignedChange::ShareMembers { id, group, .. }
            if group.changes > 0 =>
        {
            let known = state.groups.assigned.entry(id.clone()).or_default();
            known.changes = known.changes.max(group.changes);
        }
        AssignedChange::Members { .. } | AssignedChange::ShareMembers { .. } => {}
        AssignedChange::Commit { id, now_ms, claim, offsets } => {
            let member = state.groups.assigned.get(id).and_then(|group| group.members.get(&claim.member));
            if member.is_none_or(|member| member.epoch < claim.epoch) {
                let offsets = offsets.iter().map(|(place, offset)| (place.0, place.1, offset.clone()));
                return commit(state, id.clone(), *now_ms, offsets.collect());
            }
        }
    }
    let _refused_as_before = state.change_assigned(change);
}

/// A save counts although the entry that made its owner is lost: what it has finished was acknowledged.
/// `owners` are those that are known to have taken a partition, whose saves count as they did.
pub(super) fn replay_share(state: &mut MetaState, change: ShareChange, owners: &mut BTreeSet<u64>) {
    match &change {
        ShareChange::Take { owner, .. } => _ = owners.insert(*owner),
        ShareChange::Save { saves, now_ms } => {
            for save in saves.iter().filter(|save| owners.insert(save.owner)) {
                state.change_share(ShareChange::Take {
                    group: save.group.clone(),
                    place: save.place,
                    owner: save.owner,
                    start_offset: Some(save.state.start_offset),
                    now_ms: *now_ms,
                });
            }
        }
        ShareChange::Truncate { .. } => {}
    }
    state.change_share(change);
}

pub(super) fn share_owners(state: &MetaState) -> BTreeSet<u64> {
    state.groups.share.by_id.values().flat_map(|all| all.values()).filter_map(|it| it.owner).collect()
}

/// Makes all consumers join again: after a lost rebalance, two of them could hold one partition.
pub(super) fn remove_members(state: &mut MetaState) {
    state.groups.assigned.values_mut().for_each(|group| group.members.clear());
    for group in state.groups.by_id.values_mut() {
        (group.generation.members, group.generation.leader, group.generation.protocol) = Default::default();
    }
}
