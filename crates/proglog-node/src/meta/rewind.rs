//! Rewinds committed offsets that lie beyond the ends of rescued partitions.

use super::assigned::Claim;
use super::change::Change;
use super::command::MetaCommand;
use super::groups::{AssignedChange, Offsets};
use super::share::ShareChange;
use super::state::MetaState;
use super::topic::Place;

/// The entries that do so if they directly follow `state`. For consumer groups they are ordinary commits, which older nodes apply in the same way.
pub(crate) fn rewind_commands(state: &MetaState, end_of: impl Fn(Place) -> Option<i64>) -> Vec<Vec<u8>> {
    let mut commands = Vec::new();
    for (id, group) in state.groups() {
        if state.is_share_group(id) {
            let truncate =
                |&place| Some(ShareChange::Truncate { group: id.to_string(), place, end: end_of(place)? });
            commands.extend(group.offsets.keys().filter_map(truncate).map(|change| Change::encode(&change)));
            continue;
        }
        let mut offsets = Offsets::new();
        for (place, committed) in &group.offsets {
            if let Some(rewound) = end_of(*place).and_then(|end| committed.rewound_to(end)) {
                offsets.insert(*place, rewound);
            }
        }
        if offsets.is_empty() {
            continue;
        }
        let time_ms = group.last_commit_ms;
        // A group with members accepts commits only from them.
        if let Some((name, member)) =
            state.assigned_groups().get(id).and_then(|it| it.members.first_key_value())
        {
            let claim = Claim { member: name.clone(), epoch: member.epoch };
            let commit = AssignedChange::Commit { id: id.to_string(), now_ms: time_ms, claim, offsets };
            commands.push(Change::encode(&commit));
        } else {
            let generation = (!group.generation.members.is_empty()).then_some(group.generation.number);
            let offsets =
                offsets.into_iter().map(|((topic, number), offset)| (topic, number, offset)).collect();
            let commit = MetaCommand::CommitOffsets { group: id.to_string(), generation, time_ms, offsets };
            commands.push(commit.encode());
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use super::super::assigned::{AssignedGroup, AssignedMember};
    use super::super::change::decode_change;
    use super::super::groups::{CommittedOffset, Generation, GroupMember};
    use super::*;

    #[test]
    fn every_kind_of_group_is_rewound_only_beyond_a_known_end() {
        let mut state = MetaState::default();
        state
            .apply(MetaCommand::CreateTopic { name: "t".to_string(), partitions: 3, settings: Vec::new() })
            .unwrap();
        for group in ["empty", "classic", "assigned"].map(String::from) {
            let offset = CommittedOffset { offset: 9, leader_epoch: 1, metadata: String::new() };
            let offsets = (0..3).map(|number| (0, number, offset.clone())).collect();
            state.apply(MetaCommand::CommitOffsets { group, generation: None, time_ms: 1, offsets }).unwrap();
        }
        let generation =
            Generation { number: 1, members: vec![GroupMember::default()], ..Generation::default() };
        state.apply(MetaCommand::SetGeneration { group: "classic".to_string(), generation }).unwrap();
        let members = [("m".to_string(), AssignedMember::default())].into();
        let group = AssignedGroup { members, ..AssignedGroup::default() };
        let join = AssignedChange::Members { id: "assigned".to_string(), now_ms: 1, group, gone: [].into() };
        state.change_assigned(join).unwrap();

        let commands = rewind_commands(&state, |(_, number)| [Some(5), Some(12), None][number as usize]);
        assert_eq!(commands.len(), 3);
        for command in commands {
            decode_change(&command).unwrap().apply(&mut state).unwrap();
        }
        for (id, group) in state.groups() {
            let offsets: Vec<i64> = group.offsets.values().map(|committed| committed.offset).collect();
            assert_eq!(offsets, [5, 9, 9], "{id}");
        }
    }
}
