//! Keeps throwaway groups from filling the meta log. Idle ones are deleted, and if that is not enough, new ones are refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::{Coordinator, GroupFault, Todo};
use crate::meta::{ConsumerGroup, GROUP_IDLE_MS, GROUPS_MAX, MetaCommand, MetaState, OFFSET_BYTES};

/// Half of what the state of the meta log can take: groups that are there must still be able to commit.
const BYTES_MAX: usize = 32 << 20;
/// What a group takes there, beside its texts.
const GROUP_BYTES: usize = 48;
const DELETED_AT_ONCE: usize = 256;

/// Groups that may go, and whether all of them take too much.
fn survey(state: &MetaState, now_ms: i64) -> (Vec<String>, bool) {
    if state.groups().count() <= GROUPS_MAX {
        return (Vec::new(), false);
    }
    let is_idle = |id, group: &ConsumerGroup| {
        state.members_of(id) == 0 && now_ms - group.last_commit_ms >= GROUP_IDLE_MS
    };
    let idle = state.groups().filter(|(id, group)| is_idle(id, group)).map(|(id, _)| id.to_string());
    let bytes = state.groups().map(|(id, group)| {
        GROUP_BYTES
            + id.len()
            + group.offsets.values().map(|offset| OFFSET_BYTES + offset.metadata.len()).sum::<usize>()
    });
    (idle.take(DELETED_AT_ONCE).collect(), bytes.sum::<usize>() > BYTES_MAX)
}

impl Coordinator {
    /// Takes a turn, if this node coordinates.
    pub(crate) async fn expire(self: &Arc<Self>) {
        if self.meta.leading_term().is_none() {
            return;
        }
        self.load_groups_with_members();
        let (idle, is_crowded) = self.meta.read(|state| survey(state, self.runtime.wall_clock_ms() as i64));
        self.is_crowded.store(is_crowded, Ordering::Relaxed);
        join_all(idle.into_iter().map(|group| self.delete_idle(group))).await;
    }

    /// A write that has timed out can commit members later. Their sessions expire only if the group is in memory.
    fn load_groups_with_members(self: &Arc<Self>) {
        let ids: Vec<String> = self.meta.read(|state| {
            let groups = state.groups().filter(|(_, group)| !group.generation.members.is_empty());
            groups.map(|(id, _)| id.to_string()).collect()
        });
        for id in ids {
            let _elsewhere = self.with(&id, |_, _| ((), Todo::Nothing));
        }
    }

    async fn delete_idle(&self, group: String) {
        let command = MetaCommand::DeleteGroup { group: group.clone() };
        if !self.has_members(&group) && self.meta.write_here(&command).await.is_ok() {
            tracing::info!(group, "a group was idle for a week, and is deleted with its offsets");
        }
    }

    pub(super) fn check_room_for(&self, id: &str) -> Result<(), GroupFault> {
        match self.is_crowded.load(Ordering::Relaxed) && self.meta.read(|state| state.group(id).is_none()) {
            true => self.in_use().and(Err(GroupFault::Full)),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_among_many_groups_do_those_go_that_were_idle_for_a_week() {
        let mut state = MetaState::default();
        let commit = |group, time_ms| MetaCommand::CommitOffsets {
            group,
            generation: None,
            time_ms,
            offsets: Vec::new(),
        };
        for number in 1..=GROUPS_MAX as i64 {
            state.apply(commit(number.to_string(), number)).unwrap();
        }
        assert_eq!(survey(&state, 9 * GROUP_IDLE_MS), (Vec::new(), false));
        state.apply(commit("one more".to_string(), 9)).unwrap();
        assert_eq!(survey(&state, GROUP_IDLE_MS + 1), (vec!["1".to_string()], false));
        state.apply(commit("g".repeat(BYTES_MAX), 9)).unwrap();
        assert_eq!(survey(&state, GROUP_IDLE_MS), (Vec::new(), true));
    }
}
